//! The two tables of claims: the plain one, and PostgreSQL's table by days.

use std::time::SystemTime;

use crate::database::dialect::Dialect;
use crate::database::rows::{Call, Inserted, NoDay, Place, Row, Stored};
use crate::database::which::Kind;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::missing_day::MissingDay;
use crate::fault::{self, Fault};
use crate::message::fingerprint::Digest;
use crate::message::time::Time as _;
use crate::message::time::day::Day;
use crate::message::time::invalid::InvalidTime;

/// The place of a key in the plain table.
pub(crate) fn plain(key: &str) -> Place<'_> {
    Place { day: None, key }
}

pub(crate) fn row<'a>(place: Place<'a>, fingerprint: Option<&'a Digest>) -> Row<'a> {
    Row {
        place,
        fingerprint: fingerprint.map(|digest| &digest.bytes),
    }
}

/// Claims in one of the tables, and returns whether each claim is new.
pub(crate) async fn insert<DB: Dialect>(
    conn: &mut DB::Connection,
    anchor: &mut DB::Anchor,
    call: Call<'_>,
    rows: &[Row<'_>],
) -> Result<Vec<bool>, Error> {
    let day = rows.first().and_then(|row| row.place.day);
    if day.is_some() && DB::KIND != Kind::Postgres {
        return Err(Error::at_claim(no_days()));
    }
    match DB::insert_many(conn, call, anchor, rows).await {
        Ok(Inserted::New(are_new)) => Ok(are_new),
        Ok(Inserted::NoDay(missing)) => Err(refusal(missing, SystemTime::now().day().ok())),
        Err(error) => Err(match (fault::of(&error), day) {
            // The partition was dropped just now.
            (Fault::NoDay, Some(day)) => no_day(day, MissingDay::NotMade),
            _ => Error::at_claim(error),
        }),
    }
}

/// The claims in these places of one of the tables.
pub(crate) async fn read<DB: Dialect>(
    conn: &mut DB::Connection,
    call: Call<'_>,
    places: &[Place<'_>],
) -> Result<Vec<Stored>, Error> {
    if places.is_empty() {
        return Ok(Vec::new());
    }
    let stored = DB::read(conn, call, places).await;
    stored.map_err(Error::at_claim)
}

/// A claim without a fingerprint, made before the handler had one, matches any content.
pub(crate) fn compare(claim: &Stored, fingerprint: Option<&Digest>) -> Result<(), Error> {
    match (&claim.fingerprint, fingerprint) {
        (Some(stored), Some(fingerprint)) => Error::unless_same(fingerprint.compare(stored)),
        _ => Ok(()),
    }
}

fn no_days() -> sqlx::Error {
    sqlx::Error::Configuration(
        "`time` needs PostgreSQL, which partitions claims by day; leave it out for other databases".into(),
    )
}

/// Partitions are created in the order of their days, each only once. So a missing day up to the last one created was
/// removed, along with its claims.
///
/// The database's clock decides which days are in the future, since this machine's clock may be wrong. But the producer
/// is only blamed if neither clock agrees with it. Clocks may differ by some hours, and days begin earlier in the east.
fn refusal(missing: NoDay, here: Option<Day>) -> Error {
    let NoDay {
        day,
        today,
        oldest,
        next,
        last_made,
    } = missing;
    let was_made = last_made.is_some_and(|last| day <= last);
    let (Some(day), Some(today)) = (Day::of_number(day), Day::of_number(today)) else {
        return InvalidTime::OutOfRange.into();
    };
    // If all partitions are in the future, the database's clock was ahead when it dropped the others; if there are
    // none, someone has dropped them.
    let is_row_ahead = oldest.is_none_or(|oldest| oldest > today.number());
    if was_made {
        let next = next.and_then(Day::of_number).unwrap_or(today);
        return if day < today && !is_row_ahead {
            Error::Expired { day, oldest: next }
        } else {
            no_day(day, MissingDay::Removed)
        };
    }
    if day.number() <= today.number() + 1 {
        return no_day(day, MissingDay::NotMade);
    }
    if here.is_some_and(|here| day.number() <= here.number() + 1) {
        return no_day(day, MissingDay::ClocksDiffer { today });
    }
    Error::TooFarAhead { day, today }
}

fn no_day(day: Day, why: MissingDay) -> Error {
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
    fn every_missing_day_has_its_reason() {
        let of = |day: i32, today: i32, here: i32| {
            let there = |known: &i32| *known != 105;
            let missing = NoDay {
                day,
                today,
                oldest: Some(100),
                next: (100..=120).filter(there).find(|known| *known > day),
                last_made: Some(120),
            };
            match refusal(missing, Day::of_number(here)) {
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
        // After the database's clock had been ahead for a while, and days were dropped.
        assert_eq!(of(90, 90, 90), "Removed");
        assert_eq!(of(121, 113, 113), "too far ahead");
        assert_eq!(of(121, 120, 113), "NotMade");
        assert_eq!(of(125, 130, 130), "NotMade");
        // The database's clock is behind.
        assert!(of(121, 113, 120).starts_with("ClocksDiffer"));
    }
}
