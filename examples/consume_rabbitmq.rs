//! A RabbitMQ consumer. It gets a payment, its duplicate, and one that becomes a dead letter, and
//! runs until Ctrl-C. On a database that has seen them, both copies of the payment are duplicates.
//!
//! ```text
//! ./test.sh --example=consume_rabbitmq    # starts the servers that are missing
//! cargo run --example consume_rabbitmq --features consume_rabbitmq
//! ```
//!
//! `AMQP_URL`, `QUEUE` and `DATABASE_URL` configure it; see `main` for the defaults.

#[path = "consume/billing.rs"]
mod billing;

use idem::consumer::{Consumer, Control, Id};
use idem::idempotent;
use idem::rabbitmq::Queue;
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, Connection, ConnectionProperties};
use sqlx::PgConnection;
use tokio::signal::ctrl_c;

use crate::billing::{Payment, credit, database, payments, setting};

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    credit(tx, payment).await // your writes, through `tx`
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let url = setting("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2f");
    let name = setting("QUEUE", "bookings");
    let pool = database().await?;

    let queue = Queue::new(&url, &name).declare();
    let consumer = Consumer::new("billing", queue, Id::Producer);
    let control = consumer.control();
    let consuming = consumer.run(&pool, ctrl_c(), async |message| {
        let outcome = book(message.source(), message.id(), &message.json()?).await;
        println!("{}: {:?}", message.id(), outcome.as_ref().map_err(ToString::to_string));
        outcome
    });

    tokio::try_join!(async { Ok(consuming.await?) }, produce(&url, &name, control))?;
    Ok(())
}

/// The other side, which sends the payments.
async fn produce(url: &str, queue: &str, control: Control) -> anyhow::Result<()> {
    let payments = payments(control).await;
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    for (id, _, payload) in payments {
        let properties = BasicProperties::default().with_message_id(id.into());
        let options = BasicPublishOptions::default();
        let published = channel.basic_publish("".into(), queue.into(), options, payload.as_bytes(), properties);
        anyhow::ensure!(published.await?.await?.is_ack(), "the broker did not take the message");
    }
    Ok(())
}
