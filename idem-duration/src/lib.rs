//! Durations as the attribute and the command line write them: `500ms`, `5s`, `1m30s`, `7d`.

use std::error::Error;
use std::fmt;
use std::time::Duration;

/// The units and their lengths in milliseconds, from large to small.
const UNITS: [(&str, u64); 5] = [
    ("d", DAY),
    ("h", 60 * 60 * 1000),
    ("m", 60 * 1000),
    ("s", 1000),
    ("ms", 1),
];

const DAY: u64 = 24 * 60 * 60 * 1000;

/// Reads a duration: whole numbers with units, from large to small. The longest one is `u64::MAX` milliseconds.
///
/// # Errors
///
/// Fails for any other text, even if its meaning can be guessed. [`InvalidDuration::meant`] returns that guess.
pub fn parse(text: &str) -> Result<Duration, InvalidDuration> {
    let mut rest = text.trim();
    let mut millis = 0_u64;
    let mut smallest = u64::MAX;
    // The first mistake whose meaning can be guessed. Parsing goes on after it, so that the error can suggest the right
    // spelling.
    let mut wrong = None;
    while !rest.is_empty() {
        let (number, behind) = split(rest, |c| c.is_ascii_digit());
        let (unit, behind) = split(behind.trim_start(), char::is_alphabetic);
        rest = behind.trim_start();
        let length = if unit.is_empty() && rest.is_empty() {
            wrong.get_or_insert_with(|| format!("`{text}` has no unit"));
            Some(1000)
        } else {
            length(unit, &mut wrong)
        };
        if number.is_empty() {
            return Err(InvalidDuration {
                what: malformed(text),
                meant: None,
            });
        }
        let Some(length) = length else {
            let what = if unit.is_empty() {
                malformed(text)
            } else {
                unknown(unit)
            };
            return Err(InvalidDuration { what, meant: None });
        };
        if length >= smallest {
            wrong.get_or_insert_with(|| format!("the units of `{text}` do not go from large to small"));
        }
        smallest = length;
        let number: u64 = number.parse().unwrap_or(u64::MAX);
        millis = millis.saturating_add(number.saturating_mul(length));
    }
    if text.is_empty() || text.contains(char::is_whitespace) {
        wrong.get_or_insert_with(|| format!("`{text}` is not a duration without spaces"));
    }
    let duration = Duration::from_millis(millis);
    match wrong {
        Some(what) => Err(InvalidDuration {
            what,
            meant: if millis > 0 { Some(write(duration)) } else { None },
        }),
        None => Ok(duration),
    }
}

/// Writes a duration as [`parse`] reads it, rounded down to a millisecond.
#[must_use]
pub fn write(duration: Duration) -> String {
    let mut rest = u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    if rest == 0 {
        return "0s".to_owned();
    }
    let mut parts = Vec::new();
    for (unit, length) in UNITS {
        if rest >= length {
            parts.push(format!("{}{unit}", rest / length));
            rest %= length;
        }
    }
    parts.concat()
}

/// Writes a measured duration for people, in whole seconds and at most two adjacent units: `3d4h`, `5m12s`.
#[must_use]
pub fn approximate(duration: Duration) -> String {
    let step = match duration.as_secs() {
        0..3600 => 1,
        3600..86_400 => 60,
        _ => 3600,
    };
    write(Duration::from_secs(duration.as_secs() / step * step))
}

/// Why a text is not a duration. Its message only says what is wrong, because what to write instead depends on the
/// caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct InvalidDuration {
    what: String,
    meant: Option<String>,
}

impl InvalidDuration {
    /// Returns the duration that was most likely meant, correctly spelled, if it can be guessed.
    #[must_use]
    pub fn meant(&self) -> Option<&str> {
        self.meant.as_deref()
    }

    /// Builds the full error message for an argument of the attribute. It suggests the duration that was meant, or else
    /// `example`.
    #[must_use]
    pub fn advise(&self, argument: &str, example: &str) -> String {
        let meant = self.meant().unwrap_or(example);
        format!("{self}; write `{argument} = \"{meant}\"`")
    }
}

impl fmt::Display for InvalidDuration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.what)
    }
}

impl Error for InvalidDuration {}

/// Returns a unit's length in milliseconds, or `None` if it is unknown. It also understands invalid units such as
/// `days` or `w`, but records them as a mistake in `wrong`.
fn length(unit: &str, wrong: &mut Option<String>) -> Option<u64> {
    let (name, length) = match unit.to_lowercase().as_str() {
        "y" | "yr" | "yrs" | "year" | "years" => ("", 365 * DAY),
        "mo" | "mon" | "month" | "months" => ("", 30 * DAY),
        "w" | "wk" | "wks" | "week" | "weeks" => ("", 7 * DAY),
        "d" | "day" | "days" => UNITS[0],
        "h" | "hr" | "hrs" | "hour" | "hours" => UNITS[1],
        "m" | "min" | "mins" | "minute" | "minutes" => UNITS[2],
        "s" | "sec" | "secs" | "second" | "seconds" => UNITS[3],
        "ms" | "msec" | "msecs" | "millis" | "millisecond" | "milliseconds" => UNITS[4],
        _ => return None,
    };
    if unit != name {
        wrong.get_or_insert_with(|| unknown(unit));
    }
    Some(length)
}

fn malformed(text: &str) -> String {
    format!("`{text}` is not a duration: use whole numbers with units, as in `500ms`, `5s` or `1m30s`")
}

fn unknown(unit: &str) -> String {
    format!("there is no unit `{unit}`: a time is in `ms`, `s`, `m`, `h` or `d`")
}

/// Splits the text before the first character that does not satisfy `belongs`.
fn split(text: &str, belongs: impl Fn(char) -> bool) -> (&str, &str) {
    let end = text.find(|c| !belongs(c)).unwrap_or(text.len());
    text.split_at(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn valid_durations_are_parsed() {
        for (text, millis) in [
            ("500ms", 500),
            ("5s", 5_000),
            ("2m", 120_000),
            ("1h", 3_600_000),
            ("7d", 604_800_000),
            ("1m30s", 90_000),
            ("1d2h3m4s5ms", 93_784_005),
            ("0s", 0),
            ("99999999999999999999999h", u64::MAX),
        ] {
            assert_eq!(parse(text), Ok(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn written_durations_parse_back_to_the_same_value() {
        for (millis, text) in [
            (0, "0s"),
            (1, "1ms"),
            (90_000, "1m30s"),
            (36 * 60 * 60 * 1000, "1d12h"),
            (365 * DAY, "365d"),
            (93_784_005, "1d2h3m4s5ms"),
        ] {
            let duration = Duration::from_millis(millis);
            assert_eq!(write(duration), text);
            assert_eq!(parse(text), Ok(duration));
        }
        assert_eq!(parse(&write(Duration::MAX)), Ok(Duration::from_millis(u64::MAX)));
        assert_eq!(write(Duration::from_micros(1_999)), "1ms");
    }

    #[test]
    fn a_measured_duration_is_written_in_its_two_largest_units() {
        for (millis, text) in [
            (999, "0s"),
            (59_999, "59s"),
            (312_000, "5m12s"),
            (3_659_000, "1h"),
            (90_061_000, "1d1h"),
        ] {
            assert_eq!(approximate(Duration::from_millis(millis)), text);
        }
    }

    #[test]
    fn errors_suggest_the_duration_that_was_probably_meant() {
        for (text, fault, meant) in [
            ("5", "has no unit", "5s"),
            ("1m30", "has no unit", "1m30s"),
            ("5 sec", "there is no unit `sec`", "5s"),
            ("2minutes", "there is no unit `minutes`", "2m"),
            ("7 days", "there is no unit `days`", "7d"),
            ("2w", "there is no unit `w`", "14d"),
            ("3 months", "there is no unit `months`", "90d"),
            ("1y6h", "there is no unit `y`", "365d6h"),
            ("5parsec", "there is no unit `parsec`", "1s"),
            ("5 s", "without spaces", "5s"),
            ("1.5s", "whole numbers with units", "1s"),
            ("30s1m", "do not go from large to small", "1m30s"),
            ("1s1s", "do not go from large to small", "2s"),
            ("", "is not a duration", "1s"),
        ] {
            let parsed = parse(text);
            let message = parsed.map_err(|fault| fault.advise("wait", "1s"));
            let message = message.err().unwrap_or_default();
            assert!(message.contains(fault), "{message}");
            assert!(message.ends_with(&format!("; write `wait = \"{meant}\"`")), "{message}");
        }
    }

    #[test]
    fn malformed_durations_are_rejected() {
        for text in ["s", "-5s", "5s-", "5s,", "٣s", "5µs", "5 5s", "\0", "1e3s"] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
