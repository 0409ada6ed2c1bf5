//! The steps of one run of the pruner. This is the one list of the features whose tables are pruned.

use crate::backend::Backend;
use crate::backend::prune::report::{Due, Pruned};
use crate::backend::prune::{Bounds, Portion, Scope, Sink as _, Takes};
use crate::backend::tables::{ATTEMPTS, EFFECTS, LETTERS};
use crate::error::step::Step;
use crate::features::pruning::{Context, PruneError};
use crate::features::{attempts, dead_letters, effects, finished, format, history, reach};
use crate::operating::retention::pruner::take::{begin, ended, failed};
use crate::operating::retention::pruner::{Pruner, hold};
use crate::operating::retention::{recorded, search_path};
use crate::protocol::connection::ConnectionGuard;
use crate::registry::windows::Windows;
use crate::util::erased::erased;
use crate::util::sqlx_internals::nesting;

impl<DB: Backend> Pruner<DB> {
    /// Makes one run over all tables, and adds what it removed to `pruned`.
    ///
    /// If another pruner turns out to be running, this sets `pruned.is_busy`, and skips the remaining steps.
    pub(super) async fn prune(&self, pruned: &mut Pruned) -> Result<(), PruneError> {
        let on_progress = |pruned: &Pruned| {
            self.supervisor.moved();
            self.on_progress.iter().for_each(|on_progress| on_progress(pruned));
        };
        let mut guard = self.connect().await?;
        // Create the partitions for the coming days first, so that messages have a partition even if the rest of the
        // run fails.
        let created = guard.run(|conn| DB::create_days_ahead(conn, &self.windows, self.days_ahead));
        let created = created.await.map_err(PruneError::at_days);
        pruned.days_created += created.as_ref().unwrap_or(&0);

        // Check that pruning is safe, and get the retention periods (`windows`) that are in force.
        self.windows.check()?;
        let windows = self.check_tables(&mut guard).await?;
        pruned.below_record = windows.below_record.iter().cloned().collect();
        let run = &Context {
            pool: &self.pool,
            windows: &windows,
            chunk: self.chunk,
            pause: self.pause,
            on_progress: &on_progress,
        };
        let bounds = Bounds::new(&windows);
        // Stop if row-level security may hide rows of `idem_effects`. The pruner could not mark those external calls as
        // completed. Once their claims were deleted, they would look like calls whose messages were never processed.
        let ledger = reach::check(&mut guard, &[EFFECTS.name], Step::Prune).await;
        ledger.map_err(PruneError::Database)?;

        // Divide the expired claims into portions, and continue each search where the previous run ended it.
        let portions = self.plan(&mut guard, &windows, &bounds, pruned).await;
        let mut portions = ended(&mut guard, portions).await.map_err(failed)?;
        self.memory
            .resume(portions.iter_mut().filter_map(Portion::as_consumer_claims));
        // Return the connection, so that consumers can use it between chunks. It may be the pool's only one.
        drop(guard);

        // Prune the attempt counts before the claims, because a message's claim is what shows that its count is
        // obsolete.
        let attempts = erased(attempts::prune::prune(run, pruned)).await;

        // Mark the external calls of processed messages as applied, while their claims still show that. `ledger` is
        // `None` if there is no table of effects.
        let ledger = erased(effects::prune::mark_applied(run)).await;
        let ledger = ledger.map_err(PruneError::Database)?;

        // Delete the claims. Then maintain the index, and drop the expired daily partitions.
        self.take_chunks(run, &bounds, &portions, pruned).await?;
        self.tidy(&windows, &portions, pruned).await?;

        let letters = if pruned.is_busy {
            Ok(())
        } else {
            erased(dead_letters::prune::prune(run, pruned)).await
        };
        if let Some(ledger) = ledger
            && !pruned.is_busy
        {
            erased(effects::prune::prune(run, ledger, &self.archive, pruned)).await?;
        }
        // Return the errors from creating partitions and from pruning attempts and dead letters only now, so that they
        // do not keep the claims from being pruned.
        created.and(attempts.and(letters).map_err(PruneError::Database))?;
        if !pruned.is_busy && !self.is_beside_workers {
            let records = erased(history::prune::prune(run, self.history_window, pruned)).await;
            records.map_err(PruneError::Database)?;
            let jobs = erased(dead_letters::jobs::prune(run, pruned)).await;
            jobs.map_err(PruneError::Database)?;
            let messages = erased(finished::prune::prune(run, pruned)).await;
            messages.map_err(PruneError::Database)?;
        }

        // A row-security policy that hides rows from the pruner would leave them in place unnoticed, so check for one.
        let tables = [
            "processed_messages",
            "processed_messages_by_day",
            ATTEMPTS.name,
            LETTERS.name,
        ];
        let seen = reach::check_pool(&self.pool, &tables, Step::Prune).await;
        seen.map_err(PruneError::Database)
    }

    /// Counts the claims that a run would remove from the plain table, and changes nothing.
    ///
    /// # Errors
    ///
    /// Same as [`run_once`](Pruner::run_once).
    pub async fn preview(&self) -> Result<Vec<Due>, PruneError> {
        let (due, _) = self.preview_with_skipped().await?;
        Ok(due)
    }

    /// Like [`preview`](Self::preview), and also returns the consumers that have claims but no window.
    #[doc(hidden)]
    pub async fn preview_with_skipped(&self) -> Result<(Vec<Due>, Vec<String>), PruneError> {
        self.windows.check()?;
        let mut guard = self.connect().await?;
        let windows = self.check_tables(&mut guard).await?;
        let due = due(&mut guard, &Bounds::new(&windows)).await;
        let backlog = ended(&mut guard, due).await.map_err(failed)?;
        Ok((backlog.due, windows.without_window(&backlog.consumers)))
    }

    /// Checks that the tables are safe to prune, and returns the retention periods for this run: the configured ones,
    /// raised to those that the handlers stored in the database, and lengthened for messages that wait in the inbox.
    async fn check_tables(&self, guard: &mut ConnectionGuard<'_, DB>) -> Result<Windows, PruneError> {
        format::check_on(guard, Step::Prune)
            .await
            .map_err(PruneError::Database)?;
        let unique = search_path::check(guard, Step::Prune).await;
        unique.map_err(PruneError::Database)?;
        if self.archive.takes() == Takes::Copies
            && let Some(finding) = search_path::archives(guard).await.map_err(failed)?
        {
            return Err(PruneError::Database(search_path::unfit(finding)));
        }
        let windows = erased(recorded::windows(guard, &self.windows)).await;
        let windows = windows.map_err(PruneError::Database)?;
        #[cfg(feature = "declarations")]
        let windows = if self.is_beside_workers {
            let windows = erased(recorded::without_workers(guard, windows)).await;
            windows.map_err(PruneError::Database)?
        } else {
            windows
        };
        let windows = erased(hold::windows(guard, &windows)).await;
        windows.map_err(PruneError::Database)
    }

    /// Creates the archive's table if it is missing, and divides the expired claims into *portions*, the parts of the
    /// table to work through in order. Also notes in `pruned` which consumers have no retention period.
    async fn plan(
        &self,
        guard: &mut ConnectionGuard<'_, DB>,
        windows: &Windows,
        bounds: &Bounds,
        pruned: &mut Pruned,
    ) -> sqlx::Result<Vec<DB::Portion>> {
        if self.archive.takes() == Takes::Copies {
            guard.run(ensure_archive::<DB>).await?;
        }
        begin(guard, DB::PRUNING.begin_search).await?;
        let plan = guard.run(|conn| async {
            let consumers = &DB::consumers_with_claims(conn).await?;
            pruned.without_window = windows.without_window(consumers);
            let portions = match bounds.shortest() {
                Some(_) => DB::plan_pruning(conn, Scope { bounds, consumers }, self.full_chunk(bounds).claims).await?,
                // No retention period is finite, so nothing can expire.
                None => Vec::new(),
            };
            nesting::commit::<DB>(conn).await.map(|()| portions)
        });
        plan.await
    }

    /// Maintains the pruner's index after claims were removed, and drops the daily partitions that are past their
    /// retention period.
    async fn tidy(&self, windows: &Windows, portions: &[DB::Portion], pruned: &mut Pruned) -> Result<(), PruneError> {
        let mut guard = self.connect().await?;
        let tidied = guard.run(|conn| async {
            if pruned.claims > 0 {
                // Ignore a failure to maintain the index, because the claims have already been deleted.
                DB::maintain_index(conn, portions).await.ok();
            }
            if pruned.is_busy || self.is_beside_workers {
                return Ok(());
            }
            let options = self.pool.connect_options();
            let dropped = DB::drop_past_days(conn, &options, windows, &self.archive, pruned).await;
            dropped.map_err(PruneError::at_days)?
        });
        tidied.await
    }
}

/// Creates the archive table if it is missing. It first tries to read the table, because CREATE TABLE needs the right
/// to create tables even if the table exists.
async fn ensure_archive<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<()> {
    match DB::run(conn, "SELECT 1 FROM processed_messages_archive WHERE 1 = 0").await {
        Ok(()) => Ok(()),
        Err(_) => DB::create_claims_archive(conn).await,
    }
}

/// What a pruner would find to remove in `processed_messages`.
pub(crate) struct PruneBacklog {
    /// Every consumer that has claims, of any age.
    pub(crate) consumers: Vec<String>,
    /// The claims that are past their retention period, counted by consumer.
    pub(crate) due: Vec<Due>,
}

/// Counts the claims that are past their retention period, and removes nothing.
pub(crate) async fn due<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    bounds: &Bounds,
) -> sqlx::Result<PruneBacklog> {
    begin(guard, DB::PRUNING.begin_search).await?;
    let counted = guard.run(|conn| async {
        let consumers = &DB::consumers_with_claims(conn).await?;
        let due = match bounds.shortest() {
            Some(_) => DB::count_due(conn, Scope { bounds, consumers }).await?,
            None => Vec::new(),
        };
        nesting::commit::<DB>(conn).await.map(|()| PruneBacklog {
            consumers: consumers.clone(),
            due,
        })
    });
    counted.await
}
