# Every night: all suites, and the security advisories. Before a release is published: the same without the long tier.
name: all tests
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_call:
  workflow_dispatch:
permissions:
  contents: read

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 120
    strategy:
      fail-fast: false
      matrix:
        # A test in xtask/src/suites/shards.rs checks that each part fits the limit.
        shard: [1/4, 2/4, 3/4, 4/4]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # tests upgrade from the last release, which is built from the history
          persist-credentials: false
      - name: Install micromamba, which brings prebuilt tools and the servers that Ubuntu lacks
        run: |
          "$CONDA/bin/conda" create --yes --quiet --override-channels --channel conda-forge --prefix "$RUNNER_TEMP/mamba" micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - env: { SHARD: "${{ matrix.shard }}" }
        run: cargo xtask test --all --shard "$SHARD"
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "failures-${{ strategy.job-index }}", path: target/failures, if-no-files-found: ignore }

  long:
    if: github.event_name != 'push' # a release does not wait for it
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        # A test in xtask/src/suites/shards.rs checks that each part fits the limit.
        shard: [1/6, 2/6, 3/6, 4/6, 5/6, 6/6]
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with:
          fetch-depth: 0 # tests upgrade from the last release, which is built from the history
          persist-credentials: false
      - name: Install micromamba, which brings prebuilt tools and the servers that Ubuntu lacks
        run: |
          "$CONDA/bin/conda" create --yes --quiet --override-channels --channel conda-forge --prefix "$RUNNER_TEMP/mamba" micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - name: Install what the virtual machines need
        run: sudo apt-get update -q && sudo apt-get install -y qemu-system-x86 debian-archive-keyring
      - env: { SHARD: "${{ matrix.shard }}", XBEAT_DEBIAN_MIRROR: "https://deb.debian.org/debian" }
        run: cargo xtask test --long --shard "$SHARD"
      - if: failure()
        uses: actions/upload-artifact@bbbca2ddaa5d8feaa63e36b76fdaad77386f024f # v7.0.0
        with: { name: "long-failures-${{ strategy.job-index }}", path: target/failures, if-no-files-found: ignore }

  advisories:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@3d3c42e5aac5ba805825da76410c181273ba90b1 # v7.0.1
        with: { persist-credentials: false }
      - name: Install micromamba, which brings a prebuilt cargo-deny
        run: |
          "$CONDA/bin/conda" create --yes --quiet --override-channels --channel conda-forge --prefix "$RUNNER_TEMP/mamba" micromamba
          sudo ln -s "$RUNNER_TEMP/mamba/bin/micromamba" /usr/local/bin/
      - run: cargo xtask advisories
