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

env:
  # The slices are those that guard the files that differ from this commit. Without it, the base is the newest release.
  IDEM_CI_BASE: ${{ github.event.pull_request.base.sha || (!github.event.created && github.event.before) || '' }}

jobs:
  plan:
    runs-on: ubuntu-latest
    timeout-minutes: 5
    outputs:
      commands: ${{ steps.plan.outputs.commands }}
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - id: plan
        run: |
          if [[ $GITHUB_EVENT_NAME == pull_request || $GITHUB_EVENT_NAME == push ]]; then
              slices=$(.ci/slices.py --matrix)
              commands=$(jq -c '["run lints", "run docs", "run readme", "run suites"] + map("run slices " + .)' <<<"$slices")
          else
              commands='["release", "newest-sqlx"]'
          fi
          echo "commands=$commands" >>"$GITHUB_OUTPUT"

  checks:
    needs: plan
    name: ${{ matrix.command }}
    runs-on: ubuntu-latest
    # The scripts install Debian's servers, and a soak mounts a small disk in order to fill it.
    container:
      image: rust:1-bookworm
      options: --init --privileged
    timeout-minutes: ${{ startsWith(matrix.command, 'run') && 60 || 180 }}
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
      # The slices build what the suites build, so they read that job's cache, and save none of their own.
      - id: cache
        uses: actions/cache/restore@v4
        with:
          path: &cached |
            ~/.cache/idem-ci
            /usr/local/cargo/registry
          key: ${{ startsWith(matrix.command, 'run slices') && 'run suites' || matrix.command }}-${{ hashFiles('Cargo.lock', 'rust-toolchain.toml', '.ci/env.sh') }}
          restore-keys: ${{ startsWith(matrix.command, 'run slices') && 'run suites' || matrix.command }}-
      - run: .ci/${{ matrix.command }}
      - if: ${{ steps.cache.outputs.cache-hit != 'true' && !startsWith(matrix.command, 'run slices') }}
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
