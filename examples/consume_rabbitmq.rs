//! A RabbitMQ consumer with `idem-consume`. It gets a payment, its duplicate, and one that becomes a dead letter, and
//! runs until Ctrl-C. On a database that has seen them, both copies of the payment are duplicates.
//!
//! ```text
//! ./test.sh --example=consume_rabbitmq    # starts the servers that are missing
//! cargo run --example consume_rabbitmq --features consume_rabbitmq
//! ```
//!
//! `AMQP_URL`, `QUEUE` and `DATABASE_URL` configure it; see `main` for the defaults.

use std::time::Duration;

use idem::idempotent;
use idem_consume::{Consumer, Control, Id, rabbitmq::Queue};
use lapin::options::{BasicPublishOptions, ConfirmSelectOptions};
use lapin::{BasicProperties, Connection, ConnectionProperties};
use sqlx::{PgConnection, PgPool};
use tokio::signal::ctrl_c;

#[derive(serde::Deserialize)]
struct Payment {
    account: String,
    amount: i64,
}

#[idempotent(key = "id", consumer = "billing", attempts = 5, retain = "forever")]
async fn book(tx: &mut PgConnection, id: &str, payment: &Payment) -> anyhow::Result<()> {
    let update = sqlx::query("UPDATE balances SET amount = amount + $1 WHERE account = $2");
    let done = update.bind(payment.amount).bind(&payment.account).execute(tx).await?;
    anyhow::ensure!(done.rows_affected() == 1, "there is no account `{}`", payment.account);
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let setting = |name, default: &str| std::env::var(name).unwrap_or_else(|_| default.to_owned());
    let (url, name) = (
        setting("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2f"),
        setting("QUEUE", "bookings"),
    );
    let pool = PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await?;
    idem::migrate(&pool).await?;
    // In your project, this belongs in the migrations.
    let schema = "CREATE TABLE IF NOT EXISTS balances (account text PRIMARY KEY, amount bigint NOT NULL);
        INSERT INTO balances VALUES ('alice', 0) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(schema).execute(&pool).await?;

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

/// The other side. It sends its first payment twice, as a producer does when a confirmation is lost.
async fn produce(url: &str, queue: &str, control: Control) -> anyhow::Result<()> {
    while !control.health().is_connected {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let connection = Connection::connect(url, ConnectionProperties::default()).await?;
    let channel = connection.create_channel().await?;
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    for (id, account) in [("pay-1", "alice"), ("pay-1", "alice"), ("pay-2", "nobody")] {
        let payload = serde_json::json!({ "account": account, "amount": 100 }).to_string();
        let (properties, options) = (
            BasicProperties::default().with_message_id(id.into()),
            BasicPublishOptions::default(),
        );
        let published = channel.basic_publish("".into(), queue.into(), options, payload.as_bytes(), properties);
        anyhow::ensure!(published.await?.await?.is_ack(), "the broker did not take the message");
    }
    Ok(())
}
