//! Removes the rows of the audit table `idem_history` that are past their retention period.

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::syntax::one_of;
use crate::backend::tables::{HISTORY_TABLE, LETTERS};
use crate::error::Error;
use crate::features::history::entry::{Action, VERSION};
use crate::features::pruning::Context;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::retain::Retain;

/// The most records that one statement deletes. With a list of a thousand ids, MariaDB would scan the table.
const LARGEST_CHUNK: u32 = 500;

/// Deletes the entries of `idem_history` that are older than `retain`, in chunks, and counts them in `pruned`.
pub(crate) async fn prune<DB: Backend>(
    run: &Context<'_, DB>,
    retain: Retain,
    pruned: &mut Pruned,
) -> Result<(), Error> {
    let Retain::For(window) = retain else { return Ok(()) };
    if !run.has_table(&HISTORY_TABLE).await? {
        return Ok(());
    }

    // Only delete rows in this release's layout (`VERSION`).
    let window = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
    let mut due = format!(
        "version = {VERSION} AND acted_at < (SELECT {} - {window})",
        DB::SYNTAX.now
    );

    // Keep the history's entries that hold a payload which the producer sent again, for as long as the message's dead
    // letter exists. An operator may still replay the dead letter with that payload.
    if run.has_table(&LETTERS).await? {
        due = format!(
            "{due} AND (action <> '{}' OR NOT EXISTS (SELECT 1 FROM idem_dead_letters AS l WHERE l.id = h.letter))",
            Action::Copy.name()
        );
    }

    let limit = run.chunk.min(LARGEST_CHUNK);
    let select = format!("SELECT id FROM idem_history AS h WHERE {due} LIMIT {limit}");
    loop {
        let removed = remove(&mut ConnectionGuard::acquire(run.pool).await?, &select).await?;
        if removed == 0 {
            return Ok(());
        }
        pruned.records += removed;
        run.end_chunk(pruned).await;
    }
}

/// Deletes the rows whose ids the query selects, and returns how many. A user without the right to do so deletes none.
async fn remove<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, select: &str) -> Result<u64, Error> {
    let found = autonomous::run_if_possible(guard, &HISTORY_TABLE, select).await?;
    let ids: sqlx::Result<Vec<i64>> = found.unwrap_or_default().rows.iter().map(|row| row.number(0)).collect();
    let ids = ids.map_err(Error::at_letters)?;
    if ids.is_empty() {
        return Ok(0);
    }
    let delete = format!("DELETE FROM idem_history WHERE {}", one_of("id", ids));
    let deleted = autonomous::run_if_possible(guard, &HISTORY_TABLE, &delete).await?;
    Ok(deleted.unwrap_or_default().changed)
}
