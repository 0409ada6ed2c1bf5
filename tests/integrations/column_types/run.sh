#!/usr/bin/env bash
# Runs the tests of SeaORM's column types. They need the databases: `./test.sh tests/integrations/column_types/run.sh`.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

# Start from the workspace's versions; Cargo adds what the column types need.
cp ../../../Cargo.lock .
CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-../../../target} cargo test --quiet "$@"
