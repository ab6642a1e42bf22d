# The checks of each change. docs/releasing.md says which parts have never run.
name: tests

on:
  push:
    branches: [main]
  pull_request:
  # New advisories appear without a change.
  schedule:
    - cron: "17 4 * * 1"
  workflow_call:

permissions:
  contents: read

jobs:
  linux:
    strategy:
      fail-fast: false
      matrix:
        runner: [ubuntu-24.04, ubuntu-24.04-arm]
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/run tests 'first commands'

  # The other tests need Linux: its /proc, and its many loopback addresses.
  macos:
    runs-on: macos-15
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: cargo build --locked
      - run: cargo test --locked --package aryavarth --package aryavarth-store-tests --package aryavarth-types --package aryavarth-resp
      - run: cargo test --locked --package aryavarth-server --test golden

  source:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run formatting layout pages book 'ignored tests' lints workflows 'library package'

  oldest-rust:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run 'oldest Rust'

  cargo-deny:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
      - run: .ci/run dependencies
      - run: target/tools/cargo-deny/bin/cargo-deny --locked check advisories
