# A tag such as v1.2.3 makes a release, and renews the site with the repositories. xtask/src/release/README.md says what to set for it.
# Build scripts of dependencies run in every job that compiles, so none of those has a secret or a token that can write, and no job
# that has one runs what they have built.
name: release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
env:
  TAG: ${{ github.ref_name }}
  FILES: ${{ github.server_url }}/${{ github.repository }}/blob/${{ github.ref_name }}

jobs:
  all-tests:
    uses: ./.github/workflows/all-tests.yml

  packages:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      matrix:
        processor: [amd64, arm64]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - name: See that the tag fits the version
        run: cargo xtask release notes "$TAG" --url "$FILES"
      - name: Test the static package, and compare the eBPF objects with their sources
        if: matrix.processor == 'amd64'
        run: cargo xtask test --suite ebpf-objects,static-package && rm -r target/dist
      - name: Make the packages
        env:
          KEYRING: ${{ vars.KEYRING }}
          PROCESSOR: ${{ matrix.processor }}
        run: cargo xtask dist --processor "$PROCESSOR" ${KEYRING:+--keyring "$KEYRING"}
      - name: Try the binary for ARM on two emulated machines
        if: matrix.processor == 'arm64'
        env: { XBEAT_DEBIAN_MIRROR: "https://deb.debian.org/debian" }
        run: |
          sudo apt-get update -q
          sudo apt-get install -y qemu-system-arm debian-archive-keyring
          cargo xtask test --vm --processor arm64 --kernel 6.1
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "packages-${{ matrix.processor }}", path: target/dist, if-no-files-found: error }

  assemble:
    needs: packages
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: packages-*, path: release/dist, merge-multiple: true }
      - run: cargo xtask release complete release/dist
      - run: cargo xtask release notes "$TAG" --url "$FILES" >release/notes.md
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: unsigned, path: release, if-no-files-found: error }

  sign:
    needs: [all-tests, assemble]
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false, sparse-checkout: xtask/sign.sh, sparse-checkout-cone-mode: false, path: source }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { name: unsigned, path: release }
      - env:
          XBEAT_SIGNING_KEYS: ${{ secrets.SIGNING_KEYS }}
        run: source/xtask/sign.sh sign release/dist
      - uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: signed, path: release, if-no-files-found: error }

  publish:
    needs: sign
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { name: signed }
      - env:
          GH_TOKEN: ${{ github.token }}
        run: gh release create "$TAG" --repo "$GITHUB_REPOSITORY" --verify-tag --notes-file notes.md dist/*

  site:
    needs: publish
    permissions:
      contents: read
      pages: write
      id-token: write
    uses: ./.github/workflows/site.yml
    secrets:
      SIGNING_KEYS: ${{ secrets.SIGNING_KEYS }}
