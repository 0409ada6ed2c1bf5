//! Parses and validates the argument `consumer`, the name under which a handler's claims are stored.

use syn::LitStr;

use crate::args::reader::Reader;

/// The maximum length of a consumer's name. This crate cannot import `idem_runtime::message::MAX_CONSUMER_BYTES`, so a
/// test checks that the two constants are equal.
const MAX_CONSUMER_BYTES: usize = 255;

/// Reads the value of `consumer`. Reports an error and returns `None` unless it is a string that is not empty, is not
/// too long, and has no whitespace or control characters.
pub(super) fn read(reader: &mut Reader<'_, '_>) -> Option<LitStr> {
    // If the value is not a string, the error gives this reason, and suggests `"billing"`.
    let name = reader.string(
        "the consumer is a name in quotes, because claims are stored under it",
        |_| "billing".to_owned(),
    )?;

    let text = name.value();
    let fault = if text.is_empty() {
        "the consumer's name is empty, and handlers with the same name share their claims; give this one its own, as in `consumer = \"billing\"`".to_owned()
    } else if text.len() > MAX_CONSUMER_BYTES {
        format!(
            "the consumer's name is {} bytes long, over the limit of {MAX_CONSUMER_BYTES}; every claim stores it, so choose a shorter one, as in `consumer = \"billing\"`",
            text.len()
        )
    } else if let Some(found) = text.chars().find(|c| c.is_whitespace() || c.is_control()) {
        format!(
            "the consumer's name contains {found:?}, which is easily mistyped elsewhere; use no whitespace or control characters: write `consumer = {:?}`",
            text.split(|c: char| c.is_whitespace() || c.is_control())
                .map(|word| word.trim_matches([',', ';', ':', '.']))
                .filter(|word| !word.is_empty())
                .collect::<Vec<_>>()
                .join(".")
        )
    } else {
        return Some(name);
    };
    reader.refuse(name, fault)
}
