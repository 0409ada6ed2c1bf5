#!/usr/bin/env python3
"""Runs steps of `tiers.toml`, several at once. `.ci/release` and `./test.sh` call this.

cargo-nextest does not fit: it gives each test a process, and the tests of a suite share a cluster, a broker or a lock.
"""

import argparse
import hashlib
import json
import os
import re
import shlex
import signal
import subprocess
import sys
import time
import tomllib
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parent.parent
TARGET = Path(os.environ.get("CARGO_TARGET_DIR", ROOT / "target")).resolve()
TIERS: dict[str, Any] = tomllib.loads((ROOT / "tests/tiers.toml").read_text())
PARTS: dict[str, Any] = TIERS["parts"]
# How many steps run tests at once.
JOBS = int(os.environ.get("IDEM_TEST_JOBS", min(len(os.sched_getaffinity(0)) + 1, 6)))
# Tests that run for longer than this many seconds are taken to hang.
LIMIT = 30 * 60
# The folder in which each kind of step builds. Cargo locks it, so only one step at a time builds in each.
FOLDERS = {"first": "", "suites": "", "checks": "checks", "builds": "programs", "commands": "programs"}
# The files that users compile. After a change to one of them, `--resume` runs every step again.
LIBRARIES = ["idem-*", "src", "Cargo.toml", "Cargo.lock"]
# Linux shares the processors equally between sessions, and each server has one. So `nice` alone is not enough.
LOW_PRIORITY = "[[ ! -w /proc/self/autogroup ]] || echo 19 >/proc/self/autogroup; renice 19 $$ >/dev/null"


@dataclass(eq=False)
class Step:
    """An entry of `tiers.toml`, and its process once it has started."""

    part: str
    name: str
    kind: str
    command: str
    # A suite's settings.
    suite: dict[str, Any] = field(default_factory=dict)
    process: subprocess.Popen[bytes] | None = None
    started: float = 0
    seconds: float = 0

    def __str__(self) -> str:
        return f"{self.part}/{self.name}"

    def is_test(self) -> bool:
        return self.kind in ("suites", "commands")

    def servers(self) -> str | None:
        return PARTS[self.part].get("servers", "default") if self.is_test() else None

    def log(self) -> Path:
        return TARGET / "logs" / f"{self.part}.{self.name}.log"

    def record(self) -> Path:
        """The file that exists if the step's last run has passed. It has the libraries' hash at that time."""
        return self.log().with_suffix(".passed")

    def has_passed_with(self, libraries: str) -> bool:
        return self.record().exists() and self.record().read_text() == libraries

    def waits_for(self, earlier: "Step") -> bool:
        if self.kind == "suites":
            return earlier.kind == "first" or (earlier.kind == "builds" and earlier.part == self.part)
        return FOLDERS[self.kind] == FOLDERS[earlier.kind]

    def start(self, variables: dict[str, str]) -> None:
        script = f"{LOW_PRIORITY}; {self.command}" if self.kind in ("checks", "builds") else self.command
        variables = {"PROPTEST_RNG_SEED": "1", **variables, "CARGO_TARGET_DIR": str(TARGET / FOLDERS[self.kind])}
        self.started = time.monotonic()
        self.record().unlink(missing_ok=True)
        with self.log().open("wb") as log:
            self.process = subprocess.Popen(
                ["bash", "-c", script],
                env=variables,
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def has_ended(self) -> bool:
        self.seconds = time.monotonic() - self.started
        if self.is_test() and self.seconds > LIMIT:
            print(f"{self} has run for {clock(LIMIT)}, and is ended", flush=True)
            self.kill()
        return self.process is not None and self.process.poll() is not None

    def kill(self) -> None:
        if self.process and self.process.poll() is None:
            os.killpg(self.process.pid, signal.SIGKILL)
            self.process.wait()

    def output(self) -> str:
        return self.log().read_text(errors="replace")

    def tests(self) -> int:
        return sum(int(count) for count in re.findall(r"^test result: .*? (\d+) passed", self.output(), re.MULTILINE))

    def has_passed(self) -> bool:
        has_succeeded = self.process is not None and self.process.returncode == 0
        return has_succeeded and (self.kind != "suites" or self.tests() > 0)


def cargo(command: str, part: str, arguments: list[str]) -> str:
    packages = PARTS[part].get("packages", ["--workspace", "--all-features"])
    return shlex.join(["cargo", command, "--locked", *packages, *arguments])


def filter_checks(part: str, suite: dict[str, Any]) -> Iterator[str]:
    """Yields the commands that fail if one of a suite's filters matches no test, as it would after a rename."""
    filters = [*suite["only"], *suite["skip"]]
    if filters:
        yield f"names=$({cargo('test', part, [*suite['targets'], '--', '--list'])})"
    for text in filters:
        complaint = shlex.quote(f"the filter `{text}` matches no test")
        yield f"{{ [[ $names == *{shlex.quote(text)}* ]] || ! echo {complaint}; }}"


def steps_of(part: str) -> Iterator[Step]:
    for kind in ("first", "checks", "builds", "commands"):
        for name, command in PARTS[part].get(kind, {}).items():
            yield Step(part, name, kind, command)
    for name, settings in PARTS[part].get("suites", {}).items():
        suite = {"targets": [f"--test={name}"], "threads": 4, "only": [], "skip": [], "alone": False, **settings}
        filters = [*suite["only"], *(f"--skip={text}" for text in suite["skip"])]
        arguments = ["--no-fail-fast", *suite["targets"], "--", f"--test-threads={suite['threads']}", *filters]
        commands = [*filter_checks(part, suite), cargo("test", part, arguments)]
        yield Step(part, name, "suites", " && ".join(commands), suite)


def has_changed(files: str) -> bool:
    """Whether the files that match this pattern differ from the last release's."""
    (last,) = os.listdir("tests/compat/api/releases")
    return subprocess.run(["git", "diff", "--quiet", last, "--", files], check=False).returncode != 0


def hash_of_libraries() -> str:
    names = subprocess.check_output(["git", "ls-files", "-z", "-co", "--exclude-standard", "--", *LIBRARIES], text=True)
    digest = hashlib.sha256()
    for file in sorted(map(Path, names.split("\0"))):
        if file.is_file():
            digest.update(f"{file}\0".encode() + file.read_bytes())
    return digest.hexdigest()


def is_named(step: Step, name: str) -> bool:
    part = PARTS[step.part]
    tier = part.get("tier", "release")
    if name == tier or (name, tier) == ("release", "gate"):
        return "if_changed" not in part or has_changed(part["if_changed"])
    return name in (step.part, str(step))


def with_build(steps: list[Step]) -> list[Step]:
    """Puts the steps in the order in which they start, with the one build of all suites before the first of those."""
    first = [step for step in steps if step.kind == "first"]
    suites = [step for step in steps if step.kind == "suites"]
    if suites:
        targets = {flag for step in suites for flag in step.suite["targets"]} - {"--doc"}
        programs = {flag for step in suites for flag in PARTS[step.part].get("programs", [])}
        # trybuild runs offline, where Cargo asks for what other platforms need, too.
        commands = ["cargo fetch --locked", cargo("test", suites[0].part, ["--no-run", *sorted(targets or ["--lib"])])]
        if programs:
            commands.append(cargo("build", suites[0].part, sorted(programs)))
        first.append(Step("suites", "build", "first", " && ".join(commands)))
    # A suite that is alone starts early, while there is still much to compile in the time that it leaves.
    suites.sort(key=lambda step: not step.suite["alone"])
    return [*first, *(step for step in steps if step.kind not in ("first", "suites")), *suites]


@contextmanager
def servers(name: str) -> Iterator[dict[str, str]]:
    """Starts a set of servers, and yields the environment that names them. They stop when their input is closed."""
    options = TIERS["servers"][name]
    if not {"IDEM_TEST_POSTGRES", "IDEM_TEST_MYSQL"} & os.environ.keys():
        # Servers that are already running flush each commit, and accept too few connections for suites side by side.
        options = ["--servers=own", *options]
    holder = "import json, os, sys; print(json.dumps(dict(os.environ)), flush=True); sys.stdin.read()"
    command = ["./test.sh", *options, sys.executable, "-c", holder]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
        line = process.stdout and process.stdout.readline()
        if not line:
            sys.exit(f"the servers `{name}` did not start")
        yield json.loads(line)


def has_room_for(step: Step, running: list[Step]) -> bool:
    tests = [other for other in running if other.is_test()]
    if not step.is_test() or not tests:
        return True
    return len(tests) < JOBS and not any(test.suite.get("alone") for test in [step, *tests])


def run_all(steps: list[Step], environments: dict[str | None, dict[str, str]]) -> Iterator[Step]:
    """Starts each step as soon as it may, and yields it when it ends."""
    unfinished = list(steps)
    try:
        while unfinished:
            for index, step in enumerate(unfinished):
                if step.process or any(step.waits_for(earlier) for earlier in unfinished[:index]):
                    continue
                if has_room_for(step, [other for other in unfinished if other.process]):
                    step.start(environments[step.servers()])
                elif step.suite.get("alone"):
                    # Start no later suite, or this one would have to wait until the end.
                    break
            time.sleep(0.2)
            for step in [step for step in unfinished if step.process and step.has_ended()]:
                unfinished.remove(step)
                yield step
                if step.kind == "first" and not step.has_passed():
                    return
    finally:
        for step in unfinished:
            step.kill()


def check_places(steps: list[Step]) -> list[str]:
    """Returns a complaint about each test target of the workspace that the release would not run whole."""
    whole = [step for step in steps if step.suite and not step.suite["only"] and not step.suite["skip"]]
    placed = {flag for step in whole if step.part != "short" for flag in step.suite["targets"]}
    placed |= {f"--test={name}" for name in TIERS["elsewhere"]}

    metadata = json.loads(subprocess.check_output(["cargo", "metadata", "--no-deps", "--format-version=1"]))
    targets = [target for package in metadata["packages"] for target in package["targets"]]
    flag_of = {"lib": "--lib", "proc-macro": "--lib", "bin": "--bins", "example": "--examples", "bench": "--benches"}
    flags = {"--doc" for target in targets if target["doctest"]}
    for target in targets:
        if target["test"] or target["kind"] == ["test"]:
            flags.add(flag_of.get(target["kind"][0], f"--test={target['name']}"))
    faults = [f"no part runs all of `cargo test {flag}`: add it to tests/tiers.toml" for flag in sorted(flags - placed)]
    # Cargo does not look for targets in this folder, so it would ignore a file that the manifest does not name.
    files = {*ROOT.glob("tests/*.rs"), *ROOT.glob("tests/**/main.rs")} - {Path(target["src_path"]) for target in targets}
    return faults + [f"{file.relative_to(ROOT)} is no target: add it to Cargo.toml" for file in sorted(files)]


def clock(seconds: float) -> str:
    return f"{int(seconds) // 60}:{int(seconds) % 60:02}"


def run(steps: list[Step], libraries: str) -> bool:
    """Runs the steps, and prints the time of each and the output of those that fail. Returns whether all passed."""
    started = time.monotonic()
    (TARGET / "logs").mkdir(parents=True, exist_ok=True)
    ended = []
    with ExitStack() as stack:
        environments: dict[str | None, dict[str, str]] = {None: dict(os.environ)}
        for name in TIERS["servers"]:
            if any(step.servers() == name for step in steps):
                environments[name] = stack.enter_context(servers(name))
        print(f"\n== {len(steps)} steps, whose output is in {TARGET / 'logs'}\n  start    took  tests", flush=True)
        for step in run_all(steps, environments):
            ended.append(step)
            if step.has_passed():
                step.record().write_text(libraries)
            times = f"{clock(step.started - started):>7} {clock(step.seconds):>7}"
            print(f"{times} {step.tests() or '':>6}  {'ok' if step.has_passed() else 'FAILED':<6}  {step}", flush=True)

    failed = [step for step in ended if not step.has_passed()]
    for step in failed:
        lines = [line for line in step.output().splitlines() if not re.fullmatch(r"test .* \.\.\. .*ok.{0,8}", line)]
        print(f"\n== {step} failed", *lines, sep="\n")
    print(f"\nsteps: {len(ended) - len(failed)} passed, {len(failed)} failed, {len(steps) - len(ended)} skipped")
    verdict = f"FAILED: {' '.join(map(str, failed))}," if failed else f"{sum(step.tests() for step in ended)} tests passed"
    print(f"== {verdict} in {clock(time.monotonic() - started)}")
    return not failed


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", default=["release"], help="tiers, parts or steps of tests/tiers.toml")
    parser.add_argument("--list", action="store_true", help="print their steps, and run nothing")
    parser.add_argument("--resume", action="store_true", help="skip the steps that have passed with these libraries")
    parser.add_argument("--check", action="store_true", help="only check that each test target runs somewhere")
    arguments = parser.parse_args()
    os.chdir(ROOT)
    everything = [step for part in PARTS for step in steps_of(part)]
    if arguments.check:
        sys.exit("\n".join(check_places(everything)) or 0)

    for name in arguments.names:
        if not any(is_named(step, name) for step in everything):
            parser.error(f"`{name}` is no tier, part or step: `--list` prints those of a release")
    steps = [step for step in everything if any(is_named(step, name) for name in arguments.names)]
    libraries = hash_of_libraries()
    if arguments.resume:
        # The steps that come first are quick, or build what the others need.
        steps = [step for step in steps if step.kind == "first" or not step.has_passed_with(libraries)]
    steps = with_build(steps)
    if arguments.list:
        print(*steps, sep="\n")
        return 0
    return 0 if run(steps, libraries) else 1


if __name__ == "__main__":
    # Without a handler, SIGTERM would skip the `finally` that ends the steps.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
