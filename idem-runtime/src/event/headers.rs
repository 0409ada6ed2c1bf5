//! The headers that the library sets, and the rules for those that a user sets.

use std::collections::BTreeMap;

use crate::message::invalid_event::InvalidEvent;
use crate::util::decode;
use crate::verdict::received::Received;

pub(crate) type Headers = BTreeMap<String, String>;

pub(crate) const MESSAGE_ID: &str = "message-id";
pub(crate) const CAUSATION_ID: &str = "causation-id";
pub(crate) const CORRELATION_ID: &str = "correlation-id";
pub(crate) const CONTENT_TYPE: &str = "content-type";
pub(crate) const EVENT_NAME: &str = "event-name";
pub(crate) const EVENT_KEY: &str = decode::EVENT_KEY;
/// The header with the trace and the parent span, from <https://www.w3.org/TR/trace-context/>.
pub(crate) const TRACEPARENT: &str = "traceparent";
pub(crate) const TRACESTATE: &str = "tracestate";
/// Where the outbox keeps the attribute `subject` of CloudEvents.
pub(crate) const SUBJECT: &str = "ce-subject";

pub(crate) const MAX_INHERITED_BYTES: usize = 1024;

/// The headers that a user may not set. RabbitMQ routes by `CC` and `BCC`.
const RESERVED: [&str; 10] = [
    MESSAGE_ID,
    CAUSATION_ID,
    CORRELATION_ID,
    CONTENT_TYPE,
    EVENT_NAME,
    EVENT_KEY,
    TRACEPARENT,
    TRACESTATE,
    "cc",
    "bcc",
];

const RESERVED_PREFIXES: [&str; 5] = ["idem-", "ce-", "ce_", "cloudevents_", "nats-"];

pub(crate) fn check_name(name: &str) -> Result<(), InvalidEvent> {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !(1..=128).contains(&name.len()) || !name.bytes().all(is_allowed) {
        return Err(InvalidEvent::Header(name.to_owned()));
    }
    let lower = name.to_ascii_lowercase();
    if RESERVED.contains(&lower.as_str()) || RESERVED_PREFIXES.iter().any(|prefix| lower.starts_with(prefix)) {
        return Err(InvalidEvent::Reserved(name.to_owned()));
    }
    Ok(())
}

/// Whether every broker can carry this value. SQS refuses an empty value, and a line break would end a header of NATS.
pub(crate) fn is_value(value: &str) -> bool {
    !value.is_empty() && !value.contains(char::is_control)
}

/// Returns a header of the message that is being handled, for its events to inherit. An invalid or overlong value is
/// ignored, so that the message's producer cannot make the delivery fail with it.
pub(crate) fn inherited<'r>(received: Option<&'r Received>, name: &str) -> Option<&'r str> {
    let value = str::from_utf8(decode::header(received?.headers(), name)?).ok()?;
    if !is_value(value) || value.len() > MAX_INHERITED_BYTES {
        return None;
    }
    Some(value)
}

/// Converts a message's key into a valid header value, by escaping control characters.
pub(crate) fn from_key(key: &str) -> String {
    if is_value(key) {
        key.to_owned()
    } else {
        key.escape_debug().to_string()
    }
}
