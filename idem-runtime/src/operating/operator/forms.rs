//! Turns a key that an operator has typed into the forms in which it may be stored.

use crate::message::key::EncodedKey;

/// Returns the text as it was typed and, if that differs, as a [`Key`](crate::Key) of one part stores it: with a `\` before each
/// `|` and `\`. An id, a handler's key and an ordering key may each have either spelling.
#[must_use]
pub fn spellings(typed: &str) -> Vec<String> {
    let mut spellings = vec![typed.to_owned()];
    if let Ok(escaped) = EncodedKey::new(typed)
        && escaped.as_str() != typed
    {
        spellings.push(escaped.as_str().to_owned());
    }
    spellings
}

/// Returns each of the [`spellings`] as a message's key, and as a business key, which is stored after a `|`.
#[must_use]
pub fn stored_forms(typed: &str) -> Vec<String> {
    let mut forms = Vec::new();
    for spelling in spellings(typed) {
        forms.push(format!("|{spelling}"));
        forms.push(spelling);
    }
    forms
}
