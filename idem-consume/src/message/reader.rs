//! Opens a message's envelope, and finds its id and its ordering key, which the code calls its *lane*. Deliveries and
//! replays share these rules.

use std::collections::BTreeSet;
use std::sync::Arc;

use idem::failures::ID_HEADER;
use idem::internal::decode::exact_header;

use crate::brokers::{Capabilities, INBOX};
use crate::error::Error;
use crate::message::id::{Headers, Id, NEEDS_ENVELOPE};
use crate::message::order::Order;
use crate::message::origin;

/// How one consumer reads its messages.
#[derive(Clone)]
pub(crate) struct Reader {
    /// The broker's name, which determines how an envelope's attributes are encoded in headers.
    pub(crate) system: &'static str,
    pub(crate) id: Id,
    pub(crate) order: Order,
    pub(crate) envelope: Option<Opener>,
    pub(crate) switch: Option<Switch>,
}

/// Opens the envelope in a payload and its headers, given the broker's name.
pub(crate) type Opener = fn(&[u8], &Headers, &str) -> Result<OpenEnvelope, String>;

/// What an envelope holds, or why it cannot be opened. `Ok(None)` if the consumer expects no envelope.
pub(crate) type Opening = Result<Option<Arc<OpenEnvelope>>, String>;

/// The setting `switch_id`: messages whose envelope is dated at or after `from` use this `id` instead of the
/// consumer's.
#[derive(Clone)]
pub(crate) struct Switch {
    pub(crate) id: Id,
    /// The time of the switch, in whole seconds since 1970. Fractions are dropped, so that copies of a message whose
    /// times differ only in precision get the same id.
    pub(crate) from: i64,
}

/// A parsed envelope: the inner message, and the envelope's own id, types and time.
pub(crate) struct OpenEnvelope {
    /// The inner payload. `None` if the envelope consists of headers alone, as for a CloudEvent in binary mode.
    pub(crate) payload: Option<Vec<u8>>,
    pub(crate) headers: Vec<(String, Vec<u8>)>,
    pub(crate) types: Vec<String>,
    /// The value of [`Id::Envelope`], or why there is none.
    pub(crate) id: Result<String, String>,
    /// The JSON pointer to the envelope's own id.
    pub(crate) id_field: &'static str,
    pub(crate) is_cloud_event: bool,
    /// The envelope's time, in whole seconds since 1970.
    pub(crate) time: Option<i64>,
}

impl OpenEnvelope {
    /// The payload of the inner message, given the one that arrived.
    pub(crate) fn payload<'a>(&'a self, outer: &'a [u8]) -> &'a [u8] {
        self.payload.as_deref().unwrap_or(outer)
    }

    /// Returns the inner message's headers: the `outer` ones, followed by the envelope's attributes. If the envelope
    /// wraps a payload, the outer content type and encoding are left out.
    pub(crate) fn headers(&self, outer: &Headers) -> Vec<(String, Vec<u8>)> {
        let is_wrapped = self.payload.is_some();
        let describes_payload =
            |name: &str| name.eq_ignore_ascii_case("content-type") || name.eq_ignore_ascii_case("content-encoding");
        let kept = outer
            .iter()
            .filter(|(name, _)| !(is_wrapped && describes_payload(name)));

        // If the envelope consists of headers alone (a CloudEvent in binary mode), do not override a header with its
        // decoded attribute. A handler may derive its key from the header as it arrived.
        let arrived: BTreeSet<String> = if is_wrapped {
            BTreeSet::new()
        } else {
            outer.iter().map(|(name, _)| name.to_ascii_lowercase()).collect()
        };

        // Leave out attributes with the names of idem's own headers, so that a producer cannot forge those.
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
        if capabilities.system == INBOX && matches!(self.order, Order::Field(_) | Order::Header(_) | Order::With(_)) {
            let what = "an inbox orders messages by the ordering key that they were sent with, and cannot keep any \
                other order across processes. Remove `order`, and set the key with `Event::key` or `Webhook::key`";
            return Err(Error::Settings(what.to_owned()));
        }
        let setting = match (self.envelope, &self.switch) {
            (None, Some(_)) => "switch_id".to_owned(),
            (None, None) if self.id.needs_envelope() => format!("Id::{:?}", self.id),
            _ => return self.order.check(),
        };
        Err(Error::Settings(format!("`{setting}` {NEEDS_ENVELOPE}")))
    }

    /// Returns the `Id` that applies to new messages: that of `switch_id` if it is set, and otherwise the consumer's.
    pub(crate) fn newest_id(&self) -> &Id {
        self.switch.as_ref().map_or(&self.id, |switch| &switch.id)
    }

    pub(crate) fn open(&self, payload: &[u8], headers: &Headers) -> Opening {
        self.envelope
            .map(|open| open(payload, headers, self.system).map(Arc::new))
            .transpose()
    }

    /// Reads a message's id, or returns why it has none. `headers` must include the `idem-origin-…` headers. The id
    /// depends on the message alone, so all replicas agree on it.
    pub(crate) fn id(&self, payload: &[u8], headers: &Headers, opening: &Opening) -> Result<String, String> {
        // `opening` is the result of opening the message's envelope, and `Ok(None)` if it has none.
        let opened = match opening {
            Ok(Some(opened)) => opened,
            Ok(None) => return self.id.read(payload, headers),
            // Under `switch_id`, a broken envelope hides which `Id` applies. Return no id, because the dead letter
            // would keep a wrong one even after the envelope is corrected.
            Err(fault) if self.switch.is_some() => return Err(fault.clone()),
            // The envelope is broken, but the outer message may still have the id.
            Err(fault) => return self.id.value(payload, headers).map_err(|_| fault.clone()),
        };

        // Under `switch_id`, messages from the given time on use the new `Id`.
        let id = match &self.switch {
            Some(switch) if opened.time >= Some(switch.from) => &switch.id,
            _ => &self.id,
        };

        let reads_envelope_id = *id == Id::Field(opened.id_field) || id.is_cloud_events_header();
        let value = match id {
            Id::Envelope => opened.id.clone().map_err(|fault| format!("finds none: {fault}")),
            Id::Inside(inner) => opened.inside(inner, payload, headers),
            Id::Field(_) | Id::Header(_) if reads_envelope_id => {
                // This `Id` names the envelope's own id, so do not fall back to the message inside. The same name there
                // would be the id of something else, or one that different events may share.
                let remedy = "on the message as it arrived; see `Id::Envelope` and `Id::inside`";
                id.value(payload, headers).map_err(|fault| format!("{fault} {remedy}"))
            }
            // Try the outer message first, because existing claims use the ids that are found there.
            _ => id
                .value(payload, headers)
                .or_else(|_| opened.inside(id, payload, headers)),
        };
        value.map_err(|fault| id.missing(&fault))
    }

    /// Returns the value by which a message is ordered, looking both inside and outside its envelope. `key` is the
    /// broker's own key for the message. The result is `None` if the message has no order, and empty if it lacks the
    /// value.
    pub(crate) fn lane(
        &self,
        payload: &[u8],
        headers: &Headers,
        key: Option<&[u8]>,
        opening: &Opening,
    ) -> Option<Vec<u8>> {
        let outside = || self.order.lane(payload, headers, key);
        let Ok(Some(opened)) = opening else { return outside() };
        let inside = || self.order.lane(opened.payload(payload), &opened.headers, key);
        let is_found = |lane: &Vec<u8>| !lane.is_empty();
        match self.order {
            // Try a pointer on the outer payload first, since it may name a field of the envelope or lead through it.
            // The exception is the envelope's own id, which is unique and so would order nothing.
            Order::Field(pointer) if pointer != opened.id_field => outside().filter(is_found).or_else(inside),
            Order::With(_) => self.order.lane(opened.payload(payload), &opened.headers(headers), key),
            _ => inside().filter(is_found).or_else(outside),
        }
    }

    /// Returns the ordering key of a dead letter's message, or `None` if it has no order.
    pub(crate) fn lane_of_letter(&self, payload: &[u8], headers: &Headers) -> Option<Vec<u8>> {
        self.lane(
            payload,
            headers,
            exact_header(headers, origin::KEY),
            &self.open(payload, headers),
        )
    }
}
