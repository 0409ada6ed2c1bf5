use idem::idempotent;
use sqlx::Postgres;

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut sqlx::Transaction<'_, Postgres>, order: i64) -> anyhow::Result<()> {
    if order < 0 {
        tx.rollback().await?;
    }
    Ok(())
}

fn main() {}
