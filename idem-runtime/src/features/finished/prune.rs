//! Removes the rows of `idem_finished` that have expired.

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::error::Error;
use crate::features::pruning::Context;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The most rows that one statement reads. It also deletes the other rows that expire in the same millisecond as the last.
const LARGEST_CHUNK: u32 = 1000;

/// Deletes the expired rows in chunks. A user without the right to do so deletes none.
pub(crate) async fn prune<DB: Backend>(run: &Context<'_, DB>, pruned: &mut Pruned) -> Result<(), Error> {
    let mut after = 0;
    loop {
        let mut guard = ConnectionGuard::acquire(run.pool).await?;
        let select = format!(
            "SELECT expires_at FROM idem_finished WHERE expires_at > {after} AND expires_at < (SELECT {}) \
             ORDER BY expires_at LIMIT {}",
            DB::SYNTAX.now,
            run.chunk.min(LARGEST_CHUNK)
        );
        let found = autonomous::run_if_possible(&mut guard, &FINISHED_TABLE, select).await?;
        let Some(last) = found.unwrap_or_default().rows.pop() else {
            return Ok(());
        };
        let last = last.number(0).map_err(Error::at_finished)?;

        let delete = format!("DELETE FROM idem_finished WHERE expires_at > {after} AND expires_at <= {last}");
        let messages = format!("{delete} AND outcome = ''");
        let Some(messages) = autonomous::run_if_possible(&mut guard, &FINISHED_TABLE, messages).await? else {
            return Ok(());
        };
        autonomous::run(&mut guard, delete).await?;
        drop(guard);
        pruned.finished += messages.changed;
        after = last;
        run.end_chunk(pruned).await;
    }
}
