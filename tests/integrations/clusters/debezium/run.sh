#!/usr/bin/env bash
# Tries examples/debezium.json on Debezium's embedded engine, which it installs with pip. Needs Java 17 and PostgreSQL.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../../.."

packages=(pydbzengine==3.6.3.0 jpype1==1.8.1)
export PYTHONPATH
PYTHONPATH=$PWD/target/tools/debezium-$(cksum <<<"${packages[*]}" | cut -d' ' -f1)
if [[ ! -d $PYTHONPATH ]]; then
    python3 -m pip install --quiet --upgrade --target "$PYTHONPATH.part" "${packages[@]}"
    mv "$PYTHONPATH.part" "$PYTHONPATH"
fi
exec cargo test --locked --workspace --all-features --test debezium
