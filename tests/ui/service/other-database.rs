#![allow(unused)]
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

#[idem::idempotent(key = "id", consumer = "billing")]
async fn paid(tx: &mut sqlx::SqliteConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").consume(orders.on("orders.paid", paid));
}

fn main() {}
