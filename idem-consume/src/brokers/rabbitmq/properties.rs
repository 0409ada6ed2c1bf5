//! Parses a message's properties, whatever its producer has put there. RabbitMQ passes on any bytes where lapin's types
//! only take UTF-8.

use lapin::BasicProperties;
use lapin::types::parsing::parse_value;
use lapin::types::{AMQPValue, FieldTable, ShortString};

/// The prefix of the headers that hold properties which are not UTF-8. As a header, such a property survives when its
/// message is republished.
pub(super) const RAW: &str = "idem-raw-";

enum Field {
    Text(&'static str, fn(BasicProperties, ShortString) -> BasicProperties),
    Byte(fn(BasicProperties, u8) -> BasicProperties),
    Headers,
    Timestamp,
}

/// The properties in the protocol's order. Each is present if its flag is set, from the highest bit down.
const FIELDS: [Field; 13] = [
    Field::Text("content-type", BasicProperties::with_content_type),
    Field::Text("content-encoding", BasicProperties::with_content_encoding),
    Field::Headers,
    Field::Byte(BasicProperties::with_delivery_mode),
    Field::Byte(BasicProperties::with_priority),
    Field::Text("correlation-id", BasicProperties::with_correlation_id),
    Field::Text("reply-to", BasicProperties::with_reply_to),
    Field::Text("expiration", BasicProperties::with_expiration),
    Field::Text("message-id", BasicProperties::with_message_id),
    Field::Timestamp,
    Field::Text("type", BasicProperties::with_type),
    Field::Text("user-id", BasicProperties::with_user_id),
    Field::Text("app-id", BasicProperties::with_app_id),
];

/// Parses the properties of a content header. If they are truncated, which the broker should have refused, all their
/// bytes are kept in one header.
pub(super) fn parse(bytes: &[u8]) -> BasicProperties {
    fields(Cursor(bytes)).unwrap_or_else(|| {
        let mut headers = FieldTable::default();
        keep_raw(&mut headers, "properties", bytes);
        BasicProperties::default().with_headers(headers)
    })
}

/// Parses the properties of an AMQP content header. Returns `None` if they are truncated.
fn fields(mut cursor: Cursor<'_>) -> Option<BasicProperties> {
    let flags = u16::from_be_bytes(cursor.array()?);
    let mut properties = BasicProperties::default();
    let mut headers = FieldTable::default();

    // Each flag, from the highest bit down, says whether the next of `FIELDS` is present.
    for (field, bit) in FIELDS.iter().zip((0..16).rev()) {
        let is_present = flags & (1 << bit) != 0;
        if !is_present {
            continue;
        }
        match field {
            Field::Text(name, set) => {
                let bytes = cursor.short()?;
                match str::from_utf8(bytes) {
                    Ok(text) => properties = set(properties, text.into()),
                    // lapin's properties only take UTF-8, so keep these bytes in a header.
                    Err(_) => keep_raw(&mut headers, name, bytes),
                }
            }
            Field::Byte(set) => properties = set(properties, u8::from_be_bytes(cursor.array()?)),
            Field::Timestamp => properties = properties.with_timestamp(u64::from_be_bytes(cursor.array()?)),
            Field::Headers => table(cursor.long()?, &mut headers),
        }
    }
    Some(properties.with_headers(headers))
}

/// Parses an AMQP field table into `headers`.
fn table(mut rest: &[u8], headers: &mut FieldTable) {
    while !rest.is_empty() {
        let mut cursor = Cursor(rest);
        let Some((name, value)) = entry(&mut cursor) else {
            // Keep the rest as raw bytes. A value of an unknown type has an unknown length, so the next entry cannot be
            // found.
            return keep_raw(headers, "headers", rest);
        };
        headers.insert(name, value);
        rest = cursor.0;
    }
}

/// Parses one entry of a field table. In its name, each byte that is not UTF-8 becomes `?`. A nested table or array
/// that lapin cannot parse is kept as bytes.
fn entry(cursor: &mut Cursor<'_>) -> Option<(ShortString, AMQPValue)> {
    let mut name = String::new();
    for chunk in cursor.short()?.utf8_chunks() {
        name.push_str(chunk.valid());
        name.extend(chunk.invalid().iter().map(|_| '?'));
    }
    let value = if let Ok((rest, value)) = parse_value(cursor.0) {
        cursor.0 = rest;
        value
    } else if let [b'F' | b'A'] = cursor.array()? {
        AMQPValue::ByteArray(cursor.long()?.into())
    } else {
        return None;
    };
    Some((name.into(), value))
}

fn keep_raw(headers: &mut FieldTable, name: &str, bytes: &[u8]) {
    headers.insert(format!("{RAW}{name}").into(), AMQPValue::ByteArray(bytes.into()));
}

/// The bytes that are left to read.
pub(super) struct Cursor<'a>(pub(super) &'a [u8]);

impl<'a> Cursor<'a> {
    pub(super) fn array<const N: usize>(&mut self) -> Option<[u8; N]> {
        self.0.split_off(..N)?.try_into().ok()
    }

    /// Reads an AMQP short string: a one-byte length, and then that many bytes.
    pub(super) fn short(&mut self) -> Option<&'a [u8]> {
        let [length] = self.array()?;
        self.0.split_off(..usize::from(length))
    }

    /// Reads an AMQP long string: a four-byte length, and then that many bytes.
    fn long(&mut self) -> Option<&'a [u8]> {
        let length = u32::from_be_bytes(self.array()?);
        self.0.split_off(..length as usize)
    }
}
