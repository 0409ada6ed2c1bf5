//! What the suite and its consumer's process share: the settings, the messages, and the handlers.
#![allow(clippy::missing_errors_doc, reason = "a message says how its handler fails")]

mod lenders;
mod publishers;
pub mod secure;

use std::collections::BTreeMap;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::{Policy, idempotent};
use idem_consume::kafka::Topic;
use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id, Limit, Order};
use serde::{Deserialize, Serialize};
use sqlx::PgConnection;
use tokio_util::sync::CancellationToken;

pub use lenders::sqs_client;
pub use publishers::AnyPublisher;

/// What [`bill`] declares.
pub const ATTEMPTS: u32 = 3;
/// What a flaky message asks for.
pub const DELAY: Duration = Duration::from_millis(700);
/// Lets the messages go on that wait in this process.
pub static GO: LazyLock<CancellationToken> = LazyLock::new(CancellationToken::new);

/// Keeps OpenSSL from freeing its state when the process exits, as the guide advises. Call it before creating a Kafka
/// client. A consumer whose brokers are gone leaves its client's threads running, and those would crash on that state.
pub fn skip_openssl_cleanup() {
    openssl_sys::init();
}

/// The brokers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// RabbitMQ.
    Rabbit,
    /// Kafka.
    Kafka,
    /// NATS JetStream.
    Nats,
    /// Redis Streams.
    Redis,
    /// SQS.
    Sqs,
}

/// A consumer's settings.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent switches")]
pub struct Setup {
    /// Its broker.
    pub kind: Kind,
    /// The broker's address.
    pub broker: String,
    /// The queue's or topic's name.
    pub name: String,
    /// The database's URL.
    pub database: String,
    /// The size of the pool.
    pub pool: u32,
    /// How many deliveries run at once.
    pub limit: usize,
    /// `prefetch` or `ahead`.
    pub window: u16,
    /// The broker's own limit of redeliveries.
    pub delivery_limit: u32,
    /// Whether messages with one key are in order.
    pub is_ordered: bool,
    /// Whether the broker gets copies of dead letters.
    pub copies_letters: bool,
    /// Whether the topology is declared.
    pub declares: bool,
    /// Whether the loop is not that of `idem-consume`.
    pub is_by_hand: bool,
    /// The size of batches, if there are any.
    pub batch: Option<usize>,
    /// Kafka's session timeout and `max.poll.interval.ms`. Tansu lets a second member wait for 3 seconds. On NATS,
    /// Redis and SQS, the length of a lease.
    pub session: Duration,
    /// The grace at a shutdown.
    pub grace: Duration,
}

impl Setup {
    /// The queue, on RabbitMQ.
    pub fn queue(&self) -> Queue {
        let queue = Queue::new(&self.broker, &self.name)
            .prefetch(self.window)
            .delivery_limit(self.delivery_limit);
        let queue = if self.declares { queue.declare() } else { queue };
        if self.copies_letters {
            queue.copy_dead_letters()
        } else {
            queue
        }
    }

    /// The topic, on Kafka.
    pub fn topic(&self) -> Topic {
        let topic = Topic::new(&self.broker, &self.name, "billing")
            .ahead(self.window.into())
            .set("session.timeout.ms", self.session.as_millis().to_string())
            .set("max.poll.interval.ms", self.session.as_millis().to_string())
            .set("heartbeat.interval.ms", "300")
            .set("reconnect.backoff.max.ms", "500")
            // The loop has to overrule these.
            .set("enable.auto.commit", "true")
            .set("enable.auto.offset.store", "true")
            .set("auto.commit.interval.ms", "10");
        let topic = if self.declares { topic.declare(4, 1) } else { topic };
        if self.copies_letters {
            topic.copy_dead_letters(format!("{}.dead", self.name))
        } else {
            topic
        }
    }

    /// The consumer.
    pub fn consumer(&self) -> Consumer {
        let consumer = match self.kind {
            Kind::Rabbit => Consumer::new("billing", self.queue(), Id::Producer),
            Kind::Kafka => Consumer::new("billing", self.topic(), Id::Header("id")),
            Kind::Nats => Consumer::new("billing", self.nats(), Id::Header("id")),
            Kind::Redis => Consumer::new("billing", self.redis(), Id::Header("id")),
            Kind::Sqs => Consumer::new("billing", self.sqs(), Id::Header("id")),
        };
        let consumer = match (self.kind, self.is_ordered) {
            // Only a FIFO queue has groups, and it is in order by default.
            (Kind::Sqs, true) => consumer.order(Order::Header("key")),
            (Kind::Sqs, false) => consumer,
            (_, true) => consumer.order(Order::Key),
            (_, false) => consumer.order(Order::Any),
        };
        consumer
            .policy(&policy())
            .limit(&Limit::new(self.limit))
            .grace(self.grace)
    }
}

/// Short delays, and no circuit breaker.
pub fn policy() -> Policy {
    Policy::new()
        .backoff(Duration::from_millis(100), Duration::from_secs(1))
        .without_breaker()
}

/// A payload, which says what its message does.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Act {
    /// Succeeds.
    Pay,
    /// Fails twice in each process, and asks for [`DELAY`].
    Flaky,
    /// Fails once, in whichever process gets it first, and asks for [`DELAY`].
    Stumble,
    /// Fails, and asks for a day's delay.
    Tomorrow,
    /// Always fails with a transient error.
    Poison,
    /// Fails with a permanent error.
    Refuse,
    /// Panics.
    Panic,
    /// Kills the process.
    Abort,
    /// Waits for [`GO`] before the handler.
    WaitBefore,
    /// Waits for [`GO`] in the body.
    WaitInside,
    /// Waits for [`GO`] between the commit and the acknowledgement.
    WaitAfter,
}

/// Adds a row to `effects`, which nothing but the claim keeps from being added twice.
#[idempotent(key = "id", consumer = "billing", attempts = 3, redelivery = "1d", retain = "30d")]
pub async fn bill(tx: &mut PgConnection, id: &str, act: Act) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(id)
        .execute(&mut *tx)
        .await?;
    if act == Act::Stumble {
        let failed = sqlx::query("SELECT 1 FROM idem_attempts WHERE message_id = $1 AND failures > 0").bind(id);
        let failed = failed.fetch_optional(tx).await?;
        failed.ok_or_else(|| Marked::transient("not yet").retry_after(DELAY))?;
    }
    perform(id, act).await
}

/// The same for a batch.
#[idempotent(key = "message.0", consumer = "batches", each = "message in messages")]
pub async fn bill_all(tx: &mut PgConnection, messages: Vec<(String, Act)>) -> anyhow::Result<()> {
    for (id, act) in messages {
        sqlx::query("INSERT INTO effects (id) VALUES ($1)")
            .bind(&id)
            .execute(&mut *tx)
            .await?;
        perform(&id, act).await?;
    }
    Ok(())
}

async fn perform(id: &str, act: Act) -> anyhow::Result<()> {
    match act {
        Act::Flaky if calls(id) <= 2 => return Err(Marked::transient("not yet").retry_after(DELAY).into()),
        Act::Tomorrow => return Err(Marked::transient("closed").retry_after(Duration::from_hours(24)).into()),
        Act::Poison => return Err(Marked::transient("never").into()),
        Act::Refuse => anyhow::bail!("refused"),
        Act::Panic => std::panic::resume_unwind(Box::new(())),
        Act::Abort => std::process::abort(),
        Act::WaitInside => {
            println!("inside {id}");
            GO.cancelled().await;
        }
        _ => {}
    }
    Ok(())
}

fn calls(id: &str) -> u32 {
    static CALLS: Mutex<BTreeMap<String, u32>> = Mutex::new(BTreeMap::new());
    let mut calls = CALLS.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    *calls.entry(id.to_owned()).and_modify(|calls| *calls += 1).or_insert(1)
}
