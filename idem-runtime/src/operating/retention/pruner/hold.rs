//! Extends the retention periods while messages wait in the inbox, so that a waiting duplicate still finds its claim.

use crate::backend::Backend;
use crate::backend::inbox::{indexed, names};
use crate::backend::letters::span;
use crate::backend::syntax::one_of;
use crate::backend::tables::INBOX_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::reach;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::windows::Windows;

/// Returns the retention periods, lengthened by the age of the inbox's oldest row. That row may be a duplicate of any
/// claim that existed when it arrived, so all those claims have to stay. Fails if the inbox exists but cannot be read.
pub(super) async fn windows<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
) -> Result<Windows, Error> {
    let sql = DB::SYNTAX;
    let failed = |error| Error::database(Step::Prune)(error);
    let found = autonomous::send_or(guard, (sql.committed)(&INBOX_TABLE.find(sql)), failed).await?;
    if found.rows.is_empty() {
        return Ok(windows.clone());
    }
    reach::check(guard, &[INBOX_TABLE.name], Step::Prune).await?;
    let queues = guard.run(|conn| names::<DB>(conn, "queue", "1 = 1")).await;
    let select = indexed::<DB>(&select_ages::<DB>(&queues.map_err(Error::at_inbox)?));
    let mut age = 0;
    for row in autonomous::send_or(guard, select, Error::at_inbox).await?.rows {
        age = age.max(row.number(0).map_err(failed)?);
    }
    Ok(windows.lengthened(span(age)))
}

/// Builds a query for the age of the inbox's oldest row, with one lookup in each of four index ranges.
///
/// Together, the ranges cover the whole inbox except for delayed messages that are not due yet. Those have no ordering
/// key, were never delivered, and do not count as waiting. All four ranges are read by one statement, because a row may
/// move from one to another.
fn select_ages<DB: Backend>(queues: &[String]) -> String {
    let sql = DB::SYNTAX;
    let due_index = DB::INBOX.due_index;
    let now = sql.now;
    let queues = one_of("queue", queues.iter().map(|queue| sql.text(queue)));
    let ranges = [
        format!("{due_index} WHERE {queues} AND handler > ''"),
        format!("{due_index} WHERE {queues} AND handler = '' AND due_at <= (SELECT {now})"),
        format!("WHERE lane BETWEEN {} AND {}", i64::MIN, i64::MAX),
        "WHERE lane IS NULL AND is_fresh = 0".to_owned(),
    ];
    let selects = ranges.map(|range| format!("SELECT {now} - min(waits_from) FROM idem_inbox {range}"));
    selects.join(" UNION ALL ")
}
