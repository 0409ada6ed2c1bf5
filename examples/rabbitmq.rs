//! A RabbitMQ consumer that books each payment in PostgreSQL once, however often it is delivered and whenever the
//! consumer is killed.
//!
//! ```text
//! cargo run --example rabbitmq --features rabbitmq
//! cargo run --example rabbitmq --features rabbitmq -- publish pay-1 alice 100     # run it twice: the second is a duplicate
//! ```
//!
//! `AMQP_URL`, `DATABASE_URL` and `QUEUE` configure it; see `main` for the defaults. To pull the plug at the worst
//! moment, start it with `ACK_DELAY_MS=10000`, and `kill -9` it when it says `committed, not yet acknowledged`.

use std::{env, time::Duration};

use anyhow::{Context as _, bail};
use futures_util::StreamExt as _;
use idem::{Outcome, Worker, idempotent};
use lapin::message::Delivery;
use lapin::options::{
    BasicAckOptions, BasicCancelOptions, BasicConsumeOptions, BasicNackOptions, BasicPublishOptions, BasicQosOptions,
    BasicRejectOptions, ConfirmSelectOptions, QueueDeclareOptions,
};
use lapin::types::{AMQPValue, FieldTable, LongString};
use lapin::{BasicProperties, Channel, Connection, ConnectionProperties};
use sqlx::postgres::{PgConnection, PgPoolOptions, Postgres};
use tokio::signal::unix::{SignalKind, signal};
use tokio::task::JoinSet;

/// How often a payment is tried if its error is not transient.
const ATTEMPTS: u32 = 5;

/// The pause after an error.
const BACKOFF: Duration = Duration::from_secs(1);

#[derive(serde::Deserialize)]
struct Payment {
    /// The `message_id` set by the producer. The delivery tag does not work: it counts the deliveries of one channel,
    /// so a redelivery has another one.
    #[serde(skip)]
    id: String,
    account: String,
    amount: i64,
}

// Not `#[error(transparent)]`, which would remove the `sqlx::Error` from the chain of sources, where
// `idem::is_transient` looks for it.
#[derive(Debug, thiserror::Error)]
enum PaymentError {
    #[error("delivery failed")]
    Delivery(#[from] idem::Error),
    #[error("database failed")]
    Database(#[from] sqlx::Error),
    #[error("there is no account `{0}`")]
    UnknownAccount(String),
}

/// Runs once per payment: its writes on `tx` are committed together with the payment's id, or not at all.
#[idempotent(key = "payment.id", consumer = "billing")]
async fn apply(tx: &mut PgConnection, payment: &Payment) -> Result<i64, PaymentError> {
    sqlx::query_scalar("UPDATE accounts SET balance = balance + $1 WHERE id = $2 RETURNING balance")
        .bind(payment.amount)
        .bind(&payment.account)
        .fetch_optional(&mut *tx)
        .await?
        .ok_or_else(|| PaymentError::UnknownAccount(payment.account.clone()))
}

/// Tries again after an error that is not transient. The payment's account may be about to be created, for example.
async fn apply_patiently(worker: &mut Worker<Postgres>, payment: &Payment) -> Result<Outcome<i64>, PaymentError> {
    for _ in 1..ATTEMPTS {
        match apply(&mut *worker, payment).await {
            Err(error) if !idem::is_transient(&error) => println!("retrying {}: {error}", payment.id),
            result => return result,
        }
        tokio::time::sleep(BACKOFF).await;
    }
    apply(worker, payment).await
}

/// Ok: acknowledge. Transient error: return the message to the queue. Any other error that outlasts the attempts: send
/// it to the dead letters.
async fn handle(delivery: Delivery, worker: &mut Worker<Postgres>, ack_delay: Duration) -> anyhow::Result<()> {
    let payment = match parse(&delivery) {
        Ok(payment) => payment,
        Err(error) => return dead_letter(&delivery, &error).await,
    };
    let id = &payment.id;
    match apply_patiently(worker, &payment).await {
        Ok(outcome) => {
            match outcome {
                Outcome::Processed(balance) => {
                    println!("processed {id}: committed, not yet acknowledged, balance {balance}");
                    tokio::time::sleep(ack_delay).await;
                }
                Outcome::Duplicate | Outcome::Replayed(_) | Outcome::Stale => {
                    println!("duplicate {id}: an earlier delivery has committed it");
                }
            }
            delivery.ack(BasicAckOptions::default()).await?;
            println!("acknowledged {id}");
        }
        Err(error) if idem::is_transient(&error) => {
            eprintln!("requeued {id}: {:#}", anyhow::Error::new(error));
            // The broker redelivers at once, so without a pause this would hammer a database that is down.
            tokio::time::sleep(BACKOFF).await;
            let options = BasicNackOptions {
                requeue: true,
                ..BasicNackOptions::default()
            };
            delivery.nack(options).await?;
        }
        Err(error) => dead_letter(&delivery, &error.into()).await?,
    }
    Ok(())
}

fn parse(delivery: &Delivery) -> anyhow::Result<Payment> {
    // Only the id distinguishes a redelivery from a second payment of the same amount.
    let Some(id) = delivery.properties.message_id() else {
        bail!("the producer set no message_id");
    };
    let payment = serde_json::from_slice(&delivery.data).context("not a payment")?;
    Ok(Payment {
        id: id.to_string(),
        ..payment
    })
}

/// Rejects the message without requeueing it, so the queue's settings send it to the dead letters.
async fn dead_letter(delivery: &Delivery, error: &anyhow::Error) -> anyhow::Result<()> {
    let id = delivery.properties.message_id();
    eprintln!(
        "dead letter {}: {error:#}",
        id.as_ref().map_or("without id", |id| id.as_str())
    );
    delivery.reject(BasicRejectOptions { requeue: false }).await?;
    Ok(())
}

/// Declares durable, replicated queues: a confirmed message survives a crash of the broker.
async fn declare(channel: &Channel, queue: &str) -> lapin::Result<()> {
    let dead = format!("{queue}.dead");
    let text = |value: &str| AMQPValue::LongString(LongString::from(value));
    let mut arguments = FieldTable::default();
    arguments.insert("x-queue-type".into(), text("quorum"));
    let options = QueueDeclareOptions::durable();
    channel
        .queue_declare(dead.as_str().into(), options, arguments.clone())
        .await?;
    // The default exchange routes to the queue named by the routing key.
    arguments.insert("x-dead-letter-exchange".into(), text(""));
    arguments.insert("x-dead-letter-routing-key".into(), text(&dead));
    // Without these two, a dead letter may be lost in transit.
    arguments.insert("x-dead-letter-strategy".into(), text("at-least-once"));
    arguments.insert("x-overflow".into(), text("reject-publish"));
    // By default, RabbitMQ 4 gives up after 20 redeliveries, which is sooner than most outages end.
    arguments.insert("x-delivery-limit".into(), AMQPValue::LongInt(10_000));
    channel.queue_declare(queue.into(), options, arguments).await?;
    Ok(())
}

/// The producer's half. The id stays the same if the payment is published again because its confirmation did not
/// arrive.
async fn publish(channel: &Channel, queue: &str, args: &[String]) -> anyhow::Result<()> {
    let [command, id, account, amount] = args else {
        bail!("usage: publish ID ACCOUNT AMOUNT")
    };
    anyhow::ensure!(command == "publish", "unknown command `{command}`");
    let body = serde_json::json!({ "account": account, "amount": amount.parse::<i64>()? });
    // Delivery mode 2 is "persistent".
    let properties = BasicProperties::default()
        .with_message_id(id.as_str().into())
        .with_delivery_mode(2);
    channel.confirm_select(ConfirmSelectOptions::default()).await?;
    let options = BasicPublishOptions::default();
    let exchange = "".into();
    let body = body.to_string();
    let confirmation = channel
        .basic_publish(exchange, queue.into(), options, body.as_bytes(), properties)
        .await?;
    anyhow::ensure!(confirmation.await?.is_ack(), "the broker did not take the message");
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let setting = |name, default: &str| env::var(name).unwrap_or_else(|_| default.to_owned());
    let amqp = setting("AMQP_URL", "amqp://guest:guest@127.0.0.1:5672/%2f");
    let database = setting("DATABASE_URL", "postgres://postgres@127.0.0.1:5432/postgres");
    let queue = setting("QUEUE", "payments");
    let prefetch: u16 = setting("PREFETCH", "16").parse().context("PREFETCH")?;
    let ack_delay = setting("ACK_DELAY_MS", "0").parse().context("ACK_DELAY_MS")?;
    let ack_delay = Duration::from_millis(ack_delay);

    let connection = Connection::connect(&amqp, ConnectionProperties::default()).await;
    let connection = connection.context("cannot connect to RabbitMQ")?;
    let channel = connection.create_channel().await?;
    declare(&channel, &queue).await?;
    let args: Vec<String> = env::args().skip(1).collect();
    if !args.is_empty() {
        publish(&channel, &queue, &args).await?;
        return Ok(connection.close(200, "published".into()).await?);
    }

    // Each worker keeps one connection, so the pool is as large as the number of concurrent deliveries.
    let pool = PgPoolOptions::new()
        .max_connections(prefetch.into())
        .connect(&database)
        .await;
    let pool = pool.context("cannot connect to PostgreSQL")?;
    idem::migrate(&pool).await?;
    // In your project, this belongs in the migrations.
    let schema = "CREATE TABLE IF NOT EXISTS accounts (id text PRIMARY KEY, balance bigint NOT NULL);
        INSERT INTO accounts VALUES ('alice', 0), ('bob', 0) ON CONFLICT DO NOTHING";
    sqlx::raw_sql(schema).execute(&pool).await?;

    // The broker sends at most this many unacknowledged messages, which limits the number of tasks below.
    channel.basic_qos(prefetch, BasicQosOptions::default()).await?;
    let tag = "".into();
    let options = BasicConsumeOptions::default();
    let mut deliveries = channel
        .basic_consume(queue.as_str().into(), tag, options, FieldTable::default())
        .await?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    println!("waiting for messages in {queue}");

    let mut tasks = JoinSet::new();
    let mut idle: Vec<_> = (0..prefetch).map(|_| Worker::new(&pool)).collect();
    loop {
        tokio::select! {
            // A closed connection ends the process with an error, and its supervisor (systemd, Kubernetes) restarts it.
            // The messages in progress are redelivered, and are duplicates if they were committed.
            delivery = deliveries.next(), if !idle.is_empty() => {
                let delivery = delivery.context("the broker ended the subscription")??;
                let mut worker = idle.pop().context("no worker is idle")?;
                tasks.spawn(async move { handle(delivery, &mut worker, ack_delay).await.map(|()| worker) });
            }
            Some(done) = tasks.join_next() => idle.push(done??),
            _ = interrupt.recv() => break,
            _ = terminate.recv() => break,
        }
    }

    // Ctrl-C or SIGTERM: accept no more messages, finish those in progress, return the rest. This is a courtesy;
    // `kill -9` is just as safe.
    channel
        .basic_cancel(deliveries.tag(), BasicCancelOptions::default())
        .await?;
    while let Some(done) = tasks.join_next().await {
        done??;
    }
    connection.close(200, "stopped".into()).await?;
    drop(idle);
    pool.close().await;
    Ok(())
}
