//! The fingerprints of format 1, which are still compared and never stored.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// The SHA-256 of the JSON, without blanks and with the keys of objects sorted.
pub(super) fn digest(json: &Value) -> Option<[u8; 32]> {
    let mut text = Vec::with_capacity(128);
    write(json, &mut text).ok()?;
    Some(Sha256::digest(text).into())
}

/// Sorts the keys itself, because another crate may have enabled `preserve_order` in `serde_json`.
fn write(json: &Value, text: &mut Vec<u8>) -> serde_json::Result<()> {
    match json {
        Value::Array(items) => {
            text.push(b'[');
            for (index, item) in items.iter().enumerate() {
                text.extend((index > 0).then_some(b','));
                write(item, text)?;
            }
            text.push(b']');
        }
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            text.push(b'{');
            for (index, (name, field)) in fields.into_iter().enumerate() {
                text.extend((index > 0).then_some(b','));
                serde_json::to_writer(&mut *text, name)?;
                text.push(b':');
                write(field, text)?;
            }
            text.push(b'}');
        }
        simple => serde_json::to_writer(text, simple)?,
    }
    Ok(())
}
