//! Lets content that was serialized earlier be embedded in other content, with the same fingerprint as a result.

use serde::ser::Error as _;
use serde::{Serialize, Serializer};

use crate::message::form::PART;

/// Content that is already encoded. The fingerprint's serializer embeds `form` unchanged, and a JSON serializer embeds
/// `json`.
pub(crate) struct Part {
    pub(crate) form: Vec<u8>,
    /// `None` if JSON cannot express the content.
    pub(crate) json: Option<serde_json::Value>,
}

impl Serialize for Part {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_newtype_struct(PART, &Inside(self))
    }
}

/// Serializes a part as bytes or as JSON. The fingerprint's serializer recognises the newtype name [`PART`], and then
/// reports that it is not human-readable, to get the bytes.
struct Inside<'p>(&'p Part);

impl Serialize for Inside<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(&self.0.form);
        }
        match &self.0.json {
            Some(json) => json.serialize(serializer),
            None => Err(S::Error::custom("JSON cannot express this part")),
        }
    }
}
