//! A broker in memory, to test a consumer's closure and handler with the real loop.
//!
//! ```
//! use idem::consumer::{Consumer, Id};
//! use idem::consumer::testing::InMemory;
//! use sqlx::{SqliteConnection, sqlite::SqlitePoolOptions};
//!
//! #[idem::idempotent(key = "id", consumer = "billing", attempts = 5)]
//! async fn credit(tx: &mut SqliteConnection, id: &str, amount: i64) -> anyhow::Result<()> {
//!     sqlx::query("UPDATE account SET credits = credits + ?").bind(amount).execute(tx).await?;
//!     Ok(())
//! }
//!
//! # #[tokio::main]
//! # async fn main() -> anyhow::Result<()> {
//! let pool = SqlitePoolOptions::new().max_connections(1).connect("sqlite::memory:").await?;
//! idem::migrate(&pool).await?;
//! sqlx::raw_sql("CREATE TABLE account AS SELECT 0 AS credits").execute(&pool).await?;
//!
//! let broker = InMemory::new();
//! broker.publish("pay-1", "100");
//! broker.publish("pay-1", "100");
//! broker.publish("pay-2", "a lot");
//! Consumer::new("billing", broker.clone(), Id::Producer)
//!     .run(&pool, broker.settled(), async |message| {
//!         credit(message.source(), message.id(), message.json()?).await
//!     })
//!     .await?;
//!
//! let credits: i64 = sqlx::query_scalar("SELECT credits FROM account").fetch_one(&pool).await?;
//! let letters = idem::DeadLetters::new(&pool).count(&idem::failures::Filter::all()).await?;
//! assert_eq!((credits, letters), (100, 1));
//! # Ok(())
//! # }
//! ```

#[cfg(test)]
mod simulation;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::SystemTime;

use futures_util::future::BoxFuture;
use tokio::sync::watch;

use crate::brokers::{Broker, Capabilities, Incoming, Letter, Origin, Session, SessionOptions, Settle};
use crate::consumer::doctor::RedeliveryInfo;
use crate::error::Error;

pub(crate) const SYSTEM: &str = "in_memory";

/// A queue for one consumer at a time, which gets every unacknowledged message when it connects. It works with every
/// [`Id`](crate::Id). Clones are the same queue.
///
/// **Its messages are lost when the process ends**, and so are the events that a relay has handed to it. A service warns
/// about that at its start and in its health, unless it runs under `run_until_settled` or its database is in memory too.
#[derive(Debug, Clone, Default)]
pub struct InMemory {
    unacknowledged: watch::Sender<BTreeMap<u64, StoredMessage>>,
    /// The number of the first message that has never been delivered.
    fresh: Arc<AtomicU64>,
    published: Arc<AtomicU64>,
}

#[derive(Debug, Clone)]
struct StoredMessage {
    topic: String,
    id: String,
    headers: Vec<(String, Vec<u8>)>,
    payload: Vec<u8>,
}

impl InMemory {
    /// An empty queue.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a message with this producer's id.
    pub fn publish(&self, id: &str, payload: impl Into<Vec<u8>>) {
        self.publish_with(id, &[], payload);
    }

    /// Adds a message with headers.
    pub fn publish_with(&self, id: &str, headers: &[(&str, &[u8])], payload: impl Into<Vec<u8>>) {
        self.publish_to("", id, headers, payload);
    }

    /// Adds a message with a topic, which is also its key, as a subject is on NATS.
    pub fn publish_to(&self, topic: &str, id: &str, headers: &[(&str, &[u8])], payload: impl Into<Vec<u8>>) {
        let stored = StoredMessage {
            topic: topic.to_owned(),
            id: id.to_owned(),
            headers: headers
                .iter()
                .map(|&(name, value)| (name.into(), value.into()))
                .collect(),
            payload: payload.into(),
        };
        self.unacknowledged.send_modify(|messages| {
            messages.insert(self.published.fetch_add(1, Relaxed), stored);
        });
    }

    /// Waits until every message is acknowledged. Pass it as the consumer's `stop`.
    pub async fn settled(&self) {
        self.unacknowledged.subscribe().wait_for(BTreeMap::is_empty).await.ok();
    }

    /// Returns how many messages were ever added, or `None` while any is unacknowledged.
    pub(crate) fn settled_count(&self) -> Option<u64> {
        let unacknowledged = self.unacknowledged.borrow();
        if unacknowledged.is_empty() {
            Some(self.published.load(Relaxed))
        } else {
            None
        }
    }
}

/// Adds each event to the queue, so that the events of a service come back to it as messages.
impl idem::outbox::Publisher for InMemory {
    async fn publish(&self, event: &idem::outbox::Outgoing) -> Result<(), idem::outbox::PublishError> {
        let headers: Vec<_> = event.headers().map(|(name, value)| (name, value.as_bytes())).collect();
        self.publish_to(event.topic(), event.id(), &headers, event.payload());
        Ok(())
    }

    fn is_in_memory(&self) -> bool {
        true
    }
}

impl Broker for InMemory {
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>> {
        let queue = self.clone();
        Box::pin(async {
            Ok(Box::new(Subscription {
                queue,
                next: 0,
                options,
            }) as Box<dyn Session>)
        })
    }

    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>> {
        let info = RedeliveryInfo {
            redelivery: Some(std::time::Duration::ZERO),
            ..RedeliveryInfo::default()
        };
        Box::pin(async { Ok(info) })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities {
            system: SYSTEM,
            queue: String::new(),
            producer_id: true,
            position: true,
            order: false,
        }
    }
}

struct Subscription {
    queue: InMemory,
    next: u64,
    options: SessionOptions,
}

impl Session for Subscription {
    /// Waits for room in the memory budget, and then for the next unacknowledged message that this session has not
    /// delivered.
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>> {
        Box::pin(async {
            self.options.budget.wait_for_room().await;
            let mut changes = self.queue.unacknowledged.subscribe();
            let (number, stored) = loop {
                if let Some((number, stored)) = changes.borrow_and_update().range(self.next..).next() {
                    break (*number, stored.clone());
                }
                changes.changed().await.ok();
            };
            self.next = number + 1;
            Ok(Incoming {
                reservation: self.options.budget.reserve(&stored.payload, &stored.headers),
                payload: stored.payload,
                headers: stored.headers,
                producer_id: Some(stored.id.into()),
                position: Some(number.to_string()),
                key: Some(stored.topic.clone().into_bytes()).filter(|key| !key.is_empty()),
                origin: Origin::new(stored.topic, None),
                attempt: 1,
                // `fresh` is the number of the first message that no session has delivered. Compare with it, and
                // advance it.
                is_redelivered: number < self.queue.fresh.fetch_max(self.next, Relaxed),
                sent: SystemTime::now(),
                cancelled: self.options.cancelled.clone(),
                handle: Box::new(AckHandle {
                    queue: self.queue.clone(),
                    number,
                }),
            })
        })
    }

    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>> {
        let backlog = self.queue.unacknowledged.borrow().range(self.next..).count();
        Box::pin(async move { Ok(backlog as u64) })
    }

    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}

struct AckHandle {
    queue: InMemory,
    number: u64,
}

impl Settle for AckHandle {
    fn acknowledge(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            self.queue
                .unacknowledged
                .send_if_modified(|messages| messages.remove(&self.number).is_some())
        })
    }

    fn forward<'a>(&'a self, _: Letter<'a>) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async { Ok(()) })
    }
}
