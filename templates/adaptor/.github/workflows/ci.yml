name: CI

on: [push, pull_request]

jobs:
  laws:
    runs-on: ubuntu-latest
    steps:
      - uses: actions/checkout@v4
      - run: sudo apt-get install --yes strace
      - run: cargo fmt --check
      - run: cargo clippy --all-targets --all-features -- --deny warnings
      # As root, the laws also cut the power of a file system and fill a disk.
      - run: sudo env "PATH=$PATH" "HOME=$HOME" CI=true cargo test
