//! Explains why a message cannot be claimed in the table by days.

use crate::backend::claims::NoDay;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::missing_day::MissingDay;
use crate::message::time::day::{Day, InvalidTime};

pub(super) fn no_days() -> sqlx::Error {
    sqlx::Error::Configuration(
        "`time` needs PostgreSQL, which partitions claims by day; leave it out for other databases".into(),
    )
}

/// Returns the error that explains why a message's day has no partition. `here` is today by this machine's clock.
///
/// Partitions are created in the order of their days, each only once. So a missing day up to the last one created was
/// removed, along with its claims.
///
/// The database's clock decides which days are in the future, since this machine's clock may be wrong. But the
/// message's time is only reported as too far ahead if it is in the future by both clocks. One day ahead is tolerated,
/// because clocks may differ by some hours, and days begin earlier in the east.
pub(super) fn why_no_day(missing: NoDay, here: Option<Day>) -> Error {
    let NoDay {
        day,
        today,
        oldest,
        next,
        last_made,
    } = missing;
    let was_made = last_made.is_some_and(|last| day <= last);
    let (Some(day), Some(today)) = (Day::from_number(day), Day::from_number(today)) else {
        return InvalidTime::OutOfRange.into();
    };
    // Report a day as expired only if a partition exists for today or earlier. Otherwise its partition did not expire
    // normally: if all partitions are in the future, the database's clock was ahead when the others were dropped, and
    // if there are none, someone dropped them.
    let lacks_current_partitions = oldest.is_none_or(|oldest| oldest > today.number());
    if was_made {
        let next = next.and_then(Day::from_number).unwrap_or(today);
        return if day < today && !lacks_current_partitions {
            Error::Expired { day, oldest: next }
        } else {
            no_day(day, MissingDay::Removed)
        };
    }

    // The day was never created. If it is tomorrow at the latest, it should have been.
    if day.number() <= today.number() + 1 {
        return no_day(day, MissingDay::NotMade);
    }

    // The day is further ahead by the database's clock, but not by this machine's.
    if here.is_some_and(|here| day.number() <= here.number() + 1) {
        return no_day(day, MissingDay::ClocksDiffer { today });
    }
    Error::TooFarAhead { day, today }
}

pub(super) fn no_day(day: Day, why: MissingDay) -> Error {
    Error::NoDay {
        day,
        why,
        cause: Cause::no_day(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Partitions exist for the days from 100 to 120 except 105, and today is 113.
    #[test]
    fn the_error_for_a_day_without_a_partition_says_why_the_partition_is_missing() {
        let of = |day: i32, today: i32, here: i32| {
            let there = |known: &i32| *known != 105;
            let missing = NoDay {
                day,
                today,
                oldest: Some(100),
                next: (100..=120).filter(there).find(|known| *known > day),
                last_made: Some(120),
            };
            match why_no_day(missing, Day::from_number(here)) {
                Error::Expired { oldest, .. } => format!("kept from {}", oldest.number()),
                Error::TooFarAhead { .. } => "too far ahead".to_owned(),
                Error::NoDay { why, .. } => format!("{why:?}"),
                other => other.to_string(),
            }
        };
        assert_eq!(of(99, 113, 113), "kept from 100");
        assert_eq!(of(105, 113, 113), "kept from 106");
        assert_eq!(of(105, 105, 105), "Removed");
        assert_eq!(of(105, 104, 104), "Removed");
        // Every remaining partition is in the future: the database's clock was ahead for a while, and the pruner
        // dropped the current days.
        assert_eq!(of(90, 90, 90), "Removed");
        assert_eq!(of(121, 113, 113), "too far ahead");
        assert_eq!(of(121, 120, 113), "NotMade");
        assert_eq!(of(125, 130, 130), "NotMade");
        // The database's clock is behind.
        assert!(of(121, 113, 120).starts_with("ClocksDiffer"));
    }
}
