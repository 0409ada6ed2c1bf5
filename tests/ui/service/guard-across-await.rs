#![allow(unused)]
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

static COUNT: std::sync::Mutex<u32> = std::sync::Mutex::new(0);

#[idem::idempotent(key = "id", consumer = "billing")]
async fn paid(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    let count = COUNT.lock().unwrap();
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").consume(orders.on("orders.paid", paid));
}

fn main() {}
