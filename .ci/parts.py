#!/usr/bin/env python3
"""Runs parts of `tests/tiers.toml`: the checks that the gate defers. `.ci/release` calls this."""

import argparse
import json
import os
import subprocess
import sys
import time
import tomllib
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
TIERS: dict[str, Any] = tomllib.loads((ROOT / "tests/tiers.toml").read_text())
PARTS: dict[str, Any] = TIERS["parts"]


def commands_of(name: str) -> list[str]:
    suites = [f"./test.sh --suites={name} --rabbitmq=newest"] if "suites" in PARTS[name] else []
    return [*suites, *PARTS[name].get("commands", [])]


def run(name: str) -> bool:
    """Runs each command of a part, also after a failure. Returns whether all passed."""
    cargo_test = " ".join(["cargo test --locked --no-fail-fast", *TIERS["gate"]["packages"]])
    variables = {"RUST_TEST_THREADS": "6", "PROPTEST_RNG_SEED": "1", **os.environ, "TEST": cargo_test}
    has_passed = True
    for command in commands_of(name):
        print(f"\n== {name}: {command}", flush=True)
        if subprocess.run(["bash", "-c", command], cwd=ROOT, env=variables, check=False).returncode != 0:
            has_passed = False
    return has_passed


def main() -> int:
    parser = argparse.ArgumentParser(prog=".ci/release", description="Runs the checks that the gate defers.")
    parser.add_argument("parts", nargs="*", help=f"run only these: {', '.join(PARTS)}")
    parser.add_argument("--list", action="store_true", help="print the names of all parts as JSON, and run nothing")
    arguments = parser.parse_args()
    if unknown := [name for name in arguments.parts if name not in PARTS]:
        parser.error(f"`{unknown[0]}` is not a part: choose from {', '.join(PARTS)}")
    if arguments.list:
        print(json.dumps(list(PARTS)))
        return 0

    subprocess.run([".ci/cache", "restore"], cwd=ROOT, check=True)
    summary = []
    status = 0
    for name in arguments.parts or PARTS:
        started = time.monotonic()
        has_passed = run(name)
        summary.append(f"{(time.monotonic() - started) / 60:5.1f} min  {'ok' if has_passed else 'FAILED':<6}  {name}")
        if not has_passed:
            status = 1
    print("\n== parts", *summary, sep="\n")
    return status


if __name__ == "__main__":
    sys.exit(main())
