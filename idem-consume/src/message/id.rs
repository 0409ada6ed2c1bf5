//! What identifies a message.

use std::collections::BTreeSet;
use std::fmt;
use std::ops::Deref;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use idem::Received;
use idem::internal::decode::{self, exact_header};
use serde_json::Value;

use crate::brokers::Capabilities;
use crate::error::{Error, describe};
use crate::message::origin::{self, POSITION, PRODUCER_ID};

pub(crate) type Headers = [(String, Vec<u8>)];

/// The prefixes of CloudEvents attributes in headers: for NATS and HTTP, for Kafka, and two for AMQP.
pub(crate) const CLOUD_EVENTS_PREFIXES: [&str; 4] = ["ce-", "ce_", "cloudEvents_", "cloudEvents:"];

pub(crate) const NEEDS_ENVELOPE: &str = "needs an envelope; call `envelope(…)` on the consumer's routes, in a service";

/// Where a message's id comes from. The id must be the same in every delivery, and differ between messages.
///
/// A message without an id becomes a dead letter. idem never generates an id for it.
///
/// If a service's routes have an `Envelope`, an id that is not found on the outer message is looked up inside the
/// envelope.
///
/// ```
/// # use idem::prelude::*;
/// # async fn example(service: Service<Postgres>, queue: impl idem::consumer::Broker) -> anyhow::Result<()> {
/// // Each message is a JSON object such as `{"order": {"id": "o-17"}}`.
/// let service = service.broker(queue, Id::Field("/order/id"));
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Id {
    /// The id that the broker's protocol lets the producer set: RabbitMQ's `message_id`, or `Nats-Msg-Id`. The other
    /// brokers have none.
    Producer,
    /// The id of an event from idem's outbox, on any broker: the header `message-id`.
    Event,
    /// The last header with this name, which must be UTF-8. Without an exact match, a name that differs only in case is
    /// accepted, unless several such spellings have different values.
    Header(&'static str),
    /// A string or an integer in a JSON payload, by its [pointer](Value::pointer), such as `"/order/id"`. The payload
    /// is read as by `Received::json`, and its other fields only have to be well-formed.
    Field(&'static str),
    /// The message's position in the broker: `topic/partition/offset` on Kafka, `stream/sequence/time` on NATS,
    /// `stream/entry` on Redis, and the `MessageId` on SQS. RabbitMQ has none.
    ///
    /// A message that its producer sends twice has two positions, and takes effect twice. In a Kafka topic that is
    /// created again, new messages get the positions of old ones, and count as duplicates.
    Position,
    /// The id that a closure returns. Create one with [`Id::with`].
    With(IdFn),
    /// The id that the routes' `Envelope` gives the message: `source` and `id` of a CloudEvent, the `MessageId` of SNS,
    /// or the `messageId` of MassTransit. A consumer that has processed messages adopts it with `Router::switch_id`.
    Envelope,
    /// An id that is only looked for inside the routes' `Envelope`. Create one with [`Id::inside`].
    Inside(Box<Id>),
}

impl Id {
    /// The id that this closure returns, for one that is binary, has several parts, or is inside Protobuf.
    ///
    /// The closure must depend on nothing but the message, and must not block. If it fails, panics or returns an empty
    /// id, the message becomes a dead letter.
    ///
    /// If you hash the message's headers, leave out those whose names begin with `idem-`. idem adds them itself, and they can
    /// differ between deliveries and between releases, so a redelivery would get another id and take effect twice.
    ///
    /// ```
    /// let id = idem::consumer::Id::with(|message| {
    ///     let guid = message.header("id").ok_or("the header `id` is missing")?;
    ///     Ok(format!("{:032x}", u128::from_be_bytes(guid.try_into()?)))
    /// });
    /// ```
    pub fn with<F>(read: F) -> Self
    where
        F: Fn(&Arrival) -> Result<String, Box<dyn std::error::Error + Send + Sync>> + Send + Sync + 'static,
    {
        Self::With(IdFn::new(Arc::new(read)))
    }

    /// What this `Id` finds inside the envelope, even if the envelope has a field of the same name. For example,
    /// `Id::inside(Id::Field("/id"))` is the `id` in a CloudEvent's data, and not the event's own.
    #[must_use]
    pub fn inside(id: Self) -> Self {
        if id.needs_envelope() {
            id
        } else {
            Self::Inside(Box::new(id))
        }
    }

    pub(crate) fn needs_envelope(&self) -> bool {
        matches!(self, Self::Envelope | Self::Inside(_))
    }

    /// Whether this reads the attribute `id` of a CloudEvent from a header.
    pub(crate) fn is_cloud_events_header(&self) -> bool {
        match self {
            Self::Header(name) => CLOUD_EVENTS_PREFIXES
                .iter()
                .any(|prefix| name.eq_ignore_ascii_case(&format!("{prefix}id"))),
            Self::Inside(id) => id.is_cloud_events_header(),
            _ => false,
        }
    }

    /// Returns the name under which a service records in the database that it uses this `Id`. These names must never
    /// change.
    pub(crate) fn stored_name(&self) -> String {
        match self {
            Self::Producer => "producer".to_owned(),
            Self::Event => "event".to_owned(),
            Self::Header(name) => format!("header:{name}"),
            Self::Field(pointer) => format!("field:{pointer}"),
            Self::Position => "position".to_owned(),
            Self::With(_) => "closure".to_owned(),
            Self::Envelope => "envelope".to_owned(),
            Self::Inside(id) => format!("inside:{}", id.stored_name()),
        }
    }

    /// Fails if no message of this broker could have this kind of id.
    pub(crate) fn check(&self, capabilities: &Capabilities) -> Result<(), Error> {
        let lacks = match self {
            Self::Producer => !capabilities.producer_id,
            Self::Position => !capabilities.position,
            Self::Event | Self::Header(_) | Self::With(_) | Self::Envelope => false,
            Self::Inside(id) => return id.check(capabilities),
            Self::Field(pointer) => return check_pointer(pointer),
        };
        if lacks {
            return Err(Error::Settings(format!(
                "this broker has nothing for `Id::{self:?}`, so every message would become a dead letter; \
                 write `Id::Header(…)` or `Id::Field(…)`, or `Id::Event` for events from idem's outbox"
            )));
        }
        Ok(())
    }

    /// Reads the id of a message or a dead letter, or returns the reason why it has none. `headers` must include the
    /// `idem-origin-…` headers.
    pub(crate) fn read(&self, payload: &[u8], headers: &Headers) -> Result<String, String> {
        self.value(payload, headers).map_err(|fault| self.missing(&fault))
    }

    /// Words the dead letter's reason for a message without an id. `fault` is an error of `value`.
    pub(crate) fn missing(&self, fault: &str) -> String {
        format!("the message has no id: `Id::{self:?}` {fault}")
    }

    /// Reads the value that this `Id` selects. The error is the end of a sentence, such as "is missing or empty", which
    /// `missing` completes.
    pub(crate) fn value(&self, payload: &[u8], headers: &Headers) -> Result<String, String> {
        let by_name = |name| match decode::header(headers, name) {
            Some(value) => Ok(value.to_vec()),
            None => Err(missing_header(payload, headers, name)),
        };
        let from_origin = |name| Ok(exact_header(headers, name).unwrap_or_default().to_vec());
        let bytes = match self {
            Self::Producer => from_origin(PRODUCER_ID),
            Self::Event => by_name("message-id"),
            Self::Header(name) => by_name(name),
            Self::Field(pointer) => field(payload, headers, pointer),
            Self::Position => from_origin(POSITION),
            Self::With(read) => read.call(payload, headers).map(String::into_bytes),
            Self::Envelope | Self::Inside(_) => Err(NEEDS_ENVELOPE.to_owned()),
        };

        // Refuse an id that is not UTF-8, because a lossy conversion could make different ids equal.
        let fault = match bytes.map(String::from_utf8) {
            Ok(Ok(id)) if !id.is_empty() => return Ok(id),
            Ok(Ok(_)) => "is missing or empty".to_owned(),
            Ok(Err(_)) => "is not UTF-8; turn a binary id into text with `Id::with(…)`".to_owned(),
            Err(fault) => fault,
        };
        Err(fault)
    }
}

pub(crate) fn check_pointer(pointer: &str) -> Result<(), Error> {
    if pointer.starts_with('/') {
        return Ok(());
    }
    Err(Error::Settings(format!(
        "`{pointer}` is not a JSON pointer, so no message has this field; write `Field(\"/{}\")`",
        pointer.replace('.', "/")
    )))
}

/// Explains why the header `wanted` was not found. The text names any headers that differ from it only in case, in
/// punctuation or by an `x-`.
fn missing_header(payload: &[u8], headers: &Headers, wanted: &str) -> String {
    let plain = |name: &str| {
        let name = name.to_ascii_lowercase();
        name.trim_start_matches("x-").replace(['-', '_', '.', ':', ' '], "")
    };
    let names = headers.iter().map(|(name, _)| name.as_str());
    let wanted = plain(wanted);
    let similar: BTreeSet<_> = names.filter(|name| plain(name) == wanted).collect();
    if !similar.is_empty() {
        let similar = Vec::from_iter(similar).join("` and `");
        format!("is missing, but the message has `{similar}`; write the exact name in `Id::Header(…)`")
    } else if let Some(envelope) = decode::envelope(payload) {
        format!("is missing, and may be in the payload: {envelope}")
    } else {
        "is missing or empty".to_owned()
    }
}

/// Reads the string or integer at this JSON pointer. The result is empty if the field is missing or null.
pub(super) fn field(payload: &[u8], headers: &Headers, pointer: &str) -> Result<Vec<u8>, String> {
    match decode::field(payload, headers, pointer) {
        Ok(None | Some(Value::Null)) => Ok(Vec::new()),
        Ok(Some(Value::String(text))) => Ok(text.into_bytes()),
        // Accept only 64-bit integers. Parsing may have rounded any other number, so two different ids could look
        // equal.
        Ok(Some(Value::Number(number))) if number.is_i64() || number.is_u64() => Ok(number.to_string().into_bytes()),
        Ok(Some(_)) => Err("is neither a string nor a 64-bit integer; read it with `Id::with(…)`".to_owned()),
        Err(cause) => Err(format!("is in a payload that cannot be decoded: {cause}")),
    }
}

/// A message that has no id yet, as the closure of [`Id::with`] gets it. An `Arrival` derefs to a [`Received`], for
/// `payload()`, `json()` and `headers()`. That `Received` counts no attempts, since an id must not depend on them.
#[derive(Debug)]
pub struct Arrival(pub(crate) Received);

impl Arrival {
    pub(crate) fn new(payload: &[u8], headers: &Headers) -> Self {
        let add = |received: Received, (name, value)| received.header(name, value);
        Self(headers.iter().cloned().fold(Received::new(payload), add))
    }

    origin::getters!();
}

impl Deref for Arrival {
    type Target = Received;

    fn deref(&self) -> &Received {
        &self.0
    }
}

type Read<T> = dyn Fn(&Arrival) -> Result<T, Box<dyn std::error::Error + Send + Sync>> + Send + Sync;

/// A closure that reads a message, as in [`Id::With`]. Two values are equal only if one is a clone of the other.
pub struct IdFn<T = String>(AssertUnwindSafe<Arc<Read<T>>>);

impl<T> IdFn<T> {
    pub(crate) fn new(read: Arc<Read<T>>) -> Self {
        Self(AssertUnwindSafe(read))
    }

    /// Calls the closure. A panic counts as an error, since the message would cause it again in each redelivery.
    pub(crate) fn call(&self, payload: &[u8], headers: &[(String, Vec<u8>)]) -> Result<T, String> {
        let arrival = Arrival::new(payload, headers);
        let read = || (self.0.0)(&arrival).map_err(|error| format!("has failed: {}", describe(&*error)));
        catch_unwind(AssertUnwindSafe(read)).unwrap_or_else(|panic| {
            let text = panic.downcast_ref::<String>().map(String::as_str);
            let text = text.or_else(|| panic.downcast_ref().copied()).unwrap_or("no message");
            Err(format!("has panicked: {text}"))
        })
    }
}

impl<T> Clone for IdFn<T> {
    fn clone(&self) -> Self {
        Self::new(Arc::clone(&self.0))
    }
}

impl<T> PartialEq for IdFn<T> {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl<T> Eq for IdFn<T> {}

impl<T> fmt::Debug for IdFn<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("…")
    }
}
