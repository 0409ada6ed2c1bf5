//! The limits on a consumer's name.

/// The maximum length of a consumer's name, in bytes. Together with [`MAX_KEY_BYTES`](crate::message::MAX_KEY_BYTES) it
/// fits into an index entry of every database (the limit is 2704 bytes in PostgreSQL, 3072 in InnoDB).
pub const MAX_CONSUMER_BYTES: usize = 255;

/// Why a string cannot be the name of a consumer.
///
/// The attribute reports these at compile time; [`claim`](crate::claim) and [`once`](crate::once) return them before
/// they take a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidConsumer {
    /// The name is empty.
    #[error("the consumer's name is empty; name the handler's once-only scope, for example \"billing\"")]
    Empty,
    /// The name is longer than [`MAX_CONSUMER_BYTES`].
    #[error("the consumer's name is {bytes} bytes long, over the limit of {MAX_CONSUMER_BYTES}; choose a shorter one")]
    TooLong {
        /// The name's length in bytes.
        bytes: usize,
    },
    /// The name contains whitespace or a control character, which is easily written differently in two places.
    #[error(
        "the consumer's name holds {found:?}; use letters, digits and punctuation, without whitespace or control characters, for example \"billing\" or \"orders.email\""
    )]
    Character {
        /// The character.
        found: char,
    },
}

/// Checks that a consumer's name is not empty, not too long, and free of whitespace and control characters.
pub(crate) fn check(consumer: &str) -> Result<(), InvalidConsumer> {
    if consumer.is_empty() {
        return Err(InvalidConsumer::Empty);
    }
    if consumer.len() > MAX_CONSUMER_BYTES {
        return Err(InvalidConsumer::TooLong { bytes: consumer.len() });
    }
    match consumer.chars().find(|c| c.is_whitespace() || c.is_control()) {
        Some(found) => Err(InvalidConsumer::Character { found }),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_that_are_empty_too_long_or_contain_whitespace_are_rejected() {
        assert_eq!(check("billing"), Ok(()));
        assert_eq!(check("rechnungen/größe"), Ok(()));
        assert_eq!(check(&"x".repeat(MAX_CONSUMER_BYTES)), Ok(()));
        assert_eq!(check(""), Err(InvalidConsumer::Empty));
        assert_eq!(
            check(&"x".repeat(MAX_CONSUMER_BYTES + 1)),
            Err(InvalidConsumer::TooLong { bytes: 256 })
        );
        for found in [' ', '\n', '\0', '\u{a0}'] {
            assert_eq!(check(&format!("a{found}b")), Err(InvalidConsumer::Character { found }));
        }
    }
}
