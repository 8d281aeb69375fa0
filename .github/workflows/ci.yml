name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
    inputs:
      round:
        description: The round of the slow lanes; by default, the number of days since 1970

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: true

env:
  RUSTUP_TOOLCHAIN: "1.95"
  CARGO_INCREMENTAL: "0"

jobs:
  # The checks of .ci/run in parallel, with the backup's tests and the manual's transcripts.
  linux:
    name: ${{ matrix.name }}
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    strategy:
      fail-fast: false
      matrix:
        include:
          - name: tests
            install: everyday
            run: cargo verify --only tests
          - name: everyday
            install: everyday python
            run: .ci/lint-python && cargo verify everyday manual --skip tests,book
          - name: rocksdb and backup
            install: rocksdb
            run: cargo verify rocksdb && cargo verify --only backup-tests,backup-lints
    steps:
      - uses: actions/checkout@v4
      - if: matrix.install == 'rocksdb'
        uses: mamba-org/setup-micromamba@v2
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cargo/registry
            target
          key: ${{ matrix.name }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: .ci/install ${{ matrix.install }}
      # As root, the laws also cut the power of a file system and fill a disk.
      - run: sudo --preserve-env env "PATH=$PATH" bash -c '${{ matrix.run }}'
      - run: sudo chown -R "$USER" ~/.cargo target
      - if: failure()
        run: sudo .ci/collect-logs logs.tar.gz
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ github.job }}-${{ strategy.job-index }}
          path: logs.tar.gz

  # Remove continue-on-error from this job and the next once each has passed.
  macos:
    continue-on-error: true
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo test --locked --no-fail-fast

  windows:
    continue-on-error: true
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
    timeout-minutes: 150
    strategy:
      fail-fast: false
      matrix:
        lane: [backup, postgres, bucket, laws, clients, packages, manual, timed, macos, windows, msrv]
        include:
          - { lane: soak, steps: soak --skip chaos-large }
          - { lane: soak, steps: --only chaos-large }
          - { lane: accidents, steps: --only accidents-1 }
          - { lane: accidents, steps: --only accidents-2 }
          - { lane: accidents, steps: --only accidents-3 }
          - { lane: accidents, steps: --only accidents-4 }
          - { lane: accidents, steps: --only accidents-5 }
          - { lane: accidents, steps: --only accidents-6 }
          - { lane: accidents, steps: --only life }
          - { lane: accidents, steps: --only life-documents }
    steps:
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0
      - if: matrix.lane == 'clients'
        uses: actions/setup-node@v4
        with:
          node-version: 20
      - uses: mamba-org/setup-micromamba@v2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: .ci/install ${{ matrix.lane }}
      - run: cargo verify ${{ matrix.steps || matrix.lane }} --round "${ROUND:-$(($(date +%s) / 86400))}"
        env:
          ROUND: ${{ inputs.round }}
      - if: failure()
        run: .ci/collect-logs logs.tar.gz
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ github.job }}-${{ strategy.job-index }}
          path: logs.tar.gz
