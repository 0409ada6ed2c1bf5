//! An Amazon SQS consumer. It gets a payment, its duplicate, and one that becomes a dead
//! letter, and runs until Ctrl-C.
//!
//! ```text
//! ./test.sh --example=consume_sqs    # starts the servers that are missing
//! cargo run --example consume_sqs --features consume_sqs
//! ```
//!
//! `SQS_ENDPOINT`, `QUEUE` and `DATABASE_URL` configure it; see `main` for the defaults.

#[path = "consume/billing.rs"]
mod billing;

use aws_sdk_sqs::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_sqs::types::MessageAttributeValue;
use aws_sdk_sqs::{Client, Config};
use idem::consumer::{Consumer, Control, Id};
use idem::idempotent;
use idem::sqs::Queue;
use sqlx::PgConnection;
use tokio::signal::ctrl_c;

use crate::billing::{Payment, credit, database, payments, setting};

#[idempotent(key = "id", consumer = "billing", attempts = 5, redelivery = "14d", retain = "30d")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    credit(tx, payment).await // your writes, through `tx`
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let client = local_client(setting("SQS_ENDPOINT", "http://127.0.0.1:5000"));
    let name = setting("QUEUE", "bookings");
    let pool = database().await?;

    let queue = Queue::new(&client, &name).declare();
    let consumer = Consumer::new("billing", queue, Id::Header("id"));
    let control = consumer.control();
    let consuming = consumer.run(&pool, ctrl_c(), async |message| {
        let outcome = book(message.source(), message.id(), &message.json()?).await;
        println!("{}: {:?}", message.id(), outcome.as_ref().map_err(ToString::to_string));
        outcome
    });

    tokio::try_join!(
        async { Ok(consuming.await?) },
        Box::pin(produce(&client, &name, control))
    )?;
    Ok(())
}

/// The other side, which sends the payments.
async fn produce(client: &Client, queue: &str, control: Control) -> anyhow::Result<()> {
    let payments = payments(control).await;
    let url = client.get_queue_url().queue_name(queue).send().await?.queue_url;
    for (id, _, payload) in payments {
        let id = MessageAttributeValue::builder().data_type("String").string_value(id);
        let message = client.send_message().set_queue_url(url.clone()).message_body(payload);
        message.message_attributes("id", id.build()?).send().await?;
    }
    Ok(())
}

/// For a stand-in such as moto. For SQS itself, write `Client::new(&aws_config::load_from_env().await)`.
fn local_client(endpoint: String) -> Client {
    let config = Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .endpoint_url(endpoint)
        .region(Region::new("us-east-1"))
        .credentials_provider(Credentials::new("any", "any", None, None, "example"))
        .http_client(aws_smithy_http_client::Builder::new().build_http());
    Client::from_conf(config.build())
}
