//! The tutorial's `main.rs` on PostgreSQL and NATS. It is only compiled; the suite `shop` runs such a service.
#![expect(dead_code, reason = "this program runs until it gets a signal")]

mod handlers;

use idem_consume::{Consumer, Id, nats::Stream};

type Db = sqlx::Postgres;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let pool = sqlx::PgPool::connect(&std::env::var("DATABASE_URL")?).await?;
    sqlx::raw_sql(handlers::TABLES).execute(&pool).await?;

    // With an argument, play the producer: put a payment into the outbox, and exit.
    if let Some(payment) = std::env::args().nth(1) {
        let event = idem::Event::bytes("payments.received", "application/json", payment);
        let mut tx = pool.begin().await?;
        idem::publish(&mut tx, event).await?;
        return Ok(tx.commit().await?);
    }

    let url = std::env::var("NATS_URL")?;
    let stream = Stream::new(&url, "payments", "tutorial").declare(["payments.>"]);
    let consumer = Consumer::new("payments", stream, Id::Event);
    let service = handlers::service(&pool, consumer).publish_to(idem_outbox::Nats::new(&url));
    Ok(service.admin("127.0.0.1:9090").run().await?)
}
