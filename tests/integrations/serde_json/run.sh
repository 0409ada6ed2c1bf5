#!/usr/bin/env bash
# Runs the tests of fingerprints with each feature of `serde_json` that a program may have turned on, and with all.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")"

export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-../../../target}
features=(arbitrary_precision float_roundtrip preserve_order raw_value unbounded_depth)
for on in "" "${features[@]}" "${features[*]}"; do
    printf '== serde_json with: %s\n' "${on:-no feature}"
    cargo test --locked --quiet --lib --features "$on"
done
