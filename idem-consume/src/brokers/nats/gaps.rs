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
    /// The messages between the consumer's position and the stream's start. Ask for the stream's state first. Otherwise
    /// the stream may have removed what the consumer has read since.
    pub(super) fn ahead(stream: &stream::Info, durable: &Durable) -> Option<Self> {
        let (first, end) = (position(durable)?.saturating_add(1), stream.state.first_sequence);
        let count = end.checked_sub(first).filter(|count| *count > 0)?;
        let count = takes_all(Some(stream), durable).then_some(count);
        // The other kinds of stream remove the messages of other filters as soon as those are acknowledged.
        (count.is_some() || stream.config.retention == RetentionPolicy::Limits).then_some(Self {
            first,
            last: end - 1,
            count,
        })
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
            " between the sequences {first} and {last} expired or were removed before the consumer had read them"
        )
    }
}

/// The newest first delivery. The stream's sequence cannot advance further than the consumer's, whichever process gets
/// the deliveries, unless messages are skipped.
pub(super) struct Frontier {
    stream_sequence: u64,
    consumer_sequence: u64,
    created: SystemTime,
}

impl Frontier {
    /// `None` for a consumer that skips messages on purpose.
    pub(super) fn new(stream: Option<&stream::Info>, durable: &Durable) -> Option<Self> {
        let info = &durable.info;
        let skips = !takes_all(stream, durable) || info.config.deliver_policy == DeliverPolicy::LastPerSubject;
        Some(Self {
            stream_sequence: position(durable).filter(|_| !skips)?,
            consumer_sequence: info.delivered.consumer_sequence,
            created: info.created.into(),
        })
    }

    pub(super) fn advance(&mut self, to: &message::Info<'_>) -> Option<Gap> {
        if to.delivered > 1 {
            self.consumer_sequence = self.consumer_sequence.saturating_add(1);
            return None;
        }
        let from = std::mem::replace(&mut self.stream_sequence, to.stream_sequence);
        let before = std::mem::replace(&mut self.consumer_sequence, to.consumer_sequence);
        let deliveries = to.consumer_sequence.checked_sub(before).filter(|count| *count > 0)?;
        let skipped = to.stream_sequence.checked_sub(from)?.checked_sub(deliveries)?;
        // The holes that the stream had before the consumer was created are no loss.
        (skipped > 0 && SystemTime::from(to.published) > self.created).then(|| Gap {
            first: from + 1,
            last: to.stream_sequence - 1,
            count: Some(skipped),
        })
    }
}

/// The sequence up to which the consumer has read. Before its first delivery, some servers do not tell where it starts.
fn position(durable: &Durable) -> Option<u64> {
    let sequence = durable.info.delivered.stream_sequence;
    (sequence > 0 || durable.info.config.deliver_policy == DeliverPolicy::All).then_some(sequence)
}

fn takes_all(stream: Option<&stream::Info>, durable: &Durable) -> bool {
    let subjects = stream.map(|it| &it.config.subjects).filter(|all| !all.is_empty());
    durable.filters.is_empty() || subjects.is_some_and(|all| all.iter().all(|it| durable.filters.contains(it)))
}
