//! What the loop needs from a broker.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Received;
use tokio_util::sync::CancellationToken;

use crate::control::Status;
use crate::error::Error;
use crate::finding::Finding;

/// Where a [`Consumer`](crate::Consumer) gets its messages: a queue, a topic or a stream. Only this crate implements it.
pub trait Broker: Send + Sync + 'static {
    /// Declares or checks the topology, and starts to receive.
    #[doc(hidden)]
    fn connect(&self, terms: Terms) -> BoxFuture<'_, Result<Box<dyn Session>, Error>>;

    /// Asks the broker what bounds redelivery.
    #[doc(hidden)]
    fn examine(&self) -> BoxFuture<'_, Result<Facts, Error>>;

    /// What identifies and orders the broker's messages.
    #[doc(hidden)]
    fn offers(&self) -> Offers;
}

pub struct Offers {
    pub(crate) producer_id: bool,
    pub(crate) position: bool,
    /// Whether its users expect messages with the same key in order.
    pub(crate) order: bool,
}

pub struct Terms {
    /// How many messages the loop can work on at once. A session bounds the unsettled ones, at no less than this.
    pub(crate) capacity: usize,
    /// Whether the consumer has an order, so that no message may arrive before an unsettled one that is ahead of it.
    pub(crate) is_ordered: bool,
    /// Cancelled when the session is about to close, or has failed.
    pub(crate) released: CancellationToken,
    pub(crate) status: Arc<Status>,
}

/// One connection. It keeps its unsettled messages alive, and they return to the broker when it ends.
pub trait Session: Send {
    /// The next message. An error ends the session. Safe to cancel.
    fn next(&mut self) -> BoxFuture<'_, Result<Incoming, Error>>;

    /// Sends the acknowledgements that are left, and disconnects.
    fn close(self: Box<Self>) -> BoxFuture<'static, Result<(), Error>>;
}

pub struct Incoming {
    pub(crate) payload: Vec<u8>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
    pub(crate) producer_id: Option<Vec<u8>>,
    pub(crate) position: Option<String>,
    /// What the broker partitions or routes by.
    pub(crate) key: Option<Vec<u8>>,
    /// One more than the message's known failures.
    pub(crate) attempt: u32,
    pub(crate) is_redelivered: bool,
    pub(crate) sent: SystemTime,
    /// Cancelled when the message must not start any more. The broker then has to deliver it again, and the same goes
    /// for every unsettled message behind it, or these would overtake it.
    pub(crate) released: CancellationToken,
    pub(crate) receipt: Box<dyn Receipt>,
}

/// How to tell the broker about one delivery.
pub(crate) trait Receipt: Send + Sync {
    /// Lets the broker forget the message. `false` if the acknowledgement is known to be lost.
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

    /// Sends a dead letter down the broker's own route if it belongs there. `Ok` means that it is safe to acknowledge.
    fn forward<'a>(&'a self, letter: Letter<'a>) -> BoxFuture<'a, Result<(), Error>>;
}

#[derive(Clone, Copy)]
pub(crate) struct Letter<'a> {
    pub(crate) received: &'a Received,
    pub(crate) reason: &'a str,
    /// Whether the table has it.
    pub(crate) is_stored: bool,
}

impl Letter<'_> {
    /// The header that has the reason.
    pub(crate) const REASON: &'static str = "idem-reason";

    /// For a broker that has been given no route. `call` is how to give it one.
    pub(crate) fn without_route(self, call: &str) -> Result<(), Error> {
        let error = || format!("a dead letter is too large for the table, and is held; call `{call}`");
        self.is_stored.then_some(()).ok_or_else(|| Error::Settings(error()))
    }
}

/// What a broker's settings mean for redelivery.
#[derive(Default)]
pub struct Facts {
    /// For how long a message may come again, if that has an end.
    pub(crate) redelivery: Option<Duration>,
    /// Whether that time starts again with each delayed attempt.
    pub(crate) restarts: bool,
    /// After how long the broker drops a message that is not acknowledged.
    pub(crate) expiry: Option<Duration>,
    /// The settings behind these times.
    pub(crate) because: String,
    /// After how many redeliveries the broker gives up by itself.
    pub(crate) delivery_limit: Option<u32>,
    /// Other ways in which it drops messages.
    pub(crate) losses: Vec<Finding>,
    /// Why the rest is unknown, and what to do about that.
    pub(crate) unknown: Option<(String, &'static str)>,
}
