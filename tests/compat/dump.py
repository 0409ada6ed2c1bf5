#!/usr/bin/env python3
"""Prints a test's database as statements that load into any other.

It needs `pg_dump`, `mariadb-dump` and `sqlite3`, and finds the servers as the suites do.
"""

import argparse
import os
import re
import subprocess
from urllib.parse import unquote, urlsplit

POSTGRES = os.environ.get("IDEM_TEST_POSTGRES", "postgres://postgres@127.0.0.1:5432/postgres")
MYSQL = urlsplit(os.environ.get("IDEM_TEST_MYSQL", "mysql://root@127.0.0.1:3306/"))


def run(*command: str) -> str:
    """Runs a command, and returns its output."""
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, encoding="utf-8").stdout


def mariadb(program: str, *arguments: str) -> str:
    """Runs one of MariaDB's clients on the tests' server."""
    login = [f"--host={MYSQL.hostname}", f"--port={MYSQL.port or 3306}", f"--user={unquote(MYSQL.username or '')}"]
    if MYSQL.password:
        login.append(f"--password={unquote(MYSQL.password)}")
    return run(program, *login, *arguments)


def dump_postgres(schema: str) -> str:
    """The schema's tables and rows, as statements that load into any schema."""
    dump = run("pg_dump", f"--schema={schema}", "--no-owner", "--no-privileges", "--inserts", POSTGRES)
    noise = ("--", "SET ", "\\", "CREATE SCHEMA", "SELECT pg_catalog.set_config")
    lines = [line for line in dump.splitlines() if line and not line.startswith(noise)]
    return "\n".join(lines).replace(f"{schema}.", "") + "\n"


def readable(constant: re.Match[str]) -> str:
    """A hexadecimal constant as a string, if all of its bytes are printable ASCII."""
    text = bytes.fromhex(constant[1]).decode("latin-1")
    if not (text.isascii() and text.isprintable()):
        return constant[0]
    return "'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def dump_mariadb(database: str) -> str:
    """The database's tables and rows, as statements that MySQL loads too."""
    dump = mariadb("mariadb-dump", "--compact", "--hex-blob", "--skip-extended-insert", database)
    lines = [line for line in dump.splitlines() if line and not line.startswith("/*")]
    return re.sub(r"(?<=[(,])0x([0-9A-F]+)(?=[,)])", readable, "\n".join(lines)) + "\n"


def dump_sqlite(file: str) -> str:
    """The file's tables and rows."""
    return run("sqlite3", file, ".dump")


DUMPS = {"postgres": dump_postgres, "mysql": dump_mariadb, "sqlite": dump_sqlite}

if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("database", choices=DUMPS)
    parser.add_argument("name", help="of the schema, the database or the file")
    arguments = parser.parse_args()
    print(DUMPS[arguments.database](arguments.name), end="")
