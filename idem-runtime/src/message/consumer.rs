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
pub(crate) const fn check(consumer: &str) -> Result<(), InvalidConsumer> {
    if consumer.is_empty() {
        return Err(InvalidConsumer::Empty);
    }
    if consumer.len() > MAX_CONSUMER_BYTES {
        return Err(InvalidConsumer::TooLong { bytes: consumer.len() });
    }

    let mut rest = consumer.as_bytes();
    while let Some((found, after)) = split_first_char(rest) {
        if found.is_whitespace() || found.is_control() {
            return Err(InvalidConsumer::Character { found });
        }
        rest = after;
    }
    Ok(())
}

/// Decodes the first character of valid UTF-8, since `str::chars` cannot be used in a constant.
const fn split_first_char(text: &[u8]) -> Option<(char, &[u8])> {
    let Some((&first, mut rest)) = text.split_first() else {
        return None;
    };
    if first.is_ascii() {
        return Some((first as char, rest));
    }

    // The first byte's leading ones give the length, and each continuation byte adds six bits.
    let mut code = (first & (0x7f >> first.leading_ones())) as u32;
    while let [next @ 0x80..=0xbf, after @ ..] = rest {
        code = code << 6 | (*next & 0x3f) as u32;
        rest = after;
    }
    match char::from_u32(code) {
        Some(found) => Some((found, rest)),
        None => None,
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

    #[test]
    fn every_character_is_decoded() {
        for character in '\0'..=char::MAX {
            let text = format!("{character}é");
            assert_eq!(split_first_char(text.as_bytes()), Some((character, "é".as_bytes())));
        }
    }
}
