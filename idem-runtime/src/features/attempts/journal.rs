//! Lets the concurrent redeliveries of one consumer record in shared statements that they have started or ended,
//! although each runs its handler in a transaction of its own.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::attempts::starts::{self, Start};
use crate::protocol::connection::ConnectionGuard;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{AsyncSemaphore, spawn, timeout};

/// How long a delivery waits for another delivery to record its start in a shared statement. The wait is bounded
/// because the other delivery's connection may hang.
const PATIENCE: Duration = Duration::from_secs(1);

/// The rows of finished messages are deleted once there are this many, or once no redelivery is under way.
const MOST_FINISHED: usize = 64;

struct Journal<DB: Backend> {
    /// A lock. The delivery that holds it writes the pending starts of all redeliveries to the database, in one
    /// statement.
    turn: AsyncSemaphore,
    state: Mutex<JournalState<DB>>,
}

struct JournalState<DB: Backend> {
    waiting: Vec<Weak<Start<DB>>>,
    finished: Vec<Arc<Start<DB>>>,
    /// How many redeliveries are using the journal.
    entries: usize,
}

/// A redelivery's handle to its pool's journal, which collects the writes of concurrent redeliveries to `idem_attempts`
/// so that they share statements. Holds `None` if the redelivery writes by itself.
pub(super) struct JournalEntry<DB: Backend>(Option<Arc<Journal<DB>>>);

/// The journal's place in the pool's shared state. The reference is weak to avoid a cycle: the journal holds `Start`s,
/// and each of those holds the pool.
type JournalSlot<DB> = Mutex<Weak<Journal<DB>>>;

impl<DB: Backend> JournalEntry<DB> {
    /// Joins the pool's journal, through which redeliveries share their statements on `idem_attempts`. A delivery that
    /// has a tenant, or takes its connection straight from the pool, does not join: a pool's hooks may point each
    /// connection at other tables, and only the connections of `Workers` are known to use the same ones.
    pub(super) fn new(guard: &ConnectionGuard<'_, DB>) -> Self {
        let is_shared = guard.lender.is_some() && guard.route.tenant.is_none();
        if !is_shared {
            return Self(None);
        }
        let Some(pool) = &guard.route.pool else {
            return Self(None);
        };
        let shared = pool.shared(JournalSlot::<DB>::default);
        let mut shared = shared.lock();
        let journal = shared.upgrade().unwrap_or_else(Journal::new);
        *shared = Arc::downgrade(&journal);
        journal.state.lock().entries += 1;
        Self(Some(journal))
    }

    /// Records that this redelivery starts, in one statement with the starts of concurrent redeliveries. Does nothing
    /// if there are no others, and the caller then sends its own statement.
    pub(super) async fn record(
        &self,
        guard: &mut ConnectionGuard<'_, DB>,
        start: &Arc<Start<DB>>,
    ) -> Result<(), Error> {
        // The journal is what concurrent redeliveries share, and `entries` is how many are using it.
        let Some(journal) = self.0.as_ref().filter(|journal| journal.state.lock().entries > 1) else {
            return Ok(());
        };

        // Queue this start, and wait for the turn to write. Go on without it after `PATIENCE`, because the delivery
        // that has the turn may hang.
        let own = Arc::downgrade(start);
        journal.state.lock().waiting.push(own.clone());
        let _turn = timeout(PATIENCE, journal.turn.acquire(1)).await;

        // Write all queued starts, unless another delivery has taken ours along meanwhile.
        let waiting = {
            let waiting = &mut journal.state.lock().waiting;
            if !waiting.iter().any(|other| other.ptr_eq(&own)) {
                return Ok(());
            }
            std::mem::take(waiting)
        };
        starts::record(guard, &waiting.iter().filter_map(Weak::upgrade).collect::<Vec<_>>()).await
    }

    /// Queues the row of a message that now has a claim for deletion, and deletes the queued rows if they are due.
    pub(super) async fn finish(mut self, guard: &mut ConnectionGuard<'_, DB>, start: Arc<Start<DB>>) {
        let Some(journal) = self.0.take() else {
            return starts::finish(guard, &[start]).await;
        };
        let due = {
            let mut state = journal.state.lock();
            state.entries -= 1;
            state.finished.push(start);
            if state.entries > 0 && state.finished.len() < MOST_FINISHED {
                return;
            }
            std::mem::take(&mut state.finished)
        };
        starts::finish(guard, &due).await;
    }
}

impl<DB: Backend> Drop for JournalEntry<DB> {
    fn drop(&mut self) {
        if let Some(journal) = &self.0 {
            journal.state.lock().entries -= 1;
        }
    }
}

/// Deletes the rows that are still queued. Some remain if the last redelivery had no row of its own to delete.
impl<DB: Backend> Drop for Journal<DB> {
    fn drop(&mut self) {
        let due = std::mem::take(&mut self.state.lock().finished);
        if let Some(pool) = due.first().map(|start| start.pool.clone()) {
            drop(spawn(erased(async move {
                if let Ok(mut guard) = ConnectionGuard::acquire(&pool).await {
                    starts::finish(&mut guard, &due).await;
                }
            })));
        }
    }
}

impl<DB: Backend> Journal<DB> {
    fn new() -> Arc<Self> {
        let state = JournalState {
            waiting: Vec::new(),
            finished: Vec::new(),
            entries: 0,
        };
        Arc::new(Self {
            turn: AsyncSemaphore::new(true, 1),
            state: Mutex::new(state),
        })
    }
}
