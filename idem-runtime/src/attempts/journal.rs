//! Lets the redeliveries of one consumer's loop share the statements for their starts and ends, although each has a
//! transaction of its own.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use crate::attempts::starts::{self, Start};
use crate::backend::Backend;
use crate::backend::pool::lock;
use crate::error::Error;
use crate::protocol::connection::ConnectionGuard;
use crate::sqlx_internals::{AsyncSemaphore, spawn, timeout};

/// How long a delivery waits for another's statement, whose connection may hang.
const PATIENCE: Duration = Duration::from_secs(1);

/// The rows of finished messages are deleted once there are this many, or once no redelivery is under way.
const MOST_FINISHED: usize = 64;

struct Journal<DB: Backend> {
    /// Whoever has the permit records the starts that are waiting.
    turn: AsyncSemaphore,
    state: Mutex<State<DB>>,
}

struct State<DB: Backend> {
    waiting: Vec<Weak<Start<DB>>>,
    finished: Vec<Arc<Start<DB>>>,
    /// How many entries there are.
    entries: usize,
}

/// A redelivery's use of its pool's journal.
pub(super) struct Entry<DB: Backend>(Option<Arc<Journal<DB>>>);

/// The pool's state holds its journal weakly, because the starts in a journal hold the pool.
type Shared<DB> = Mutex<Weak<Journal<DB>>>;

impl<DB: Backend> Entry<DB> {
    /// Only the connections of `Workers` are known to be interchangeable. A pool's hooks may prepare each connection
    /// for its caller, with other tables.
    pub(super) fn new(guard: &ConnectionGuard<'_, DB>) -> Self {
        let is_shared = guard.lender.is_some() && guard.route.tenant.is_none();
        let (Some(pool), true) = (&guard.route.pool, is_shared) else {
            return Self(None);
        };
        let shared = pool.shared(Shared::<DB>::default);
        let mut shared = lock(&shared);
        let journal = shared.upgrade().unwrap_or_else(Journal::new);
        *shared = Arc::downgrade(&journal);
        lock(&journal.state).entries += 1;
        Self(Some(journal))
    }

    /// Records the start together with those that are waiting. The start stays unrecorded if there are none.
    pub(super) async fn record(
        &self,
        guard: &mut ConnectionGuard<'_, DB>,
        start: &Arc<Start<DB>>,
    ) -> Result<(), Error> {
        let Some(journal) = self.0.as_ref().filter(|journal| lock(&journal.state).entries > 1) else {
            return Ok(());
        };
        let own = Arc::downgrade(start);
        lock(&journal.state).waiting.push(own.clone());
        let _turn = timeout(PATIENCE, journal.turn.acquire(1)).await;
        let waiting = {
            let waiting = &mut lock(&journal.state).waiting;
            if !waiting.iter().any(|other| other.ptr_eq(&own)) {
                return Ok(());
            }
            std::mem::take(waiting)
        };
        starts::record(guard, &waiting.iter().filter_map(Weak::upgrade).collect::<Vec<_>>()).await
    }

    /// Ends the start of a message that has a claim.
    pub(super) async fn finish(mut self, guard: &mut ConnectionGuard<'_, DB>, start: Arc<Start<DB>>) {
        let Some(journal) = self.0.take() else {
            return starts::finish(guard, &[start]).await;
        };
        let due = {
            let mut state = lock(&journal.state);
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

impl<DB: Backend> Drop for Entry<DB> {
    fn drop(&mut self) {
        if let Some(journal) = &self.0 {
            lock(&journal.state).entries -= 1;
        }
    }
}

/// The last redelivery may have ended without a row of its own to delete.
impl<DB: Backend> Drop for Journal<DB> {
    fn drop(&mut self) {
        let due = std::mem::take(&mut lock(&self.state).finished);
        if let Some(pool) = due.first().map(|start| start.pool.clone()) {
            drop(spawn(async move {
                if let Ok(mut guard) = ConnectionGuard::of_pool(&pool).await {
                    starts::finish(&mut guard, &due).await;
                }
            }));
        }
    }
}

impl<DB: Backend> Journal<DB> {
    fn new() -> Arc<Self> {
        let state = State {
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
