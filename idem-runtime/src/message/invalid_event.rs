//! Why an event cannot be published.

use crate::message::key::InvalidKey;

/// The maximum size of one event, payload and headers together: 1,000,000 bytes, which is just below the default limits
/// of Kafka, NATS and SQS.
pub const MAX_EVENT_BYTES: usize = 1_000_000;

/// The maximum size of all events of one delivery: 4 MiB. They are written by one statement, which has to fit into
/// MySQL's `max_allowed_packet`.
pub const MAX_PUBLISHED_BYTES: usize = 4 << 20;

/// Why an event cannot be published. Nothing of the event was written.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidEvent {
    /// The event's name, topic or key is empty, has more than 255 bytes, or contains a control character.
    #[error("the event's {part} {fault}; brokers need 1 to 255 bytes without control characters")]
    #[non_exhaustive]
    Label {
        /// `name`, `topic` or `key`; or, for an inbox, `id` or `inbox`.
        part: &'static str,
        /// What is wrong with that part.
        fault: &'static str,
    },

    /// A key that was passed to one of the event's methods is invalid.
    #[error("the key that was passed to the event's `{method}` cannot be used: {source}")]
    #[non_exhaustive]
    Key {
        /// The method that was given the key.
        method: &'static str,
        /// What is wrong with the key.
        source: InvalidKey,
    },

    /// The event's payload cannot be serialized.
    #[error("the event's payload cannot be written as JSON: {0}")]
    Payload(String),

    /// The header's name or value is not valid for every broker.
    #[error(
        "the header {0:?} cannot travel through every broker; a name has 1 to 128 letters, digits, `-`, `_` or `.`, and a value is not empty and has no control characters"
    )]
    Header(String),

    /// The library or a broker gives this header its own meaning.
    #[error(
        "the header `{0}` is reserved, because receivers or brokers act on it; choose another name, or use `Event::correlation`, `Event::traceparent`, `Event::tracestate`, `Event::subject`, `Event::key` or `Event::bytes`"
    )]
    Reserved(String),

    /// The event exceeds [`MAX_EVENT_BYTES`].
    #[error(
        "the event has {0} bytes, and brokers take at most {MAX_EVENT_BYTES}; store the content elsewhere, and publish a reference to it"
    )]
    TooLarge(usize),

    /// With this event, the delivery's events would exceed [`MAX_PUBLISHED_BYTES`].
    #[error(
        "the events of one delivery are written by one statement, which holds at most {MAX_PUBLISHED_BYTES} bytes; publish fewer or smaller events, or use smaller batches"
    )]
    TooMany,

    /// In a batch, the event does not name one of the fresh messages.
    #[error(
        "in a batch, an event's id is derived from the message that caused it, so that it is the same in any other batch; pass the key of one of the fresh messages to `Event::caused_by`"
    )]
    NoMessage,
}
