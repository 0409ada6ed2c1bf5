"""Compares the libraries with their releases. The suite `api` runs it; it needs that suite's build.

python3 tests/compat/api/library/check.py list                 prints what today's libraries promise
python3 tests/compat/api/library/check.py compare [FILE]       fails on a broken promise or a new hidden name; also lists into FILE
python3 tests/compat/api/library/check.py examples COMMIT...   compiles the examples of those commits
"""

import io
import re
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

from compiler import CARGO, ROOT, Build, Json, complete, run
from listing import Listing

API = ROOT / "tests/compat/api"

# The published libraries, with their directories. An item is named by its path in the first that has it.
LIBRARIES = {"idem": "."} | {
    directory.replace("-", "_"): directory
    for directory in ["idem-runtime", "idem-consume", "idem-outbox", "idem-axum", "idem-sea-orm", "idem-console"]
}

OWN_PATH = re.compile(rf"\b(?:{'|'.join(LIBRARIES)})(?:::\w+)+")

# A warning of the attribute, which names a hidden function, or one of rustc about an unused handler.
FALSE_ALARM = re.compile(r"use of deprecated \w+ `[^`]*(\{closure#|::__private::)|function `\w+` is never used")

# The contents of an example's files, by their paths in its package.
Sources = dict[Path, bytes]


def documents() -> dict[str, Json]:
    build = Build.find()
    return {crate: build.document(crate, ROOT / directory / "src/lib.rs") for crate, directory in LIBRARIES.items()}


def features(root: Path) -> set[str]:
    """Each feature, and the others of its package that it turns on."""
    lines = set()
    for crate, directory in LIBRARIES.items():
        for name, parts in tomllib.loads((root / directory / "Cargo.toml").read_text()).get("features", {}).items():
            lines.add(f"feature {crate} {name}")
            lines.update(f"feature {crate} {name} enables {part}" for part in parts if part.isidentifier())
    return lines


def arguments(root: Path) -> set[str]:
    """The attribute's arguments, from the first column of their table."""
    table = (root / "idem-macros/src/args.rs").read_text().split("const ARGUMENTS")[1].split("\n];")[0]
    return {f"argument {name}" for name in re.findall(r'\(\s*"(\w+)",\s*"\1', table)}


def promises(listing: Listing, root: Path = ROOT) -> set[str]:
    return listing.lines() | features(root) | arguments(root)


def in_todays_names(line: str, canonical: dict[str, str]) -> str:
    """Rewrites the paths in a release's line, whose items may have moved since and kept their old paths as aliases."""

    def rewrite(match: re.Match[str]) -> str:
        parts = match[0].split("::")
        for length in range(len(parts), 1, -1):
            if (path := "::".join(parts[:length])) in canonical:
                return "::".join([canonical[path], *parts[length:]])
        return match[0]

    return OWN_PATH.sub(rewrite, line)


def accepted() -> dict[str, str | None]:
    """The accepted differences: each line of a release, with the line that has to stand in its place, if any."""
    differences: dict[str, str | None] = {}
    for paragraph in (API / "accepted.txt").read_text().split("\n\n"):
        if not paragraph.startswith("# "):
            sys.exit(f"accepted.txt gives no reason for:\n{paragraph}")
        for old, new in re.findall(r"^- (.*)(?:\n\+ (.*))?", paragraph, re.MULTILINE):
            differences[old] = new or None
    return differences


def listed(crates: dict[str, Json]) -> str:
    return "\n".join(sorted(promises(Listing(crates, with_hidden=False)))) + "\n"


def hidden_names(crates: dict[str, Json]) -> set[str]:
    """The names that a glob import of a documented module brings in, although the documentation does not show them."""
    every = {path for path, _ in Listing(crates, with_hidden=True).paths}
    visible = {path for path, _ in Listing(crates, with_hidden=False).paths}
    # The facade has the other crates' modules, under the paths that users import.
    documented = {"idem"} | {path for path in visible if path.startswith("idem::")}
    return {path for path in every - visible if path.rpartition("::")[0] in documented}


def compare(crates: dict[str, Json]) -> None:
    listing = Listing(crates, with_hidden=True)
    canonical = listing.canonical()
    today = {in_todays_names(line, canonical) for line in promises(listing)}
    # A path that was the second name of an item may be its first name now.
    today |= {f"use {name} = {name}" for name in canonical.values()}
    differences, unused, faults = accepted(), set(accepted()), []
    for line in (API / "library.txt").read_text().splitlines():
        if line.startswith("# "):
            print(line)
        elif in_todays_names(line, canonical) not in today:
            unused.discard(line)
            replacement = differences.get(line, line)
            if replacement is not None and in_todays_names(replacement, canonical) not in today:
                faults.append(f"a release has, and today lacks: {replacement}")
    faults += [f"accepted.txt has a line that is no difference: {line}" for line in sorted(unused)]
    if faults:
        advice = "Bring it back, deprecated if need be. If no program can notice, say why in tests/compat/api/accepted.txt."
        sys.exit("\n".join([*faults, advice]))

    added = sorted(hidden_names(crates) - set((API / "hidden.txt").read_text().splitlines()))
    if added:
        advice = "Under a glob import, such a name can collide with a user's. Put the item in `expansion::internal` instead."
        sys.exit("\n".join([*(f"a new hidden name: {name}" for name in added), advice]))


def sources_of(dep_info: Path, package: Path) -> Sources:
    """The package's files that rustc has read. Each has a rule without prerequisites in this Makefile."""
    files = (Path(name) for name in re.findall(r"^(.*):$", dep_info.read_text(), re.MULTILINE))
    return {file.relative_to(package): file.read_bytes() for file in files if file.is_relative_to(package)}


def has_sources(package: Path, sources: Sources) -> bool:
    return all((package / file).exists() and (package / file).read_bytes() == text for file, text in sources.items())


def examples(commit: str, build: Build, checked: dict[str, list[Sources]]) -> None:
    """Checks each example of the commit against today's libraries, without generating code.

    Most examples are the same in several releases. `checked` has the versions of each one that have passed already.
    """
    if not run(["git", "rev-list", "--ignore-missing", "--max-count=1", commit]):
        sys.exit(f"this clone lacks the release {commit}: run `git fetch --unshallow`")
    with tempfile.TemporaryDirectory() as directory:
        with tarfile.open(fileobj=io.BytesIO(run(["git", "archive", commit, "examples"]))) as archive:
            archive.extraction_filter = getattr(tarfile, "data_filter", None)
            archive.extractall(directory)
        package = Path(directory, "examples")
        manifest = tomllib.loads((package / "Cargo.toml").read_text())
        names = ["idem" if name == "idem-sqlx" else name.replace("-", "_") for name in manifest["dependencies"]]
        dep_info = Path(directory, "sources.d")
        options = ["--edition=2024", f"--emit=metadata,dep-info={dep_info}", f"--out-dir={directory}"]
        options += [f"--extern={name}={build.library(name)}" for name in names] + build.search_paths("idem")
        # The macros of sqlx read the queries that the commit has stored. They also ask Cargo about their package.
        variables = {"SQLX_OFFLINE": "true", "SQLX_OFFLINE_DIR": str(package / ".sqlx")}
        variables |= {"CARGO": CARGO, "CARGO_MANIFEST_DIR": str(ROOT / "examples")}
        for example in manifest["example"]:
            print(commit, example["name"])
            versions = checked.setdefault(example["path"], [])
            if any(has_sources(package, sources) for sources in versions):
                continue
            warnings = complete(["rustc", str(package / example["path"]), *options], **variables).stderr.decode()
            if FALSE_ALARM.search(warnings):
                sys.exit(f"{warnings}\nthe example {example['name']} of {commit} is sound, and must not get this warning")
            versions.append(sources_of(dep_info, package))


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["list"]:
            print(listed(documents()), end="")
        case ["compare", *files] if len(files) <= 1:
            documented = documents()
            for name in files:
                Path(name).write_text(listed(documented))
            compare(documented)
        case ["examples", *releases] if releases:
            libraries = Build.find()
            passed: dict[str, list[Sources]] = {}
            for release in releases:
                examples(release, libraries, passed)
        case _:
            sys.exit(__doc__)
