use idem::{Event, Tx, idempotent};
use sqlx::Postgres;

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut Tx<Postgres>, order: i64) -> anyhow::Result<()> {
    tx.publish(Event::new("orders.shipped", &order)).await?;
    Ok(())
}

fn main() {}
