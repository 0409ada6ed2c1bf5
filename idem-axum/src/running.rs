//! The requests that are running on a pool in this process, whichever layer or endpoint they came through.
//!
//! The database alone decides whether a request runs. This list only protects the pool's connections: from a burst of
//! identical requests that would all wait for one lock, and from endpoints that would all wait for a second connection.

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use futures_util::future::BoxFuture;
use idem::Backend;
use idem::internal::has_one_writer;
use parking_lot::Mutex;
use sqlx::Pool;
use tokio::sync::{OwnedMutexGuard, OwnedSemaphorePermit, Semaphore};

/// A consumer, a scope and a key. Requests to an `endpoint` route have their scope inside the key, and leave the scope
/// empty. An `IdempotencyLayer` rejects an empty scope, so its keys cannot collide with theirs.
type FullKey = (String, String, String);

/// The in-memory lock that a request holds while it tries to claim its key, that is, to insert the key in the database.
/// The `Weak` inside is alive while the request that succeeded is still running.
type KeyLock = Arc<tokio::sync::Mutex<Weak<()>>>;

/// Limits the requests on one pool: one at a time for each key, and a bounded number of transactions.
pub(crate) struct Running {
    /// The lock for each key, and how many requests are using it.
    locks: Mutex<HashMap<FullKey, (KeyLock, usize)>>,
    transactions: Arc<Semaphore>,
}

impl Running {
    /// Returns the `Running` that all requests on this pool share, and creates it on first use. Its limit on
    /// transactions leaves a quarter of the pool's connections free, or is one on SQLite.
    pub(crate) fn on<DB: Backend>(pool: &Pool<DB>) -> Arc<Self> {
        let size = pool.options().get_max_connections() as usize;
        let transactions = if has_one_writer::<DB>() {
            1
        } else {
            size - size.div_ceil(4)
        };
        idem::internal::shared_by_pool(pool, || Self::new(transactions))
    }

    fn new(transactions: usize) -> Self {
        Self {
            locks: Mutex::default(),
            transactions: Arc::new(Semaphore::new(transactions.clamp(1, Semaphore::MAX_PERMITS))),
        }
    }

    /// Waits until the pool has room for one more transaction.
    pub(crate) async fn permit(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(&self.transactions).acquire_owned().await.ok()
    }

    /// Registers a request under its key. This does not wait.
    pub(crate) fn enter(self: &Arc<Self>, key: FullKey) -> Registration {
        let mut locks = self.locks.lock();
        let (lock, requests) = locks.entry(key.clone()).or_default();
        *requests += 1;
        Registration {
            running: Arc::clone(self),
            key,
            lock: Arc::clone(lock),
            marker: Arc::default(),
        }
    }
}

/// Counts a request as a user of its key's lock. Dropping a key's last registration removes that lock from `Running`.
pub(crate) struct Registration {
    running: Arc<Running>,
    key: FullKey,
    lock: KeyLock,
    marker: Arc<()>,
}

/// The guard of a key's lock, which gives one request the right to claim the key.
pub(crate) struct Turn(OwnedMutexGuard<Weak<()>>);

impl Registration {
    /// Waits for the key's lock. Returns `None` if another request won the claim and is still running.
    pub(crate) async fn turn(&self) -> Option<Turn> {
        let lock = Arc::clone(&self.lock).lock_owned().await;
        if lock.strong_count() == 0 {
            Some(Turn(lock))
        } else {
            None
        }
    }

    /// Releases the key's lock after this request won the claim. The request counts as running until `self` is dropped.
    pub(crate) fn run(&self, mut turn: Turn) {
        *turn.0 = Arc::downgrade(&self.marker);
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        let mut locks = self.running.locks.lock();
        if let Some((_, requests)) = locks.get_mut(&self.key) {
            *requests -= 1;
            if *requests == 0 {
                locks.remove(&self.key);
            }
        }
    }
}

/// Lets the runtime apply the key locks and the transaction limit of `Running` to requests for an `endpoint` route.
pub(crate) struct EndpointGate {
    pub(crate) running: Arc<Running>,
    /// Whether the request has to wait for a transaction permit. This is `false` behind an `IdempotencyLayer`, where
    /// the request could end up waiting for the permit that it already holds.
    pub(crate) needs_permit: bool,
}

impl idem::internal::Gate for EndpointGate {
    fn turn(&self, consumer: &str, key: &str) -> BoxFuture<'static, Box<dyn Send + Sync>> {
        let entry = self.running.enter((consumer.to_owned(), String::new(), key.to_owned()));
        Box::pin(async move {
            // The request holds the key's lock until it has its response. Duplicates wait here, and then get the stored
            // response.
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
    fn the_lock_for_a_key_is_removed_when_its_last_request_ends() {
        let running = Arc::new(Running::new(1));
        let key = ("api".to_owned(), "ann".to_owned(), "k1".to_owned());
        let first = running.enter(key.clone());
        let second = running.enter(key);
        drop(first);
        assert_eq!(running.locks.lock().len(), 1);
        drop(second);
        assert_eq!(running.locks.lock().len(), 0);
    }
}
