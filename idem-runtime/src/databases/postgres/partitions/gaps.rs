//! Finds missing day partitions. The days should be contiguous, from the oldest to some days ahead of today, and none
//! is created twice.

use sqlx::PgConnection;

use crate::databases::postgres::claims::by_day::last_made;
use crate::databases::postgres::partitions::table::{Table, list};
use crate::databases::postgres::query::row;
use crate::message::time::day::Day;

/// The days that should have a partition and do not.
pub(crate) struct Gaps {
    /// Today, by the database's clock.
    pub(crate) today: Day,
    /// Whether the table has no attached partition at all.
    pub(crate) has_none: bool,
    /// Days that existed, and were dropped or detached out of order.
    pub(crate) removed: Vec<Day>,
    /// Days that were never created, up to the day after tomorrow.
    pub(crate) not_made: Vec<Day>,
}

pub(crate) async fn gaps(conn: &mut PgConnection) -> sqlx::Result<Gaps> {
    const LAST_AND_TODAY: &str = concat!(
        "SELECT ",
        last_made!(),
        ", (now() AT TIME ZONE 'UTC')::date - date '1970-01-01'"
    );
    let (last_made, today): (Option<i32>, i32) = row(conn, LAST_AND_TODAY, &[]).await?;
    let days = list(conn).await?;
    find_gaps(&days, today, last_made).ok_or_else(|| sqlx::Error::Decode("the server's clock is out of range".into()))
}

/// Finds the missing days, given the existing tables and the last day ever created. Returns `None` if `today` is out of
/// range.
fn find_gaps(days: &[Table], today: i32, last_made: Option<i32>) -> Option<Gaps> {
    let attached = days.iter().filter(|day| day.public.is_attached);
    let attached: Vec<i32> = attached.map(|day| day.public.day.number()).collect();
    let first = attached.first().copied().unwrap_or(today);
    // A table that an earlier release created does not record the last day created, so assume that it is the day of the
    // newest attached partition.
    let last_made = last_made.or(attached.last().copied()).unwrap_or(today - 1);
    let missing = first.min(today)..=last_made.max(today + 2);
    let missing = missing.filter(|day| !attached.contains(day));
    let (removed, not_made): (Vec<i32>, Vec<i32>) = missing.partition(|day| *day <= last_made);
    let days = |numbers: Vec<i32>| numbers.into_iter().filter_map(Day::from_number).collect();
    Some(Gaps {
        today: Day::from_number(today)?,
        has_none: attached.is_empty(),
        removed: days(removed),
        not_made: days(not_made),
    })
}
