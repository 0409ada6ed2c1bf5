#!/usr/bin/env bash
# A `RUSTC_WRAPPER` that appends each package's name and processor seconds to the file that `IDEM_BENCH_TIMES` names.
TIMEFORMAT="${CARGO_PKG_NAME:-rustc} %U %S"
exec {errors}>&2
{ time "$@" 2>&"$errors"; } 2>>"$IDEM_BENCH_TIMES"
