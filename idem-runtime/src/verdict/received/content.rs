//! Lets a service tell apart messages that have one id, by a fingerprint of their content.

use std::error::Error as StdError;

use crate::error::Error;
use crate::error::letter::LetterError;
use crate::message::fingerprint::Digest;
use crate::util::content_hash::ContentHash;
use crate::verdict::received::Received;

#[doc(hidden)]
impl Received {
    /// Gives the message this content as its fingerprint, unless its handler has one or a version. Returns the content's hash, which
    /// goes into keys, and so must never change. Whitespace and the order of keys in JSON make no difference.
    #[must_use]
    pub fn compare_content(&self, content: &[u8]) -> String {
        let hash = ContentHash::default().with_json(content).unwrap_or_else(|| {
            let mut hash = ContentHash::default();
            hash.add("bytes");
            hash.add(content);
            hash
        });
        let hash = hex::encode(&hash.finish()[..16]);
        self.trail().content = Digest::compute(&hash).ok();
        hash
    }

    /// If this is the replay of a corrected dead letter, returns the payload with which that arrived.
    #[must_use]
    pub fn original_payload(&self) -> Option<&[u8]> {
        self.0.original.as_deref().map(Vec::as_slice)
    }

    /// Ends that comparison, and returns whether it has caused this error: the id belongs to another message, or this one's dead letter
    /// has another key.
    #[must_use]
    pub fn has_other_content(&self, error: &(dyn StdError + 'static)) -> bool {
        let mut trail = self.trail();
        let is_other = matches!(
            Error::find(error),
            Some(Error::Mismatch | Error::Letter(LetterError::OtherMessage))
        );
        trail.content.take().is_some() && is_other && !trail.has_failed_body
    }
}
