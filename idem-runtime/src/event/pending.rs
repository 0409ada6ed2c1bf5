//! Buffers the events that a handler publishes until just before COMMIT, and gives them their ids and inherited
//! headers.

use std::collections::HashMap;

use crate::backend::events::EventRow;
use crate::backend::route::Route;
use crate::event::draft::{Draft, Event, label};
use crate::event::headers::{
    self, CAUSATION_ID, CORRELATION_ID, EVENT_KEY, MAX_INHERITED_BYTES, MESSAGE_ID, TRACEPARENT, TRACESTATE,
};
use crate::event::id::EventId;
use crate::message::invalid_event::{InvalidEvent, MAX_PUBLISHED_BYTES};
use crate::message::key::Identity;
use crate::verdict::received::Received;

/// The bytes that the INSERT needs for each event, beside its content.
const OVERHEAD: usize = 128;

/// The events that a delivery published, and that are not yet written to the outbox.
pub(crate) struct Pending {
    pub(crate) route: Route,
    origin: Origin,
    pub(crate) rows: Vec<EventRow>,
    /// For each element of `rows`, its key in `counts`, so that the count can be lowered if the event is rolled back.
    counted: Vec<(String, String)>,
    /// How many events each message's key published under each name. The count goes into the next event's id.
    counts: HashMap<(String, String), usize>,
    bytes: usize,
    /// Set if it is unknown whether a savepoint with some of the events was rolled back. The delivery must then fail.
    pub(crate) is_in_doubt: bool,
}

/// The message or the batch that is being handled. Keys are in their stored form.
pub(crate) enum Origin {
    Message {
        /// The business key, or else the message's key.
        action: String,
        version: Option<i64>,
        /// The message's readable name.
        name: String,
    },
    /// The keys of the batch's messages that are not duplicates, each with its index in the batch.
    Batch(HashMap<String, usize>),
}

impl Pending {
    pub(crate) fn new(route: Route, origin: Origin) -> Self {
        Self {
            route,
            origin,
            rows: Vec::new(),
            counted: Vec::new(),
            counts: HashMap::new(),
            bytes: 0,
            is_in_doubt: false,
        }
    }

    /// Validates and buffers an event, and returns its id.
    pub(crate) fn push(
        &mut self,
        consumer: &str,
        mut received: Option<&Received>,
        event: Event,
    ) -> Result<EventId, InvalidEvent> {
        let mut draft = event.0?;
        let whole_delivery = received;

        // Find the message that caused the event. In a batch, the event has to name it.
        let (key, version, cause) = match &self.origin {
            Origin::Message { action, version, name } => (action, *version, name),
            Origin::Batch(keys) => {
                let found = draft
                    .caused_by
                    .as_ref()
                    .and_then(|key| keys.get_key_value(key.as_str()));
                let (key, index) = found.ok_or(InvalidEvent::NoMessage)?;
                // Inherit headers only from this event's own message, not from what was received for the whole batch.
                received = received.and_then(|received| received.member(*index));
                (key, None, key)
            }
        };

        if let Some(received) = received.or(whole_delivery) {
            received.trail().has_published = true;
        }

        // Unless the user gave a key for the id (`Event::id_from`), derive it from the message, the event's name, and
        // how many events of that name the message has published. A redelivery thus produces the same ids.
        let counted = (key.clone(), draft.name.clone());
        let number = self.counts.get(&counted).copied().unwrap_or(0);
        let identity = Identity { consumer, key, version };
        let tenant = self.route.tenant.as_ref();
        let id = draft
            .id(tenant)
            .unwrap_or_else(|| EventId::for_message(tenant, identity, &draft.name, number));

        // Fill in what the event does not set itself from the message: its cause, correlation id, trace and ordering
        // key.
        let inherited = |name| headers::inherited(received, name);
        let cause = inherited(MESSAGE_ID).map_or_else(|| headers::from_key(cause), str::to_owned);
        draft.or_header(CAUSATION_ID, Some(&cause));
        draft.or_header(CORRELATION_ID, inherited(CORRELATION_ID).or(Some(&cause)));
        carry_current_span(&mut draft, received);
        inherit_trace_context(&mut draft, received);
        if draft.key.is_none() {
            draft.key = inherited(EVENT_KEY).and_then(|key| label("key", key.to_owned()).ok());
        }

        // Limit the total size of the delivery's events.
        let row = draft.into_row(&id)?;
        let bytes = self.bytes + row.bytes() + OVERHEAD;
        if bytes > MAX_PUBLISHED_BYTES {
            return Err(InvalidEvent::TooMany);
        }
        self.bytes = bytes;
        self.rows.push(row);
        self.counts.insert(counted.clone(), number + 1);

        // Remember which count was raised, to lower it again if a savepoint rolls the event back.
        self.counted.push(counted);
        Ok(id)
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// Takes over the events of another delivery in the same transaction. No more can be pushed after that.
    pub(crate) fn append(&mut self, other: Self) -> Result<(), InvalidEvent> {
        self.bytes += other.bytes;
        if self.bytes > MAX_PUBLISHED_BYTES {
            return Err(InvalidEvent::TooMany);
        }
        self.rows.extend(other.rows);
        self.is_in_doubt |= other.is_in_doubt;
        Ok(())
    }

    /// Keeps the first `length` events, and forgets the rest as if they had never been published.
    pub(crate) fn truncate(&mut self, length: usize) {
        let length = length.min(self.rows.len());
        for (row, counted) in self.rows.drain(length..).zip(self.counted.drain(length..)) {
            self.bytes -= row.bytes() + OVERHEAD;
            self.counts.entry(counted).and_modify(|count| *count -= 1);
        }
    }
}

/// The most entries that a `tracestate` may have.
const MOST_ENTRIES: usize = 32;
/// Longer entries are the first to go from a `tracestate` that is too long.
const LONG_ENTRY: usize = 128;

/// Makes the current span the event's parent, unless the user set a `traceparent`. An invalid or overlong `tracestate`
/// is not set here; [`inherit_trace_context`] sets a shortened one.
fn carry_current_span(draft: &mut Draft, received: Option<&Received>) {
    if draft.headers.contains_key(TRACEPARENT) {
        return;
    }
    let current_span = received.and_then(|received| received.trail().current_span);
    if let Some((parent, state)) = current_span.and_then(|current_span| current_span()) {
        let can_travel = headers::is_value(&state) && state.len() <= MAX_INHERITED_BYTES;
        draft.or_header(TRACEPARENT, Some(&parent));
        if can_travel {
            draft.or_header(TRACESTATE, Some(&state));
        }
    }
}

/// Passes on the [trace context](https://www.w3.org/TR/trace-context/) of the message that is handled. A `tracestate`
/// belongs to its trace, so it also travels beside the user's own `traceparent`, unless that starts a new trace.
fn inherit_trace_context(draft: &mut Draft, received: Option<&Received>) {
    let Some(parent) = headers::inherited(received, TRACEPARENT) else {
        return;
    };
    let own = draft.headers.get(TRACEPARENT);
    if own.is_none_or(|own| trace_id(own) == trace_id(parent)) {
        draft.or_header(TRACEPARENT, Some(parent));
        draft.or_header(TRACESTATE, received.and_then(trace_state).as_deref());
    }
}

fn trace_id(traceparent: &str) -> Option<&str> {
    traceparent.split('-').nth(1)
}

/// Joins all `tracestate` headers into one list, and drops whole entries until it fits the limits.
fn trace_state(received: &Received) -> Option<String> {
    let lists = received.headers().iter();
    let mut entries: Vec<_> = lists
        .filter(|(name, _)| name.eq_ignore_ascii_case(TRACESTATE))
        .filter_map(|(_, list)| str::from_utf8(list).ok())
        .flat_map(|list| list.split(','))
        .map(|entry| entry.trim_matches([' ', '\t']))
        .filter(|entry| headers::is_value(entry))
        .take(MOST_ENTRIES)
        .collect();

    // Count a comma after each entry but the last. Drop overlong entries first, and then those at the end.
    while entries.iter().map(|entry| entry.len() + 1).sum::<usize>() > MAX_INHERITED_BYTES + 1 {
        let long = entries.iter().rposition(|entry| entry.len() > LONG_ENTRY);
        entries.remove(long.unwrap_or(entries.len() - 1));
    }

    if entries.is_empty() {
        None
    } else {
        Some(entries.join(","))
    }
}
