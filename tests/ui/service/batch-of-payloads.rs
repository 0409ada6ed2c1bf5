use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

#[derive(serde::Deserialize)]
struct Order {
    id: String,
}

#[idem::idempotent(each = "order in orders", key = "order.id", consumer = "billing")]
async fn book(_tx: &mut sqlx::PgConnection, orders: Vec<Order>) -> sqlx::Result<()> {
    drop(orders);
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").consume(orders.on("orders.paid", book));
}

fn main() {}
