"""What the README's programs cost to compile in a release build on PostgreSQL, with and without idem."""

import argparse
import os
import re
import shutil
import subprocess
from dataclasses import dataclass
from pathlib import Path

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


@dataclass
class Figures:
    """One program's build. The times are in processor seconds."""

    program: float
    with_library: float
    crates: int
    megabytes: float


def programs(checkout: Path) -> dict[str, tuple[str, str]]:
    """Each program's source and dependencies."""
    blocks = re.findall(r"```rust.*?\n(.*?)```", (checkout / "README.md").read_text(), re.DOTALL)
    attribute, service = (block for block in blocks if "async fn main" in block)
    on_postgres = attribute.replace("sqlite::memory:", "postgres://")
    on_postgres = on_postgres.replace("sqlite::", "postgres::").replace("Sqlite", "Pg")
    idem = f'idem-sqlx = {{ path = "{checkout}", default-features = false, features = [FEATURES] }}'
    return {
        "attribute-by-hand": ((FILES / "attribute_by_hand.rs").read_text(), ATTRIBUTE),
        "attribute": (on_postgres, ATTRIBUTE + idem.replace("FEATURES", '"postgres"')),
        "service-by-hand": ((FILES / "service_by_hand.rs").read_text(), SERVICE + PEER),
        "service": (service, SERVICE + idem.replace("FEATURES", '"postgres", "webhooks"')),
    }


def build(name: str, source: str, dependencies: str) -> Figures:
    """Builds the library and the program from nothing. Other dependencies are kept between runs, and not timed."""
    crate = SCRATCH / name
    (crate / "src").mkdir(parents=True, exist_ok=True)
    (crate / "src/main.rs").write_text(source)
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
    cargo("build", "--release")

    seconds = dict.fromkeys([name, *library], 0.0)
    for package, user, system in map(str.split, times.read_text().splitlines()):
        if package in seconds:
            seconds[package] += float(user) + float(system)
    stripped = crate / "stripped"
    subprocess.run(["strip", "-o", stripped, SCRATCH / "target/release" / name], check=True)
    # A release build is not incremental, so each edit compiles the program's crate whole.
    return Figures(seconds[name], sum(seconds.values()), len(packages), stripped.stat().st_size / 1e6)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("names", nargs="*", help=f"some of {', '.join(programs(ROOT))}")
    parser.add_argument("--checkout", type=Path, default=ROOT, help="another version of idem to measure")
    arguments = parser.parse_args()
    known = programs(arguments.checkout.resolve())
    if unknown := set(arguments.names) - set(known):
        parser.error(f"there is no program named {', '.join(unknown)}")

    print("| Program | Seconds after an edit | With the library, from nothing | Crates | Stripped MB |")
    print("|---|---|---|---|---|")
    for name in arguments.names or known:
        figures = build(name, *known[name])
        times = f"{figures.program:.0f} | {figures.with_library:.0f}"
        print(f"| {name} | {times} | {figures.crates} | {figures.megabytes:.1f} |", flush=True)


if __name__ == "__main__":
    main()
