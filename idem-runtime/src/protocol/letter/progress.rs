//! Encodes and decodes the column `headers` of a dead letter, which holds the message's headers and the *progress* of
//! its replay.
//!
//! The progress says which handlers are done with the message. Their claims may be pruned long before a replay, so the
//! dead letter has to remember those handlers itself.
//!
//! The progress follows the headers, after a separator at which earlier releases stop reading. It is encoded like
//! headers: first the value of `passed_in` under an empty name, then each processed key under its consumer's name, and
//! then each committed claim under an empty name, which earlier releases skip. The flag `went_on` is a suffix after those,
//! so that an SQL statement can append it.

use std::io::Write as _;

use crate::backend::letters::{PROGRESS, WENT_ON};
use crate::error::committed::CommittedClaim;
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
    /// The claims that handlers committed before they failed. Such a claim does not show that its handler is done.
    committed_claims: Vec<CommittedClaim>,
}

impl Progress {
    /// Splits the column `headers` of a dead letter into the message's headers and the progress.
    pub(crate) fn decode(stored: &[u8]) -> (Headers, Self) {
        let (headers, rest) = decode_headers(stored);
        let (mut done, rest) = decode_headers(rest.strip_prefix(PROGRESS.as_bytes()).unwrap_or(rest));
        let revision = done.first().filter(|(name, _)| name.is_empty());
        let passed_in = revision.and_then(|(_, revision)| str::from_utf8(revision).ok()?.parse().ok());
        let unnamed = done.extract_if(.., |(name, _)| name.is_empty());
        let committed_claims = unnamed.filter_map(|(_, value)| decode_claim(&value)).collect();
        let progress = Self {
            passed_in,
            went_on: rest.starts_with(WENT_ON.as_bytes()),
            done,
            committed_claims,
        };
        (headers, progress)
    }

    pub(crate) fn encode(&self, headers: &[(String, Vec<u8>)]) -> Vec<u8> {
        let mut stored = encode_headers(headers);
        if self.passed_in.is_some() || !self.done.is_empty() || self.has_committed_claims() {
            let passed_in = self
                .passed_in
                .map(|revision| (String::new(), revision.to_string().into_bytes()));
            stored.extend(PROGRESS.as_bytes());
            stored.extend(encode_headers(passed_in.as_slice()));
            stored.extend(encode_headers(&self.done));
            for claim in &self.committed_claims {
                stored.extend(encode_headers(&[(String::new(), encode_claim(claim))]));
            }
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
        let version = action.version.map_or_default(|version| version.to_string());
        let key = format!("{version}:{}", action.key);
        let entry = (action.consumer.to_owned(), key.into_bytes());
        let is_new = !self.done.contains(&entry);
        if is_new {
            self.done.push(entry);
        }
        is_new
    }

    pub(crate) fn has_committed_claims(&self) -> bool {
        !self.committed_claims.is_empty()
    }

    /// Records that handlers have committed these claims and then failed, so that their consumers are not done.
    pub(crate) fn add_committed_claims(&mut self, claims: &[CommittedClaim]) {
        for claim in claims {
            self.done.retain(|(consumer, _)| *consumer != claim.consumer);
            if !self.committed_claims.contains(claim) {
                self.committed_claims.push(claim.clone());
            }
        }
    }

    /// Removes and returns the record that this consumer's handler has committed its claim for this key, or for a batch.
    pub(crate) fn take_committed_claim(&mut self, consumer: &str, key: &str) -> Option<CommittedClaim> {
        let is_wanted =
            |claim: &CommittedClaim| claim.consumer == consumer && claim.key.as_ref().is_none_or(|own| own == key);
        let index = self.committed_claims.iter().position(is_wanted)?;
        Some(self.committed_claims.remove(index))
    }
}

/// Encodes a claim like one header: its key, or nothing for a batch, under its consumer's name.
fn encode_claim(claim: &CommittedClaim) -> Vec<u8> {
    let key = claim.key.clone().unwrap_or_default();
    encode_headers(&[(claim.consumer.clone(), key.into_bytes())])
}

fn decode_claim(stored: &[u8]) -> Option<CommittedClaim> {
    let (consumer, key) = decode_headers(stored).0.pop()?;
    let key = String::from_utf8(key).ok().filter(|key| !key.is_empty());
    Some(CommittedClaim { consumer, key })
}

/// The headers of a dead-lettered message. Each name and each value is stored after its length, as in `6:tenant4:acme`.
pub(crate) type Headers = Vec<(String, Vec<u8>)>;

pub(crate) fn encode_headers(headers: &[(String, Vec<u8>)]) -> Vec<u8> {
    let mut encoded = Vec::new();
    for part in headers.iter().flat_map(|(name, value)| [name.as_bytes(), value]) {
        let _ = write!(encoded, "{}:", part.len());
        encoded.extend_from_slice(part);
    }
    encoded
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

    #[test]
    fn committed_claims_are_stored_under_empty_names_and_are_not_taken_for_a_revision() {
        let stored = b"!idem0:13:7:billing2:m10:9:5:mails0:";
        let (_, mut progress) = Progress::decode(stored);
        assert_eq!((progress.passed_in, progress.encode(&[])), (None, stored.to_vec()));
        assert_eq!(progress.take_committed_claim("billing", "m2"), None);
        assert!(progress.take_committed_claim("billing", "m1").is_some());
        assert!(progress.take_committed_claim("mails", "m2").is_some());
        assert_eq!(progress, Progress::default());
    }
}
