//! The chapter on routing. It is only compiled; the suite `service` runs such services.
#![expect(dead_code, reason = "nothing runs this service")]

use idem::prelude::*;
use sqlx::PgPool;

#[derive(serde::Deserialize)]
struct Order { id: String, cents: i64 }

#[idempotent(key = "id", consumer = "orders")]
async fn placed(tx: &mut Tx<Postgres>, id: MessageId, Json(order): Json<Order>) -> anyhow::Result<()> {
    let insert = sqlx::query("INSERT INTO orders (id, cents) VALUES ($1, $2)");
    insert.bind(&order.id).bind(order.cents).execute(&mut *tx).await?;
    tx.publish(Event::new("orders.accepted", &order.id))?;
    Ok(())
}

#[idempotent(key = "id", consumer = "order-audit")]
async fn audit(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO audit VALUES ($1)").bind(&id.0).execute(tx).await?;
    Ok(())
}

fn routes(pool: &PgPool) -> Service<Postgres> {
    let service = Service::new(pool, "shop")
        .on("orders.placed", placed)
        .on("orders.#", audit)
        .ignore("newsletter.*");
    service.admin("127.0.0.1:9090")
}
