# The checks are in the scripts that this workflow calls, so that they also run on a contributor's machine.
name: CI

on:
  pull_request:
  push:
    branches: [main]
  schedule:
    - cron: "17 4 * * 1"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  checks:
    name: ${{ matrix.command }}
    runs-on: ubuntu-latest
    # The scripts install Debian's servers, and a soak mounts a small disk in order to fill it.
    container:
      image: rust:1-bookworm
      options: --init --privileged
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        # The release includes the gate, which also runs by itself because it answers much sooner.
        command: ${{ fromJSON(github.event_name == 'schedule' && '["release weekly", "newest-sqlx"]' || '["run", "release"]') }}
    steps:
      - uses: actions/checkout@v5
        with:
          # The compatibility tests build earlier releases.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$PWD" && rustup toolchain install
      - uses: actions/cache@v4
        with:
          path: |
            ~/.cache/idem-ci
            /usr/local/cargo/registry
          key: ${{ matrix.command }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', '.ci/env.sh') }}
          restore-keys: ${{ matrix.command }}-
      - run: .ci/${{ matrix.command }}

  macos:
    runs-on: macos-latest
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo test --locked
