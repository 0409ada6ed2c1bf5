//! Reads a CloudEvent in either mode, by the [specification](https://github.com/cloudevents/spec)'s JSON format and
//! protocol bindings.

use std::collections::BTreeMap;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use idem::internal::decode::header;

use crate::message::id::{CLOUD_EVENTS_PREFIXES, Headers};
use crate::message::reader::OpenEnvelope;
use crate::service::envelope::json::{Object, entries, member, parse, seconds, text};

/// An event's attributes, without a binding's prefix and encoding.
type Attributes = BTreeMap<String, Vec<u8>>;

pub(super) fn open(payload: &[u8], headers: &Headers, system: &str) -> Result<OpenEnvelope, String> {
    let content_type = media_type(header(headers, "content-type").unwrap_or_default());
    match content_type.strip_prefix("application/cloudevents") {
        Some("" | "+json") => return parse(payload, headers, structured),
        Some("-batch+json") => return Err("it is a batch; have the producer send one event per message".into()),
        Some(_) => return Err("its event format is not JSON; have the producer use JSON, or binary mode".into()),
        None => {}
    }
    let has = |name: &str| header(headers, name).is_some();
    if let Some(prefix) = CLOUD_EVENTS_PREFIXES
        .iter()
        .find(|prefix| has(&format!("{prefix}type")))
    {
        // The headers hold an event in binary mode. Percent-decode their values only on NATS and HTTP, whose
        // CloudEvents bindings require that encoding. Producers use the same `ce-` prefix on SQS and Redis, but do not
        // encode.
        return Ok(binary(
            headers,
            prefix,
            *prefix == "ce-" && matches!(system, "nats" | "http"),
        ));
    }
    // Try to parse the payload as a structured event, although no content type says that it is one. Many protocols have
    // no content type.
    match parse(payload, headers, structured) {
        // The payload is no structured event. Fall back to binary mode with unprefixed headers, as the MQTT binding
        // defines it.
        Err(_) if has("specversion") && has("type") => Ok(binary(headers, "", false)),
        opened => opened,
    }
}

/// Reads an event in binary mode, whose attributes are the headers that begin with `prefix`.
fn binary(headers: &Headers, prefix: &str, is_encoded: bool) -> OpenEnvelope {
    let format = header(headers, "content-type").map(|format| ("datacontenttype".to_owned(), format.to_vec()));
    let attributes = headers.iter().filter_map(|(name, value)| {
        let (start, name) = name.split_at_checked(prefix.len())?;
        if !start.eq_ignore_ascii_case(prefix) {
            return None;
        }
        let value = if is_encoded { decode(value) } else { value.clone() };
        Some((name.to_ascii_lowercase(), value))
    });
    event(format.into_iter().chain(attributes).collect(), None)
}

/// Reads an event in structured mode, whose attributes and data are members of one JSON object.
fn structured(object: &Object<'_>) -> Result<OpenEnvelope, String> {
    member::<String>(object, "specversion")?;
    let mut members = object.clone();
    let data = members.remove("data");
    let encoded = members.remove("data_base64").and_then(text);
    let attributes: Attributes = entries(&members).collect();
    let format = attributes.get("datacontenttype").map(|format| media_type(format));
    let is_json = format.is_none_or(|format| format.ends_with("/json") || format.ends_with("+json"));
    let payload = match (data, encoded) {
        (Some(data), Some(_)) if data.get() != "null" => return Err("it has both `data` and `data_base64`".into()),
        (_, Some(encoded)) => BASE64_STANDARD
            .decode(encoded)
            .map_err(|_| "`data_base64` is not Base64")?,
        (Some(data), None) if is_json => data.get().into(),
        (data, None) => data.and_then(text).unwrap_or_default(),
    };
    Ok(event(attributes, Some(payload)))
}

/// Builds the opened message from an event's attributes. Both modes use this, so they agree on an event's id, type and
/// time.
fn event(attributes: Attributes, payload: Option<Vec<u8>>) -> OpenEnvelope {
    let get = |name: &str| {
        let value = attributes.get(name).and_then(|value| str::from_utf8(value).ok());
        value
            .filter(|value| !value.is_empty())
            .ok_or_else(|| format!("`{name}` is missing, empty or not UTF-8"))
    };
    // Escape backslashes and spaces, so that two different events never get the same id. A valid source contains
    // neither.
    let source = get("source").map(|source| source.replace('\\', r"\\").replace(' ', r"\ "));
    OpenEnvelope {
        payload,
        types: Vec::new(),
        id: source.and_then(|source| Ok(format!("{source} {}", get("id")?))),
        id_field: "/id",
        is_cloud_event: true,
        // Parse `time` as RFC 3339, or else as seconds since 1970, which is how an AMQP timestamp arrives. Parsing that
        // number as a `u32` rejects a timestamp in milliseconds.
        time: get("time")
            .ok()
            .and_then(|time| seconds(time).or_else(|| time.parse::<u32>().ok().map(i64::from))),
        headers: attributes
            .into_iter()
            .map(|(name, value)| (format!("ce-{name}"), value))
            .collect(),
    }
}

/// A content type in lower case, without its parameters.
fn media_type(content_type: &[u8]) -> String {
    let text = String::from_utf8_lossy(content_type);
    text.split(';').next().unwrap_or_default().trim().to_ascii_lowercase()
}

/// Removes HTTP's double quotes, and then one round of percent-encoding.
fn decode(value: &[u8]) -> Vec<u8> {
    let unquoted: Vec<u8> = match value {
        [b'"', quoted @ .., b'"'] => {
            let mut bytes = quoted.iter().copied();
            std::iter::from_fn(|| bytes.next().filter(|byte| *byte != b'\\').or_else(|| bytes.next())).collect()
        }
        _ => value.to_vec(),
    };
    percent_encoding::percent_decode(&unquoted).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn attributes_are_percent_decoded_only_on_nats_and_http() {
        for (system, sent, id) in [
            ("nats", "caf%c3%A9%2520", Some("/shop café%20")),
            ("http", r#""a \"b\" \\%41""#, Some(r#"/shop a "b" \A"#)),
            ("nats", "%FF", None),
            ("aws_sqs", "a%20b", Some("/shop a%20b")),
        ] {
            let headers = [("Ce-Type", "Paid"), ("Ce-Source", "/shop"), ("Ce-Id", sent)];
            let opened = super::open(b"", &headers.map(|(name, value)| (name.into(), value.into())), system);
            assert_eq!(opened.and_then(|opened| opened.id).ok().as_deref(), id);
        }
    }
}
