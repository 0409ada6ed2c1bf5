#!/usr/bin/env -S python3 -B
"""Runs slices of `tests/tiers.toml`: the checks that are too slow for every change.

Without arguments, it runs the slices that `selection.py` chooses for the files that differ from the base. The base is
the commit in `IDEM_CI_BASE`, or the commit at which this branch left `origin/main`. On `main` itself it is the newest
release. The base also decides the rotation, so a change always gets the same slices.
"""

import argparse
import json
import os
import subprocess
import sys
import time
import tomllib
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

from selection import BUDGET, Choice, Slice, choose, stale_paths

ROOT = Path(__file__).resolve().parent.parent
RELEASES = ROOT / "tests/compat/api/releases"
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


def branch_point(commit: str) -> str:
    """The commit at which this checkout branched off that one."""
    found = git("merge-base", "--", "HEAD", commit)
    if not found:
        sys.exit(
            f"the base `{commit}` shares no history with this checkout: run `git fetch --unshallow` if the clone is "
            "shallow, or else set IDEM_CI_BASE to the commit that your change is based on"
        )
    return found[0]


def find_base() -> str:
    if named := os.environ.get("IDEM_CI_BASE"):
        return branch_point(named)
    if git("rev-list", "--max-count=1", "origin/main..HEAD"):
        return branch_point("origin/main")
    releases = [folder.name for folder in RELEASES.iterdir() if folder.is_dir()]
    newest = git("rev-list", "--max-count=1", *releases, "--")
    return branch_point(newest[0] if newest else releases[0])


def changed_since(base: str) -> frozenset[str]:
    """The files that differ from this commit, also if that is not committed yet. A moved file counts in both places."""
    changed = git("diff", "--name-only", "--no-renames", base, "--")
    if changed is None:
        sys.exit(f"git cannot compare this checkout with {base}")
    return frozenset(changed) | list_files("--others")


def declared_slices() -> list[Slice]:
    return [Slice(name, table["minutes"], tuple(table.get("paths", []))) for name, table in SLICES.items()]


def plan(base: str) -> Choice:
    slices = declared_slices()
    if errors := stale_paths(slices, repository_files()):
        sys.exit("\n".join(f"tests/tiers.toml: {error}" for error in errors))
    return choose(slices, changed_since(base), turn=int(base, 16))


def describe(choice: Choice, base: str) -> str:
    def listed(names: list[str]) -> str:
        return ", ".join(names) or "none"

    minutes = sum(SLICES[name]["minutes"] for name in choice.slices())
    others = [name for name in SLICES if name not in choice.slices() + choice.left]
    return (
        f"== slices for the changes since {base[:7]}: {minutes} of {BUDGET} minutes\n"
        f"touched: {listed(choice.touched)}\n"
        f"by turn: {choice.rotating or 'none'}\n"
        f"left for .ci/release, although touched: {listed(choice.left)}\n"
        f"left for .ci/release, and not touched: {listed(others)}"
    )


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
    choice.add_argument("--matrix", action="store_true", help="print the slices for parallel jobs, which need no budget")
    arguments = parser.parse_args()

    if unknown := [name for name in arguments.names if name not in SLICES]:
        parser.error(f"`{unknown[0]}` is not a slice: choose from {', '.join(SLICES)}")
    if arguments.all or arguments.names:
        return 0 if run(arguments.names or list(SLICES)) else 1
    base = find_base()
    chosen = plan(base)
    if arguments.tiers:
        print(",".join(chosen.tiers))
        return 0
    if arguments.matrix:
        print(json.dumps(chosen.slices() + chosen.left))
        return 0
    print(describe(chosen, base), flush=True)
    return 0 if arguments.plan or run(chosen.slices()) else 1


if __name__ == "__main__":
    sys.exit(main())
