//! A NATS JetStream consumer with `idem-consume`. It gets a payment, its duplicate, and one that becomes a dead
//! letter, and runs until Ctrl-C.
//!
//! ```text
//! ./test.sh --example=consume_nats    # starts the servers that are missing
//! cargo run --example consume_nats --features consume_nats
//! ```
//!
//! `NATS_URL`, `STREAM` and `DATABASE_URL` configure it; see `main` for the defaults.

use std::time::Duration;

use async_nats::{HeaderMap, jetstream};
use idem::idempotent;
use idem_consume::{Consumer, Control, Id, nats::Stream};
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
        setting("NATS_URL", "nats://127.0.0.1:4222"),
        setting("STREAM", "bookings"),
    );
    let pool = PgPool::connect(&setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres")).await?;
    idem::migrate(&pool).await?;
    // In your project, this belongs in the migrations.
    let schema = "CREATE TABLE IF NOT EXISTS balances (account text PRIMARY KEY, amount bigint NOT NULL);
        INSERT INTO balances VALUES ('alice', 0) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(schema).execute(&pool).await?;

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

/// The other side. It sends its first payment twice, as a producer does when a confirmation is lost.
async fn produce(url: &str, stream: &str, control: Control) -> anyhow::Result<()> {
    while !control.health().is_connected {
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    let context = jetstream::new(async_nats::connect(url).await?);
    for (id, account) in [("pay-1", "alice"), ("pay-1", "alice"), ("pay-2", "nobody")] {
        let payload = serde_json::json!({ "account": account, "amount": 100 }).to_string();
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
