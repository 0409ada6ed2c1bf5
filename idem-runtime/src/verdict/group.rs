//! Sorts errors into groups by their text, so that operators see a repeated error as one line.

use std::error::Error;

use crate::error::advice;
use crate::error::chain::links;
use crate::error::mark::Mark;
use crate::verdict::unrouted::Unrouted;

const MAX_ERROR_BYTES: usize = 8192;
const MAX_PATTERN_BYTES: usize = 300;

/// What follows an error whose message holds up another handler, before that handler's name.
pub(crate) const HOLDS_UP: &str = "; it holds up `";

/// What follows the error of an uncertain effect, before the error of its call.
pub(crate) const LAST_ERROR: &str = "; the effect's last error: ";

/// The error's text, followed by those of its sources that it does not already contain.
pub fn describe(error: &(dyn Error + 'static)) -> String {
    let mut text = error.to_string();
    for source in links(error).skip(1).filter(|link| !link.is::<Mark>()) {
        let source = source.to_string();
        if !text.contains(&source) {
            text = format!("{text}: {source}");
        }
    }

    // One of the library's errors travels inside `sqlx::Error` as one of these, whose own words would mislead.
    if let Some(own) = crate::error::Error::find_certain(error).map(ToString::to_string) {
        for variant in [sqlx::Error::Configuration, sqlx::Error::Encode] {
            text = text.replace(&variant(own.as_str().into()).to_string(), &own);
        }
    }
    text
}

/// Like [`describe`], for a handler's error. Adds advice if the handler is evidently at fault.
pub fn describe_failure(error: &(dyn Error + 'static)) -> String {
    let text = describe(error);
    match advice::for_letter(error, &text) {
        Some(advice) => format!("{text}; {advice}"),
        None => text,
    }
}

/// Shortens an error's text to the length that a dead letter stores.
pub(crate) fn stored(error: &str) -> String {
    shortened(error, MAX_ERROR_BYTES)
}

/// The text with `?` for what usually differs between messages: quoted values, and words with a digit or an `@`.
/// An HTTP status stays, since 402 and 503 call for different remedies.
pub(crate) fn pattern(error: &str) -> String {
    match Unrouted::read(error) {
        Some(unrouted) => shortened(&unrouted.pattern(), MAX_PATTERN_BYTES),
        None => pattern_keeping(error, is_status),
    }
}

/// Returns the pattern (the error's text with `?` for its variable parts) of a stored error group, given one of its
/// errors. Earlier releases replaced HTTP statuses and types without a route with `?` too, so their groups may mix those.
pub(crate) fn pattern_of(group: &str, error: &str) -> String {
    let earlier = pattern_keeping(error, |_, _| false);
    if hash(&earlier) == group {
        earlier
    } else {
        pattern(error)
    }
}

/// Whether a word is a status from 300 to 599, and the text before it says that it is one.
fn is_status(before: &str, word: &str) -> bool {
    const CUES: [&str; 8] = [
        "http",
        "status",
        "statuscode",
        "code",
        "error",
        "returned",
        "responded",
        "answered",
    ];
    let is_cue = |word: &str| CUES.iter().any(|cue| cue.eq_ignore_ascii_case(word));
    // Look at the word before the number. Skip the version in `HTTP/1.1 503`, and the preposition in
    // `responded with 503`.
    let mut words = before.rsplit(|c: char| !c.is_alphanumeric());
    matches!(
        word.trim_end_matches('.').as_bytes(),
        [b'3'..=b'5', b'0'..=b'9', b'0'..=b'9']
    ) && words.find(|word| word.len() > 1 && *word != "with").is_some_and(is_cue)
}

/// Replaces the variable parts of the text with `?`. A word with a digit stays if `is_kept` returns true for the text
/// before the word and the word itself.
fn pattern_keeping(error: &str, is_kept: fn(&str, &str) -> bool) -> String {
    const NAMES: [&str; 6] = ["column ", "constraint ", "field ", "for key ", "relation ", "table "];
    let is_in_word = |c: char| c.is_alphanumeric() || "-_.@".contains(c);
    // Uncertain effects share a remedy, and so a group, whatever their provider has said.
    let error = error.split_once(LAST_ERROR).map_or(error, |(own, _)| own);
    let mut pattern = String::new();
    let mut rest = error;
    while pattern.len() <= MAX_PATTERN_BYTES
        && let Some(first) = rest.chars().next()
    {
        // Find the next token's length, and whether to replace it with `?`. Quoted text is replaced, unless it names a
        // column, a table or the like. An apostrophe within a word opens no quotation.
        let (length, varies) = if "\"'`".contains(first)
            && !pattern.ends_with(char::is_alphanumeric)
            && let Some(end) = rest[1..].find(first)
        {
            (end + 2, !NAMES.iter().any(|name| pattern.ends_with(name)))
        } else if is_in_word(first) {
            let length = rest.find(|c| !is_in_word(c)).unwrap_or(rest.len());
            let before = &error[..error.len() - rest.len()];
            let word = &rest[..length];
            let is_value = word.contains(|c: char| c.is_numeric() || c == '@') && !is_kept(before, word);
            (length, is_value)
        } else {
            (first.len_utf8(), false)
        };
        pattern.push_str(if varies { "?" } else { &rest[..length] });
        rest = &rest[length..];
    }
    shortened(&pattern, MAX_PATTERN_BYTES)
}

/// The id of an error's group.
pub(crate) fn id(error: &str) -> String {
    hash(&pattern(&stored(without_advice(error))))
}

/// Removes what idem has appended to a handler's error. That depends on the circumstances and on the release, so it must
/// not put the error into another group.
fn without_advice(error: &str) -> &str {
    let error = error.split_once(HOLDS_UP).map_or(error, |(own, _)| own);
    let without = |advice| error.strip_suffix(advice)?.strip_suffix("; ");
    advice::ALL.into_iter().find_map(without).map_or(error, without_advice)
}

/// Hashes an error's pattern into its group's id. The id is stored, so this uses FNV-1a and not the standard hasher,
/// which may change: <http://www.isthe.com/chongo/tech/comp/fnv/>
fn hash(pattern: &str) -> String {
    let step = |hash: u64, byte| (hash ^ u64::from(byte)).wrapping_mul(0x100_0000_01b3);
    let hash = pattern.bytes().fold(0xcbf2_9ce4_8422_2325, step);
    format!("{:010x}", (hash ^ hash >> 40) & 0xff_ffff_ffff)
}

fn shortened(text: &str, bytes: usize) -> String {
    if text.len() <= bytes {
        return text.to_owned();
    }
    format!("{}…", &text[..text.floor_char_boundary(bytes - '…'.len_utf8())])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_librarys_error_inside_sqlxs_is_described_without_sqlxs_words() {
        #[derive(Debug, thiserror::Error)]
        #[error("billing failed: {0}")]
        struct Own(#[from] sqlx::Error);

        let error = || crate::error::Error::Combination("no such thing");
        let wrapped = sqlx::Error::from(error());
        assert_eq!(describe(&wrapped), error().to_string());
        assert_eq!(describe(&Own(wrapped)), format!("billing failed: {}", error()));
    }

    #[test]
    fn what_idem_appends_to_an_error_does_not_change_its_group() {
        for appended in [
            format!("{HOLDS_UP}mails`, which waits"),
            format!("; {}", advice::NO_CAUSE),
        ] {
            assert_eq!(id(&format!("no customer{appended}")), id("no customer"));
        }
    }

    #[test]
    fn a_mismatch_names_unordered_sets_and_stays_in_the_group_of_its_stored_letters() {
        let stored = "a message with the same key (or business key) but different content was already processed, so this \
            one is not a redelivery of it; the producer has used a key twice: send the message to the dead letters";
        let text = crate::Error::Mismatch.to_string();
        assert!(text.contains("`HashSet`"), "{text}");
        assert_eq!(id(&text), id(stored));
    }

    #[test]
    fn the_pattern_of_an_error_hides_its_values_but_keeps_names_and_http_statuses() {
        for (error, expected) in [
            ("no account 17 for ann@example.org", "no account ? for ?"),
            ("order 0193b6a2-beef-7000 isn't Ann's", "order ? isn't Ann's"),
            ("unknown currency \"€uro\"", "unknown currency ?"),
            ("Duplicate entry 'x' for key 'sku2'", "Duplicate entry ? for key 'sku2'"),
            ("missing field `id` at line 1", "missing field `id` at line ?"),
            ("HTTP/1.1 503 for order 402", "HTTP/? 503 for order ?"),
            (
                "HTTP status client error (402 Payment Required)",
                "HTTP status client error (402 Payment Required)",
            ),
            (
                "{\"status_code\":401} responded with 429.",
                "{?:401} responded with 429.",
            ),
            ("barcode 412, status 5030, error 17", "barcode ?, status ?, error ?"),
            ("an open \"quote", "an open \"quote"),
        ] {
            assert_eq!(pattern(error), expected);
        }
        assert_eq!(id("no account 17"), id("no account 4"));
        assert_ne!(id("no account a"), id("no account b"));
        assert_ne!(id("HTTP 503"), id("HTTP 402"));
        assert_eq!(pattern_of(&id("HTTP 503"), "HTTP 503"), "HTTP 503");
        // Earlier releases replaced every HTTP status with `?`. A group with their id must still show that pattern.
        assert_eq!(pattern_of(&id("HTTP 1"), "HTTP 503"), "HTTP ?");
        let long = "é".repeat(MAX_ERROR_BYTES);
        assert_eq!(id(&long), id(&stored(&long)));
    }
}
