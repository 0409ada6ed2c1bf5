//! Formats numbers, times and untrusted text for display.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use chrono::{DateTime, Datelike as _, Timelike as _};
pub(crate) use idem::internal::duration::approximate as duration;

/// Counts stop here, so that no page reads a whole table.
pub const MOST_COUNTED: u32 = 10_000;

/// A number with commas.
pub(crate) fn number(number: u64) -> String {
    match number {
        0..1000 => number.to_string(),
        _ => format!("{},{:03}", self::number(number / 1000), number % 1000),
    }
}

/// A number with its noun, such as `3 events`.
pub(crate) fn count(count: u64, noun: &str) -> String {
    at_least(count, false, noun)
}

/// Like [`count`], with a `+` if there may be more.
pub(crate) fn at_least(count: u64, may_be_more: bool, noun: &str) -> String {
    let plus = if may_be_more { "+" } else { "" };
    let plural = count != 1 || may_be_more;
    format!("{}{plus} {noun}{}", number(count), if plural { "s" } else { "" })
}

/// The duration of a call, such as `2.5 ms` or `40s`.
pub(crate) fn microseconds(microseconds: u64) -> String {
    match microseconds {
        0..10_000 => format!("{}.{} ms", microseconds / 1000, microseconds / 100 % 10),
        10_000..1_000_000 => format!("{} ms", microseconds / 1000),
        1_000_000..10_000_000 => format!("{}.{} s", microseconds / 1_000_000, microseconds / 100_000 % 10),
        _ => duration(Duration::from_micros(microseconds)),
    }
}

/// How long ago, or how far ahead, a time is.
pub(crate) fn relative(time: SystemTime) -> String {
    match time.elapsed() {
        Ok(age) if age.as_secs() > 0 => format!("{} ago", duration(age)),
        Err(ahead) if ahead.duration().as_secs() > 0 => format!("in {}", duration(ahead.duration())),
        _ => "just now".to_owned(),
    }
}

/// A time in UTC, such as `2026-11-30 09:15:00.250`.
pub(crate) fn utc(time: SystemTime) -> String {
    let time = DateTime::from_timestamp_millis(milliseconds(time)).unwrap_or_default();
    let day = format!("{}-{:02}-{:02}", time.year(), time.month(), time.day());
    let hour = time.hour();
    let minute = time.minute();
    let second = time.second();
    format!(
        "{day} {hour:02}:{minute:02}:{second:02}.{:03}",
        time.timestamp_subsec_millis()
    )
}

pub(crate) fn milliseconds(time: SystemTime) -> i64 {
    let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
    since.as_millis().try_into().unwrap_or(i64::MAX)
}

pub(crate) fn from_milliseconds(milliseconds: i64) -> SystemTime {
    let since = Duration::from_millis(milliseconds.max(0).unsigned_abs());
    UNIX_EPOCH.checked_add(since).unwrap_or(UNIX_EPOCH)
}

pub(crate) fn from_rfc3339(time: &str) -> SystemTime {
    from_milliseconds(DateTime::parse_from_rfc3339(time).map_or(0, |time| time.timestamp_millis()))
}

/// Whether a character would be invisible, or would change the direction of the text around it.
pub(crate) fn is_deceptive(character: char) -> bool {
    let is_directional = matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}');
    is_directional || character.is_control() && !matches!(character, '\n' | '\t')
}

/// The text with escapes in place of [deceptive](is_deceptive) characters.
pub(crate) fn visible(text: &str) -> String {
    let mut shown = String::with_capacity(text.len());
    for character in text.chars() {
        if is_deceptive(character) {
            shown.extend(character.escape_default());
        } else {
            shown.push(character);
        }
    }
    shown
}

/// Truncates a text to this many bytes, and appends `…` if it was longer.
pub(crate) fn clipped(text: &str, bytes: usize) -> String {
    let start = &text[..text.floor_char_boundary(bytes)];
    format!("{start}{}", if start.len() < text.len() { "…" } else { "" })
}

/// Lists the first 200 numbers and the last one, for the log.
pub(crate) fn some_of(numbers: &[i64]) -> String {
    let shown: Vec<String> = numbers.iter().take(200).map(i64::to_string).collect();
    let mut text = shown.join(", ");
    if numbers.len() > shown.len()
        && let Some(last) = numbers.last()
    {
        text.push_str(", …, ");
        text.push_str(&last.to_string());
    }
    text
}
