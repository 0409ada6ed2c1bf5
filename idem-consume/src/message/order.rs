//! What orders a message.

use std::sync::Arc;

use idem::internal::decode::{self, EVENT_KEY};

use crate::error::Error;
use crate::message::id::{Arrival, Headers, IdFn, check_pointer, field};

/// Selects the messages that run sequentially, in the order in which they arrived. A message that fails blocks those
/// behind it, until it succeeds or is dead-lettered.
///
/// With `Header` and `Field`, messages that lack the value count as having the same one, and the first causes a warning. To let
/// them run in any order, use [`Order::with`]. If a service's routes have an `Envelope`, the value is also looked for inside it.
///
/// A dead letter that is replayed comes out of order. So can a message that was dead-lettered without `attempts`: it
/// has no claim, and may succeed if a crash brings it back. If that matters, give the handler a `version`.
///
/// Under `gapless`, a version that arrives before its predecessor waits without blocking the other messages of its key.
/// On SQS, NATS and Redis, an order makes it wait in the process, so **if such versions fill the prefetch, the missing
/// one is never fetched**. `gapless` needs no order. Without one, each wait counts as a delivery at the broker, so keep
/// the broker's limit off or high.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// No ordering: any message may overtake any other.
    Any,
    /// Messages with the same record key on Kafka, routing key on RabbitMQ, subject on NATS, field `key` on Redis, or
    /// `MessageGroupId` on SQS. Kafka's records without a key have no order.
    Key,
    /// Events from idem's outbox with the same key, on any broker: the header `event-key`. Events without a key have no
    /// order.
    EventKey,
    /// Messages with the same value in this header, which is found as for [`Id::Header`](crate::Id::Header).
    Header(&'static str),
    /// Messages with the same value at this [pointer](serde_json::Value::pointer) in a JSON payload.
    Field(&'static str),
    /// Messages for which a closure returns the same key. Create one with [`Order::with`].
    With(IdFn<Option<String>>),
}

impl Order {
    /// Orders the messages for which this closure returns the same key. A message for which it returns `Ok(None)` has no order.
    ///
    /// A text is the same key as under [`Field`](Self::Field) and [`Header`](Self::Header), so waiting messages keep their
    /// places if you switch from those. With an `Envelope`, the closure gets the message inside it.
    ///
    /// The closure must depend on nothing but the message, and must not block. If it fails or panics, the message counts as one
    /// that lacks its value: all such messages share one key, and the first causes a warning.
    ///
    /// ```
    /// #[derive(serde::Deserialize)]
    /// struct Keyed {
    ///     customer: Option<String>,
    /// }
    ///
    /// let order = idem::consumer::Order::with(|message| Ok(message.json::<Keyed>()?.customer));
    /// ```
    pub fn with<F>(read: F) -> Self
    where
        F: Fn(&Arrival) -> Result<Option<String>, Box<dyn std::error::Error + Send + Sync>> + Send + Sync + 'static,
    {
        Self::With(IdFn::new(Arc::new(read)))
    }

    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Field(pointer) => check_pointer(pointer),
            _ => Ok(()),
        }
    }

    /// Returns the message's ordering key: messages with the same one run one at a time. `key` is the broker's own key
    /// for the message. The result is `None` if the message has no order, and empty if it lacks the header or field.
    pub(crate) fn lane(&self, payload: &[u8], headers: &Headers, key: Option<&[u8]>) -> Option<Vec<u8>> {
        let header = |name| decode::header(headers, name).unwrap_or_default().to_vec();
        match self {
            Self::Any => None,
            Self::Key => key.map(<[u8]>::to_vec),
            Self::EventKey => {
                // Treat an empty key as no key. No event has an empty one, but Debezium sends the header without a
                // value for a keyless event.
                let mut keys = headers.iter().filter(|(name, _)| name.eq_ignore_ascii_case(EVENT_KEY));
                let has_key = keys.any(|(_, value)| !value.is_empty());
                if has_key { Some(header(EVENT_KEY)) } else { None }
            }
            Self::Header(name) => Some(header(name)),
            Self::Field(pointer) => Some(field(payload, headers, pointer).unwrap_or_default()),
            Self::With(read) => match read.call(payload, headers) {
                Ok(key) => key.map(String::into_bytes),
                // The message may have a key, so do not let it pass others for which the closure has failed too.
                Err(_) => Some(Vec::new()),
            },
        }
    }
}
