#!/usr/bin/env bash
# Builds the shop against the last release, from the git history, and prints its folder.
set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/../../.."

target=${CARGO_TARGET_DIR:-$PWD/target}
last=$(ls tests/compat/api/releases)
tree=$target/released/$last
mkdir -p "$tree"
git archive "$last" | tar -x -C "$tree"
# Replace the release's compiler, which may not be installed, and its profile, or its dependencies would be compiled again.
cp rust-toolchain.toml "$tree"
sed -i '/^\[profile\./,$d' "$tree/Cargo.toml"
sed -n '/^\[profile\./,$p' Cargo.toml >>"$tree/Cargo.toml"
cd "$tree"

# The build reuses today's compiled dependencies. The release gets another version number, so that its own crates do not
# replace today's. With an example among the targets, the dependencies get the features that they have for the tests.
sed -i -E 's/^(version = "|idem-[a-z-]+ = \{ version = "=)[^"]+/\10.0.0/' Cargo.toml
CARGO_BUILD_BUILD_DIR=$target cargo build --target-dir target --workspace --all-features \
    --bin shop-process --example quickstart
echo "$tree/target/debug"
