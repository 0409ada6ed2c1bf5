//! Hashes content in a way that does not depend on how its JSON is formatted. The hashes are stored in users' databases, so their
//! format must not change.

use std::collections::BTreeMap;

use serde_json::value::RawValue;
use sha2::{Digest as _, Sha256};

/// JSON below this depth is compared as text. Each level is parsed again, so this bounds the work and the stack.
const MAX_JSON_DEPTH: u8 = 16;

/// A SHA-256 of a sequence of parts, each with its length.
#[derive(Debug, Clone, Default)]
pub struct ContentHash(Sha256);

impl ContentHash {
    /// Adds bytes as they are.
    pub fn add(&mut self, part: impl AsRef<[u8]>) {
        self.0.update((part.as_ref().len() as u64).to_be_bytes());
        self.0.update(part);
    }

    /// Adds a JSON value without its whitespace, and with its objects' keys sorted. Numbers are hashed as text, because parsing
    /// them as floats could make two long amounts equal. Returns `None` if the bytes are not JSON.
    #[must_use]
    pub fn with_json(mut self, json: &[u8]) -> Option<Self> {
        self.add_value(serde_json::from_slice(json).ok()?, 0).ok()?;
        Some(self)
    }

    /// Returns the hash of all parts.
    #[must_use]
    pub fn finish(self) -> [u8; 32] {
        self.0.finalize().into()
    }

    fn add_value(&mut self, value: &RawValue, depth: u8) -> serde_json::Result<()> {
        let text = value.get();
        if depth >= MAX_JSON_DEPTH {
            self.add(text);
            return Ok(());
        }

        match text.bytes().next() {
            Some(b'{') => {
                let members: BTreeMap<String, &RawValue> = serde_json::from_str(text)?;
                self.add(format!("object of {}", members.len()));
                for (name, member) in members {
                    self.add(name);
                    self.add_value(member, depth + 1)?;
                }
            }
            Some(b'[') => {
                let elements: Vec<&RawValue> = serde_json::from_str(text)?;
                self.add(format!("array of {}", elements.len()));
                for element in elements {
                    self.add_value(element, depth + 1)?;
                }
            }
            Some(b'"') => {
                self.add("string");
                self.add(serde_json::from_str::<String>(text)?);
            }
            _ => self.add(text),
        }
        Ok(())
    }
}
