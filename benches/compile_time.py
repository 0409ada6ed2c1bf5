"""What the README's programs cost to compile in a release build on PostgreSQL, with and without idem.

Run it through `./test.sh --no-brokers`, because it also runs each program.
"""

import argparse
import json
import os
import re
import shutil
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path
from urllib.parse import urlsplit

ROOT = Path(__file__).resolve().parent.parent
FILES = ROOT / "benches/compile_time"
SCRATCH = ROOT / "target/benches/programs"

ATTRIBUTE = """
sqlx = { version = "0.9", features = ["postgres", "runtime-tokio"] }
tokio = { version = "1", features = ["macros", "rt-multi-thread"] }
"""
SERVICE = f"""{ATTRIBUTE}
anyhow = "1"
serde = {{ version = "1", features = ["derive"] }}
tracing-subscriber = "0.3"
"""
PEER = """
axum = "0.8"
graphile_worker = { version = "=0.14.1", default-features = false, features = ["driver-sqlx", "runtime-tokio"] }
"""
# The packages that count as the library: idem's, or the peer's.
LIBRARY = ("idem", "graphile_worker")
# What `--check` allows for the machine code of idem's crates, on x86-64. Unlike seconds, that figure repeats.
MOST_MEGABYTES_OF_CODE = {"attribute": 2.45, "service": 10.1}


@dataclass
class Figures:
    """One program's build. The times are in processor seconds."""

    program: float
    with_library: float
    crates: int
    megabytes: float
    megabytes_of_code: float


def programs(checkout: Path) -> dict[str, tuple[str, str]]:
    """Each program's source and dependencies."""
    blocks = re.findall(r"```rust.*?\n(.*?)```", (checkout / "README.md").read_text(), re.DOTALL)
    attribute, service = (block for block in blocks if "async fn main" in block)
    on_postgres = attribute.replace("sqlite::memory:", "postgres://")
    on_postgres = on_postgres.replace("sqlite::", "postgres::").replace("Sqlite", "Pg")
    # Up to 0.1.9, the README's table had an `int4` on PostgreSQL.
    on_postgres = on_postgres.replace("SELECT 0 AS", "SELECT CAST(0 AS bigint) AS")
    with_attempts = on_postgres.replace('"billing")]', '"billing", attempts = 5)]')
    with_attempts = with_attempts.replace("credit(&pool,", 'credit(idem::Received::new("").on(&pool),')
    letters = "idem::DeadLetters::new(&pool).migrate().await?;"
    with_attempts = with_attempts.replace("let event", f"{letters} let event")
    # A throw-away server does not flush its commits.
    service = service.replace(".run()", '.waive("durability").run()')
    idem = f'idem-sqlx = {{ path = "{checkout}", default-features = false, features = [FEATURES] }}'
    return {
        "attribute-by-hand": ((FILES / "attribute_by_hand.rs").read_text(), ATTRIBUTE),
        "attribute": (on_postgres, ATTRIBUTE + idem.replace("FEATURES", '"postgres"')),
        "attempts": (with_attempts, ATTRIBUTE + idem.replace("FEATURES", '"postgres"')),
        "service-by-hand": ((FILES / "service_by_hand.rs").read_text(), SERVICE + PEER),
        "service": (service.replace("0.0.0.0", "127.0.0.1"), SERVICE + idem.replace("FEATURES", '"postgres", "webhooks"')),
    }


def build(name: str, source: str, dependencies: str) -> Figures:
    """Builds the library and the program from nothing. Other dependencies are kept between runs, and not timed."""
    crate = SCRATCH / name
    (crate / "src").mkdir(parents=True, exist_ok=True)
    (crate / "src/main.rs").write_text(source.replace(":8080", ":0"))
    manifest = f'[workspace]\n[package]\nname = "{name}"\nedition = "2024"\n[dependencies]{dependencies}'
    (crate / "Cargo.toml").write_text(manifest)
    shutil.copy(ROOT / "Cargo.lock", crate)
    times = crate / "times"
    environment = os.environ | {
        "CARGO_TARGET_DIR": str(SCRATCH / "target"),
        "RUSTC_WRAPPER": str(FILES / "timed_rustc.sh"),
        "IDEM_BENCH_TIMES": str(times),
    }

    def cargo(*arguments: str) -> str:
        return subprocess.check_output(["cargo", "--quiet", *arguments], cwd=crate, env=environment, text=True)

    tree = cargo("tree", "--prefix=none", "--edges=normal,build")
    packages = {tuple(line.split()[:2]) for line in tree.splitlines()}
    library = [package for package, _ in packages if package.startswith(LIBRARY)]
    cargo("clean", "--release", *(f"--package={package}" for package in [name, *library]))
    times.write_text("")
    messages = cargo("build", "--release", "--message-format=json-render-diagnostics").splitlines()
    files = [Path(file) for message in messages for file in json.loads(message).get("filenames", [])]
    archives = [file for file in files if file.suffix == ".rlib" and file.name.removeprefix("lib").startswith(LIBRARY)]

    seconds = dict.fromkeys([name, *library], 0.0)
    for package, user, system in map(str.split, times.read_text().splitlines()):
        if package in seconds:
            seconds[package] += float(user) + float(system)
    stripped = crate / "stripped"
    subprocess.run(["strip", "-o", stripped, SCRATCH / "target/release" / name], check=True)
    run(stripped, is_service=name.startswith("service"))

    megabytes = stripped.stat().st_size / 1e6
    code = sum(map(machine_code, archives)) / 1e6
    # A release build is not incremental, so each edit compiles the program's crate whole.
    return Figures(seconds[name], sum(seconds.values()), len(packages), megabytes, code)


def machine_code(archive: Path) -> int:
    """The bytes of machine code in a compiled library."""
    sections = subprocess.check_output(["size", "--format=sysv", archive], text=True)
    return sum(int(line.split()[1]) for line in sections.splitlines() if line.startswith(".text"))


def run(program: Path, is_service: bool) -> None:
    """Runs a program in a database of its own. A service has to keep running, and any other has to succeed."""
    server = urlsplit(os.environ["IDEM_TEST_POSTGRES"])
    database = f"idem_compile_time_{os.getpid()}"
    environment = os.environ | {
        "DATABASE_URL": server._replace(path=database).geturl(),
        "PGHOST": server.hostname or "",
        "PGPORT": str(server.port or 5432),
        "PGUSER": server.username or "",
        "PGPASSWORD": server.password or "",
        "PGDATABASE": database,
        "STRIPE_WEBHOOK_SECRET": "whsec_test",
    }

    def psql(statement: str) -> None:
        subprocess.run(["psql", "--quiet", server.geturl(), "--command", statement], check=True)

    psql(f"CREATE DATABASE {database}")
    timeout = 5 if is_service else None
    try:
        subprocess.run([program], env=environment, stdout=subprocess.DEVNULL, check=True, timeout=timeout)
        if is_service:
            sys.exit(f"{program} has stopped by itself")
    except subprocess.TimeoutExpired:
        pass
    finally:
        psql(f"DROP DATABASE {database} WITH (FORCE)")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(programs(ROOT))}")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="another version of idem to measure")
    parser.add_argument("--check", action="store_true", help="fail if idem's machine code has outgrown its bound")
    arguments = parser.parse_args()
    known = programs(arguments.checkout.resolve())
    if unknown := set(arguments.names) - set(known):
        parser.error(f"there is no program named {', '.join(unknown)}")

    print("| Program | Seconds after an edit | From nothing | Crates | Stripped MB | MB of the library's code |")
    print("|---|---|---|---|---|---|")
    for name in arguments.names or known:
        figures = build(name, *known[name])
        times = f"{figures.program:.0f} | {figures.with_library:.0f}"
        sizes = f"{figures.megabytes:.1f} | {figures.megabytes_of_code:.2f}"
        print(f"| {name} | {times} | {figures.crates} | {sizes} |", flush=True)
        bound = MOST_MEGABYTES_OF_CODE.get(name)
        if arguments.check and bound and figures.megabytes_of_code > bound:
            sys.exit(f"idem's code for `{name}` is over {bound} MB; ARCHITECTURE.md says how to keep it small")


if __name__ == "__main__":
    main()
