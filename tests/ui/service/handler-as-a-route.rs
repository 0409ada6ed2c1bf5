use idem::{Tx, idempotent};
use sqlx::Postgres;

#[idempotent(key = "order", consumer = "shipping")]
#[axum::debug_handler]
async fn ship(tx: &mut Tx<Postgres>, order: i64) -> anyhow::Result<()> {
    sqlx::query("DELETE FROM carts").execute(tx).await?;
    Ok(())
}

fn main() {}
