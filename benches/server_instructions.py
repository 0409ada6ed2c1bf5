#!/usr/bin/env python3
"""Counts the instructions that PostgreSQL and MariaDB spend on one plain delivery of the attribute.

Each server runs under callgrind in a temporary directory. The client is the suite `budget`, so the SQL is that of its
snapshots. A figure is the difference between a longer and a shorter run, which leaves out everything that happens once.
"""

import json
import os
import shutil
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
DELIVERIES = 200
# PostgreSQL plans a prepared statement anew for its first five runs.
WARM_UP = 20


@dataclass
class Server:
    """How to run a database server."""

    install: list[str]
    run: list[str]
    # Succeeds once the server answers.
    ping: list[str]
    # Only this function and what it calls are counted, which leaves out the server's background work.
    entry: str
    # The variable from which the tests take the server's URL, and its value.
    variable: str
    url: str
    user: str | None = None
    # Whether each session is a process, which writes its own counts when it ends.
    forks: bool = False


def program(name: str) -> str:
    """Finds a program, also where Debian keeps servers."""
    folders = [os.environ["PATH"], "/usr/sbin", *sorted(map(str, Path("/usr/lib/postgresql").glob("*/bin")))]
    return shutil.which(name, path=os.pathsep.join(folders)) or sys.exit(f"{name} is missing; install it")


def postgres(home: Path, port: int) -> Server:
    data = ["-D", str(home / "data")]
    settings = ["-p", str(port), "-k", str(home), "-h", "127.0.0.1", "-F", "-c", "autovacuum=off"]
    return Server(
        install=[program("initdb"), *data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync"],
        run=[program("postgres"), *data, *settings],
        ping=[program("pg_isready"), "-h", "127.0.0.1", "-p", str(port)],
        entry="PostgresMain",
        variable="IDEM_TEST_POSTGRES",
        url=f"postgres://postgres@127.0.0.1:{port}/postgres",
        # PostgreSQL refuses to run as root.
        user="postgres" if os.geteuid() == 0 else None,
        forks=True,
    )


def mariadb(home: Path, port: int) -> Server:
    common = ["--no-defaults", f"--datadir={home}/data", f"--tmpdir={home}", "--innodb-use-native-aio=0"]
    # By default, InnoDB reserves more address space than valgrind has.
    common += ["--loose-innodb-buffer-pool-size-max=128M"]
    common += ["--user=root"] if os.geteuid() == 0 else []
    address = [f"--port={port}", f"--socket={home}/socket"]
    return Server(
        install=[program("mariadb-install-db"), *common, "--auth-root-authentication-method=normal"],
        run=[program("mariadbd"), *common, *address, "--bind-address=127.0.0.1"],
        ping=[program("mariadb-admin"), "--no-defaults", f"--socket={home}/socket", "--user=root", "ping"],
        entry="do_command*",
        variable="IDEM_TEST_MYSQL",
        url=f"mysql://root@127.0.0.1:{port}/",
    )


def build_client() -> str:
    """Builds the suite `budget`, and returns the path of its program."""
    build = "cargo test --locked --workspace --all-features --test budget --no-run --message-format=json"
    lines = subprocess.run(build.split(), cwd=ROOT, check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    messages = map(json.loads, lines)
    return next(str(m["executable"]) for m in messages if m.get("executable") and m["target"]["name"] == "budget")


def wait_until(what: str, condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 180
    while not condition():
        if time.monotonic() > deadline:
            sys.exit(f"gave up waiting for {what}")
        time.sleep(0.2)


def children(pid: int) -> set[str]:
    return set(Path(f"/proc/{pid}/task/{pid}/children").read_text().split())


def take_counts(home: Path) -> int:
    """Adds up the counts that callgrind has written, and removes their files."""
    total = 0
    for path in home.glob("callgrind.out.*"):
        totals = [line for line in path.read_text().splitlines() if line.startswith("totals:")]
        if totals:
            total += int(totals[0].split()[1])
            path.unlink()
    return total


def measure(name: str, server: Server, home: Path, client: str) -> None:
    if server.user:
        shutil.chown(home, server.user)
    subprocess.run(server.install, cwd=home, user=server.user, check=True, capture_output=True)
    callgrind = [program("valgrind"), "--tool=callgrind", f"--toggle-collect={server.entry}"]
    with (home / "log").open("w") as log:
        process = subprocess.Popen([*callgrind, *server.run], cwd=home, user=server.user, stdout=log, stderr=log)

    def answers() -> bool:
        if process.poll() is not None:
            sys.exit(f"{name} has stopped:\n{(home / 'log').read_text()}")
        return subprocess.run(server.ping, check=False, capture_output=True).returncode == 0

    def count(messages: int, duplicates: int) -> int:
        before = children(process.pid)
        variables = {server.variable: server.url, "IDEM_MESSAGES": str(messages), "IDEM_DUPLICATES": str(duplicates)}
        command = [client, "--ignored", f"many_deliveries_on_{name}"]
        subprocess.run(command, env=os.environ | variables, check=True, stdout=subprocess.DEVNULL)
        if server.forks:
            wait_until("the sessions to end", lambda: children(process.pid) <= before)
        else:
            subprocess.run([program("callgrind_control"), "--dump", str(process.pid)], check=True, capture_output=True)
        return take_counts(home)

    try:
        wait_until(name, answers)
        # The first run also fills the server's caches.
        count(WARM_UP, WARM_UP)
        short = count(WARM_UP, WARM_UP)
        new = (count(WARM_UP + DELIVERIES, WARM_UP) - short) / DELIVERIES
        duplicate = (count(WARM_UP, WARM_UP + DELIVERIES) - short) / DELIVERIES
        print(f"{name}: {round(new, -3):,.0f} for a new message, {round(duplicate, -3):,.0f} for a duplicate")
    finally:
        process.terminate()
        process.wait()


def main() -> None:
    servers = {"postgres": postgres, "mariadb": mariadb}
    names = sys.argv[1:] or list(servers)
    if not set(names) <= set(servers):
        sys.exit(f"usage: {sys.argv[0]} [postgres] [mariadb]")
    client = build_client()
    for name in names:
        with socket.create_server(("127.0.0.1", 0)) as unused:
            port = unused.getsockname()[1]
        with tempfile.TemporaryDirectory() as folder:
            measure(name, servers[name](Path(folder), port), Path(folder), client)


if __name__ == "__main__":
    main()
