//! Records the end of a cancelled delivery later, because a recorded start without an end counts as a crash.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::protocol::autonomous;
use crate::sqlx_internals::{sleep, spawn};

/// A recorded start. If it is dropped before its end is recorded, because the delivery was cancelled or the database is
/// away, a task records the end as soon as it can. A panic counts as a crash.
pub(crate) struct Run<DB: Backend> {
    pub(crate) run_id: i64,
    /// The pool and the statement with which to record the end, unless that is already done.
    pending: Option<(Pool<DB>, String)>,
}

impl<DB: Backend> Run<DB> {
    pub(crate) fn new(run_id: i64, pool: &Pool<DB>, clear: String) -> Self {
        unrecorded().insert(run_id);
        Self {
            run_id,
            pending: Some((pool.clone(), clear)),
        }
    }

    pub(crate) fn recorded(mut self) {
        self.pending = None;
    }
}

/// Whether the run belongs to this process and has no recorded end yet. Such a run did not crash.
pub(crate) fn is_ours(run_id: i64) -> bool {
    unrecorded().contains(&run_id)
}

/// All runs for which [`is_ours`] holds now.
pub(crate) fn ours() -> BTreeSet<i64> {
    unrecorded().clone()
}

impl<DB: Backend> Drop for Run<DB> {
    fn drop(&mut self) {
        match self.pending.take() {
            Some((pool, clear)) if !std::thread::panicking() => drop(spawn(record_later(self.run_id, pool, clear))),
            Some(_) | None => drop(unrecorded().remove(&self.run_id)),
        }
    }
}

/// Runs the statement that clears the message, and keeps trying for about a day.
async fn record_later<DB: Backend>(run_id: i64, pool: Pool<DB>, clear: String) {
    for tries in 1..17_000 {
        if autonomous::run_on(&pool, &clear).await.is_ok() || pool.is_closed() {
            break;
        }
        sleep(Duration::from_millis(100) * tries.min(50)).await;
    }
    unrecorded().remove(&run_id);
}

fn unrecorded() -> MutexGuard<'static, BTreeSet<i64>> {
    static RUNS: Mutex<BTreeSet<i64>> = Mutex::new(BTreeSet::new());
    RUNS.lock().unwrap_or_else(PoisonError::into_inner)
}
