//! Opens a message's envelope, and finds its id and its lane. Deliveries and replays share these rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use idem::decode::exact_header;
use idem::failures::ID_HEADER;

use crate::brokers::{Capabilities, INBOX};
use crate::error::Error;
use crate::message::id::{Headers, Id, NEEDS_ENVELOPE, Order};
use crate::message::origin;

/// How one consumer reads its messages.
#[derive(Clone)]
pub(crate) struct Reader {
    /// The broker's name. A protocol decides how an envelope's attributes are encoded.
    pub(crate) system: &'static str,
    pub(crate) id: Id,
    pub(crate) order: Order,
    pub(crate) envelope: Option<Opener>,
    pub(crate) switch: Option<Switch>,
}

/// Opens the envelope in a payload and its headers, given the broker's name.
pub(crate) type Opener = fn(&[u8], &Headers, &str) -> Result<Opened, String>;

/// What an envelope holds, or why it cannot be opened. `Ok(None)` if the consumer expects no envelope.
pub(crate) type Opening = Result<Option<Arc<Opened>>, String>;

/// The id of the messages whose envelope is dated at or after a certain time.
#[derive(Clone)]
pub(crate) struct Switch {
    pub(crate) id: Id,
    /// Whole seconds since 1970, so that copies which differ only in the precision of their time agree.
    pub(crate) from: i64,
}

/// What an envelope holds, and what it says about that.
pub(crate) struct Opened {
    /// `None` if the envelope consists of headers alone, as for a CloudEvent in binary mode.
    pub(crate) payload: Option<Vec<u8>>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
    pub(crate) types: Vec<String>,
    /// The value of [`Id::Envelope`], or why there is none.
    pub(crate) id: Result<String, String>,
    /// The pointer to the envelope's own id.
    pub(crate) id_field: &'static str,
    /// Whole seconds since 1970.
    pub(crate) time: Option<i64>,
}

impl Opened {
    /// The payload of the inner message, given the one that arrived.
    pub(crate) fn payload<'a>(&'a self, outer: &'a [u8]) -> &'a [u8] {
        self.payload.as_deref().unwrap_or(outer)
    }

    /// The headers of the inner message, given those that arrived.
    pub(crate) fn headers(&self, outer: &Headers) -> Vec<(String, Vec<u8>)> {
        let is_wrapped = self.payload.is_some();
        let describes_payload =
            |name: &str| name.eq_ignore_ascii_case("content-type") || name.eq_ignore_ascii_case("content-encoding");
        let kept = outer
            .iter()
            .filter(|(name, _)| !(is_wrapped && describes_payload(name)));
        // In binary mode, a header keeps the encoding in which it arrived, because a handler may derive its key from it.
        let arrived = outer.iter().filter(|_| !is_wrapped);
        let arrived: BTreeSet<_> = arrived.map(|(name, _)| name.to_ascii_lowercase()).collect();
        // A producer must not be able to set the loop's own headers.
        let is_allowed = |name: &str| !origin::is_reserved(name) && name != ID_HEADER && !arrived.contains(name);
        let added = self.headers.iter().filter(|(name, _)| is_allowed(name));
        kept.chain(added).cloned().collect()
    }

    /// Whether the content is larger than the payload that it came from, which was therefore compressed.
    pub(crate) fn is_inflated(&self, outer: &[u8]) -> bool {
        let headers: usize = self.headers.iter().map(|(name, value)| name.len() + value.len()).sum();
        self.payload
            .as_ref()
            .is_some_and(|payload| payload.len() + headers > outer.len())
    }

    /// What this `Id` finds in the inner message.
    pub(crate) fn inside(&self, id: &Id, payload: &[u8], headers: &Headers) -> Result<String, String> {
        id.value(self.payload(payload), &self.headers(headers))
    }
}

impl Reader {
    pub(crate) fn new(system: &'static str, id: Id, order: Order) -> Self {
        Self {
            system,
            id,
            order,
            envelope: None,
            switch: None,
        }
    }

    /// Refuses settings under which every message would become a dead letter.
    pub(crate) fn check(&self, capabilities: &Capabilities) -> Result<(), Error> {
        self.id.check(capabilities)?;
        self.newest_id().check(capabilities)?;
        if capabilities.system == INBOX && matches!(self.order, Order::Field(_) | Order::Header(_)) {
            let what = "an inbox orders messages by the key that they were sent with, and no other order would hold \
                across processes; remove `order`, and call `Event::key` or `Webhook::key`";
            return Err(Error::Settings(what.to_owned()));
        }
        let setting = match (self.envelope, &self.switch) {
            (None, Some(_)) => "switch_id".to_owned(),
            (None, None) if self.id.needs_envelope() => format!("Id::{:?}", self.id),
            _ => return self.order.check(),
        };
        Err(Error::Settings(format!("`{setting}` {NEEDS_ENVELOPE}")))
    }

    /// The `Id` of future messages.
    pub(crate) fn newest_id(&self) -> &Id {
        self.switch.as_ref().map_or(&self.id, |switch| &switch.id)
    }

    pub(crate) fn open(&self, payload: &[u8], headers: &Headers) -> Opening {
        self.envelope
            .map(|open| open(payload, headers, self.system).map(Arc::new))
            .transpose()
    }

    /// The id of a message whose headers have its origin. It depends on the message alone, so all replicas agree on it.
    pub(crate) fn id(&self, payload: &[u8], headers: &Headers, opening: &Opening) -> Result<String, String> {
        let opened = match opening {
            Ok(Some(opened)) => opened,
            Ok(None) => return self.id.read(payload, headers),
            // A letter keeps its id, so it gets none until a corrected envelope shows which one applies.
            Err(fault) if self.switch.is_some() => return Err(fault.clone()),
            Err(fault) => return self.id.value(payload, headers).map_err(|_| fault.clone()),
        };
        let id = match &self.switch {
            Some(switch) if opened.time >= Some(switch.from) => &switch.id,
            _ => &self.id,
        };
        let value = match id {
            Id::Envelope => opened.id.clone().map_err(|fault| format!("finds none: {fault}")),
            Id::Inside(inner) => opened.inside(inner, payload, headers),
            // Inside, these would find the id of something else, or one that different events may share.
            _ if *id == Id::Field(opened.id_field) || id.is_cloud_events_header() => {
                let remedy = "on the message as it arrived; see `Id::Envelope` and `Id::inside`";
                id.value(payload, headers).map_err(|fault| format!("{fault} {remedy}"))
            }
            // The outside comes first, because messages have been claimed under the ids that are found there.
            _ => id
                .value(payload, headers)
                .or_else(|_| opened.inside(id, payload, headers)),
        };
        value.map_err(|fault| id.missing(&fault))
    }

    /// The lane of a message, given the broker's key. `None` if it has no order, and empty if it lacks the value.
    pub(crate) fn lane(
        &self,
        payload: &[u8],
        headers: &Headers,
        key: Option<&[u8]>,
        opening: &Opening,
    ) -> Option<Vec<u8>> {
        let outside = || self.order.of(payload, headers, key);
        let Ok(Some(opened)) = opening else { return outside() };
        let inside = || self.order.of(opened.payload(payload), &opened.headers, key);
        let is_found = |lane: &Vec<u8>| !lane.is_empty();
        match self.order {
            // A pointer may lead through the envelope, or to one of its fields. Only its id would order nothing.
            Order::Field(pointer) if pointer != opened.id_field => outside().filter(is_found).or_else(inside),
            _ => inside().filter(is_found).or_else(outside),
        }
    }

    /// The lane of a dead letter.
    pub(crate) fn lane_of_letter(&self, payload: &[u8], headers: &Headers) -> Option<Vec<u8>> {
        self.lane(
            payload,
            headers,
            exact_header(headers, origin::KEY),
            &self.open(payload, headers),
        )
    }
}
