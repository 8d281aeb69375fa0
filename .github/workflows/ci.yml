name: CI

on:
  push:
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  RUSTUP_TOOLCHAIN: "1.95"
  CARGO_INCREMENTAL: "0"

jobs:
  linux:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            ~/.cache/d-engine/target
          key: linux-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      # As root, the laws also cut the power of a file system and fill a disk.
      - run: sudo --preserve-env env "PATH=$PATH" bash .ci/run
      - run: sudo chown -R "$USER" ~/.cargo ~/.cache/d-engine

  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --locked --no-fail-fast

  windows:
    runs-on: windows-2025
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install ${{ env.RUSTUP_TOOLCHAIN }} --profile minimal
      - run: cargo test --locked -p windows-tests

  nightly:
    if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
    runs-on: ubuntu-24.04
    # .ci/install uses Debian's packages. Network namespaces and loop devices require a privileged container.
    container:
      image: rust:1.95-bookworm
      options: --privileged --init
    timeout-minutes: 360
    strategy:
      fail-fast: false
      matrix:
        lane: [backup, soak, laws, clients, packages, manual, timed, macos, windows, msrv]
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - if: matrix.lane == 'clients'
        uses: actions/setup-node@v4
        with:
          node-version: 20
      - if: contains(fromJSON('["backup", "clients", "msrv", "packages", "windows"]'), matrix.lane)
        uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/install ${{ matrix.lane }}
      - run: cargo verify ${{ matrix.lane }}
