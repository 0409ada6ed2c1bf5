//! Content that was serialized earlier, as a part of other content.

use serde::ser::Error as _;
use serde::{Serialize, Serializer};

use crate::message::form::PART;

/// A form embeds the part's form unchanged, and JSON embeds its JSON.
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

/// The writer of a form recognises [`PART`], and asks for the binary representation of what is inside.
struct Inside<'p>(&'p Part);

impl Serialize for Inside<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match &self.0.json {
            _ if !serializer.is_human_readable() => serializer.serialize_bytes(&self.0.form),
            Some(json) => json.serialize(serializer),
            None => Err(S::Error::custom("JSON cannot express this part")),
        }
    }
}
