#!/usr/bin/env python3
"""Writes the data of a format with the commit that released it.

    ./test.sh python3 tests/compat/stored/write.py FORMAT COMMIT

It builds `writer.rs` against the commit, runs it on PostgreSQL, MariaDB and SQLite, and replaces
`tests/compat/stored/data/FORMAT` with dumps of the databases and with the archives. It needs `psql`, `pg_dump`,
`mariadb`, `mariadb-dump` and `sqlite3`, and finds the servers as the suites do.
"""

import argparse
import os
import shutil
import subprocess
import tempfile
import uuid
from pathlib import Path
from urllib.parse import unquote, urlsplit

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[2]
WORK = ROOT / "target" / "compat"
POSTGRES = os.environ.get("IDEM_TEST_POSTGRES", "postgres://postgres@127.0.0.1:5432/postgres")
MYSQL = urlsplit(os.environ.get("IDEM_TEST_MYSQL", "mysql://root@127.0.0.1:3306/"))

MANIFEST = """
[package]
name = "writer"
edition = "2024"

[workspace]
exclude = ["release"]

[[bin]]
name = "writer"
path = '{main}'

[features]
side-tables = []

[dependencies]
anyhow = "1"
idem-sqlx = {{ path = "release", features = ["postgres", "mysql", "archive", "fingerprint", "replay", "uuid"] }}
serde = {{ version = "1", features = ["derive"] }}
serde_json = "1"
sqlx = {{ version = "0.9", default-features = false, features = ["runtime-tokio"] }}
tokio = {{ version = "1", features = ["macros", "rt"] }}
# The features that any release enables, so that sqlx is compiled once for all of them.
uuid = {{ version = "1", features = ["v7"] }}

[profile.dev]
debug = false
"""


def run(*command: str | Path) -> str:
    """Runs a command, and returns its output."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, encoding="utf-8", cwd=ROOT).stdout


def build(version: int, commit: str) -> Path:
    """Builds the writer against the commit, with today's versions of all other crates."""
    crate = WORK / commit
    if not (crate / "release" / "Cargo.toml").exists():
        (crate / "release").mkdir(parents=True, exist_ok=True)
        run("git", "archive", "--output", crate / "release.tar", commit)
        run("tar", "-xf", crate / "release.tar", "-C", crate / "release")
    (crate / "Cargo.toml").write_text(MANIFEST.format(main=HERE / "writer.rs"))
    shutil.copy(ROOT / "Cargo.lock", crate)
    features = "side-tables,idem-sqlx/effects,idem-sqlx/outbox" if version >= 2 else ""
    manifest, target = crate / "Cargo.toml", WORK / "build"
    run("cargo", "build", "--manifest-path", manifest, "--target-dir", target, "--features", features)
    return target / "debug" / "writer"


def mariadb(*arguments: str) -> str:
    """Runs MariaDB's client on the tests' server."""
    login = [f"--host={MYSQL.hostname}", f"--port={MYSQL.port or 3306}", f"--user={unquote(MYSQL.username or '')}"]
    if MYSQL.password:
        login.append(f"--password={unquote(MYSQL.password)}")
    return run("mariadb", *login, *arguments)


def write(writer: Path, folder: Path, origin: str) -> None:
    """Runs the writer on databases of its own, and dumps them into the folder."""
    name = f"idem_{uuid.uuid4().hex}"
    postgres = f"{POSTGRES}{'&' if '?' in POSTGRES else '?'}options[search_path]={name}"
    try:
        run("psql", POSTGRES, "-c", f"CREATE SCHEMA {name}")
        mariadb("-e", f"CREATE DATABASE {name}")
        with tempfile.TemporaryDirectory() as directory:
            file = Path(directory) / "data.db"
            run(writer, folder, postgres, MYSQL._replace(path=f"/{name}").geturl(), f"sqlite://{file}?mode=rwc")
            stores = {"postgres": name, "mysql": name, "sqlite": str(file)}
            dumps = {database: run(HERE.parent / "dump.py", database, store) for database, store in stores.items()}
    finally:
        run("psql", POSTGRES, "-qc", f"SET client_min_messages = warning; DROP SCHEMA IF EXISTS {name} CASCADE")
        mariadb("-e", f"DROP DATABASE IF EXISTS {name}")
    for database, dump in dumps.items():
        (folder / f"{database}.sql").write_text(f"-- {origin}\n{dump}", encoding="utf-8")


def main() -> None:
    """Replaces the format's folder only after everything was written."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("format", type=int)
    parser.add_argument("commit")
    arguments = parser.parse_args()
    commit = run("git", "rev-parse", "--short", f"{arguments.commit}^{{commit}}").strip()
    writer = build(arguments.format, commit)
    origin = f"Written by `tests/compat/stored/write.py {arguments.format} {commit}`. Do not edit."
    folder = HERE / "data" / str(arguments.format)
    with tempfile.TemporaryDirectory() as written:
        write(writer, Path(written), origin)
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir(parents=True)
        for file in Path(written).iterdir():
            shutil.copyfile(file, folder / file.name)


if __name__ == "__main__":
    main()
