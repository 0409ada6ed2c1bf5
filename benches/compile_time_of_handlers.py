"""What one more handler costs to compile in a debug build, under each of several attributes."""

import os
import resource
import shutil
import statistics
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent
CRATE = ROOT / "target/benches/compile-time"
HANDLERS = 40
ROUNDS = int(os.environ.get("IDEM_BENCH_ROUNDS", "7"))

MANIFEST = f"""
[workspace]
[package]
name = "compile-time"
edition = "2024"
[dependencies]
async-trait = "0.1"
idem-sqlx = {{ path = "{ROOT}", default-features = false, features = ["postgres"] }}
sqlx = {{ version = "0.9", default-features = false }}
tracing = "0.1"
"""
SIGNATURE = "async fn handle(tx: &mut sqlx::PgConnection, id: i64) -> sqlx::Result<()>"
HANDLER = SIGNATURE + '{ sqlx::query("DELETE FROM t WHERE id = $1").bind(id).execute(tx).await?; Ok(()) }'
BY_HAND = SIGNATURE + """{
    let mut tx = sqlx::Connection::begin(tx).await?;
    let claim = sqlx::query("INSERT INTO claims VALUES ($1) ON CONFLICT DO NOTHING").bind(id);
    if claim.execute(&mut *tx).await?.rows_affected() == 1 {
        sqlx::query("DELETE FROM t WHERE id = $1").bind(id).execute(&mut *tx).await?;
    }
    tx.commit().await
}"""
TRAIT = "#[async_trait::async_trait]"
# Like the source of a handler, this parameter takes a pool or a connection.
GENERIC = HANDLER.replace("&mut sqlx::PgConnection", "impl sqlx::PgExecutor<'_>")
WITH_POOL = HANDLER.replace("id: i64", "pool: &sqlx::PgPool, id: i64")
VARIANTS = {
    "instrument": (f"#[tracing::instrument(skip(tx))] {HANDLER}", "handle"),
    "idempotent": (f'#[idem::idempotent(key = id, consumer = "c")] {HANDLER}', "handle"),
    "instrument, on any executor": (f"#[tracing::instrument(skip(tx))] {GENERIC}", "handle"),
    "idempotent, with `pool`": (f'#[idem::idempotent(key = id, consumer = "c", pool = pool)] {WITH_POOL}', "handle"),
    "by hand": (BY_HAND, "handle"),
    "async_trait": (f"{TRAIT} trait T {{ {SIGNATURE}; }} {TRAIT} impl T for () {{ {HANDLER} }}", "<()>::handle"),
    "no attribute": (HANDLER, "handle"),
}


def build(variant, handlers):
    """The processor time in milliseconds. Each handler has a caller that must be `Send`, as in a spawned task."""
    item, name = VARIANTS[variant]
    source = "&sqlx::PgPool" if WITH_POOL in item else "&mut sqlx::PgConnection"
    caller = (
        f"pub fn call(tx: {source}) -> Box<dyn Future<Output = bool> + Send + '_>"
        f"{{ Box::new(async {{ {name}(tx, 1).await.is_ok() }}) }}"
    )
    (CRATE / "src/lib.rs").write_text("".join(f"pub mod m{n} {{ {item} {caller} }}\n" for n in range(handlers)))
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    subprocess.run(["cargo", "build", "--quiet"], cwd=CRATE, env=os.environ | {"CARGO_INCREMENTAL": "0"}, check=True)
    return (sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before) * 1000


(CRATE / "src").mkdir(parents=True, exist_ok=True)
(CRATE / "Cargo.toml").write_text(MANIFEST)
shutil.copy(ROOT / "Cargo.lock", CRATE)
build("no attribute", 1)
first, further = ({variant: [] for variant in VARIANTS} for _ in range(2))
for _ in range(ROUNDS):
    for variant in VARIANTS:
        first[variant].append(build(variant, 1))
        further[variant].append((build(variant, 1 + HANDLERS) - first[variant][-1]) / HANDLERS)

print("| | ratio (range) | each further handler, ms | a crate with one, ms |\n|---|---|---|---|")
for variant, times in further.items():
    ratios = [own / other for own, other in zip(times, further["instrument"])]
    print(
        f"| {variant} | {statistics.median(ratios):.2f} ({min(ratios):.2f} to {max(ratios):.2f}) "
        f"| {statistics.median(times):.1f} | {statistics.median(first[variant]):.0f} |"
    )
