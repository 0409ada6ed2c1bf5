//! The doctor's checks of `processed_messages_by_day` and its partitions, one for each day.

use std::time::Duration;

use sqlx::PgConnection;

use crate::databases::postgres::found::is_found;
use crate::databases::postgres::partitions::gaps::{Gaps, gaps};
use crate::databases::postgres::partitions::table::{NAMES, Table, list};
use crate::databases::postgres::query::{scalar, text};
use crate::message::time::day::Day;
use crate::registry::handlers;
use crate::util::finding::Finding;
use crate::util::finding::table::each;

const CREATE: &str = "run an `idem::Pruner`, which creates the daily partitions in advance. Or create them now, with \
    `idem::retention::Days::new(&pool).create()` or `idem days create`";

// `pg_get_expr` gets no table, because it would lock each one that the scan passes, also in other schemas.
const OTHER_PARTITIONS: &str = "SELECT string_agg(quote_ident(relname), ', ') FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid \
    WHERE inhparent = 'processed_messages_by_day'::regclass AND (relname !~ $1 OR pg_get_expr(relpartbound, 0) = 'DEFAULT')";

/// Checks the table of claims that is partitioned by day: that it exists if a handler needs it, that this user can
/// maintain it, and that it has the right partitions. `window` is how long they are kept, unless that is forever.
pub(super) async fn examine(
    conn: &mut PgConnection,
    window: Option<Duration>,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    if !is_found(conn, "processed_messages_by_day").await? {
        if let Some(handler) = handlers().find(|handler| handler.time.is_some()) {
            let consumer = handler.consumer;
            findings.push(Finding::error(
                "days",
                format!(
                    "there is no table `processed_messages_by_day`, but the handler `{consumer}` needs it because it \
                     has a `time`"
                ),
                CREATE,
            ));
        }
        return Ok(());
    }

    let others: Option<String> = scalar(conn, OTHER_PARTITIONS, &[text(NAMES)]).await?;
    if let Some(others) = others {
        findings.push(Finding::error(
            "days",
            format!(
                "`processed_messages_by_day` has partitions other than its daily ones: {others}. A default partition \
                 accepts messages that should be refused, and keeps old days from being dropped"
            ),
            each(&others, |other| {
                format!("ALTER TABLE processed_messages_by_day DETACH PARTITION {other}")
            }),
        ));
    }

    let select = "SELECT pg_has_role(relowner, 'USAGE') AND has_schema_privilege(relnamespace, 'CREATE') FROM pg_class WHERE oid = 'processed_messages_by_day'::regclass";
    let may_create: bool = scalar(conn, select, &[]).await?;
    if !may_create {
        findings.push(Finding::note(
            "rights",
            "this user is not allowed to create or drop days (partitions) of `processed_messages_by_day`. Only the \
             table's owner can do that",
            "let the pruner connect as the owner",
        ));
    }

    // Report days that are missing, and then days that should have been dropped.
    order(&gaps(conn).await?, findings);
    let days = list(conn).await?;
    age(&days, window, findings);
    if let Some(day) = days.iter().find(|day| !day.public.is_attached) {
        findings.push(Finding::note(
            "days",
            format!("the day {} is detached but not yet dropped", day.public.day),
            if day.public.awaits_archive {
                "the next run of a pruner with an archive will archive and drop it"
            } else {
                "the next run of the pruner will drop it"
            },
        ));
    }
    Ok(())
}

/// Reports days that were removed out of order, and upcoming days that were never created.
fn order(gaps: &Gaps, findings: &mut Vec<Finding>) {
    let today = gaps.today;
    if gaps.has_none {
        findings.push(Finding::error(
            "days",
            "the table `processed_messages_by_day` has no days (partitions), so it cannot store any claims",
            match gaps.removed.first() {
                Some(_) => create_again(today),
                None => CREATE.to_owned(),
            },
        ));
        return;
    }
    if let Some(first) = gaps.removed.first()
        && let Some(last) = gaps.removed.last()
    {
        let days = if first == last {
            format!("the day {first}")
        } else {
            format!("days between {first} and {last}")
        };
        let what = format!(
            "`processed_messages_by_day` no longer has {days}. Either someone dropped or detached partitions by hand, \
             or they were removed while the database's clock was ahead"
        );
        let remedy = create_again(*first);
        findings.push(if *last >= today {
            Finding::error("days", format!("{what}; messages of today or later fail"), remedy)
        } else {
            Finding::warning("days", format!("{what}; their messages are refused"), remedy)
        });
    }
    if let Some(day) = gaps.not_made.first() {
        let what = format!("`processed_messages_by_day` has no partition for {day}, and today is {today}: ");
        findings.push(if *day <= today {
            Finding::error("days", format!("{what}messages of today fail"), CREATE)
        } else {
            Finding::warning("days", format!("{what}messages of the next days will fail"), CREATE)
        });
    }
}

/// Returns the remedy for days that were removed, beginning with this day.
fn create_again(from: Day) -> String {
    format!(
        "run `idem days create --again-from {from}`, or call `idem::retention::Days::create_again`. A detached day \
         comes back with its claims. A dropped day comes back empty, so a message of that day runs again if it is \
         redelivered"
    )
}

/// Finds days that should have been dropped, and days that never will be.
fn age(days: &[Table], window: Option<Duration>, findings: &mut Vec<Finding>) {
    match window {
        None => findings.push(Finding::warning(
            "growth",
            "the days of `processed_messages_by_day` have no window for retention, so they are kept forever and the \
             table keeps growing",
            "set `retain` and `redelivery` on the handlers with `time`, or give the pruner a default window",
        )),
        Some(retain) => {
            let late = retain.as_secs_f64() + 2.0 * 24.0 * 60.0 * 60.0;
            if let Some(day) = days.first().filter(|day| day.age > late) {
                findings.push(Finding::warning(
                    "prune-lag",
                    format!(
                        "the day {} is past its window but still there. Either no pruner is dropping days, or a \
                         handler still needs its claims of that day",
                        day.public.day
                    ),
                    "run an `idem::Pruner`, and check its errors and the `without_window` in its result. `idem days` \
                     lists the days",
                ));
            }
        }
    }
}
