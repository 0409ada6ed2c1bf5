//! The envelopes that a service can open.

mod cloud_events;
pub(super) mod json;

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::message::reader::{OpenEnvelope, Opener};
use crate::service::envelope::json::{Object, entries, identifier, member, parse, seconds};

/// A wrapper around the message that handlers want. A message that is not in it becomes a dead letter.
///
/// The envelope is opened before anything else reads the message. A dead letter keeps the message as it arrived.
///
/// | Setting | Reads |
/// |---|---|
/// | routes and extractors | the inner message |
/// | [`Id::Envelope`](crate::Id::Envelope) | the envelope's own id |
/// | [`Id::inside`](crate::Id::inside) | the inner message |
/// | any other [`Id`](crate::Id) | the message as it arrived, and the inner message if it finds nothing there |
/// | [`Order::Field`](crate::Order::Field) | the same, but it prefers an inner field to the envelope's own id |
/// | any other [`Order`](crate::Order) | the inner message's headers, and then those that arrived |
///
/// An `Id` that names the envelope's own id, such as `Field("/id")` or `Header("ce-id")` for CloudEvents, never looks
/// inside. To change the `Id` of a consumer that has processed messages, use [`switch_id`](super::Router::switch_id).
///
/// The consumer's `max_bytes` counts only what arrived. The inner messages can take as much memory again.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Envelope {
    /// A notification of Amazon SNS without raw delivery. Its attributes become headers, and its topic's name is a type.
    ///
    /// Its id is `MessageId`, and its time is `Timestamp`. SNS sets both anew if the producer publishes the message
    /// again, so prefer an id in the inner message.
    Sns,
    /// A CloudEvent, in binary mode or in the JSON format of structured mode. In both, its attributes are available as
    /// `ce-` headers. Batches and other formats become dead letters. Version 0.3's `datacontentencoding` is not decoded, so the
    /// handler gets such data as Base64.
    ///
    /// An event is in binary mode if its `type` is a header, unless its content type starts with
    /// `application/cloudevents`. Headers are named as in the bindings for Kafka, AMQP, NATS, HTTP and MQTT. On NATS, and
    /// on a custom broker whose system is `http`, they are percent-decoded for `Id::Envelope`, the order and the routes.
    /// Extractors get them as they arrived.
    ///
    /// Its id is `source`, a space, and `id`, with a `\` before each space or `\` in the source. Its time is `time`.
    CloudEvents,
    /// A message of MassTransit. Its headers become headers, and each `messageType` is a type, with or without
    /// `urn:message:`. Its id is `messageId`, and its time is `sentTime`.
    MassTransit,
}

impl Envelope {
    pub(super) fn opener(self) -> Opener {
        match self {
            Self::Sns => |payload, headers, _| Self::Sns.named_in(parse(payload, headers, sns)),
            Self::CloudEvents => {
                |payload, headers, system| Self::CloudEvents.named_in(cloud_events::open(payload, headers, system))
            }
            Self::MassTransit => {
                |payload, headers, _| Self::MassTransit.named_in(parse(payload, headers, mass_transit))
            }
        }
    }

    /// Adds the envelope's name to an error.
    fn named_in(self, opened: Result<OpenEnvelope, String>) -> Result<OpenEnvelope, String> {
        opened.map_err(|fault| format!("the message is not in `Envelope::{self:?}`: {fault}"))
    }
}

fn sns(object: &Object<'_>) -> Result<OpenEnvelope, String> {
    let topic: String = member(object, "TopicArn")?;
    // Refuse SNS's requests to confirm a subscription. They have a `Message` too, and would otherwise pass as
    // notifications.
    if member::<String>(object, "Type").is_ok_and(|kind| kind.ends_with("Confirmation")) {
        return Err(
            "it is about the subscription, and not a notification; confirm it if needed, and drop this letter".into(),
        );
    }
    let attributes: BTreeMap<String, Object<'_>> = member(object, "MessageAttributes").unwrap_or_default();
    let value = |(name, attribute)| Some((name, member::<String>(&attribute, "Value").ok()?.into_bytes()));
    Ok(OpenEnvelope {
        payload: Some(member::<String>(object, "Message")?.into_bytes()),
        headers: attributes.into_iter().filter_map(value).collect(),
        types: topic.rsplit(':').take(1).map(str::to_owned).collect(),
        id: identifier(object, "MessageId"),
        id_field: "/MessageId",
        is_cloud_event: false,
        time: member::<String>(object, "Timestamp").ok().as_deref().and_then(seconds),
    })
}

fn mass_transit(object: &Object<'_>) -> Result<OpenEnvelope, String> {
    let headers: Object<'_> = member(object, "headers").unwrap_or_default();
    let urns: Vec<String> = member(object, "messageType")?;
    let names = urns.iter().filter_map(|urn| urn.strip_prefix("urn:message:"));
    Ok(OpenEnvelope {
        payload: Some(member::<&RawValue>(object, "message")?.get().into()),
        headers: entries(&headers).collect(),
        types: names.map(str::to_owned).chain(urns.clone()).collect(),
        id: identifier(object, "messageId"),
        id_field: "/messageId",
        is_cloud_event: false,
        time: member::<String>(object, "sentTime").ok().as_deref().and_then(seconds),
    })
}
