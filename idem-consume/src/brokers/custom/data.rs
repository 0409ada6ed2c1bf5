//! The data types that a consumer and a custom broker exchange.

use std::fmt;
use std::time::{Duration, SystemTime};

/// The settings that the loop passes to [`connect`](crate::custom::CustomBroker::connect) for a new session.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Options {
    /// How many unsettled messages the loop takes; at least 1. Let the broker send this many, and no more: what waits
    /// in your client's buffer does not count towards [`max_bytes`](crate::Consumer::max_bytes).
    pub prefetch: u16,
    /// Whether the consumer has an [`Order`](crate::Order). If the broker cannot keep one, fail to connect.
    pub is_ordered: bool,
}

/// Which kinds of id and order a broker's messages have. A consumer refuses to start if its [`Id`](crate::Id) needs one
/// that is missing.
#[derive(Debug, Clone, Default)]
#[must_use]
pub struct Capabilities {
    pub(super) system: Option<&'static str>,
    pub(super) producer_id: bool,
    pub(super) position: bool,
    pub(super) order: bool,
}

impl Capabilities {
    /// Creates an empty set: ids have to come from a header or the payload, and there is no order by default.
    pub fn new() -> Self {
        Self::default()
    }

    /// The broker's name as OpenTelemetry's `messaging.system`. Default: `custom`.
    pub fn system(mut self, name: &'static str) -> Self {
        self.system = Some(name);
        self
    }

    /// Messages have an [`Incoming::producer_id`].
    pub fn producer_id(mut self) -> Self {
        self.producer_id = true;
        self
    }

    /// Messages have an [`Incoming::position`].
    pub fn position(mut self) -> Self {
        self.position = true;
        self
    }

    /// Messages with the same [`Incoming::key`] arrive in order, so [`Order::Key`](crate::Order::Key) is the default.
    pub fn order(mut self) -> Self {
        self.order = true;
        self
    }
}

/// What a broker's settings mean for redelivery.
#[derive(Debug, Clone)]
#[must_use]
pub struct Redelivery {
    pub(super) because: String,
    pub(super) within: Option<Duration>,
    pub(super) expiry: Option<Duration>,
    pub(super) limit: Option<u32>,
}

impl Redelivery {
    /// Describes a broker that may redeliver a message at any time, and never drops one. The doctor quotes `because` in
    /// its findings, so name the broker's settings there.
    pub fn new(because: impl Into<String>) -> Self {
        Self {
            because: because.into(),
            within: None,
            expiry: None,
            limit: None,
        }
    }

    /// No message comes again later than this after its first delivery, however often it is postponed.
    pub fn within(mut self, time: Duration) -> Self {
        self.within = Some(time);
        self
    }

    /// The broker drops a message that is not acknowledged after this time.
    pub fn expiry(mut self, time: Duration) -> Self {
        self.expiry = Some(time);
        self
    }

    /// The broker gives a message up after this many redeliveries.
    pub fn limit(mut self, redeliveries: u32) -> Self {
        self.limit = Some(redeliveries);
        self
    }
}

/// A message as a session hands it to the loop.
#[derive(Clone)]
#[must_use]
pub struct Incoming {
    pub(super) payload: Vec<u8>,
    pub(super) headers: Vec<(String, Vec<u8>)>,
    pub(super) topic: Vec<u8>,
    pub(super) key: Option<Vec<u8>>,
    pub(super) producer_id: Option<Vec<u8>>,
    pub(super) position: Option<String>,
    pub(super) time: Option<SystemTime>,
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
}

impl Incoming {
    /// A message with this payload.
    pub fn new(payload: impl Into<Vec<u8>>) -> Self {
        Self {
            payload: payload.into(),
            headers: Vec::new(),
            topic: Vec::new(),
            key: None,
            producer_id: None,
            position: None,
            time: None,
            attempt: 1,
            is_redelivered: true,
        }
    }

    /// Adds a header. Names may repeat.
    pub fn header(mut self, name: impl Into<String>, value: impl Into<Vec<u8>>) -> Self {
        self.headers.push((name.into(), value.into()));
        self
    }

    /// Where the message was sent, which a service routes by.
    pub fn topic(mut self, topic: impl Into<Vec<u8>>) -> Self {
        self.topic = topic.into();
        self
    }

    /// Sets the key by which [`Order::Key`](crate::Order::Key) orders messages. A message without a key has no order.
    pub fn key(mut self, key: impl Into<Vec<u8>>) -> Self {
        self.key = Some(key.into());
        self
    }

    /// The id that the producer has set, for [`Id::Producer`](crate::Id::Producer).
    pub fn producer_id(mut self, id: impl Into<Vec<u8>>) -> Self {
        self.producer_id = Some(id.into());
        self
    }

    /// Sets the broker's own id for the message, for [`Id::Position`](crate::Id::Position). It must be unique forever,
    /// because a later message with the same position counts as a duplicate. So never pass a delivery tag or a packet
    /// number.
    pub fn position(mut self, position: impl Into<String>) -> Self {
        self.position = Some(position.into());
        self
    }

    /// When the message was sent. Without it, the message's age counts from its arrival.
    pub fn time(mut self, time: SystemTime) -> Self {
        self.time = Some(time);
        self
    }

    /// The number that [`postpone`](crate::custom::Session::postpone) was last given for this message. Do not pass a
    /// count of deliveries, which also grows with each lost connection. Default: 1.
    pub fn attempt(mut self, attempt: u32) -> Self {
        self.attempt = attempt.max(1);
        self
    }

    /// Whether the message may have been delivered before. Pass `false` only if that is certain, or a message that
    /// kills the process is never dead-lettered. Default: `true`.
    pub fn redelivered(mut self, is_redelivered: bool) -> Self {
        self.is_redelivered = is_redelivered;
        self
    }
}

/// Leaves out the ids, the payload and the headers, which may hold personal data.
impl fmt::Debug for Incoming {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Incoming")
            .field("bytes", &self.payload.len())
            .field("attempt", &self.attempt)
            .finish_non_exhaustive()
    }
}
