#!/usr/bin/env bash
# Runs the runtime's test on smol. It needs PostgreSQL: `./test.sh tests/integrations/smol/run.sh`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

# Start from the workspace's versions; Cargo adds what smol needs.
cp ../../../Cargo.lock .
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-../../../target} cargo test --quiet "$@"
