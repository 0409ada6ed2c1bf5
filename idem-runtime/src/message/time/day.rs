//! Days in UTC, converted to and from dates without a date library.

use std::fmt;
use std::str::FromStr;

const SECONDS_OF_A_DAY: i64 = 24 * 60 * 60;

/// The last supported day, 9999-12-31, in days since 1970-01-01.
const LAST: i32 = 2_932_896;

/// A calendar day in UTC, from 1970-01-01 to 9999-12-31.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Day(
    /// The number of days since 1970-01-01.
    i32,
);

impl Day {
    /// Returns the day of a Unix time, which is given in seconds since 1970-01-01T00:00:00Z.
    ///
    /// # Errors
    ///
    /// [`InvalidTime::OutOfRange`] before 1970 or after 9999.
    pub fn of_unix(seconds: i64) -> Result<Self, InvalidTime> {
        i32::try_from(seconds.div_euclid(SECONDS_OF_A_DAY))
            .ok()
            .and_then(Self::from_number)
            .ok_or(InvalidTime::OutOfRange)
    }

    /// Returns the day that is `days` after 1970-01-01, or `None` if that is out of range.
    pub(crate) fn from_number(days: i32) -> Option<Self> {
        (0..=LAST).contains(&days).then_some(Self(days))
    }

    /// Returns the number of days since 1970-01-01.
    pub(crate) fn number(self) -> i32 {
        self.0
    }

    /// Converts the day to a calendar date. The calculation uses eras of 400 years, and years that begin on the first
    /// of March, so that a leap day is the last day of its year.
    fn civil(self) -> CivilDate {
        let days = self.0 + 719_468;
        let era = days / 146_097;
        let day_of_era = days % 146_097;
        let year_of_era = (day_of_era - day_of_era / 1460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
        let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
        let months_since_march = (5 * day_of_year + 2) / 153;

        let day = day_of_year - (153 * months_since_march + 2) / 5 + 1;
        let month = (months_since_march + 2) % 12 + 1;
        let year = year_of_era + era * 400 + i32::from(month <= 2);
        CivilDate { year, month, day }
    }
}

/// A date in the Gregorian calendar. `month` and `day` count from 1.
struct CivilDate {
    year: i32,
    month: i32,
    day: i32,
}

/// Writes the date, as in `2026-11-30`.
impl fmt::Display for Day {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let CivilDate { year, month, day } = self.civil();
        write!(f, "{year:04}-{month:02}-{day:02}")
    }
}

/// Parses a date such as `2026-11-30`.
impl FromStr for Day {
    type Err = InvalidTime;

    /// Parses a date such as `2026-11-30`, from 1970 to 9999.
    fn from_str(text: &str) -> Result<Self, InvalidTime> {
        let numbers: Vec<i32> = text.split('-').flat_map(str::parse).collect();
        let &[year @ 1970..=9999, month @ 1..=12, day @ 1..=31] = numbers.as_slice() else {
            return Err(InvalidTime::OutOfRange);
        };
        // Years begin in March, so a leap day is the last day of its year.
        let (year, month) = if month > 2 {
            (year, month - 3)
        } else {
            (year - 1, month + 9)
        };

        // Count the days since 0000-03-01. `(153 * month + 2) / 5` is the number of days in the months before this one,
        // and 1970-01-01 is day 719,468.
        let days = 365 * year + year / 4 - year / 100 + year / 400 + (153 * month + 2) / 5 + day - 1;
        let found = Self::from_number(days - 719_468).ok_or(InvalidTime::OutOfRange)?;
        // A date that does not exist, such as the 31st of June, prints differently from its input, and is rejected
        // here.
        if found.to_string() == text {
            Ok(found)
        } else {
            Err(InvalidTime::OutOfRange)
        }
    }
}

/// Why a message has no usable time. Always permanent.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum InvalidTime {
    /// The text or the `Uuid` contains no time.
    #[error(
        "the message's `time` is an id that contains no time; only a UUIDv7 or a ULID does, so use the producer's timestamp instead"
    )]
    NoTime,
    /// The time is before 1970 or after 9999.
    #[error(
        "the message's `time` is before 1970 or after 9999; check its unit, or send the message to the dead letters"
    )]
    OutOfRange,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unix_time_becomes_a_date_whose_text_parses_to_the_same_day() {
        for (seconds, day) in [
            (0, "1970-01-01"),
            (86_399, "1970-01-01"),
            (86_400, "1970-01-02"),
            (951_782_399, "2000-02-28"),
            (951_782_400, "2000-02-29"),
            (951_868_800, "2000-03-01"),
            (1_796_000_000, "2026-11-30"),
            (4_107_542_400, "2100-03-01"),
            (4_107_456_000, "2100-02-28"),
            (253_402_300_799, "9999-12-31"),
        ] {
            assert_eq!(Day::of_unix(seconds).map(|day| day.to_string()), Ok(day.to_owned()));
            assert_eq!(day.parse(), Day::of_unix(seconds));
        }
    }

    #[test]
    fn invalid_or_out_of_range_dates_are_rejected() {
        for text in [
            "2026-02-29",
            "2026-06-31",
            "1969-12-31",
            "10000-01-01",
            "2026-1-01",
            "2026-13-01",
            "2026-01",
            "today",
            "",
        ] {
            assert_eq!(text.parse::<Day>(), Err(InvalidTime::OutOfRange), "{text}");
        }
        for seconds in [-1, i64::MIN, 253_402_300_800, i64::MAX] {
            assert_eq!(Day::of_unix(seconds), Err(InvalidTime::OutOfRange));
        }
    }
}
