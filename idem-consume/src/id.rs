//! What identifies a message, and what orders it.

use serde_json::Value;

use crate::broker::{Incoming, Offers};
use crate::error::Error;

/// Where a message's id comes from. It must be the same in every delivery of a message, and differ between messages.
///
/// A message without it becomes a dead letter. No id is ever made up.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Id {
    /// The id that the broker's protocol lets the producer set: RabbitMQ's `message_id`, or `Nats-Msg-Id`. The other
    /// brokers have none.
    Producer,
    /// The id of an event from idem's outbox, on any broker: the header `message-id`.
    Event,
    /// The last header with this name, which must be UTF-8.
    Header(&'static str),
    /// A string or an integer in a JSON payload, by its [pointer](Value::pointer), such as `"/order/id"`.
    Field(&'static str),
    /// The message's place in the broker: `topic/partition/offset` on Kafka, `stream/sequence/time` on NATS,
    /// `stream/entry` on Redis, and the `MessageId` on SQS. RabbitMQ has none.
    ///
    /// A message that its producer sends twice has two places, and takes effect twice. In a Kafka topic that is created
    /// again, new messages get the places of old ones, and count as duplicates.
    Position,
}

/// Which messages run one after the other, in the order in which they arrived. One that fails holds up those behind it,
/// until it succeeds or is given up.
///
/// Messages that lack the value count as having the same one.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// None: any message may overtake any other.
    Any,
    /// Those with the same record key on Kafka, routing key on RabbitMQ, subject on NATS, field `key` on Redis, or
    /// `MessageGroupId` on SQS. Kafka's records without a key have no order.
    Key,
    /// Events from idem's outbox with the same key, on any broker: the header `event-key`. Events without a key have no
    /// order.
    EventKey,
    /// Those with the same value in this header.
    Header(&'static str),
    /// Those with the same value at this [pointer](Value::pointer) in a JSON payload.
    Field(&'static str),
}

impl Id {
    pub(crate) fn check(&self, offers: &Offers) -> Result<(), Error> {
        let lacks = match self {
            Self::Producer => !offers.producer_id,
            Self::Position => !offers.position,
            Self::Event | Self::Header(_) => false,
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

    /// The id, or why the message has none.
    pub(crate) fn of(&self, message: &Incoming) -> Result<String, String> {
        let bytes = match self {
            Self::Producer => message.producer_id.clone(),
            Self::Event => header(message, "message-id"),
            Self::Header(name) => header(message, name),
            Self::Field(pointer) => field(message, pointer)?,
            Self::Position => message.position.clone().map(String::into_bytes),
        };
        let bytes = bytes.filter(|bytes| !bytes.is_empty());
        let bytes = bytes.ok_or_else(|| format!("the message has no id: `Id::{self:?}` is missing or empty"))?;
        // Replacing the invalid bytes would merge different ids.
        String::from_utf8(bytes).map_err(|_| format!("the message has no id: `Id::{self:?}` is not UTF-8"))
    }
}

impl Order {
    pub(crate) fn check(&self) -> Result<(), Error> {
        match self {
            Self::Field(pointer) => check_pointer(pointer),
            _ => Ok(()),
        }
    }

    pub(crate) fn of(&self, message: &Incoming) -> Option<Vec<u8>> {
        match self {
            Self::Any => None,
            Self::Key => message.key.clone(),
            Self::EventKey => header(message, "event-key"),
            Self::Header(name) => Some(header(message, name).unwrap_or_default()),
            Self::Field(pointer) => Some(field(message, pointer).ok().flatten().unwrap_or_default()),
        }
    }
}

fn check_pointer(pointer: &str) -> Result<(), Error> {
    if pointer.starts_with('/') {
        return Ok(());
    }
    Err(Error::Settings(format!(
        "`{pointer}` is not a JSON pointer, so no message has this field; write `Field(\"/{}\")`",
        pointer.replace('.', "/")
    )))
}

fn header(message: &Incoming, name: &str) -> Option<Vec<u8>> {
    let (_, value) = message.headers.iter().rfind(|(found, _)| found == name)?;
    Some(value.clone())
}

fn field(message: &Incoming, pointer: &str) -> Result<Option<Vec<u8>>, String> {
    let payload: Value =
        serde_json::from_slice(&message.payload).map_err(|error| format!("the payload cannot be decoded: {error}"))?;
    match payload.pointer(pointer) {
        None | Some(Value::Null) => Ok(None),
        Some(Value::String(text)) => Ok(Some(text.clone().into_bytes())),
        // Any other number has been rounded, and may equal its neighbour.
        Some(Value::Number(number)) if number.is_i64() || number.is_u64() => Ok(Some(number.to_string().into_bytes())),
        Some(_) => Err(format!(
            "the message has no id: `{pointer}` is neither a string nor a 64-bit integer"
        )),
    }
}
