//! What the loop needs from a broker. Each broker has a module below this one.

#[cfg(any(feature = "nats", feature = "redis", feature = "sqs"))]
mod ack_deadline;
pub(crate) mod budget;
#[cfg(feature = "contract")]
pub mod contract;
pub mod custom;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "nats")]
pub mod nats;
#[cfg(feature = "rabbitmq")]
pub mod rabbitmq;
#[cfg(feature = "redis")]
pub mod redis;
#[cfg(feature = "sqs")]
pub mod sqs;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use tokio_util::sync::CancellationToken;

use crate::brokers::budget::{Budget, Reservation};
use crate::consumer::control::Status;
use crate::consumer::doctor::RedeliveryInfo;
use crate::delivery::state::Wait;
use crate::error::Error;

/// Where a [`Consumer`](crate::Consumer) gets its messages: a queue, a topic or a stream.
///
/// For a broker of your own, implement [`CustomBroker`](crate::custom::CustomBroker), which gives you this trait.
pub trait Broker: std::any::Any + Send + Sync + 'static {
    /// Declares or checks the topology, and starts to receive.
    #[doc(hidden)]
    fn connect(&self, options: SessionOptions) -> BoxFuture<'_, Result<Box<dyn Session>, Error>>;

    /// Asks the broker what bounds redelivery.
    #[doc(hidden)]
    fn examine(&self) -> BoxFuture<'_, Result<RedeliveryInfo, Error>>;

    /// What identifies and orders the broker's messages.
    #[doc(hidden)]
    fn capabilities(&self) -> Capabilities;
}

/// The [system](Capabilities::system) of the inbox.
pub(crate) const INBOX: &str = "idem_inbox";

/// What identifies and orders the messages of a broker.
pub struct Capabilities {
    /// The broker's name as OpenTelemetry's `messaging.system`.
    pub(crate) system: &'static str,
    /// Tells the consumer's queue from others on the same kind of broker. Replicas have to agree on it, so it has no address.
    pub(crate) queue: String,
    pub(crate) producer_id: bool,
    pub(crate) position: bool,
    /// Whether the broker's users expect messages with the same key in order.
    pub(crate) order: bool,
}

/// What the loop gives a broker for a new session.
pub struct SessionOptions {
    /// How many messages the loop can work on at once. A session bounds the unsettled ones, at no less than this.
    pub(crate) capacity: usize,
    /// Whether the consumer has an order, so that no message may arrive before an unsettled one that is ahead of it.
    pub(crate) is_ordered: bool,
    /// Cancelled when the session is about to close, or has failed.
    pub(crate) cancelled: CancellationToken,
    pub(crate) budget: Budget,
    /// For how long messages may wait without moving before the health is false.
    pub(crate) stall_after: Duration,
    /// For how long the inbox reserves a row.
    pub(crate) lease: Duration,
    pub(crate) status: Arc<Status>,
}

impl SessionOptions {
    /// How many unsettled messages a session may have: what the user has chosen, or else what keeps the loop busy.
    pub(crate) fn prefetch(&self, chosen: Option<u16>) -> u16 {
        let default = u16::try_from(self.capacity.saturating_mul(8)).unwrap_or(u16::MAX);
        chosen.unwrap_or(default.min(2000)).max(1)
    }
}

/// One connection to the broker. A session keeps its unsettled messages alive, and they return to the broker when it
/// ends.
pub trait Session: Send {
    /// Returns the next message. An error ends the session. The future must be safe to cancel.
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>>;

    /// Asks the broker how many messages it has for this session: ready, and neither delayed nor another consumer's to
    /// take. Any positive number will do for "some". The loop asks, with a deadline, when nothing has arrived for a
    /// while. An error ends the session, so this also finds a dead connection and a missing queue.
    fn backlog(&self) -> BoxFuture<'static, Result<u64, Error>>;

    /// How many more messages the broker has, but may not deliver yet. They count as backlog for operators, but a new
    /// session would not get them either, so the session itself has to tell the health if they wait for too long.
    fn withheld(&self) -> u64 {
        0
    }

    /// Sends the acknowledgements that are left, and disconnects.
    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>>;
}

/// A message as a session hands it to the loop.
pub struct Incoming {
    pub(crate) payload: Vec<u8>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
    pub(crate) producer_id: Option<Vec<u8>>,
    pub(crate) position: Option<String>,
    /// What the broker partitions or routes by.
    pub(crate) key: Option<Vec<u8>>,
    pub(crate) origin: Origin,
    /// One more than the message's known failures.
    pub(crate) attempt: u32,
    pub(crate) is_redelivered: bool,
    pub(crate) sent: SystemTime,
    /// Cancelled when the message must not start any more. The broker then has to deliver it again, together with every
    /// unsettled message behind it, which would otherwise overtake it.
    pub(crate) cancelled: CancellationToken,
    pub(crate) reservation: Reservation,
    pub(crate) handle: Box<dyn Settle>,
}

/// What else the broker says about a message. None of it may come from a header that a producer can set.
#[derive(Default)]
pub(crate) struct Origin {
    /// The topic, subject, routing key, queue or stream.
    pub(crate) topic: Vec<u8>,
    pub(crate) time: Option<SystemTime>,
    pub(crate) is_tombstone: bool,
    /// The name of the payload's field, if a Redis entry lacks that field.
    pub(crate) missing_field: Option<String>,
    /// For a copy that has waited in the inbox, the consumer of its handler. Its headers have its origin and its id.
    pub(crate) copy_for: Option<String>,
}

impl Origin {
    pub(crate) fn new(topic: impl Into<Vec<u8>>, time: Option<SystemTime>) -> Self {
        Self {
            topic: topic.into(),
            time,
            ..Self::default()
        }
    }
}

/// How to tell the broker about one delivery.
pub(crate) trait Settle: Send + Sync {
    /// Lets the broker forget the message. Returns `false` if the acknowledgement is known to be lost.
    fn acknowledge(&self) -> BoxFuture<'_, bool>;

    /// Has the message delivered again after a delay, as this attempt. After `Ok(false)` or an error, the loop holds
    /// the message instead.
    fn postpone<'a>(
        &'a self,
        _received: &'a Received,
        _attempt: u32,
        _after: Duration,
    ) -> BoxFuture<'a, Result<bool, Error>> {
        Box::pin(async { Ok(false) })
    }

    /// Gives a waiting copy back to the inbox. No other broker delivers such copies.
    fn wait_again(&self, _wait: Wait, _error: Option<&str>) {}

    /// Copies a dead letter to the broker's dead-letter queue, if the table does not have it or the user wants copies. `Ok`
    /// means that the letter is kept somewhere, so the message may be acknowledged.
    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>>;
}

/// A dead letter on its way to the broker.
#[derive(Clone, Copy)]
pub(crate) struct Letter<'a> {
    pub(crate) received: &'a Received,
    pub(crate) reason: &'a str,
    /// Whether the table of dead letters has the letter.
    pub(crate) is_stored: bool,
}

impl Letter<'_> {
    /// The header that has the reason.
    pub(crate) const REASON: &'static str = "idem-reason";

    /// The result of `forward` on a broker that has no route for dead letters. `call` is how the user gives it one.
    pub(crate) fn without_route(self, call: &str) -> Result<(), Error> {
        self.require_stored(&format!(
            "a dead letter is too large for the table, and is held; call `{call}`"
        ))
    }

    /// Fails with this text unless the table has the letter.
    pub(crate) fn require_stored(self, error: &str) -> Result<(), Error> {
        if self.is_stored {
            Ok(())
        } else {
            Err(Error::Settings(error.to_owned()))
        }
    }
}
