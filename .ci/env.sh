# shellcheck shell=bash
# The build settings of `.ci/release`. Source this file to reuse its builds in your own commands.

# Nothing is built twice here, so incremental state would only cost time.
export CARGO_INCREMENTAL=0 CARGO_TERM_COLOR=${CARGO_TERM_COLOR:-always}
# Cargo builds all other C without optimisation here; librdkafka has its own build, which would take four times as long.
export CFLAGS="-O0 -g0"
# Keeps the installed toolchain as it is. Compile-time messages are tested to the letter, and change with rust-src.
export RUSTUP_AUTO_INSTALL=${RUSTUP_AUTO_INSTALL:-0}
# Many tests panic or fail on purpose, and each backtrace takes processor time.
export RUST_BACKTRACE=0
