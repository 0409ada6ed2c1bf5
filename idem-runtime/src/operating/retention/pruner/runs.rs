//! Starts the pruner's runs, limits their time, and detects when the lock that pruners share is stuck.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::background::schedule::Schedule;
use crate::features::background::supervisor::{Silence, timed_out};
use crate::features::pruning::PruneError;
use crate::operating::retention::pruner::Pruner;
use crate::operating::retention::telemetry;
use crate::protocol::autonomous;
use crate::util::erased::erased;
use crate::util::sqlx_internals::sleep;
use idem_duration::write;

/// How many times `run_once` starts again after a timeout. Each try waits longer: by default, the last one waits four
/// hours.
const RETRIES: u32 = 4;

/// How often a pruner that waits for another pruner checks who holds the lock.
const PROBE: Duration = Duration::from_millis(250);

/// Identifies who holds the lock that lets only one pruner work at a time.
#[derive(PartialEq, Eq)]
struct LockHolder {
    /// The id of the database session.
    session: i64,
    /// On PostgreSQL, the id of the session's transaction, which differs for each chunk.
    transaction: String,
}

impl<DB: Backend> Pruner<DB> {
    /// Removes the claims that are past their window now. Returns when that is done, or at once if another pruner is
    /// running. After a [`timeout`](Pruner::timeout), the run starts again on another connection, up to four times.
    ///
    /// # Errors
    ///
    /// [`PruneError`]. Claims that were already removed stay removed; a later run continues from there.
    pub async fn run_once(&self) -> Result<Pruned, PruneError> {
        let mut pruned = Pruned::default();
        let run = telemetry::RunReporter::start(&self.pool);
        let mut result = self.try_run(&mut pruned).await;
        for _ in 0..RETRIES {
            if result.is_ok() {
                break;
            }
            // The previous run timed out, but the server may still be running its DELETE. Before trying again, wait
            // until that session releases the lock that lets only one pruner work at a time.
            self.await_release().await.ok();
            result = self.try_run(&mut pruned).await;
        }
        let result = result.unwrap_or_else(|silence| Err(PruneError::Database(silence.at(Step::Prune))));
        run.end(&pruned, result.as_ref().err());
        result.map(|()| pruned)
    }

    /// Prunes in a loop, with a pause between runs, for as long as the future is polled: spawn it once at start-up. If
    /// the database or the archive is unavailable, it tries again after a second, and then at growing intervals.
    ///
    /// Returns only when the pool is closed, which ends it between two chunks, or after ten seconds if the database
    /// hangs. After any other error it tries again, because the cause may be fixed while the program runs, and because
    /// days must still be created. To learn of these errors, use [`monitor`](Pruner::monitor),
    /// [`on_error`](Pruner::on_error) or the feature `tracing`.
    ///
    /// The future does not borrow the pruner, so `tokio::spawn(Pruner::new(&pool).run())` works.
    pub fn run(&self) -> impl Future<Output = PruneError> + Send + use<DB> {
        let pruner = self.clone();
        async move { erased(pruner.run_in_a_loop()).await }
    }

    async fn run_in_a_loop(&self) -> PruneError {
        let runs = async {
            let mut schedule = Schedule::start("pruner", &self.pool, self.every);
            loop {
                let result = self.run_or_stand_by().await;
                if let Err(error) = &result {
                    self.supervisor.failed(error.to_string());
                    telemetry::loop_failed(&self.pool);
                    self.on_error.iter().for_each(|on_error| on_error(error));
                }
                schedule.next(result).await?;
            }
        };
        let Err::<!, _>(closed) = self.supervisor.watch(&self.pool, runs).await;
        PruneError::Database(closed)
    }

    /// Prunes once. If another pruner is at work, waits instead until that one releases the pruners' lock, which shows
    /// that it is making progress.
    async fn run_or_stand_by(&self) -> Result<(), PruneError> {
        let mut pruned = Pruned::default();
        let run = telemetry::RunReporter::start(&self.pool);
        let result = match self.try_run(&mut pruned).await {
            Ok(Ok(())) if pruned.is_busy => {
                let released = self.await_release().await.map_err(PruneError::Database);
                released.map(|()| self.supervisor.stood_by())
            }
            Ok(result) => result,
            Err(silence) => Err(PruneError::Database(silence.at(Step::Prune))),
        };
        run.end(&pruned, result.as_ref().err());
        result
    }

    /// Makes one run under the supervisor's timeout. The outer error means that the database stayed silent for too
    /// long, and the inner result is the run's own.
    async fn try_run(&self, pruned: &mut Pruned) -> Result<Result<(), PruneError>, Silence> {
        let result = self.supervisor.bounded(self.pause, erased(self.prune(pruned))).await?;
        if result.is_ok() && !pruned.is_busy {
            self.supervisor.completed();
        }
        Ok(result)
    }

    /// Waits until the session that holds the pruners' lock releases it, as a working pruner does after each chunk.
    /// Fails if that takes more than twice the timeout.
    ///
    /// This only watches the lock. Taking it would make the other pruner end its run.
    async fn await_release(&self) -> Result<(), Error> {
        let Some(holder) = self.holder().await? else {
            return Ok(());
        };
        // Wait for twice the timeout. By default, that is long enough for the server to end the session of a frozen
        // pruner, which frees the lock.
        let limit = self.supervisor.timeout() * 2;
        let since = Instant::now();
        while self.holder().await?.as_ref() == Some(&holder) {
            if since.elapsed() >= limit {
                let session = holder.session;
                let limit = write(limit);
                let what = format!("the session {session} has held the pruners' lock for {limit}; end that session");
                return Err(timed_out(Step::Prune, what));
            }
            sleep(PROBE).await;
        }
        Ok(())
    }

    /// Returns who holds the pruners' lock. Returns `None` if the lock is free, or this database has no such lock.
    async fn holder(&self) -> Result<Option<LockHolder>, Error> {
        let Some(select) = DB::PRUNING.lock_holder else {
            return Ok(None);
        };
        let failed = |error| Error::database(Step::Prune)(error);
        let query = autonomous::run_on_or(&self.pool, select, failed);
        let result = self.supervisor.bounded(Duration::ZERO, query).await;
        let Some(row) = result.map_err(|silence| silence.at(Step::Prune))??.rows.pop() else {
            return Ok(None);
        };
        let session = row.optional_number(0).map_err(failed)?;
        let transaction = row.text(1).map_err(failed)?;
        Ok(session.map(|session| LockHolder { session, transaction }))
    }
}
