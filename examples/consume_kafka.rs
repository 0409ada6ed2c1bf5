//! A Kafka consumer. It gets a payment, its duplicate, and one that becomes a dead letter, and
//! runs until Ctrl-C. On a database that has seen them, both copies of the payment are duplicates.
//!
//! ```text
//! ./test.sh --example=consume_kafka    # starts the servers that are missing
//! cargo run --example consume_kafka --features consume_kafka
//! ```
//!
//! `KAFKA_SERVERS`, `TOPIC` and `DATABASE_URL` configure it; see `main` for the defaults.

#[path = "consume/billing.rs"]
mod billing;

use std::time::Duration;

use idem::consumer::{Consumer, Control, Id};
use idem::idempotent;
use idem::kafka::Topic;
use rdkafka::ClientConfig;
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use sqlx::PgConnection;
use tokio::signal::ctrl_c;

use crate::billing::{Payment, credit, database, payments, setting};

#[idempotent(key = "id", consumer = "billing", attempts = 5, redelivery = "14d", retain = "21d")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    credit(tx, payment).await // your writes, through `tx`
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let servers = setting("KAFKA_SERVERS", "127.0.0.1:9092");
    let name = setting("TOPIC", "bookings");
    let pool = database().await?;

    let topic = Topic::new(&servers, &name, "billing").declare(4, 1);
    let topic = topic.set("session.timeout.ms", "6000"); // Tansu takes half of this to assign partitions.
    let consumer = Consumer::new("billing", topic, Id::Header("id"));
    let control = consumer.control();
    let consuming = consumer.run(&pool, ctrl_c(), async |message| {
        let outcome = book(message.source(), message.id(), &message.json()?).await;
        println!("{}: {:?}", message.id(), outcome.as_ref().map_err(ToString::to_string));
        outcome
    });

    tokio::try_join!(async { Ok(consuming.await?) }, produce(&servers, &name, control))?;
    Ok(())
}

/// The other side, which sends the payments.
async fn produce(servers: &str, topic: &str, control: Control) -> anyhow::Result<()> {
    let payments = payments(control).await;
    let producer: FutureProducer = ClientConfig::new().set("bootstrap.servers", servers).create()?;
    for (id, account, payload) in payments {
        let headers = OwnedHeaders::new().insert(Header {
            key: "id",
            value: Some(id),
        });
        let record = FutureRecord::to(topic).key(account).headers(headers).payload(&payload);
        producer
            .send(record, Duration::from_secs(5))
            .await
            .map_err(|(error, _)| error)?;
    }
    Ok(())
}
