//! Removes claims chunk by chunk, each in a short transaction.

use sqlx::SqlStr;

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::prune::{Bounds, Chunk, ChunkResult, Narrowing, Portion as _, Sink as _, Takes};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::pruning::{Context, PruneError};
use crate::operating::retention::pruner::Pruner;
use crate::operating::retention::telemetry;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes;
use crate::util::sqlx_internals::nesting;

impl<DB: Backend> Pruner<DB> {
    /// Removes the old claims of each portion (a part of the table to search), chunk by chunk. If the database refuses
    /// to remove one claim, its whole chunk fails. That claim is then located by bisection, and left in place.
    pub(super) async fn take_chunks(
        &self,
        run: &Context<'_, DB>,
        bounds: &Bounds,
        portions: &[DB::Portion],
        pruned: &mut Pruned,
    ) -> Result<(), PruneError> {
        let full = self.full_chunk(bounds);

        // This is a stack, so reverse the portions to take them in order.
        let mut waiting: Vec<_> = portions.iter().rev().cloned().collect();
        while let Some(mut portion) = waiting.pop() {
            let mut chunk = full;
            // Track whether every expired claim in this part of the table (`portion`) gets deleted. A claim is left
            // behind if it is locked, or if its DELETE is refused.
            let mut is_whole = true;
            loop {
                let before = portion.clone();
                let mut guard = self.connect().await?;
                let taken = self.take_chunk(&mut guard, &mut portion, chunk).await;

                // The database refused to delete some claim of this chunk, for example because of a foreign key. Halve
                // the range. `Passed` and `Found` mean that only this claim was left, so count it as refused.
                if let Some(refusal) = taken.as_ref().err().and_then(refusal) {
                    is_whole = false;
                    let narrowed = portion.narrow(before, &mut chunk.claims);
                    if matches!(narrowed, Narrowing::Passed | Narrowing::Found) {
                        pruned.refused += 1;
                        pruned.refusal.get_or_insert_with(|| refusal.to_string());
                        (run.on_progress)(pruned);
                    }
                    drop(guard);
                    run.pause().await;
                    match narrowed {
                        // Go on with the smaller chunk, or with the claims after the refused one.
                        Narrowing::Again | Narrowing::Passed => {}
                        // Go on with the first half of the portion, and take the second half afterwards.
                        Narrowing::Rest(rest) => waiting.push(rest),
                        // The portion had nothing but the refused claim.
                        Narrowing::Found => break,
                    }
                    continue;
                }

                // Return any other error, after cleaning up the connection. `None` means that another pruner is
                // running.
                let taken = ended(&mut guard, taken).await?;
                drop(guard);
                let Some(taken) = taken else {
                    pruned.is_busy = true;
                    return Ok(());
                };
                telemetry::removed(taken.claims);
                if taken.claims > 0 {
                    pruned.claims += taken.claims;
                    pruned.business_keys += taken.business_keys;
                    pruned.chunks += 1;
                    pruned.archived += if full.takes == Takes::Nothing { 0 } else { taken.claims };
                    run.end_chunk(pruned).await;
                }
                is_whole &= !taken.has_locked;
                if taken.is_done {
                    // If nothing was left behind, the next run can start its search where this one ended.
                    if is_whole && let Some(portion) = portion.as_consumer_claims() {
                        self.memory.record(portion);
                    }
                    break;
                }
                // Let the chunk grow back to its full size. It may have been halved to find a claim whose DELETE the
                // database refuses.
                chunk.claims = chunk.claims.saturating_mul(2).min(full.claims);
            }
        }
        Ok(())
    }

    /// Removes one chunk in its own transaction. Returns `None` if another pruner is running.
    async fn take_chunk(
        &self,
        guard: &mut ConnectionGuard<'_, DB>,
        portion: &mut DB::Portion,
        chunk: Chunk<'_>,
    ) -> Result<Option<ChunkResult>, PruneError> {
        let begun = begin(guard, DB::PRUNING.begin_chunk).await;
        begun.map_err(|error| PruneError::Database(Error::at_begin(error)))?;
        // Return a refused DELETE as the inner error, so that the guard keeps the connection, which is still usable.
        let taken = guard.run(|conn| async {
            let taken = match self.take_and_commit(conn, portion, chunk).await {
                Err(error) if refusal(&error).is_none() => return Err(error),
                taken => taken,
            };

            // Nothing was committed if the DELETE was refused, or if another pruner holds the lock.
            if !matches!(taken, Ok(Some(_))) {
                nesting::rollback::<DB>(conn).await.map_err(failed)?;
            }

            // Release the pruners' lock, unless this pruner never got it.
            if !matches!(taken, Ok(None)) {
                DB::unlock_pruning(conn).await.map_err(failed)?;
            }
            Ok(taken)
        });
        taken.await?
    }

    /// Takes the pruners' lock, removes one chunk, archives it and commits. Returns `None` if another pruner holds the
    /// lock.
    async fn take_and_commit(
        &self,
        conn: &mut DB::Connection,
        portion: &mut DB::Portion,
        chunk: Chunk<'_>,
    ) -> Result<Option<ChunkResult>, PruneError> {
        if !DB::lock_pruning(conn).await.map_err(failed)? {
            return Ok(None);
        }
        let mut taken = DB::take_chunk(conn, portion, chunk).await.map_err(failed)?;
        let commit = async { nesting::commit::<DB>(conn).await };
        self.archive.commit(std::mem::take(&mut taken.rows), commit).await?;
        Ok(Some(taken))
    }

    /// Returns the settings for a chunk of the largest size. With a file archive, that is at most 1000 claims, because
    /// they are loaded into memory with their stored values.
    pub(super) fn full_chunk<'a>(&self, bounds: &'a Bounds) -> Chunk<'a> {
        let takes = self.archive.takes();
        let claims = self.chunk.min(if takes == Takes::Rows { 1000 } else { u32::MAX });
        Chunk { bounds, claims, takes }
    }

    pub(super) async fn connect(&self) -> Result<ConnectionGuard<'_, DB>, PruneError> {
        ConnectionGuard::acquire(&self.pool).await.map_err(PruneError::Database)
    }
}

/// Begins a transaction that is rolled back when the guard is dropped. Run its statements through
/// [`ConnectionGuard::run`]: if the pruner is dropped during one, the connection is closed, so the server stops the
/// statement.
pub(super) async fn begin<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, sql: &'static str) -> sqlx::Result<()> {
    let sql = Some(SqlStr::from_static(sql));
    guard.run(|conn| nesting::begin::<DB>(conn, sql)).await?;
    guard.rolls_back_to(0);
    Ok(())
}

/// Returns `result`, and after an error first rolls back on SQLite. The connection's state is unknown after an error.
/// The other databases' connections are closed when the guard is dropped, but on SQLite that would lose an in-memory
/// database.
pub(super) async fn ended<DB: Backend, T, E>(
    guard: &mut ConnectionGuard<'_, DB>,
    result: Result<T, E>,
) -> Result<T, E> {
    if result.is_err() {
        guard.give_up(0).await;
    }
    result
}

/// Converts an sqlx error as for a claim, so that a missing table is recognised, but names pruning as the failed step.
pub(super) fn failed(error: sqlx::Error) -> PruneError {
    PruneError::Database(match Error::at_claim(error) {
        Error::Database { source, .. } => Error::database(Step::Prune)(source),
        other => other,
    })
}

/// Returns the database's error if it refused to remove a claim, for example because of a foreign key.
fn refusal(error: &PruneError) -> Option<&sqlx::Error> {
    match error {
        PruneError::Database(Error::Database { source, .. }) if codes::is_refused(source) => Some(source),
        _ => None,
    }
}
