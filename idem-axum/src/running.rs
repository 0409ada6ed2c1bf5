//! The requests that are running on a pool in this process, whichever layer or endpoint they came through.
//!
//! The database alone decides whether a request runs. This list only protects the pool's connections: from a burst of
//! identical requests that would all wait for one lock, and from endpoints that would all wait for a second connection.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use futures_util::future::BoxFuture;
use sqlx::{Database, Pool};
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// A consumer, a scope and a key. An endpoint's key includes its scope, so it has an empty one here, which no layer has.
type FullKey = (String, String, String);

/// Requests with one key lock this in turn while they claim. It points to the marker of the one whose claim was fresh.
type Gate = Arc<tokio::sync::Mutex<Weak<()>>>;

pub(crate) struct Running {
    gates: Mutex<HashMap<FullKey, (Gate, usize)>>,
    transactions: Arc<Semaphore>,
}

/// Whether the database runs one writing transaction at a time.
pub(crate) fn has_one_writer<DB: Database>() -> bool {
    DB::NAME == "SQLite"
}

impl Running {
    pub(crate) fn on<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        let size = pool.options().get_max_connections() as usize;
        let transactions = if has_one_writer::<DB>() {
            1
        } else {
            size - size.div_ceil(4)
        };
        idem::delivery::shared_by_pool(pool, || Self::new(transactions))
    }

    fn new(transactions: usize) -> Self {
        Self {
            gates: Mutex::default(),
            transactions: Arc::new(Semaphore::new(transactions.clamp(1, Semaphore::MAX_PERMITS))),
        }
    }

    /// Waits until the pool has room for one more transaction.
    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.transactions).acquire_owned().await.ok()
    }

    pub(crate) fn enter(self: &Arc<Self>, key: FullKey) -> Entry {
        let mut gates = self.gates.lock().unwrap_or_else(PoisonError::into_inner);
        let (gate, requests) = gates.entry(key.clone()).or_default();
        *requests += 1;
        Entry {
            running: Arc::clone(self),
            key,
            gate: Arc::clone(gate),
            marker: Arc::default(),
        }
    }
}

/// One request's place in the list, until it is dropped.
pub(crate) struct Entry {
    running: Arc<Running>,
    key: FullKey,
    gate: Gate,
    marker: Arc<()>,
}

pub(crate) struct Turn(OwnedMutexGuard<Weak<()>>);

impl Entry {
    /// Waits for the turn to claim. `None` if another request with this key is running.
    pub(crate) async fn turn(&self) -> Option<Turn> {
        let gate = Arc::clone(&self.gate).lock_owned().await;
        (gate.strong_count() == 0).then_some(Turn(gate))
    }

    /// Ends the turn of a request whose claim was fresh. It counts as running until this entry is dropped.
    pub(crate) fn run(&self, mut turn: Turn) {
        *turn.0 = Arc::downgrade(&self.marker);
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        let mut gates = self.running.gates.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, requests)) = gates.get_mut(&self.key) {
            *requests -= 1;
            if *requests == 0 {
                gates.remove(&self.key);
            }
        }
    }
}

/// The way of an endpoint's request into the list.
pub(crate) struct EndpointGate {
    pub(crate) running: Arc<Running>,
    /// False behind a layer, because the request could wait for the permit that it already holds.
    pub(crate) needs_permit: bool,
}

impl idem::delivery::Gate for EndpointGate {
    fn turn(&self, consumer: &str, key: &str) -> BoxFuture<'static, Box<dyn Send + Sync>> {
        let entry = self.running.enter((consumer.to_owned(), String::new(), key.to_owned()));
        Box::pin(async move {
            // The request keeps its turn until it has its answer, so copies wait here, and are then replayed.
            let turn = entry.turn().await;
            Box::new((turn, entry)) as Box<dyn Send + Sync>
        })
    }

    fn permit(&self) -> BoxFuture<'static, Box<dyn Send + Sync>> {
        let running = Arc::clone(&self.running);
        let needs_permit = self.needs_permit;
        Box::pin(async move {
            let permit = if needs_permit { running.permit().await } else { None };
            Box::new(permit) as Box<dyn Send + Sync>
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_leaves_the_list_with_its_last_request() {
        let running = Arc::new(Running::new(1));
        let [first, second] = [(); 2].map(|()| running.enter(("api".to_owned(), "ann".to_owned(), "k1".to_owned())));
        drop(first);
        assert_eq!(running.gates.lock().unwrap_or_else(PoisonError::into_inner).len(), 1);
        drop(second);
        assert_eq!(running.gates.lock().unwrap_or_else(PoisonError::into_inner).len(), 0);
    }
}
