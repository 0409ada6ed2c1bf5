//! The trait through which the conformance tests drive the custom broker that they test.

use std::time::Duration;

use crate::brokers::Broker;
use crate::brokers::custom::BoxError;
use crate::message::id::Id;

/// A message for the fixture to publish.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Sample {
    /// Its id, to be put where [`Fixture::id`] finds it.
    pub id: String,
    /// The key that the broker orders by, in letters and digits. A broker without an order may ignore it.
    pub key: String,
    /// Its headers.
    pub headers: Vec<(String, String)>,
    /// Its payload, which may be empty or binary.
    pub payload: Vec<u8>,
}

/// Creates queues, publishes messages and breaks connections for the checks. Each check uses a new queue, whose name
/// consists of letters, digits and hyphens.
pub trait Fixture: Sync {
    /// The broker under test.
    type Broker: Broker;

    /// Makes an empty queue, which keeps messages from now on, also while it has no consumer.
    fn create(&self, queue: &str) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Returns the broker through which a consumer reads this queue.
    fn broker(&self, queue: &str) -> Self::Broker;

    /// Where a consumer finds a sample's id.
    fn id(&self) -> Id;

    /// Publishes a message, and waits until the broker has it.
    fn publish(&self, queue: &str, sample: &Sample) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// Breaks the connection of the queue's consumer, which may then connect again.
    fn cut(&self, queue: &str) -> impl Future<Output = Result<(), BoxError>> + Send;

    /// The payloads in the queue's dead-letter queue. Default: none.
    fn forwarded(&self, queue: &str) -> impl Future<Output = Result<Vec<Vec<u8>>, BoxError>> + Send {
        let _ = queue;
        async { Ok(Vec::new()) }
    }

    /// The most bytes in a payload. If every message fits into the table of dead letters, `oversized` is skipped.
    /// Default: no limit.
    fn largest_payload(&self) -> usize {
        usize::MAX
    }

    /// How long to wait for something that must happen. Keep it above the ack deadline. Default: a minute.
    fn patience(&self) -> Duration {
        Duration::from_mins(1)
    }
}
