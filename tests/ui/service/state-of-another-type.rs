#![allow(unused)]
use idem_consume::service::{MessageId, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};

#[derive(Clone)]
struct Mailer;

#[derive(Clone)]
struct App(Mailer);

#[idem::idempotent(key = "id", consumer = "billing")]
async fn paid(tx: &mut sqlx::PgConnection, MessageId(id): MessageId, State(mailer): State<Mailer>) -> sqlx::Result<()> {
    Ok(())
}

fn service(pool: &sqlx::PgPool) {
    let orders = Consumer::new("orders", InMemory::new(), Id::Producer);
    let _ = Service::new(pool, "shop").state(App(Mailer)).consume(orders.on("orders.paid", paid));
}

fn main() {}
