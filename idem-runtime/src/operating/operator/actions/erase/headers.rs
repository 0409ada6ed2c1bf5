//! Conditions for the rows whose header has one of many values. No index has the headers, so each row is read, but it is
//! not searched again for each value.

use std::collections::BTreeMap;

use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::operating::operator::actions::erase::bound;

/// Builds the condition for a dead letter, or a waiting or finished message, whose names and values each follow their length.
pub(super) fn has_header_among(sql: &Syntax, name: &str, values: impl IntoIterator<Item: AsRef<str>>) -> String {
    let encode = |text: &str| format!("{}:{text}", text.len());
    let values = values.into_iter().map(|value| encode(value.as_ref()));
    is_followed_by(sql, "headers", &encode(name), values)
}

/// Builds the condition for an event, whose headers are a JSON object.
pub(super) fn has_json_header_among(sql: &Syntax, name: &str, values: impl IntoIterator<Item: AsRef<str>>) -> String {
    let encode = |text: &str| serde_json::Value::from(text).to_string();
    let values = values.into_iter().map(|value| encode(value.as_ref()));
    let headers = (sql.headers.encode)("headers");
    is_followed_by(sql, &headers, &format!("{}:", encode(name)), values)
}

/// Builds the condition that one of the values follows the first occurrence of `start` in these bytes.
fn is_followed_by(sql: &Syntax, bytes: &str, start: &str, values: impl Iterator<Item = String>) -> String {
    let mut by_length: BTreeMap<usize, Vec<String>> = BTreeMap::new();
    for value in values {
        let part = format!("{start}{value}");
        by_length
            .entry(part.len())
            .or_default()
            .push(bound::bytes(part.as_bytes()));
    }

    let position = (sql.headers.position)(bytes, &(sql.bytes)(start.as_bytes()));
    let is_among = |(length, parts)| one_of(&format!("substr({bytes}, {position}, {length})"), parts);
    let conditions: Vec<String> = by_length.into_iter().map(is_among).collect();
    any_of(&conditions)
}
