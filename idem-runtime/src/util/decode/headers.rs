//! Finds a header by its name.

pub(crate) type Headers = [(String, Vec<u8>)];

/// The header with which `idem-consume` marks a Kafka record that has no value.
pub const TOMBSTONE: &str = "idem-origin-tombstone";

/// The header in which `idem-consume` names the payload's field, if a Redis entry lacks that field.
pub const MISSING_FIELD: &str = "idem-origin-missing-field";

/// The header with the ordering key of an event from the outbox or the inbox.
pub const EVENT_KEY: &str = "event-key";

/// The header with which `idem-consume` marks a message that has an ordering key, but no [`EVENT_KEY`].
pub const ORDERED: &str = "idem-origin-ordered";

/// Returns the value of the last header with exactly this name.
#[must_use]
pub fn exact_header<'h>(headers: &'h Headers, name: &str) -> Option<&'h [u8]> {
    let (_, value) = headers.iter().rfind(|(found, _)| found == name)?;
    Some(value)
}

/// Returns the value of the last header with this name. Without an exact match, it accepts a name that differs only in
/// case, because some clients change the case of headers, as HTTP allows. If several such spellings have different
/// values, it returns `None`.
#[must_use]
pub fn header<'h>(headers: &'h Headers, name: &str) -> Option<&'h [u8]> {
    exact_header(headers, name).or_else(|| {
        let mut similar = headers
            .iter()
            .rev()
            .filter(|(found, _)| found.eq_ignore_ascii_case(name));
        let (spelling, value) = similar.next()?;
        let is_unique = similar.all(|(found, other)| found == spelling || other == value);
        if is_unique { Some(value.as_slice()) } else { None }
    })
}
