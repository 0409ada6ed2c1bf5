//! The two forms of a decoding error: one for the dead letter, and one for the log.
#![cfg_attr(not(feature = "json"), allow(dead_code, reason = "only JSON is decoded"))]

/// Why a payload could not be decoded.
#[derive(Clone)]
pub(crate) struct Undecoded {
    /// Has serde's text, which may quote any part of the payload.
    pub(crate) text: String,
    /// Has only the field and the position.
    pub(crate) for_log: String,
}

impl Undecoded {
    /// An explanation that quotes nothing.
    pub(super) fn plain(text: String) -> Self {
        let for_log = text.clone();
        Self { text, for_log }
    }

    /// Replaces this error's text in that of an error which wraps it, and which may have been shortened.
    pub(crate) fn without_values(&self, error: &str) -> String {
        if error.contains(&self.text) {
            return error.replace(&self.text, &self.for_log);
        }
        let start = &self.text[..self.text.floor_char_boundary(100)];
        match error.split_once(start) {
            Some((before, _)) => format!("{before}{}", self.for_log),
            None => error.to_owned(),
        }
    }
}
