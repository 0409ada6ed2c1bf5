//! Reads a message's headers, and builds the properties with which it is republished. To the broker, the copy is a new
//! message.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use lapin::BasicProperties;
use lapin::types::{AMQPValue, FieldTable, ShortString};

use super::properties::RAW;

pub(super) const ATTEMPT: &str = "idem-attempt";
/// When the message was sent or first seen, in milliseconds since 1970.
pub(super) const FIRST_SEEN: &str = "idem-first-seen";
pub(super) const ROUTING_KEY: &str = "idem-routing-key";

/// Returns the descriptive properties and the headers as one list of names and bytes. Numbers are written in decimal,
/// and tables and arrays are left out.
pub(super) fn flatten(properties: &BasicProperties) -> Vec<(String, Vec<u8>)> {
    let named = [
        ("content-type", properties.content_type()),
        ("content-encoding", properties.content_encoding()),
        ("correlation-id", properties.correlation_id()),
        ("reply-to", properties.reply_to()),
        ("type", properties.kind()),
    ];
    let named = named
        .into_iter()
        .filter_map(|(name, value)| Some((name, property(properties, name, value.as_ref())?)));
    let headers = properties.headers().iter().flatten();
    let headers = headers.filter_map(|(name, value)| Some((name.as_str(), bytes(value)?)));
    named
        .chain(headers)
        .map(|(name, value)| (name.to_owned(), value))
        .collect()
}

/// Returns a property's bytes: its `text`, or else the `idem-raw-…` header that holds a value which is not UTF-8.
pub(super) fn property(properties: &BasicProperties, name: &str, text: Option<&ShortString>) -> Option<Vec<u8>> {
    let text = text.map(|text| text.as_str().into());
    text.or_else(|| get(properties, &format!("{RAW}{name}")))
}

fn bytes(value: &AMQPValue) -> Option<Vec<u8>> {
    let text = match value {
        AMQPValue::LongString(text) => return Some(text.as_bytes().to_vec()),
        AMQPValue::ByteArray(bytes) => return Some(bytes.as_slice().to_vec()),
        AMQPValue::ShortString(text) => text.to_string(),
        AMQPValue::Boolean(flag) => flag.to_string(),
        AMQPValue::ShortShortInt(number) => number.to_string(),
        AMQPValue::ShortShortUInt(number) => number.to_string(),
        AMQPValue::ShortInt(number) => number.to_string(),
        AMQPValue::ShortUInt(number) => number.to_string(),
        AMQPValue::LongInt(number) => number.to_string(),
        AMQPValue::LongUInt(number) => number.to_string(),
        AMQPValue::LongLongInt(number) => number.to_string(),
        AMQPValue::Timestamp(number) => number.to_string(),
        _ => return None,
    };
    Some(text.into_bytes())
}

pub(super) fn get(properties: &BasicProperties, name: &str) -> Option<Vec<u8>> {
    bytes(properties.headers().as_ref()?.inner().get(name)?)
}

pub(super) fn number<T: std::str::FromStr>(properties: &BasicProperties, name: &str) -> Option<T> {
    String::from_utf8(get(properties, name)?).ok()?.parse().ok()
}

/// The producer's property `timestamp`.
pub(super) fn timestamp(properties: &BasicProperties) -> Option<SystemTime> {
    UNIX_EPOCH.checked_add(Duration::from_secs(properties.timestamp().filter(|time| *time > 0)?))
}

/// Returns when the message was sent or, if the producer set no timestamp, when it was first seen. The result is never
/// in the future.
pub(super) fn sent(properties: &BasicProperties) -> SystemTime {
    let first_seen = number(properties, FIRST_SEEN).map(Duration::from_millis);
    let since_1970 = first_seen.or(properties.timestamp().filter(|time| *time > 0).map(Duration::from_secs));
    let now = SystemTime::now();
    since_1970
        .and_then(|time| UNIX_EPOCH.checked_add(time))
        .map_or(now, |time| time.min(now))
}

/// Returns the properties for a persistent copy of a message, with the headers in `more` added.
///
/// The copy leaves out `expiration`, and `user_id`, which the broker would refuse from another user. It also leaves out
/// the headers that the broker acts on: `CC` and `BCC` would send the copy to other queues, and `x-death` can make it
/// look like a cycle, which the broker drops.
pub(super) fn copy(original: &BasicProperties, more: Vec<(&str, AMQPValue)>) -> BasicProperties {
    type Set = fn(BasicProperties, ShortString) -> BasicProperties;
    const COUNTS: [&str; 4] = ["x-delivery-count", "x-acquired-count", ATTEMPT, FIRST_SEEN];

    let mut headers = FieldTable::default();
    for (name, value) in original.headers().iter().flatten() {
        let text = name.as_str();
        let is_death = text == "x-death" || text.starts_with("x-first-death-") || text.starts_with("x-last-death-");
        if !(is_death || ["CC", "BCC"].contains(&text) || COUNTS.contains(&text)) {
            headers.insert(name.clone(), value.clone());
        }
    }
    for (name, value) in more {
        headers.insert(name.into(), value);
    }

    // Delivery mode 2 means persistent.
    let mut copy = BasicProperties::default().with_headers(headers).with_delivery_mode(2);
    let texts: [(_, Set); 7] = [
        (original.message_id(), BasicProperties::with_message_id),
        (original.content_type(), BasicProperties::with_content_type),
        (original.content_encoding(), BasicProperties::with_content_encoding),
        (original.correlation_id(), BasicProperties::with_correlation_id),
        (original.reply_to(), BasicProperties::with_reply_to),
        (original.kind(), BasicProperties::with_type),
        (original.app_id(), BasicProperties::with_app_id),
    ];
    for (value, set) in texts {
        if let Some(value) = value {
            copy = set(copy, value.clone());
        }
    }
    if let Some(priority) = *original.priority() {
        copy = copy.with_priority(priority);
    }
    if let Some(timestamp) = *original.timestamp() {
        copy = copy.with_timestamp(timestamp);
    }
    copy
}
