//! Extends the retention periods while messages wait in the inbox, so that a waiting duplicate still finds its claim.

use crate::backend::Backend;
use crate::backend::inbox::{LONGEST_OUTBOX_PAUSE, indexed, names};
use crate::backend::inbox_layout::Layout;
use crate::backend::letters::span;
use crate::backend::script::Script;
use crate::backend::syntax::one_of;
use crate::backend::tables::INBOX_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::reach;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::windows::Windows;

/// Returns the retention periods, lengthened by the age of the inbox's oldest row. That row may be a duplicate of any
/// claim that existed when it arrived, so all those claims have to stay. The copies for a handler that no process has may wait
/// for ever, so they only lengthen its own periods. Fails if the inbox exists but cannot be read.
pub(super) async fn windows<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    windows: &Windows,
) -> Result<Windows, Error> {
    let sql = DB::SYNTAX;
    let failed = |error| Error::database(Step::Prune)(error);
    let found = autonomous::send_or(guard, Script::committed(INBOX_TABLE.find(sql)), failed).await?;
    if found.rows.is_empty() {
        return Ok(windows.clone());
    }
    reach::check(guard, &[INBOX_TABLE.name], Step::Prune).await?;
    let queues = guard.run(|conn| names::<DB>(conn, "queue", "1 = 1")).await;
    let queues = queues.map_err(Error::at_inbox)?;
    let queues = one_of("queue", queues.iter().map(|queue| sql.literal(queue)));
    let absent = absent_handlers(guard, &queues).await?;
    let is_absent = one_of("handler", absent.iter().map(|handler| sql.literal(handler)));

    let layout = guard.run(Layout::read::<DB>).await.map_err(Error::at_inbox)?;
    let select = indexed::<DB>(&select_ages::<DB>(layout, &queues, &is_absent));
    let mut age = 0;
    for row in autonomous::send_or(guard, select, Error::at_inbox).await?.rows {
        age = age.max(row.number(0).map_err(failed)?);
    }
    let mut windows = windows.lengthened(span(age));

    // Read these ages last, so that a message which becomes a copy meanwhile is counted in one of the two forms.
    for handler in absent {
        let select = indexed::<DB>(&format!(
            "SELECT {} - min(waits_from) FROM idem_inbox {} WHERE {queues} AND handler = {}",
            sql.now,
            DB::INBOX.due_index,
            sql.literal(&handler)
        ));
        for row in autonomous::send_or(guard, select, Error::at_inbox).await?.rows {
            let own_age = row.number(0).map_err(failed)?;
            windows.lengthen(&handler, span(own_age.saturating_sub(age)));
        }
    }
    Ok(windows)
}

/// Returns the handlers that have copies in these queues, and that no live process has although others run.
#[cfg(feature = "outbox")]
async fn absent_handlers<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, queues: &str) -> Result<Vec<String>, Error> {
    let copies = guard.run(|conn| async move {
        let mut copies = Vec::new();
        for queue in names::<DB>(conn, "queue", queues).await? {
            let of_queue = format!("queue = {} AND handler > ''", DB::SYNTAX.literal(&queue));
            let handlers = names::<DB>(conn, "handler", &of_queue).await?;
            copies.extend(handlers.into_iter().map(|handler| (queue.clone(), handler)));
        }
        Ok(copies)
    });
    let copies = copies.await.map_err(Error::at_inbox)?;
    if copies.is_empty() {
        return Ok(Vec::new());
    }
    let replicas = crate::features::replicas::Replicas::read_reports_if_possible(guard).await?;
    let mut absent = Vec::new();
    for (queue, handler) in copies {
        if replicas.lacks_process(&queue, Some(&handler)) && !absent.contains(&handler) {
            absent.push(handler);
        }
    }
    Ok(absent)
}

#[cfg(not(feature = "outbox"))]
#[allow(clippy::unused_async, reason = "it stands in for a query")]
async fn absent_handlers<DB: Backend>(_: &mut ConnectionGuard<'_, DB>, _: &str) -> Result<Vec<String>, Error> {
    Ok(Vec::new())
}

/// Builds a query for the age of the inbox's oldest row, with one lookup in each of four index ranges.
///
/// Together, the ranges cover the whole inbox except for delayed messages that are not due yet, which do not count as waiting. All
/// four ranges are read by one statement, because a row may move from one to another.
///
/// A table that awaits its upgrade is read whole, so that a program which only shares the database can go on pruning.
fn select_ages<DB: Backend>(layout: Layout, queues: &str, is_absent: &str) -> String {
    let sql = DB::SYNTAX;
    let due_index = DB::INBOX.due_index;
    let now = sql.now;
    if layout != Layout::Current {
        return format!("SELECT {now} - min(waits_from) FROM idem_inbox WHERE NOT ({is_absent})");
    }
    let messages = format!("{due_index} WHERE {queues} AND handler = ''");
    let ranges = [
        format!("{due_index} WHERE {queues} AND handler > ''"),
        format!("{messages} AND due_at <= (SELECT {now} + {LONGEST_OUTBOX_PAUSE})"),
        format!("{messages} AND due_at IS NULL"),
        "WHERE list IN ('started', 'unordered')".to_owned(),
    ];
    let selects =
        ranges.map(|range| format!("SELECT {now} - min(waits_from) FROM idem_inbox {range} AND NOT ({is_absent})"));
    selects.join(" UNION ALL ")
}
