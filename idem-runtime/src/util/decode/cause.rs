//! Explains why a payload is not the expected JSON, and what to do about it.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::Error;

use crate::util::decode::headers::{Headers, MISSING_FIELD, TOMBSTONE, exact_header};
use crate::util::decode::undecoded::Undecoded;

/// Builds the message for a payload that failed to decode. It names the causes that are particular to brokers.
pub(super) fn explain(text: &[u8], headers: &Headers, error: &Error, path: &str) -> Undecoded {
    let message = error.to_string();
    let explained = explain_with(text, headers, error, with_path(&message, path));
    // Only an error about the data quotes values. One about a missing field has just that field's name.
    if !error.is_data() || message.starts_with("missing field `") {
        return Undecoded::plain(explained);
    }
    let position = format!("an unexpected value at line {} column {}", error.line(), error.column());
    Undecoded {
        text: explained,
        for_log: explain_with(text, headers, error, with_path(&position, path)),
    }
}

fn explain_with(text: &[u8], headers: &Headers, error: &Error, details: String) -> String {
    if text.trim_ascii().is_empty() {
        absence(headers)
    } else if let [0, 0, a, b, c, ..] = *text {
        // Confluent's prefix is the byte 0, followed by the schema's id in four bytes. Registries count ids from 1, so
        // the id's first byte is 0 as well.
        format!(
            "it is not JSON in UTF-8, and starts like the five-byte prefix of Confluent's Schema Registry (schema {}); \
             decode what follows the prefix in `payload()` by that schema, or have its producer send plain JSON",
            u32::from_be_bytes([0, a, b, c])
        )
    } else if error.is_syntax()
        && !str::from_utf8(text).is_ok_and(|text| serde_json::from_str::<IgnoredAny>(text).is_ok())
    {
        format!("it is not JSON in UTF-8; decode `payload()` yourself, or have its producer send that ({details})")
    } else if let Some(cause) = envelope(text) {
        format!("{cause} ({details})")
    } else {
        details
    }
}

/// Formats the parser's error with the path of the field at fault. The path is not quoted, so that dead letters whose
/// errors differ only in an array index are grouped together.
fn with_path(error: &str, path: &str) -> String {
    // Trim the placeholders from the path: `serde_path_to_error` writes the root as `.`, and a key that it could not
    // read as `?`.
    match path.trim_end_matches(['.', '?']) {
        "" => error.to_owned(),
        path => format!("{error}, in the field {path}"),
    }
}

/// Returns an explanation if the payload is an SNS envelope, or JSON inside a JSON string. Both are valid JSON, so call
/// this only after an expected field was not found.
#[must_use]
#[allow(clippy::zero_sized_map_values, reason = "a JSON object only decodes as a map")]
pub fn envelope(text: &[u8]) -> Option<&'static str> {
    if let Ok(fields) = serde_json::from_slice::<BTreeMap<String, IgnoredAny>>(text) {
        let is_sns = ["Type", "TopicArn", "Message"]
            .iter()
            .all(|name| fields.contains_key(*name));
        if !is_sns {
            return None;
        }
        return Some(
            "it is wrapped in an SNS envelope; turn on the subscription's `RawMessageDelivery`, or decode the \
             envelope's field `Message`",
        );
    }
    let inner: String = serde_json::from_slice(text).ok()?;
    let is_json = inner.starts_with(['{', '[']) && serde_json::from_str::<IgnoredAny>(&inner).is_ok();
    if is_json {
        Some("it is JSON inside a JSON string; have its producer encode it only once, or decode it twice")
    } else {
        None
    }
}

/// Explains an empty payload, from the headers that `idem-consume` adds for Kafka tombstones and for Redis entries
/// without the payload's field.
fn absence(headers: &Headers) -> String {
    if exact_header(headers, TOMBSTONE).is_some() {
        "it is a Kafka tombstone, which has no value; check `is_tombstone()` before decoding, and take the id from a \
         header or from `Id::Position`"
            .to_owned()
    } else if let Some(name) = exact_header(headers, MISSING_FIELD) {
        format!(
            "the Redis entry has no field `{}`; name the one that holds the payload with `payload_field(…)`, or read \
             the entry's fields as headers",
            String::from_utf8_lossy(name)
        )
    } else {
        "it is empty; have its producer send a body, or check `payload()` before decoding".to_owned()
    }
}
