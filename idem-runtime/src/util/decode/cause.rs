//! Explains why a payload is not the expected JSON, and what to do about it.

use std::collections::BTreeMap;

use serde::de::IgnoredAny;
use serde_json::Error;

use crate::util::decode::headers::{Headers, MISSING_FIELD, TOMBSTONE, exact_header};

/// The first bytes of formats that are often sent instead of JSON, with a description of each. No JSON text starts with
/// any of these.
const SIGNATURES: [(&[u8], &str); 8] = [
    (b"H4sI", "gzip in Base64"),
    (b"\x28\xB5\x2F\xFD", "compressed with Zstandard"),
    (b"\x04\x22\x4D\x18", "compressed with LZ4"),
    (b"\x78\x01", "compressed with zlib"),
    (b"\x78\x9C", "compressed with zlib"),
    (b"\x78\xDA", "compressed with zlib"),
    (b"Obj\x01", "an Avro file"),
    (b"<", "XML or HTML"),
];

/// Builds the message for a payload that failed to decode, with the likely cause and a remedy. The parser's own error
/// is left out where it would only say "expected value".
pub(super) fn explain(text: &[u8], headers: &Headers, error: &Error, path: &str) -> String {
    let details = with_path(error, path);
    if text.trim_ascii().is_empty() {
        absence(headers)
    } else if is_wide(text) {
        "it is text in a wide encoding, UTF-16 or UTF-32; have its producer send UTF-8, or convert `payload()` yourself"
            .to_owned()
    } else if let [0, 0, a, b, c, ..] = *text {
        // Confluent's prefix is the byte 0, followed by the schema's id in four bytes. Registries count ids from 1, so
        // the id's first byte is 0 as well.
        format!(
            "it starts with the five-byte prefix of Confluent's Schema Registry (schema {}); decode what follows the \
             prefix in `payload()` by that schema, or have its producer send plain JSON",
            u32::from_be_bytes([0, a, b, c])
        )
    } else if let Some((_, format)) = SIGNATURES.iter().find(|(start, _)| text.starts_with(start)) {
        format!("it is {format}; decode `payload()` yourself, or have its producer send plain JSON")
    } else if error.is_syntax() && str::from_utf8(text).is_err() {
        format!(
            "it is not valid UTF-8, so it is binary or in another character set; decode `payload()` yourself, or have \
             its producer send JSON in UTF-8 ({details})"
        )
    } else if let Some(cause) = stray_text(text, error).or_else(|| envelope(text)) {
        format!("{cause} ({details})")
    } else {
        details
    }
}

/// Formats the parser's error with the path of the field at fault. The path is not quoted, so that dead letters whose
/// errors differ only in an array index are grouped together.
fn with_path(error: &Error, path: &str) -> String {
    // Trim the placeholders from the path: `serde_path_to_error` writes the root as `.`, and a key that it could not
    // read as `?`.
    match path.trim_end_matches(['.', '?']) {
        "" => error.to_string(),
        path => format!("{error}, in the field {path}"),
    }
}

/// Explains a syntax error if it has a common cause: NaN, Infinity or a comment, which lenient programs write, or a
/// text that is not JSON at all.
fn stray_text(text: &[u8], error: &Error) -> Option<&'static str> {
    let line = text.split(|byte| *byte == b'\n').nth(error.line().checked_sub(1)?)?;
    let found = line.get(error.column().checked_sub(1)?..)?;
    if !error.is_syntax() {
        None
    } else if found.starts_with(b"NaN") || found.starts_with(b"Infinity") {
        Some("it has NaN or Infinity, which JSON does not allow; have its producer send null or a string instead")
    } else if found.starts_with(b"//") || found.starts_with(b"/*") {
        Some("it has a comment, which JSON does not allow; have its producer leave that out")
    } else if !matches!(text.trim_ascii_start(), [b'{' | b'[' | b'"', ..]) {
        Some("it is not JSON; read `payload()` yourself, or have its producer send plain JSON")
    } else {
        None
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

/// Whether the text starts with a byte order mark of UTF-16 or UTF-32, or with two ASCII characters in one of those.
fn is_wide(text: &[u8]) -> bool {
    const MARKS: [&[u8]; 3] = [b"\xFF\xFE", b"\xFE\xFF", b"\0\0\xFE\xFF"];
    // For UTF-16 and UTF-32 in both byte orders: the width of a code unit, and the offset of its low byte.
    const LAYOUTS: [(usize, usize); 4] = [(2, 0), (2, 1), (4, 0), (4, 3)];
    let fits = |&(width, low): &(usize, usize)| {
        let mut start = text.iter().take(2 * width).enumerate();
        text.len().is_multiple_of(width)
            && start.all(|(place, byte)| {
                if place % width == low {
                    byte.is_ascii_graphic() || byte.is_ascii_whitespace()
                } else {
                    *byte == 0
                }
            })
    };
    MARKS.iter().any(|mark| text.starts_with(mark)) || LAYOUTS.iter().any(fits)
}
