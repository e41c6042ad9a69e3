# A tag such as v0.3.0 makes a release, and renews the site with the repositories. CONTRIBUTING.md says what to set for it.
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
      - name: See that the tag fits the version, and that this code has passed all tests
        run: cargo xtask release notes "$TAG" --url "$FILES"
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

  release:
    needs: [all-tests, packages]
    runs-on: ubuntu-24.04
    permissions:
      contents: write # makes the release
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - uses: actions/download-artifact@3e5f45b2cfb9172054b4087a40e8e0b5a5461e7c # v8.0.1
        with: { pattern: packages-*, path: target/dist, merge-multiple: true }
      - run: cargo xtask release complete target/dist
      - run: cargo xtask release notes "$TAG" --url "$FILES" >notes.md
      - run: gh release create "$TAG" --verify-tag --notes-file notes.md target/dist/*

  site:
    if: vars.SITE_URL != ''
    needs: release
    runs-on: ubuntu-24.04
    permissions:
      contents: read
      pages: write
      id-token: write
    environment: { name: github-pages, url: "${{ steps.pages.outputs.page_url }}" }
    concurrency: site
    env:
      GH_TOKEN: ${{ github.token }}
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - run: cargo xtask docs
      - name: Take the packages of the last three releases, so that users can go back
        run: |
          gh release list --exclude-drafts --exclude-pre-releases --limit 3 --json tagName --jq '.[].tagName' |
            while read -r tag; do
              gh release download "$tag" --dir target/site --pattern '*.deb' --pattern '*.rpm'
            done
      - name: Make the repositories
        env:
          XBEAT_SIGNING_KEYS: ${{ secrets.SIGNING_KEYS }}
          URL: ${{ vars.SITE_URL }}
        run: cargo xtask dist --repository target/site --url "$URL"
      - uses: actions/upload-pages-artifact@fc324d3547104276b827a68afc52ff2a11cc49c9 # v5.0.0
        with: { path: target/site }
      - id: pages
        uses: actions/deploy-pages@cd2ce8fcbc39b97be8ca5fce6e763baed58fa128 # v5.0.0
