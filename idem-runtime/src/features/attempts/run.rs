//! Records the end of a cancelled delivery later, because a recorded start without an end counts as a crash.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::protocol::autonomous;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{sleep, spawn};

/// A delivery that the database has recorded as started. A start without a recorded end counts as a crash. So if this
/// value is dropped early, because the delivery was cancelled or the database is down, a background task records the
/// end as soon as it can. After a panic no end is recorded, so it counts as a crash unless a consumer records it as a failure.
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

/// Whether the delivery with this run id belongs to this process and has no recorded end yet. Such a delivery did not
/// crash.
pub(crate) fn is_ours(run_id: i64) -> bool {
    unrecorded().contains(&run_id)
}

/// Returns the ids of this process's deliveries that are recorded as started, and not yet as ended.
pub(crate) fn ours() -> HashSet<i64> {
    unrecorded().clone()
}

impl<DB: Backend> Drop for Run<DB> {
    fn drop(&mut self) {
        match self.pending.take() {
            Some((pool, clear)) if !std::thread::panicking() => spawn_recording(self.run_id, pool, clear),
            Some(_) | None => drop(unrecorded().remove(&self.run_id)),
        }
    }
}

entry! {
    fn spawn_recording<DB: Backend>(run_id: i64, pool: Pool<DB>, clear: String) {
        drop(spawn(erased(record_later(run_id, pool, clear))));
    }
}

/// Runs the statement `clear`, which records that a cancelled delivery ended without a crash. Retries for about a day
/// if the database is down.
async fn record_later<DB: Backend>(run_id: i64, pool: Pool<DB>, clear: String) {
    for tries in 1..17_000 {
        if autonomous::run_on(&pool, &clear).await.is_ok() || pool.is_closed() {
            break;
        }
        sleep(Duration::from_millis(100) * tries.min(50)).await;
    }
    unrecorded().remove(&run_id);
}

fn unrecorded() -> MutexGuard<'static, HashSet<i64>> {
    static RUNS: LazyLock<Mutex<HashSet<i64>>> = LazyLock::new(Mutex::default);
    RUNS.lock()
}
