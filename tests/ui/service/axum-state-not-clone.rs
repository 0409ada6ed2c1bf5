use axum::extract::State;
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

struct App;

#[idem::idempotent(key = "id", consumer = "billing")]
async fn book(_tx: &mut sqlx::PgConnection, id: MessageId, _app: State<App>) -> sqlx::Result<()> {
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").state(App).consume(orders.on("orders.paid", book));
}

fn main() {}
