use idem::{Tx, idempotent};
use sqlx::Postgres;

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: Tx<Postgres>, order: i64) -> anyhow::Result<()> {
    Ok(())
}

fn main() {}
