//! Records in one statement that many redeliveries are starting, so that a redelivered backlog drains almost as fast as
//! a new one. A recorded start without an end later counts as a crash.
//!
//! The statement only covers messages that have no row in `idem_attempts`. A message with a row failed before or may
//! have crashed a process, so `attempt.rs` handles it separately.

use std::collections::HashSet;
use std::sync::Arc;

use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::features::attempts::queries::Counts;
use crate::features::attempts::run::Run;
use crate::features::dead_letters::queries::read_all;
use crate::message::key::Identity;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::sort::sort_by_key;

/// The most rows in one statement. This stays within every database's limits, whatever the length of the keys.
const MOST_ROWS: usize = 256;

/// The data for recording in `idem_attempts` that one redelivery starts. Another delivery may write it, together with
/// other starts in one statement.
pub(crate) struct Start<DB: Backend> {
    pub(super) counts: Counts,
    pub(super) run_id: i64,
    pub(super) pool: Pool<DB>,
    /// Set once the start is written to the database, until the redelivery takes the `Run` out.
    run: Mutex<Option<Run<DB>>>,
}

impl<DB: Backend> Start<DB> {
    pub(crate) fn new(identity: Identity<'_>, pool: &Pool<DB>) -> Arc<Self> {
        Arc::new(Self {
            counts: Counts::new(DB::SYNTAX, identity),
            run_id: random_number(),
            pool: pool.clone(),
            run: Mutex::default(),
        })
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.run.lock().is_some()
    }

    /// Creates the guard that makes sure that this delivery's end is recorded. Call it when the start is written to the
    /// database.
    pub(super) fn new_run(&self) -> Run<DB> {
        Run::new(self.run_id, &self.pool, self.counts.clear(self.run_id))
    }

    pub(super) fn take_run(&self) -> Option<Run<DB>> {
        self.run.lock().take()
    }
}

/// Records the starts of the messages that have no row yet. Of several starts of one message, only one is recorded.
pub(crate) async fn record<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    starts: &[Arc<Start<DB>>],
) -> Result<(), Error> {
    for starts in distinct(starts).chunks(MOST_ROWS) {
        let rows: Vec<_> = starts.iter().map(|start| (&start.counts, start.run_id)).collect();
        let result = autonomous::run(guard, &Counts::start_all(DB::SYNTAX, &rows)).await?;
        let runs: HashSet<_> = read_all(&result, |row| row.optional_number(0))?.into_iter().collect();
        for start in starts.iter().filter(|start| runs.contains(&Some(start.run_id))) {
            start.run.lock().get_or_insert_with(|| start.new_run());
        }
    }
    Ok(())
}

/// Deletes the rows of these starts. Returns `false` if a statement failed or the connection is unusable.
pub(super) async fn delete<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, starts: &[Arc<Start<DB>>]) -> bool {
    for starts in starts.chunks(MOST_ROWS) {
        let rows: Vec<_> = starts.iter().map(|start| (&start.counts, start.run_id)).collect();
        if !guard.is_usable() || autonomous::run(guard, &Counts::delete_all(&rows)).await.is_err() {
            return false;
        }
    }
    true
}

/// Deletes the rows that record the starts of these deliveries, whose messages now have claims. If that fails, the
/// pruner deletes the rows later.
pub(crate) async fn finish<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, starts: &[Arc<Start<DB>>]) {
    end(starts);
    delete(guard, starts).await;
}

/// Marks the starts as ended, so that dropping them spawns no task to record that.
pub(super) fn end<DB: Backend>(starts: &[Arc<Start<DB>>]) {
    let runs = starts.iter().filter_map(|start| start.take_run());
    runs.for_each(Run::recorded);
}

/// Returns the first start of each message, sorted by key. Concurrent statements then lock their rows in the same
/// order, and do not deadlock.
fn distinct<DB: Backend>(starts: &[Arc<Start<DB>>]) -> Vec<&Start<DB>> {
    let mut distinct: Vec<&Start<DB>> = starts.iter().map(Arc::as_ref).collect();
    sort_by_key(&mut distinct, |start| start.counts.key());
    distinct.dedup_by_key(|start| start.counts.key());
    distinct
}
