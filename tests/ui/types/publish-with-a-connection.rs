use idem::{Event, idempotent};
use sqlx::PgConnection;

#[idempotent(key = "order", consumer = "shipping")]
async fn ship(tx: &mut PgConnection, order: i64) -> Result<(), idem::Error> {
    idem::publish(tx, Event::new("orders.shipped", &order)).await?;
    Ok(())
}

fn main() {}
