//! The chapter on events. It is only compiled; the suite `outbox` runs such handlers.
#![expect(dead_code, reason = "nothing runs this service")]

use sqlx::Transaction;

use idem::nats::Nats;
use idem::prelude::*;

#[idempotent(key = "id", consumer = "shipping")]
async fn ship(tx: &mut Tx<Postgres>, id: MessageId, Json(order): Json<String>) -> anyhow::Result<()> {
    sqlx::query("UPDATE orders SET is_shipped = true WHERE id = $1").bind(&order).execute(&mut *tx).await?;
    tx.publish(Event::new("orders.shipped", &order).key(&order))?;
    Ok(())
}

fn service(pool: &sqlx::PgPool, url: &str) -> Service<Postgres> {
    Service::new(pool, "shop").on("orders.paid", ship).publish_to(Nats::new(url))
}

#[idempotent(key = "id", consumer = "invoicing")]
async fn invoice(tx: &mut Transaction<'_, Postgres>, id: &str, order: &str) -> anyhow::Result<()> {
    let event = Event::new("orders.invoiced", &order).id_from(("invoicing", id));
    idem::publish(tx, event).await?;
    Ok(())
}
