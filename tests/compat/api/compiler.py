"""Runs rustc on the libraries that the suites' build has left, so that no dependency is compiled again."""

import json
import os
import subprocess
import sys
import tempfile
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
CARGO = os.environ.get("CARGO", "cargo")


def run(command: list[str], **variables: str) -> bytes:
    """Returns the command's output, or ends this program with its errors."""
    return complete(command, **variables).stdout


def complete(command: list[str], **variables: str) -> subprocess.CompletedProcess[bytes]:
    """Like `run`, but returns the warnings too."""
    # Cargo sets these for a test. The build script of `ring` watches them, so it and sqlx would be built again.
    watched = ("CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(watched)}
    done = subprocess.run(command, cwd=ROOT, env=inherited | variables, capture_output=True, check=False)
    if done.returncode != 0:
        sys.exit(f"{done.stderr.decode()}\nfailed: {' '.join(command[:6])}")
    return done


@dataclass
class Build:
    """The result of `cargo test --workspace --all-features`."""

    # What Cargo passes to rustdoc for each library of the workspace, by crate name.
    arguments: dict[str, list[str]]
    # The files of each library that was built. There are several if it has several versions or sets of features.
    libraries: dict[str, set[str]]
    # The folders of everything that was built. Cargo gives each library its own.
    folders: set[Path]

    @staticmethod
    def find() -> "Build":
        """Asks Cargo to run the doctests, with a stand-in for rustdoc that only records its arguments.

        Those arguments name the exact file of each dependency, which Cargo tells in no other way.
        """
        with tempfile.TemporaryDirectory() as directory:
            recorder = Path(directory, "rustdoc")
            recorder.write_text('#!/bin/sh\nprintf "%s\\n" "$@" > "$0.$$"\n')
            recorder.chmod(0o755)
            cargo = [CARGO, "test", "--locked", "--workspace", "--all-features", "--doc"]
            messages = run([*cargo, "--message-format=json-render-diagnostics"], RUSTDOC=str(recorder))
            calls = [call.read_text().splitlines() for call in Path(directory).glob("rustdoc.*")]
        # Some libraries are only used by the examples, or by the guide's programs.
        example = [CARGO, "build", "--locked", "--workspace", "--all-features", "--example=quickstart", "--test=guide"]
        messages += run([*example, "--message-format=json-render-diagnostics"])
        libraries: dict[str, set[str]] = {}
        folders: set[Path] = set()
        for message in map(json.loads, messages.splitlines()):
            if message["reason"] == "compiler-artifact":
                files = (file for file in message["filenames"] if file.endswith(".rlib"))
                libraries.setdefault(message["target"]["name"], set()).update(files)
                folders.update(Path(file).parent for file in message["filenames"])
        return Build({values(call, "--crate-name")[0]: call for call in calls}, libraries, folders)

    def search_paths(self, crate: str) -> list[str]:
        return [f"-L{path}" for path in values(self.arguments[crate], "-L")]

    def externs(self, crate: str) -> dict[str, str]:
        """The crate itself and its dependencies, each with its file."""
        pairs = (extern.partition("=") for extern in values(self.arguments[crate], "--extern"))
        return {name: file for name, _, file in pairs}

    def library(self, name: str) -> str:
        """The file of a library, as the workspace's own crates use it."""
        # The macro crate's dependencies may be second builds, with the features that the compiler's host needs.
        users = (crate for crate in self.arguments if not crate.endswith("_macros"))
        files = {file for crate in users if (file := self.externs(crate).get(name))} or self.libraries.get(name, set())
        if len(files) != 1:
            sys.exit(f"the workspace has built `{name}` {len(files)} times: make it a dependency of idem-tests")
        return next(iter(files))


def values(arguments: list[str], option: str) -> list[str]:
    return [value for name, value in pairwise(arguments) if name == option]
