"""Compiles a release's examples and the programs of its guide against today's libraries.

The suite `api` runs it, and it needs that suite's build: python3 tests/compat/api/released_programs.py COMMIT
"""

import io
import re
import sys
import tarfile
import tempfile
import tomllib
from pathlib import Path

from compiler import CARGO, ROOT, Build, complete, run

# A warning of the attribute, which names a hidden function, or one of rustc about an unused handler.
FALSE_ALARM = re.compile(r"use of deprecated \w+ `[^`]*(\{closure#|::__private::)|function `\w+` is never used")


def unpack(commit: str, tree: Path) -> None:
    if not run(["git", "rev-list", "--ignore-missing", "--max-count=1", commit]):
        sys.exit(f"this clone lacks the release {commit}: run `git fetch --unshallow`")
    with tarfile.open(fileobj=io.BytesIO(run(["git", "archive", commit]))) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tree)


def check(tree: Path, package: str, kind: str, build: Build) -> None:
    """Checks each target of this kind in one of the release's packages, without generating code, and prints its name."""
    manifest = tomllib.loads((tree / package / "Cargo.toml").read_text())
    dependencies = manifest.get("dependencies") or manifest["dev-dependencies"]
    names = ["idem" if name == "idem-sqlx" else name.replace("-", "_") for name in dependencies]
    options = ["--edition=2024", "--emit=metadata", f"--out-dir={tree}", *build.search_paths("idem")]
    options += [f"--extern={name}={build.library(name)}" for name in names]
    options += [f"-Ldependency={folder}" for folder in sorted(build.folders)]
    if kind == "test":
        options.append("--test")
    # The macros of sqlx read the queries that the release has stored. They also ask Cargo about their package.
    variables = {"SQLX_OFFLINE": "true", "SQLX_OFFLINE_DIR": str(tree / "examples/.sqlx")}
    variables |= {"CARGO": CARGO, "CARGO_MANIFEST_DIR": str(ROOT / package), "CARGO_PKG_VERSION": "0.0.0"}
    for target in manifest[kind]:
        warnings = complete(["rustc", str(tree / package / target["path"]), *options], **variables).stderr.decode()
        if FALSE_ALARM.search(warnings):
            sys.exit(f"{warnings}\nthe program {target['name']} is sound, and must not get this warning")
        print(target["name"])


if __name__ == "__main__":
    if len(sys.argv) != 2:
        sys.exit(__doc__)
    libraries = Build.find()
    with tempfile.TemporaryDirectory() as directory:
        unpack(sys.argv[1], Path(directory))
        check(Path(directory), "examples", "example", libraries)
        check(Path(directory), "tests/docs/guide", "test", libraries)
