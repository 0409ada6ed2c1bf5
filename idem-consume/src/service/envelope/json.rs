//! Reads the members of an envelope in JSON.

use std::collections::BTreeMap;

use serde_json::value::RawValue;

use crate::message::id::{Arrival, Headers};
use crate::message::reader::OpenEnvelope;

/// The members of a JSON object, unparsed, so that numbers keep their digits.
pub(super) type Object<'a> = BTreeMap<String, &'a RawValue>;

pub(super) fn parse(
    payload: &[u8],
    headers: &Headers,
    open: fn(&Object<'_>) -> Result<OpenEnvelope, String>,
) -> Result<OpenEnvelope, String> {
    open(
        &Arrival::new(payload, headers)
            .json()
            .map_err(|error| error.to_string())?,
    )
}

pub(super) fn member<'a, T: serde::Deserialize<'a>>(object: &Object<'a>, name: &str) -> Result<T, String> {
    let value = object.get(name).ok_or_else(|| format!("`{name}` is missing"))?;
    // Discard the parser's error, because it could quote the value, which may be personal data.
    serde_json::from_str(value.get()).map_err(|_| format!("`{name}` has another type"))
}

/// Reads a member that has to be a non-empty string.
pub(super) fn identifier(object: &Object<'_>, name: &str) -> Result<String, String> {
    let id: Option<String> = member(object, name)?;
    id.filter(|id| !id.is_empty())
        .ok_or_else(|| format!("`{name}` is empty"))
}

/// The members that are not null, as headers.
pub(super) fn entries(object: &Object<'_>) -> impl Iterator<Item = (String, Vec<u8>)> {
    object
        .iter()
        .filter_map(|(name, value)| Some((name.clone(), text(value)?)))
}

/// A string's content, `None` for null, or any other value as JSON.
pub(super) fn text(value: &RawValue) -> Option<Vec<u8>> {
    let text = serde_json::from_str(value.get()).unwrap_or_else(|_| Some(value.get().to_owned()));
    text.map(String::into_bytes)
}

/// Parses a time in RFC 3339 format into whole seconds since 1970.
pub(in crate::service) fn seconds(time: &str) -> Option<i64> {
    Some(chrono::DateTime::parse_from_rfc3339(time).ok()?.timestamp())
}
