use idem::{Tx, idempotent};
use sqlx::Postgres;

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut Tx<Postgres>, order: i64) -> anyhow::Result<()> {
    assert!(tx.attempt() > 0);
    tx.commit().await?;
    Ok(())
}

fn main() {}
