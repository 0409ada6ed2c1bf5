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

#[idempotent(key = "key", consumer = "billing")]
async fn invoice(tx: &mut Transaction<'_, Postgres>, key: &str, lines: &[u32]) -> anyhow::Result<()> {
    for line in lines {
        let event = Event::new("lines.billed", line).id_from(("billing", key, line));
        idem::publish(tx, event).await?;
    }
    Ok(())
}
