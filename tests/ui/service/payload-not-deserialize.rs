#![allow(unused)]
use idem_consume::service::{Json, MessageId};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

struct Order;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn paid(tx: &mut sqlx::PgConnection, MessageId(id): MessageId, Json(order): Json<Order>) -> sqlx::Result<()> {
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").consume(orders.on("orders.paid", paid));
}

fn main() {}
