//! A NATS JetStream consumer. It gets a payment, its duplicate, and one that becomes a dead
//! letter, and runs until Ctrl-C.
//!
//! ```text
//! ./test.sh --example=consume_nats    # starts the servers that are missing
//! cargo run --example consume_nats --features consume_nats
//! ```
//!
//! `NATS_URL`, `STREAM` and `DATABASE_URL` configure it; see `main` for the defaults.

#[path = "consume/billing.rs"]
mod billing;

use async_nats::{HeaderMap, jetstream};
use idem::consumer::{Consumer, Control, Id};
use idem::idempotent;
use idem::nats::Stream;
use sqlx::PgConnection;
use tokio::signal::ctrl_c;

use crate::billing::{Payment, credit, database, payments, setting};

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    credit(tx, payment).await // your writes, through `tx`
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = setting("NATS_URL", "nats://127.0.0.1:4222");
    let name = setting("STREAM", "bookings");
    let pool = database().await?;

    let stream = Stream::new(&url, &name, "billing").declare([format!("{name}.>")]);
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
    let context = jetstream::new(async_nats::connect(url).await?);
    for (id, account, payload) in payments {
        // As `Nats-Msg-Id`, for `Id::Producer`, the server would drop the copy itself, but only for two minutes.
        let mut headers = HeaderMap::new();
        headers.insert("id", id);
        let subject = format!("{stream}.{account}");
        context
            .publish_with_headers(subject, headers, payload.into())
            .await?
            .await?;
    }
    Ok(())
}
