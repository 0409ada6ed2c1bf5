//! Finds messages that a stream has removed before the consumer had read them. The server skips them silently.

use std::fmt;
use std::time::SystemTime;

use async_nats::jetstream::consumer::DeliverPolicy;
use async_nats::jetstream::message;
use async_nats::jetstream::stream::{self, RetentionPolicy};

use super::topology::Durable;

pub(super) const REMEDY: &str = "publish them again; then raise the stream's `MaxAge` and its other limits";

/// Removed messages, between two sequences of the stream.
pub(super) struct Gap {
    first: u64,
    pub(super) last: u64,
    /// How many were lost. Unknown if the consumer has a filter, which the messages may not have matched.
    pub(super) count: Option<u64>,
}

impl Gap {
    /// Returns the messages that were removed between the consumer's position and the stream's first message, if any.
    /// Fetch `stream` before `durable`. Otherwise messages that were read and removed between the two requests would
    /// look lost.
    pub(super) fn ahead(stream: &stream::Info, durable: &Durable) -> Option<Self> {
        // The gap runs from the first unread sequence to just before the oldest one that the stream still has.
        let first = position(durable)?.saturating_add(1);
        let end = stream.state.first_sequence;
        let count = end.checked_sub(first).filter(|count| *count > 0)?;
        let last = end - 1;

        if takes_all(Some(stream), durable) {
            // The consumer reads every subject, so each removed message is lost.
            Some(Self {
                first,
                last,
                count: Some(count),
            })
        } else if stream.config.retention == RetentionPolicy::Limits {
            // The consumer has a filter, and we cannot tell how many of the removed messages matched it.
            Some(Self {
                first,
                last,
                count: None,
            })
        } else {
            // Work queues and Interest streams remove other filters' messages once those are acknowledged: no loss.
            None
        }
    }
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { first, last, count } = self;
        match count {
            Some(count) => write!(f, "{count} messages")?,
            None => write!(f, "all messages that match the filter, if any,")?,
        }
        write!(
            f,
            " between the sequences {first} and {last} expired or were removed before the NATS consumer had read them"
        )
    }
}

/// The stream sequence and the consumer sequence of the newest message that was delivered for the first time. Each
/// delivery, to any process, advances the consumer sequence by one. So if the stream sequence advances further,
/// messages were skipped.
pub(super) struct Frontier {
    stream_sequence: u64,
    consumer_sequence: u64,
    created: SystemTime,
}

impl Frontier {
    /// Starts at the consumer's current position. Returns `None` if that is unknown, or if the consumer skips messages
    /// on purpose, such as with a filter.
    pub(super) fn new(stream: Option<&stream::Info>, durable: &Durable) -> Option<Self> {
        let info = &durable.info;
        let skips = !takes_all(stream, durable) || info.config.deliver_policy == DeliverPolicy::LastPerSubject;
        if skips {
            return None;
        }
        Some(Self {
            stream_sequence: position(durable)?,
            consumer_sequence: info.delivered.consumer_sequence,
            created: info.created.into(),
        })
    }

    /// Records the delivery `to`, and returns the messages that the server has skipped since the previous one, if any.
    pub(super) fn advance(&mut self, to: &message::Info<'_>) -> Option<Gap> {
        // A redelivery uses up a consumer sequence, but does not move forward in the stream.
        if to.delivered > 1 {
            self.consumer_sequence = self.consumer_sequence.saturating_add(1);
            return None;
        }

        // Each delivery, to any process, advances the consumer sequence by one. If the stream sequence has advanced
        // further, the difference was skipped.
        let previous_in_stream = std::mem::replace(&mut self.stream_sequence, to.stream_sequence);
        let previous_delivery = std::mem::replace(&mut self.consumer_sequence, to.consumer_sequence);
        let deliveries = to
            .consumer_sequence
            .checked_sub(previous_delivery)
            .filter(|count| *count > 0)?;
        let skipped = to
            .stream_sequence
            .checked_sub(previous_in_stream)?
            .checked_sub(deliveries)?;

        // Do not report a gap before a message that was published before the durable consumer was created. Such a gap
        // may always have been there.
        let is_loss = skipped > 0 && SystemTime::from(to.published) > self.created;
        if !is_loss {
            return None;
        }
        Some(Gap {
            first: previous_in_stream + 1,
            last: to.stream_sequence - 1,
            count: Some(skipped),
        })
    }
}

/// Returns the stream sequence up to which the consumer has read. Returns `None` if that is unknown: before the first
/// delivery, some servers do not report where a consumer starts.
fn position(durable: &Durable) -> Option<u64> {
    let sequence = durable.info.delivered.stream_sequence;
    let is_known = sequence > 0 || durable.info.config.deliver_policy == DeliverPolicy::All;
    if is_known { Some(sequence) } else { None }
}

/// Whether the consumer gets every message of the stream: it has no filter, or a filter for each of the stream's
/// subjects.
fn takes_all(stream: Option<&stream::Info>, durable: &Durable) -> bool {
    let subjects = stream
        .map(|stream| &stream.config.subjects)
        .filter(|all| !all.is_empty());
    durable.filters.is_empty()
        || subjects.is_some_and(|all| all.iter().all(|subject| durable.filters.contains(subject)))
}
