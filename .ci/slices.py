#!/usr/bin/env python3
"""Runs slices of `tests/tiers.toml`: the checks that are too slow for every change.

Without arguments, it runs the slices that are due: the one that `.ci/next-slice` names, and as many after it as fit into
a few minutes. That file is committed, so a commit always gets the same slices, and a failure repeats.
"""

import argparse
import os
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from itertools import accumulate
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
NEXT = ROOT / ".ci/next-slice"
TIERS: dict[str, Any] = tomllib.loads((ROOT / "tests/tiers.toml").read_text())
SLICES: dict[str, Any] = TIERS["slices"]
MINUTES_PER_RUN = 6


def due() -> tuple[list[str], str]:
    """The slices that are due, and the one after them."""
    names = list(SLICES)
    first = NEXT.read_text().strip()
    if first not in names:
        sys.exit(f".ci/next-slice names `{first}`, which is not a slice: write one of {', '.join(names)}")
    names = names[names.index(first) :] + names[: names.index(first)]
    totals = accumulate(SLICES[name]["minutes"] for name in names)
    count = max(1, sum(total <= MINUTES_PER_RUN for total in totals))
    return names[:count], names[count % len(names)]


def commands_of(names: list[str]) -> list[tuple[str, str]]:
    """Each command with the name of its slice. The suites of all slices share one command, and so run side by side."""
    with_suites = ",".join(name for name in names if "suites" in SLICES[name])
    suites = [(with_suites, f"./test.sh --suites={with_suites} --rabbitmq=newest")] if with_suites else []
    return suites + [(name, command) for name in names for command in SLICES[name].get("commands", [])]


def run_in_order(names: list[str], prefix: list[str]) -> list[tuple[bool, str]]:
    """Runs every command, also after a failure. Returns whether each has passed, and its line for the summary."""
    cargo_test = " ".join(["cargo test --locked --no-fail-fast", *TIERS["ci"]["packages"]])
    variables = {"RUST_TEST_THREADS": "6", "PROPTEST_RNG_SEED": "1", **os.environ, "TEST": cargo_test}
    results = []
    for name, command in commands_of(names):
        print(f"\n== slice {name}: {command}", flush=True)
        started = time.monotonic()
        status = subprocess.run([*prefix, "bash", "-c", command], cwd=ROOT, env=variables, check=False).returncode
        line = f"{(time.monotonic() - started) / 60:5.1f} min  {'FAILED' if status else 'ok':<6}  {name}"
        print(f"== {line}", flush=True)
        results.append((status == 0, line))
    return results


def run(names: list[str]) -> bool:
    """Runs the slices, and ends with a summary. Returns whether all passed."""
    background = [name for name in names if SLICES[name].get("background")]
    with ThreadPoolExecutor() as pool:
        beside = pool.submit(run_in_order, background, ["nice", "env", f"CARGO_TARGET_DIR={ROOT}/target/background"])
        results = run_in_order([name for name in names if name not in background], []) + beside.result()
    print("\n== slices", *(line for _, line in results), sep="\n")
    return all(has_passed for has_passed, _ in results)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    choice = parser.add_mutually_exclusive_group()
    choice.add_argument("names", nargs="*", default=[], help=f"run these: {', '.join(SLICES)}")
    choice.add_argument("--all", action="store_true", help="run every slice")
    choice.add_argument("--advance", action="store_true", help="make the following slices due, and run nothing")
    arguments = parser.parse_args()

    if unknown := [name for name in arguments.names if name not in SLICES]:
        parser.error(f"`{unknown[0]}` is not a slice: choose from {', '.join(SLICES)}")
    if arguments.advance:
        NEXT.write_text(f"{due()[1]}\n")
        print(f"now due: {', '.join(due()[0])}; commit .ci/next-slice with your change")
        return 0
    if arguments.all or arguments.names:
        return 0 if run(arguments.names or list(SLICES)) else 1
    if not run(due()[0]):
        return 1
    print("Start your next change with `.ci/slices.py --advance`, so that the other slices get their turn.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
