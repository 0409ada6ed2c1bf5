//! Stores the broker's metadata about a message in `idem-origin-…` headers. A dead letter keeps its headers, so a
//! replay sees the same metadata.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use idem::Received;
use idem::internal::decode::{EVENT_KEY, MISSING_FIELD, ORDERED, TOMBSTONE, exact_header};

use crate::brokers::Incoming;

/// How the names of all these headers begin.
const PREFIX: &str = "idem-origin-";
pub(crate) const PRODUCER_ID: &str = "idem-origin-id";
pub(crate) const POSITION: &str = "idem-origin-position";
pub(crate) const KEY: &str = "idem-origin-key";
pub(crate) const TOPIC: &str = "idem-origin-topic";
/// On the dead letter of a service's handler, the name of the `Consumer` that received the message.
pub(crate) const LOOP: &str = "idem-origin-loop";
/// On the dead letter of a service's handler, the name of the handler's function.
pub(crate) const HANDLER: &str = "idem-origin-handler";
/// The value of [`HANDLER`] with which a dead letter is replayed to every function that has its `consumer` name.
pub(crate) const ANY_FUNCTION: &str = "-";
/// Marks a dead letter that did not fail. It was stored for a handler that is paused, or that only another version of
/// the service has.
pub(crate) const HANDED_OVER: &str = "idem-origin-handed-over";
/// Marks a message that was stored for a handler of another version of the service just in case, because this process
/// cannot tell whether it matches that handler's route. The value describes how that version reads a message's type.
pub(crate) const OFFERED_TO: &str = "idem-origin-offered-to";
/// When the message was sent, in seconds since 1970 with nine decimals.
const TIME: &str = "idem-origin-time";

/// Whether this header name is reserved for idem, so that a producer may not set it.
pub(crate) fn is_reserved(name: &str) -> bool {
    name.starts_with(PREFIX)
}

/// Adds the origin headers to a message. Any such headers that the producer sent are removed first, so they cannot be
/// forged.
pub(crate) fn stamp(message: &mut Incoming) {
    let origin = &message.origin;
    let time = origin.time.and_then(|time| time.duration_since(UNIX_EPOCH).ok());
    let time = time.map(|time| format!("{}.{:09}", time.as_secs(), time.subsec_nanos()));
    let tombstone = if origin.is_tombstone {
        Some("true".as_bytes())
    } else {
        None
    };
    let values = [
        (PRODUCER_ID, message.producer_id.as_deref()),
        (POSITION, message.position.as_deref().map(str::as_bytes)),
        (KEY, message.key.as_deref()),
        (TOPIC, Some(origin.topic.as_slice())),
        (TIME, time.as_deref().map(str::as_bytes)),
        (TOMBSTONE, tombstone),
        (MISSING_FIELD, origin.missing_field.as_deref().map(str::as_bytes)),
    ];

    message.headers.retain(|(name, _)| !is_reserved(name));
    message.headers.reserve(values.len());
    for (name, value) in values {
        if let Some(value) = value.filter(|value| !value.is_empty()) {
            message.headers.push((name.to_owned(), value.to_vec()));
        }
    }
}

/// Marks a message that has an ordering key, so that an operator is warned before replaying its dead letter.
pub(crate) fn mark_as_ordered(message: &mut Incoming) {
    if exact_header(&message.headers, EVENT_KEY).is_none_or(<[u8]>::is_empty) {
        message.headers.push((ORDERED.to_owned(), b"true".to_vec()));
    }
}

/// The getters that `Message` and `Arrival` share. The calling module has to import `origin`.
macro_rules! getters {
    () => {
        /// The last header with this name. Without an exact match, a name that differs only in case will do, unless
        /// several such spellings have different values.
        #[must_use]
        pub fn header(&self, name: &str) -> Option<&[u8]> {
            idem::internal::decode::header(self.headers(), name)
        }

        /// What [`Order::Key`](crate::Order::Key) goes by: the record's key on Kafka, the routing key on RabbitMQ, the
        /// subject on NATS, the field `key` on Redis, or the `MessageGroupId` on SQS. `None` if that is missing or
        /// empty.
        #[must_use]
        pub fn key(&self) -> Option<&[u8]> {
            idem::internal::decode::exact_header(self.headers(), origin::KEY)
        }

        /// Where the message was sent: the topic on Kafka, the routing key on RabbitMQ, the subject on NATS, the
        /// stream's key on Redis, or the queue's name on SQS.
        #[must_use]
        #[doc(alias = "subject")]
        pub fn topic(&self) -> Option<&str> {
            origin::text(self, origin::TOPIC)
        }

        /// When the message was sent: the record's timestamp on Kafka, the property `timestamp` on RabbitMQ if its
        /// producer has set that, the time in the entry's id on Redis, or the server's time on NATS and SQS.
        #[must_use]
        pub fn time(&self) -> Option<std::time::SystemTime> {
            origin::time(self)
        }

        /// The message's position in the broker, as [`Id::Position`](crate::Id::Position) writes it. RabbitMQ has none.
        #[must_use]
        pub fn position(&self) -> Option<&str> {
            origin::text(self, origin::POSITION)
        }

        /// Whether the message is a Kafka record without a value, as opposed to one with an empty value.
        #[must_use]
        pub fn is_tombstone(&self) -> bool {
            origin::is_tombstone(self)
        }
    };
}
pub(crate) use getters;

pub(crate) fn time(received: &Received) -> Option<SystemTime> {
    let (seconds, nanos) = text(received, TIME)?.split_once('.')?;
    let time = UNIX_EPOCH.checked_add(Duration::from_secs(seconds.parse().ok()?))?;
    time.checked_add(Duration::from_nanos(nanos.parse().ok()?))
}

/// Whether the message is a Kafka tombstone. The payload is checked too, because an operator may have given a
/// tombstone's dead letter a corrected payload.
pub(crate) fn is_tombstone(received: &Received) -> bool {
    received.payload().is_empty() && exact_header(received.headers(), TOMBSTONE).is_some()
}

/// Returns the header with exactly this name, if it is UTF-8.
pub(crate) fn text<'r>(received: &'r Received, name: &str) -> Option<&'r str> {
    str::from_utf8(exact_header(received.headers(), name)?).ok()
}
