#!/usr/bin/env -S python3 -B
"""Runs slices of `tests/tiers.toml`: the checks that are too slow for every change.

Without arguments, it runs the slices that `selection.py` chooses for the files that differ from the commit in `.ci/base`,
and for the turn in `.ci/next-slice`. Both files are committed, so a commit always gets the same slices.
"""

import argparse
import os
import re
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from selection import BUDGET, Choice, Slice, choose, stale_paths

ROOT = Path(__file__).resolve().parent.parent
BASE = ROOT / ".ci/base"
NEXT = ROOT / ".ci/next-slice"
TIERS: dict[str, Any] = tomllib.loads((ROOT / "tests/tiers.toml").read_text())
SLICES: dict[str, Any] = TIERS["slices"]


def git(*arguments: str) -> list[str] | None:
    """The lines that git prints, or `None` if it fails."""
    command = ["git", "-c", "core.quotePath=false", *arguments]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, encoding="utf-8", check=False)
    return done.stdout.splitlines() if done.returncode == 0 else None


def list_files(*options: str) -> frozenset[str]:
    files = git("ls-files", "--exclude-standard", *options)
    if files is None:
        sys.exit("git cannot list the repository's files: run this in a clone")
    return frozenset(files)


def repository_files() -> frozenset[str]:
    return list_files("--cached", "--others") - list_files("--deleted")


def changed_since(base: str) -> frozenset[str]:
    """The files that differ from this commit, also if that is not committed yet. A moved file counts in both places."""
    changed = git("diff", "--name-only", "--no-renames", base, "--") if re.fullmatch("[0-9a-f]{7,}", base) else None
    if changed is None:
        sys.exit(
            f".ci/base names `{base}`, which is not a commit of this clone: run `git fetch --unshallow` if the clone is "
            "shallow, or else `.ci/slices.py --start COMMIT` with the commit that your change is based on"
        )
    return frozenset(changed) | list_files("--others")


def declared_slices() -> list[Slice]:
    return [Slice(name, table["minutes"], tuple(table.get("paths", []))) for name, table in SLICES.items()]


def recorded(file: Path) -> str:
    return file.read_text().strip() if file.exists() else ""


def due() -> str:
    """The slice whose turn it is."""
    name = recorded(NEXT)
    if name not in SLICES:
        sys.exit(f".ci/next-slice names `{name}`, which is not a slice: write one of {', '.join(SLICES)}")
    return name


def plan() -> Choice:
    slices, files = declared_slices(), repository_files()
    if errors := stale_paths(slices, files):
        sys.exit("\n".join(f"tests/tiers.toml: {error}" for error in errors))
    return choose(slices, files, changed_since(recorded(BASE)), due())


def describe(choice: Choice) -> str:
    def listed(names: list[str]) -> str:
        return ", ".join(names) or "none"

    minutes = sum(SLICES[name]["minutes"] for name in choice.slices())
    others = [name for name in SLICES if name not in choice.slices() + choice.left]
    return (
        f"== slices for the changes since {recorded(BASE)[:7]}: {minutes} of {BUDGET} minutes\n"
        f"touched: {listed(choice.touched)}\n"
        f"by turn: {choice.rotating or 'none'}\n"
        f"left for .ci/release, although touched: {listed(choice.left)}\n"
        f"left for .ci/release, and not touched: {listed(others)}"
    )


def start(commit: str) -> None:
    """Records where a new change branches off the commit, and gives the next slice its turn."""
    base = git("merge-base", "HEAD", commit)
    if not base:
        sys.exit(f"`{commit}` is not a commit that shares history with this checkout")
    names = list(SLICES)
    NEXT.write_text(f"{names[(names.index(due()) + 1) % len(names)]}\n")
    BASE.write_text(f"{base[0]}\n")
    print(f"the base is now {base[0][:7]}; commit .ci/base and .ci/next-slice with your change")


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
    choice.add_argument("--plan", action="store_true", help="print which slices would run, and run nothing")
    choice.add_argument("--tiers", action="store_true", help="print which tiers the change needs, and run nothing")
    choice.add_argument(
        "--start", nargs="?", const="main", metavar="COMMIT", help="begin a change that is based on `main`, or on COMMIT"
    )
    arguments = parser.parse_args()

    if unknown := [name for name in arguments.names if name not in SLICES]:
        parser.error(f"`{unknown[0]}` is not a slice: choose from {', '.join(SLICES)}")
    if arguments.start:
        start(arguments.start)
        return 0
    if arguments.all or arguments.names:
        return 0 if run(arguments.names or list(SLICES)) else 1
    chosen = plan()
    if arguments.tiers:
        print(",".join(chosen.tiers))
        return 0
    print(describe(chosen), flush=True)
    if arguments.plan:
        return 0
    if not run(chosen.slices()):
        return 1
    print("Begin your next change with `.ci/slices.py --start`, so that it gets the slices that it touches.")
    return 0


if __name__ == "__main__":
    sys.exit(main())
