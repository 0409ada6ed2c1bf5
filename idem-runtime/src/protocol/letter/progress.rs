//! Encodes and decodes the column `headers` of a dead letter, which holds the message's headers and the *progress* of
//! its replay.
//!
//! The progress says which handlers are done with the message. Their claims may be pruned long before a replay, so the
//! dead letter has to remember those handlers itself.
//!
//! The progress follows the headers, after a separator at which earlier releases stop reading. It is encoded like
//! headers: first the value of `passed_in` under an empty name, then each processed key under its consumer's name. The
//! flag `went_on` is a suffix after those, so that an SQL statement can append it.

use crate::backend::letters::{PROGRESS, WENT_ON};
use crate::message::key::Identity;

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Progress {
    /// Set once a replay has got past the handler that originally failed on the message. Holds the dead letter's
    /// revision in the last such replay.
    pub(crate) passed_in: Option<i64>,
    /// Whether the original delivery called further handlers after it stored this dead letter. Those handlers may have
    /// processed the message too.
    pub(crate) went_on: bool,
    done: Headers,
}

impl Progress {
    /// Splits the column `headers` of a dead letter into the message's headers and the progress.
    pub(crate) fn decode(stored: &[u8]) -> (Headers, Self) {
        let (headers, rest) = decode_headers(stored);
        let (mut done, rest) = decode_headers(rest.strip_prefix(PROGRESS.as_bytes()).unwrap_or(rest));
        let revision = done.first().filter(|(name, _)| name.is_empty());
        let passed_in = revision.and_then(|(_, revision)| str::from_utf8(revision).ok()?.parse().ok());
        done.retain(|(name, _)| !name.is_empty());
        let progress = Self {
            passed_in,
            went_on: rest.starts_with(WENT_ON.as_bytes()),
            done,
        };
        (headers, progress)
    }

    pub(crate) fn encode(&self, headers: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut stored = encode_headers(headers);
        if self.passed_in.is_some() || !self.done.is_empty() {
            let passed_in = self
                .passed_in
                .map(|revision| (String::new(), revision.to_string().into_bytes()));
            stored.extend(PROGRESS.as_bytes());
            stored.extend(encode_headers(passed_in.as_slice()));
            stored.extend(encode_headers(&self.done));
        }
        if self.went_on {
            stored.extend(WENT_ON.as_bytes());
        }
        stored
    }

    /// Returns the consumers that have processed the message, in the order in which they did.
    pub(crate) fn consumers(self) -> Vec<String> {
        let mut consumers: Vec<String> = self.done.into_iter().map(|(consumer, _)| consumer).collect();
        consumers.dedup();
        consumers
    }

    /// Records that a consumer has processed this key. Returns `false` if that was already recorded.
    pub(crate) fn insert(&mut self, action: Identity<'_>) -> bool {
        let version = action.version.map(|version| version.to_string()).unwrap_or_default();
        let key = format!("{version}:{}", action.key);
        let entry = (action.consumer.to_owned(), key.into_bytes());
        let is_new = !self.done.contains(&entry);
        if is_new {
            self.done.push(entry);
        }
        is_new
    }
}

/// The headers of a dead-lettered message. Each name and each value is stored after its length, as in `6:tenant4:acme`.
pub(crate) type Headers = Vec<(String, Vec<u8>)>;

pub(crate) fn encode_headers(headers: &[(String, Vec<u8>)]) -> Vec<u8> {
    let parts = headers.iter().flat_map(|(name, value)| [name.as_bytes(), value]);
    parts
        .flat_map(|part| [format!("{}:", part.len()).as_bytes(), part].concat())
        .collect()
}

/// Returns the headers, and the bytes that follow them.
pub(crate) fn decode_headers(mut stored: &[u8]) -> (Headers, &[u8]) {
    let mut headers = Vec::new();
    while let (Some(name), Some(value)) = (part(&mut stored), part(&mut stored)) {
        headers.push((String::from_utf8_lossy(name).into_owned(), value.to_vec()));
    }
    (headers, stored)
}

fn part<'a>(stored: &mut &'a [u8]) -> Option<&'a [u8]> {
    let colon = stored.iter().position(|byte| *byte == b':')?;
    let length = str::from_utf8(&stored[..colon]).ok()?.parse().ok()?;
    let (part, rest) = stored[colon + 1..].split_at_checked(length)?;
    *stored = rest;
    Some(part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_survives_decoding_and_encoding_when_a_header_contains_the_separator() {
        let stored = b"1:a5:!idem!idem0:1:77:billing3::m1!went on!";
        let (headers, mut progress) = Progress::decode(stored);
        assert_eq!(headers, [("a".to_owned(), b"!idem".to_vec())]);
        assert_eq!((progress.passed_in, progress.went_on), (Some(7), true));
        let action = Identity {
            consumer: "billing",
            key: "m1",
            version: None,
        };
        assert!(!progress.insert(action));
        assert_eq!(progress.encode(&headers), stored);
        assert_eq!(Progress::default().encode(&headers), b"1:a5:!idem");
        assert_eq!(Progress::decode(b"0:1:7").1, Progress::default());
    }
}
