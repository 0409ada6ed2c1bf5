//! What a call was made for: the message's fingerprint, and which payload of its dead letter.

use sha2::{Digest as _, Sha256};

use crate::message::key::hex;

/// The ledger's column `fingerprint`. It has up to three words: the fingerprint in hexadecimal, the payload after
/// [`PAYLOAD`] unless it is the original one, and the payload of the last delivery that was refused after [`REFUSED`].
#[derive(Default)]
pub(crate) struct Content {
    pub(crate) fingerprint: Option<String>,
    /// The digest of a corrected payload.
    pub(crate) correction: Option<String>,
}

const PAYLOAD: &str = "payload:";
const REFUSED: &str = "refused:";
const ORIGINAL: &str = "original";

impl Content {
    pub(crate) fn read(column: Option<&str>) -> Self {
        let mut content = Self::default();
        for word in column.into_iter().flat_map(|column| column.split(' ')) {
            if let Some(payload) = word.strip_prefix(PAYLOAD) {
                content.correction = (payload != ORIGINAL).then(|| payload.to_owned());
            } else if !word.starts_with(REFUSED) {
                content.fingerprint = Some(word.to_owned());
            }
        }
        content
    }

    /// The column's value, with the content of a delivery that was refused.
    pub(crate) fn column(&self, refused: Option<&Self>) -> Option<String> {
        let payload = self.correction.as_ref().map(|digest| format!("{PAYLOAD}{digest}"));
        let refused = refused.map(|other| format!("{REFUSED}{}", other.correction.as_deref().unwrap_or(ORIGINAL)));
        let words: Vec<String> = [self.fingerprint.clone(), payload, refused]
            .into_iter()
            .flatten()
            .collect();
        (!words.is_empty()).then(|| words.join(" "))
    }

    /// The fingerprint's bytes. Malformed digits give none, which no fingerprint equals.
    pub(crate) fn fingerprint(&self) -> Option<Vec<u8>> {
        let digits = self.fingerprint.as_ref()?;
        let byte = |at: usize| u8::from_str_radix(digits.get(at..at + 2)?, 16).ok();
        let bytes: Option<Vec<u8>> = (0..digits.len()).step_by(2).map(byte).collect();
        Some(bytes.unwrap_or_default())
    }
}

pub(crate) fn digest(payload: &[u8]) -> String {
    hex(&Sha256::digest(payload))
}

/// The assignment that lets the call count for the payload that was last refused. The later word wins.
pub(crate) fn accept_refused() -> String {
    format!("fingerprint = replace(fingerprint, '{REFUSED}', '{PAYLOAD}')")
}
