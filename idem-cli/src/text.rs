//! Formats values for people.

mod table;

use std::time::{Duration, SystemTime};

use chrono::DateTime;
use idem::internal::duration::approximate;
use indicatif::HumanCount;

use crate::terminal;
pub(crate) use crate::terminal::shown;
pub(crate) use table::{Align, Table};

/// Formats a number with commas: `1,234,567`.
pub(crate) fn number(number: impl TryInto<u64>) -> String {
    HumanCount(number.try_into().unwrap_or_default()).to_string()
}

/// Formats a number with its noun: `1 claim`, `2 claims`.
pub(crate) fn count(n: u64, one: &str, many: &str) -> String {
    format!("{} {}", number(n), if n == 1 { one } else { many })
}

/// Shortens an escaped key for a table on a terminal, so that one long key does not push the other columns off it.
pub(crate) fn key(key: String) -> String {
    /// Enough for a UUID with a prefix.
    const WIDTH: usize = 48;
    match terminal::columns(&std::io::stdout()) {
        Some(_) => terminal::clip(&key, WIDTH),
        None => key,
    }
}

/// Formats an age in seconds, which is negative if a clock is wrong.
pub(crate) fn age(seconds: i64) -> String {
    match u64::try_from(seconds) {
        Ok(seconds) => approximate(Duration::from_secs(seconds)),
        Err(_) => "in the future".to_owned(),
    }
}

/// Formats a time from the database (RFC 3339, UTC) to the second.
pub(crate) fn time(time: &str) -> String {
    let seconds = time.get(..19).unwrap_or(time);
    format!("{} UTC", seconds.replacen('T', " ", 1))
}

/// Formats a time as `2026-11-30T09:00:01.123Z`.
pub(crate) fn rfc3339(time: SystemTime) -> String {
    let since = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let second = DateTime::from_timestamp(since.as_secs().cast_signed(), 0).unwrap_or_default();
    format!(
        "{}T{}.{:03}Z",
        second.date_naive(),
        second.time(),
        since.subsec_millis()
    )
}

/// Lists names in a sentence, eight at most.
pub(crate) fn list(names: &[String]) -> String {
    const FEW: usize = 8;
    let mut shown: Vec<String> = names
        .iter()
        .take(FEW)
        .map(|name| format!("`{}`", self::shown(name)))
        .collect();
    if names.len() > FEW {
        shown.push(format!("and {} more", names.len() - FEW));
    }
    shown.join(", ")
}

/// Returns the known name that is most similar to a misspelled one, if any is close enough.
pub(crate) fn nearest<'n>(wrong: &str, names: &'n [String]) -> Option<&'n String> {
    let distance = |name: &str| strsim::damerau_levenshtein(&wrong.to_lowercase(), &name.to_lowercase());
    names
        .iter()
        .min_by_key(|name| distance(name))
        .filter(|name| distance(name) <= wrong.chars().count().div_ceil(3))
}

/// Returns a key as it was probably meant, if it has what a file or a copy easily adds: a byte order mark, a line's end, or space.
pub(crate) fn without_stray_characters(key: &str) -> Option<&str> {
    let meant = key.trim_matches(|c: char| c.is_whitespace() || c == '\u{feff}');
    (meant != key).then_some(meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_printed_with_commas_and_ages_in_their_two_largest_units() {
        assert_eq!(number(0_u64), "0");
        assert_eq!(number(999_u64), "999");
        assert_eq!(number(1_000_u64), "1,000");
        assert_eq!(number(12_345_678_u64), "12,345,678");
        assert_eq!(age(0), "0s");
        assert_eq!(age(59), "59s");
        assert_eq!(age(3_600), "1h");
        assert_eq!(age(90_061), "1d1h");
        assert_eq!(age(86_401), "1d");
        assert_eq!(age(-5), "in the future");
        assert_eq!(time("2026-11-30T09:00:01.123456Z"), "2026-11-30 09:00:01 UTC");
    }

    #[test]
    fn text_from_the_database_cannot_move_the_cursor() {
        assert_eq!(shown("a\u{1b}[2Jb\n|á"), "a\\u{1b}[2Jb\\n|á");
    }

    #[test]
    fn a_misspelled_name_is_matched_to_the_nearest_known_one() {
        let names = ["billing".to_owned(), "email".to_owned()];
        assert_eq!(nearest("biling", &names), Some(&names[0]));
        assert_eq!(nearest("Email", &names), Some(&names[1]));
        let mail = ["mail".to_owned()];
        assert_eq!(nearest("mial", &mail), Some(&mail[0]));
        assert_eq!(nearest("projection", &names), None);
    }
}
