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
  plan:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      commands: ${{ steps.plan.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - id: plan
        run: |
          commands=$(.ci/release --list | jq -c '["run lints", "run readme", "run suites"] + map("release " + .)')
          if [[ $GITHUB_EVENT_NAME == schedule ]]; then commands=$(jq -c '. + ["newest-sqlx"]' <<<"$commands"); fi
          echo "commands=$commands" >>"$GITHUB_OUTPUT"

  checks:
    needs: plan
    name: ${{ matrix.command }}
    runs-on: ubuntu-latest
    # The scripts install Debian's servers, and a soak mounts a small disk in order to fill it.
    container:
      image: rust:1-bookworm
      options: --init --privileged
    timeout-minutes: 90
    strategy:
      fail-fast: false
      matrix:
        command: ${{ fromJSON(needs.plan.outputs.commands) }}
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
      # The parts build what the suites build, so they read that job's cache, and save none of their own.
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: &cached |
            ~/.cache/idem-ci
            /usr/local/cargo/registry
          key: ${{ startsWith(matrix.command, 'release') && 'run suites' || matrix.command }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', '.ci/env.sh') }}
          restore-keys: ${{ startsWith(matrix.command, 'release') && 'run suites' || matrix.command }}-
      - run: .ci/${{ matrix.command }}
      - if: ${{ steps.cache.outputs.cache-hit != 'true' && !startsWith(matrix.command, 'release') }}
        uses: actions/cache/save@v4
        with:
          path: *cached
          key: ${{ steps.cache.outputs.cache-primary-key }}

  minimum-rust:
    runs-on: ${{ matrix.os }}
    timeout-minutes: 45
    strategy:
      matrix:
        os: [ubuntu-latest, macos-latest]
    steps:
      - uses: actions/checkout@v5
        with:
          persist-credentials: false
      - run: .ci/minimum-rust
