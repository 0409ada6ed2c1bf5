#!/usr/bin/env python3
"""Builds and runs suites of `tiers.toml`, several at once. `test.sh` calls this once the servers are up.

cargo-nextest does not fit: it gives each test a process, and the tests of a suite share a cluster, a broker or a lock.
"""

import argparse
import json
import os
import re
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
LOGS = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")) / "logs"
CORES = len(os.sched_getaffinity(0))
TIERS: dict[str, Any] = tomllib.loads((ROOT / "tests/tiers.toml").read_text())
TABLES: dict[str, Any] = {"short": TIERS["short"], "gate": TIERS["gate"], **TIERS["parts"]}
# The gate and the parts of `.ci/release`, which together run each test once.
CHECKED = ["gate", *TIERS["parts"]]


@dataclass
class Suite:
    """An entry of `tiers.toml`, which explains the fields."""

    name: str
    threads: int = 4
    alone: bool = False
    limit: int = 25
    targets: list[str] = field(default_factory=list)
    only: list[str] = field(default_factory=list)
    skips: list[str] = field(default_factory=list)

    def label(self) -> str:
        return f"{self.name}.{self.only[0].strip(':_')[:12]}" if self.only else self.name


def suites_in(tier: str) -> list[Suite]:
    return [Suite(name, **fields) for name, fields in TABLES[tier].get("suites", {}).items()]


def suites_of(tiers: list[str]) -> list[Suite]:
    """The suites of these tiers. Outside the short tier, each skips the tests that another entry has as its `only`."""
    if tiers == ["short"]:
        return suites_in("short")
    everything = [suite for tier in CHECKED for suite in suites_in(tier)]
    suites = [suite for tier in tiers for suite in suites_in(tier)]
    for suite in suites:
        if not suite.only:
            suite.skips = [text for other in everything if other.name == suite.name for text in other.only]
    return suites


class Run:
    """A suite's process, whose output goes to a file."""

    def __init__(self, suite: Suite, cargo_test: list[str]) -> None:
        targets = suite.targets or ["--test", suite.name]
        filters = [*suite.only, *(f"--skip={text}" for text in suite.skips)]
        command = [*cargo_test, "--no-fail-fast", *targets, "--", f"--test-threads={suite.threads}", *filters]
        self.suite = suite
        self.log = LOGS / f"{suite.label()}.log"
        self.seconds = 0.0
        self.started = time.monotonic()
        with self.log.open("wb") as log:
            self.process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )

    def has_ended(self) -> bool:
        self.seconds = time.monotonic() - self.started
        if self.is_overdue():
            self.kill()
        return self.process.poll() is not None

    def is_overdue(self) -> bool:
        return self.seconds > self.suite.limit * 60

    def kill(self) -> None:
        if self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def output(self) -> str:
        return self.log.read_text(errors="replace")

    def tests(self) -> int:
        return sum(int(count) for count in re.findall(r"^test result: .*? (\d+) passed", self.output(), re.MULTILINE))

    def has_passed(self) -> bool:
        # A filter that no longer matches would otherwise go unnoticed.
        return self.process.returncode == 0 and self.tests() > 0


def run_all(suites: list[Suite], cargo_test: list[str], jobs: int) -> Iterator[Run]:
    """Starts the suites in their order, and yields each run as it ends."""
    waiting = sorted(suites, key=lambda suite: suite.alone)
    running: list[Run] = []
    try:
        while waiting or running:
            while waiting and len(running) < (1 if waiting[0].alone else jobs):
                running.append(Run(waiting.pop(0), cargo_test))
            time.sleep(0.1)
            for run in [run for run in running if run.has_ended()]:
                running.remove(run)
                yield run
    finally:
        for run in running:
            run.kill()


def places_of(flags: list[str]) -> list[str]:
    """Where the tests run that these flags of `cargo test` select. Returns nothing unless all of them run somewhere."""
    if flags[-1] in TIERS["elsewhere"]:
        return [TIERS["elsewhere"][flags[-1]]]
    whole = []
    partly = []
    for tier in CHECKED:
        for suite in suites_in(tier):
            if (suite.targets or ["--test", suite.name]) != flags:
                continue
            if suite.only:
                partly.append(f"{tier} for {' '.join(suite.only)}")
            else:
                whole.append(tier)
        # A command that ends with its target has no filter, and so runs the whole suite.
        if any(command.endswith(" ".join(["$TEST", *flags])) for command in TABLES[tier].get("commands", [])):
            whole.append(tier)
    return whole + partly if whole else []


def list_targets() -> int:
    """Prints where each test target of the workspace runs, and fails if one runs nowhere."""
    metadata = subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"], cwd=ROOT)
    targets = [target for package in json.loads(metadata)["packages"] for target in package["targets"]]
    flag_of = {"lib": "--lib", "proc-macro": "--lib", "bin": "--bins", "example": "--examples", "bench": "--benches"}
    selections = set()
    for target in targets:
        kind = target["kind"][0]
        if target["test"] or kind == "test":
            selections.add(f"--test {target['name']}" if kind == "test" else flag_of[kind])
        if target["doctest"]:
            selections.add("--doc")

    faults = []
    for selection in sorted(selections):
        if places := places_of(selection.split()):
            print(f"{selection:<26} {'; '.join(places)}")
        else:
            faults.append(f"`cargo test {selection}` is in neither the gate nor a part: add it to tests/tiers.toml")
    # Cargo does not look for targets in this folder, so it would ignore a file that the manifest does not name.
    files = {*ROOT.glob("tests/*.rs"), *ROOT.glob("tests/**/main.rs")} - {Path(target["src_path"]) for target in targets}
    faults += [f"{file.relative_to(ROOT)} is no target: add it to Cargo.toml" for file in sorted(files)]
    for fault in faults:
        print(fault, file=sys.stderr)
    return 1 if faults else 0


def minutes(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def report(runs: list[Run]) -> bool:
    """Prints the output of the suites that failed. Returns whether all passed."""
    failed = [run for run in runs if not run.has_passed()]
    for run in failed:
        lines = [line for line in run.output().splitlines() if not re.fullmatch(r"test .* \.\.\. .*ok.{0,8}", line)]
        hangs = f" (ended after {run.suite.limit} minutes)" if run.is_overdue() else ""
        print(f"\n== {run.suite.label()} failed{hangs}", *lines, sep="\n")
    if failed:
        print(f"\n== FAILED: {', '.join(run.suite.label() for run in failed)}; the whole output is in {LOGS}")
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help="short, gate, parts of .ci/release, or full for the gate and all parts")
    parser.add_argument("--build", action="store_true", help="only build their suites")
    parser.add_argument("--list", action="store_true", help="only check and print where each test target runs")
    arguments = parser.parse_args()
    if arguments.list:
        return list_targets()

    names = CHECKED if "full" in arguments.names else arguments.names
    known = [name for name, table in TABLES.items() if "suites" in table]
    if not arguments.names or any(name not in [*known, "full"] for name in arguments.names):
        parser.error(f"choose from {', '.join(known)} and full")
    suites = suites_of(names)
    tier = TIERS["short" if names == ["short"] else "gate"]
    cargo_test = ["cargo", "test", "--locked", *tier["packages"]]

    started = time.monotonic()
    targets = [flag for suite in suites for flag in suite.targets or ["--test", suite.name]]
    builds = [[*cargo_test, "--no-run", *(flag for flag in targets if flag != "--doc")]]
    if "programs" in tier:
        more = {flag for name in names if name != "gate" for flag in TABLES[name].get("programs", [])}
        builds.append(["cargo", "build", "--locked", *tier["packages"], *tier["programs"], *more])
    for build in builds:
        if subprocess.run(build, cwd=ROOT, check=False).returncode != 0:
            return 1
    built = time.monotonic()
    if arguments.build:
        return 0

    os.environ.setdefault("PROPTEST_RNG_SEED", "1")
    LOGS.mkdir(parents=True, exist_ok=True)
    jobs = int(os.environ.get("IDEM_TEST_JOBS", min(CORES + 1, 6)))
    print(f"\n== {len(suites)} suites, {jobs} at once", flush=True)
    runs = []
    for run in run_all(suites, cargo_test, jobs):
        runs.append(run)
        verdict = "ok" if run.has_passed() else "FAILED"
        print(f"{minutes(run.seconds):>7}  {run.suite.label():<24} {run.tests():>5} passed  {verdict}", flush=True)
    failed = sum(not run.has_passed() for run in runs)
    print(f"suites: {len(runs) - failed} passed, {failed} failed")
    if not report(runs):
        return 1
    print(
        f"\n== {', '.join(arguments.names)} passed: {sum(run.tests() for run in runs)} tests, "
        f"built in {minutes(built - started)} and run in {minutes(time.monotonic() - built)}"
    )
    return 0


if __name__ == "__main__":
    # Without a handler, SIGTERM would skip the `finally` that ends the suites.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
