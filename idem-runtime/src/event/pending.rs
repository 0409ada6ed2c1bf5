//! The events of a delivery, until its seal.

use std::collections::{HashMap, HashSet};

use crate::database::events::EventRow;
use crate::database::route::Route;
use crate::event::draft::{Event, label};
use crate::event::headers::{self, CAUSATION_ID, CORRELATION_ID, EVENT_KEY, MESSAGE_ID, TRACEPARENT, TRACESTATE};
use crate::event::id::EventId;
use crate::message::identity::Identity;
use crate::message::invalid_event::{InvalidEvent, MAX_PUBLISHED_BYTES};
use crate::verdict::received::Received;

/// What the statement needs for each event, beside its content.
const OVERHEAD: usize = 128;

pub(crate) struct Pending {
    pub(crate) route: Route,
    origin: Origin,
    pub(crate) rows: Vec<EventRow>,
    /// For each row, the message and the name under which it is counted.
    counted: Vec<(String, String)>,
    counts: HashMap<(String, String), usize>,
    bytes: usize,
    /// Set if the writes that belong to some of the events may or may not have been rolled back.
    pub(crate) is_in_doubt: bool,
}

/// What is being handled. Keys are in their stored form.
pub(crate) enum Origin {
    Message {
        /// The business key, or else the message's key.
        action: String,
        version: Option<i64>,
        /// The message's readable name.
        name: String,
    },
    /// The keys of the fresh messages.
    Batch(HashSet<String>),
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

    pub(crate) fn push(
        &mut self,
        consumer: &str,
        mut received: Option<&Received>,
        event: Event,
    ) -> Result<EventId, InvalidEvent> {
        let mut draft = event.0?;
        let (key, version, cause) = match &self.origin {
            Origin::Message { action, version, name } => (action, *version, name),
            Origin::Batch(keys) => {
                // Whatever was received, it need not be this event's message.
                received = None;
                let key = draft.caused_by.as_ref().and_then(|key| keys.get(key.as_str()));
                key.map(|key| (key, None, key)).ok_or(InvalidEvent::NoMessage)?
            }
        };
        let counted = (key.clone(), draft.name.clone());
        let number = self.counts.get(&counted).copied().unwrap_or(0);
        let identity = Identity { consumer, key, version };
        let tenant = self.route.tenant.as_ref();
        let id = draft
            .id(tenant)
            .unwrap_or_else(|| EventId::of_message(tenant, identity, &draft.name, number));

        let inherited = |name| headers::inherited(received, name);
        let cause = inherited(MESSAGE_ID).map_or_else(|| headers::of_key(cause), str::to_owned);
        draft.or_header(CAUSATION_ID, Some(&cause));
        draft.or_header(CORRELATION_ID, inherited(CORRELATION_ID).or(Some(&cause)));
        if !draft.headers.contains_key(TRACEPARENT) {
            draft.or_header(TRACEPARENT, inherited(TRACEPARENT));
            draft.or_header(TRACESTATE, inherited(TRACESTATE));
        }
        if draft.key.is_none() {
            draft.key = inherited(EVENT_KEY).and_then(|key| label("key", key.to_owned()).ok());
        }

        let row = draft.into_row(id)?;
        let bytes = self.bytes + row.bytes() + OVERHEAD;
        if bytes > MAX_PUBLISHED_BYTES {
            return Err(InvalidEvent::TooMany);
        }
        self.bytes = bytes;
        self.rows.push(row);
        self.counts.insert(counted.clone(), number + 1);
        self.counted.push(counted);
        Ok(id)
    }

    /// Forgets all but the first events, as if they had never been published.
    pub(crate) fn truncate(&mut self, length: usize) {
        let length = length.min(self.rows.len());
        for (row, counted) in self.rows.drain(length..).zip(self.counted.drain(length..)) {
            self.bytes -= row.bytes() + OVERHEAD;
            self.counts.entry(counted).and_modify(|count| *count -= 1);
        }
    }
}
