//! Which headers an event gets on each broker.

use std::borrow::Cow;

use idem::outbox::Outgoing;

/// Returns an event's headers, followed by its CloudEvents attributes. Each attribute's name gets `prefix`, which the
/// CloudEvents binding for the protocol defines.
#[cfg(any(feature = "rabbitmq", feature = "kafka", feature = "redis", feature = "sqs"))]
pub(crate) fn all<'e>(event: &'e Outgoing, prefix: &'static str) -> impl Iterator<Item = (Cow<'e, str>, &'e str)> {
    let attributes = event.cloud_events();
    let attributes = attributes.map(move |(name, value)| (format!("{prefix}{name}").into(), value));
    event
        .headers()
        .map(|(name, value)| (name.into(), value))
        .chain(attributes)
}

/// Returns an event's headers for NATS. With CloudEvents, the content type becomes an attribute, because NATS has no field for
/// it. Attribute values are percent-encoded, because the binding allows only printable ASCII:
/// <https://github.com/cloudevents/spec/blob/main/cloudevents/bindings/nats-protocol-binding.md>
#[cfg(feature = "nats")]
pub(crate) fn for_nats(event: &Outgoing) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    use percent_encoding::{AsciiSet, CONTROLS, utf8_percent_encode};
    const ESCAPED: &AsciiSet = &CONTROLS.add(b' ').add(b'"').add(b'%');
    let content_type = event.cloud_events().next().and(event.content_type());
    let attributes = event
        .cloud_events()
        .chain(content_type.map(|value| ("datacontenttype", value)))
        .map(|(name, value)| (format!("ce-{name}").into(), utf8_percent_encode(value, ESCAPED).into()));
    event
        .headers()
        .map(|(name, value)| (name.into(), value.into()))
        .chain(attributes)
}

/// Returns an event's headers for SQS, the most important first. Only the first nine are sure to get their own message
/// attribute, and the rest are packed as JSON, which some receivers cannot unpack. So the event's identity, its
/// CloudEvents attributes and its trace context come first.
#[cfg(feature = "sqs")]
pub(crate) fn for_sqs(event: &Outgoing) -> impl Iterator<Item = (Cow<'_, str>, &str)> {
    const FIRST: [&str; 10] = [
        "message-id",
        "event-name",
        "event-key",
        "ce-specversion",
        "ce-id",
        "ce-source",
        "ce-type",
        "content-type",
        "traceparent",
        "tracestate",
    ];
    let mut headers: Vec<_> = all(event, "ce-").collect();
    headers.sort_by_key(|(name, _)| FIRST.iter().position(|first| first == name).unwrap_or(FIRST.len()));
    headers.into_iter()
}
