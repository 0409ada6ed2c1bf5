//! Computes fingerprints from JSON, as the releases with table format 1 did. Such fingerprints are no longer written,
//! but existing claims may still hold them.

use serde_json::Value;
use sha2::{Digest as _, Sha256};

/// Returns the SHA-256 of the JSON, written without whitespace and with the keys of objects sorted.
pub(super) fn digest(json: &Value) -> Option<[u8; 32]> {
    let mut text = Vec::with_capacity(128);
    write(json, &mut text).ok()?;
    Some(Sha256::digest(text).into())
}

/// Writes compact JSON with sorted keys. It sorts them itself, because another crate may have enabled `preserve_order`
/// in `serde_json`.
fn write(json: &Value, text: &mut Vec<u8>) -> serde_json::Result<()> {
    match json {
        Value::Array(items) => {
            text.push(b'[');
            for (index, item) in items.iter().enumerate() {
                if index > 0 {
                    text.push(b',');
                }
                write(item, text)?;
            }
            text.push(b']');
        }
        Value::Object(fields) => {
            let mut fields: Vec<_> = fields.iter().collect();
            fields.sort_unstable_by_key(|(name, _)| *name);
            text.push(b'{');
            for (index, (name, field)) in fields.into_iter().enumerate() {
                if index > 0 {
                    text.push(b',');
                }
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
