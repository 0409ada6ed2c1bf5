//! Parses durations and points in time.

use std::time::Duration;

use chrono::DateTime;

/// Parses a duration in the library's notation, such as `1m30s`.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    idem::internal::duration::parse(text).map_err(|error| match error.meant() {
        Some(meant) => format!("{error}; write `{meant}`"),
        None => format!("{error}; write `5s`, `90m` or `4d`"),
    })
}

/// Like [`duration`], but refuses zero.
pub(super) fn some_duration(text: &str) -> Result<Duration, String> {
    match duration(text)? {
        Duration::ZERO => Err("the time must be longer than zero; write `5s`".to_owned()),
        time => Ok(time),
    }
}

/// A point in time, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Moment {
    Ago(i64),
    Since1970(i64),
}

impl Moment {
    pub(crate) fn ago(age: Duration) -> Self {
        Self::Ago(age.as_millis().try_into().unwrap_or(i64::MAX))
    }
}

/// Parses an age, `now`, a day, or a time. A time is in UTC unless it has an offset.
pub(super) fn moment(text: &str) -> Result<Moment, String> {
    if text == "now" {
        return Ok(Moment::Ago(0));
    }
    if let Ok(age) = idem::internal::duration::parse(text) {
        return Ok(Moment::ago(age));
    }
    let text = text.trim_end_matches(" UTC");
    // psql leaves out the minutes of an offset.
    ["", ":00", "Z", ":00Z", "T00:00:00Z"]
        .iter()
        .find_map(|rest| DateTime::parse_from_rfc3339(&format!("{text}{rest}")).ok())
        .map(|time| Moment::Since1970(time.timestamp_millis()))
        .ok_or_else(|| {
            "write an age such as `2h` or `3d`, or a time in UTC: `2026-11-30`, `2026-11-30T09:15`".to_owned()
        })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_printed_time_format_is_accepted_as_an_argument() {
        for text in [
            "1970-01-02",
            "1970-01-02T00:00",
            "1970-01-02 00:00:00 UTC",
            "1970-01-02T00:00:00.000Z",
            "1970-01-02T02:00:00+02:00",
        ] {
            assert_eq!(moment(text), Ok(Moment::Since1970(86_400_000)), "{text}");
        }
        assert_eq!(moment("2m"), Ok(Moment::Ago(120_000)));
        assert!(moment("2026-02-30").is_err());
    }

    #[test]
    fn the_times_that_psql_prints_are_accepted_and_so_is_now() {
        for (text, milliseconds) in [
            ("1970-01-02 01:00:00+01", 86_400_000),
            ("1970-01-01 19:00:00.25-05", 86_400_250),
            ("1970-01-02 05:30:00.000123+05:30", 86_400_000),
        ] {
            assert_eq!(moment(text), Ok(Moment::Since1970(milliseconds)), "{text}");
        }
        assert_eq!(moment("now"), Ok(Moment::Ago(0)));
    }
}
