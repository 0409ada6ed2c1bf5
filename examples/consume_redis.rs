//! A Redis Streams consumer. It gets a payment, its duplicate, and one that becomes a dead
//! letter, and runs until Ctrl-C.
//!
//! ```text
//! ./test.sh --example=consume_redis    # starts the servers that are missing
//! cargo run --example consume_redis --features consume_redis
//! ```
//!
//! `REDIS_URL`, `STREAM` and `DATABASE_URL` configure it; see `main` for the defaults.

#[path = "consume/billing.rs"]
mod billing;

use idem::consumer::{Consumer, Control, Id};
use idem::idempotent;
use idem::redis::Stream;
use sqlx::PgConnection;
use tokio::signal::ctrl_c;

use crate::billing::{Payment, credit, database, payments, setting};

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    credit(tx, payment).await // your writes, through `tx`
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = setting("REDIS_URL", "redis://127.0.0.1:6379");
    let name = setting("STREAM", "bookings");
    let pool = database().await?;

    let stream = Stream::new(&url, &name, "billing").declare();
    let consumer = Consumer::new("billing", stream, Id::Header("id"));
    let control = consumer.control();
    let consuming = consumer.run(&pool, ctrl_c(), async |message| {
        let outcome = book(message.source(), message.id(), &message.json()?).await;
        println!("{}: {:?}", message.id(), outcome.as_ref().map_err(ToString::to_string));
        outcome
    });

    tokio::try_join!(async { Ok(consuming.await?) }, Box::pin(produce(&url, &name, control)))?;
    Ok(())
}

/// The other side, which sends the payments.
async fn produce(url: &str, stream: &str, control: Control) -> anyhow::Result<()> {
    let payments = payments(control).await;
    let patient = redis::AsyncConnectionConfig::new()
        .set_connection_timeout(None)
        .set_response_timeout(None);
    let client = redis::Client::open(url)?;
    let mut connection = client.get_multiplexed_async_connection_with_config(&patient).await?;
    for (id, _, payload) in payments {
        let mut add = redis::cmd("XADD");
        add.arg((stream, "*", "id", id, "payload", payload));
        add.exec_async(&mut connection).await?;
    }
    Ok(())
}
