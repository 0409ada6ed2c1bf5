//! Everything that the process keeps about a pool.
//!
//! sqlx gives a pool no id and no room for data, so this is the one map that is keyed by a pool's address. Another pool
//! may get that address once the first is dropped, so an entry ends with its pool. Until then, a pool has one state,
//! however often its connection options change.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use sqlx::{Database, Pool};

use crate::message::tenant::Tenant;
use crate::sqlx_internals::{AsyncSemaphore, PoolEnd};

static POOLS: RwLock<BTreeMap<usize, Known>> = RwLock::new(BTreeMap::new());

struct Known {
    /// The connection options that were last seen. While this reference exists, no others have their address.
    options: Weak<dyn Any + Send + Sync>,
    end: PoolEnd,
    /// A clone of a pool that has settings. No other pool can get its address, and with it its tenant.
    pool: Option<Box<dyn Any + Send + Sync>>,
    state: Arc<PoolState>,
}

/// A pool's settings, what its users share, and what was learned about its server.
#[derive(Default)]
pub(crate) struct PoolState {
    pub(crate) settings: PoolSettings,
    /// The places of each quota, by its purpose and size.
    pub(crate) quotas: Mutex<BTreeMap<(Purpose, u32), Weak<AsyncSemaphore>>>,
    /// The values of higher layers, one of each type.
    shared: RwLock<BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    /// How often the connection options have changed. New ones may lead to another server, so the fields below are
    /// reset then.
    generation: AtomicU64,
    /// Whether the claims table is known to be transactional.
    pub(crate) is_fit: AtomicBool,
    /// When the server last refused the cheap checks.
    pub(crate) shortcut_refused: Mutex<Option<Instant>>,
    /// The sessions' paths and the tenants whose store is known.
    pub(crate) known_stores: Mutex<BTreeSet<(String, Option<Tenant>)>>,
}

/// What the program has set for a pool.
#[derive(Default)]
pub(crate) struct PoolSettings {
    pub(crate) tenant: OnceLock<Tenant>,
    pub(crate) turn_limit: Mutex<Option<Duration>>,
}

/// What a quota counts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    Deliveries,
    Workers,
}

impl PoolState {
    pub(crate) fn of<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        let pools = POOLS.read().unwrap_or_else(PoisonError::into_inner);
        if let Some(known) = pools.get(&address(pool)).filter(|known| known.is_current(pool)) {
            return Arc::clone(&known.state);
        }
        drop(pools);
        Self::update(pool, |_| {})
    }

    /// The state of a pool that is about to get a setting. From now on, the pool only ends when it is closed.
    pub(crate) fn to_set<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        Self::update(pool, |known| known.pool = Some(Box::new(pool.clone())))
    }

    fn update<DB: Database>(pool: &Pool<DB>, change: impl FnOnce(&mut Known)) -> Arc<Self> {
        let mut pools = POOLS.write().unwrap_or_else(PoisonError::into_inner);
        let ended: Vec<_> = pools.extract_if(.., |_, known| known.end.has_come()).collect();
        let known = pools.entry(address(pool)).or_insert_with(|| Known::new(pool));
        if !known.is_current(pool) {
            known.options = Arc::downgrade(&pool.connect_options()) as _;
            known.state.forget_server();
        }
        change(known);
        let state = Arc::clone(&known.state);
        // Dropping a shared value may look up a pool's state, which needs the lock again.
        drop(pools);
        drop(ended);
        state
    }

    /// The pool's one value of this type, which is made at its first use.
    pub(crate) fn shared<T: Any + Send + Sync>(&self, new: impl FnOnce() -> T) -> Arc<T> {
        let find = |values: &BTreeMap<TypeId, Arc<dyn Any + Send + Sync>>| {
            Arc::clone(values.get(&TypeId::of::<T>())?).downcast().ok()
        };
        if let Some(value) = find(&self.shared.read().unwrap_or_else(PoisonError::into_inner)) {
            return value;
        }
        let mut values = self.shared.write().unwrap_or_else(PoisonError::into_inner);
        // Another thread may have made it between the two locks.
        if let Some(value) = find(&values) {
            return value;
        }
        let value = Arc::new(new());
        values.insert(TypeId::of::<T>(), Arc::clone(&value) as _);
        value
    }

    /// Changes whenever the pool may have been pointed at another server.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    fn forget_server(&self) {
        self.generation.fetch_add(1, Relaxed);
        self.is_fit.store(false, Relaxed);
        *lock(&self.shortcut_refused) = None;
        lock(&self.known_stores).clear();
    }
}

/// For the other crates of idem: the one value of this type that all clones of the pool share. It is kept until the pool
/// is closed or dropped, so it must not hold the pool.
pub fn shared_by_pool<DB: Database, T: Any + Send + Sync>(pool: &Pool<DB>, new: impl FnOnce() -> T) -> Arc<T> {
    PoolState::of(pool).shared(new)
}

impl fmt::Debug for PoolState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolState").finish_non_exhaustive()
    }
}

impl Known {
    fn new<DB: Database>(pool: &Pool<DB>) -> Self {
        Self {
            options: Arc::downgrade(&pool.connect_options()) as _,
            end: PoolEnd::new(pool),
            pool: None,
            state: Arc::default(),
        }
    }

    fn is_current<DB: Database>(&self, pool: &Pool<DB>) -> bool {
        std::ptr::addr_eq(self.options.as_ptr(), Arc::as_ptr(&pool.connect_options()))
    }
}

/// An address that all clones of a pool share, for as long as one of them exists.
pub(crate) fn address<DB: Database>(pool: &Pool<DB>) -> usize {
    std::ptr::from_ref(pool.options()).addr()
}

pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

#[cfg(all(test, feature = "postgres"))]
mod tests {
    use sqlx::PgPool;
    use sqlx::postgres::{PgConnectOptions, PgPoolOptions};

    use super::*;

    /// Without these timeouts, a pool starts no task, and needs no runtime.
    fn pool() -> PgPool {
        let options = PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
        options.connect_lazy_with(PgConnectOptions::new())
    }

    #[test]
    fn a_new_password_keeps_the_state_and_resets_what_was_learned_about_the_server() {
        let pool = pool();
        let before = PoolState::of(&pool);
        before.is_fit.store(true, Relaxed);
        pool.set_connect_options(PgConnectOptions::new().password("rotated"));
        // The first use of another pool removes the entries that have ended.
        PoolState::of(&self::pool());
        let after = PoolState::of(&pool);
        assert!(Arc::ptr_eq(&before, &after));
        assert!(!after.is_fit.load(Relaxed));
        assert_eq!(after.generation(), 1);
    }

    /// The allocator gives most of these pools the address of the one before.
    #[test]
    fn a_pool_inherits_nothing_from_one_that_was_dropped() {
        let mut values = Vec::new();
        for number in 0..100 {
            let value = shared_by_pool(&pool(), || number);
            assert_eq!(*value, number);
            values.push(Arc::downgrade(&value));
        }
        assert!(values[..50].iter().all(|value| value.strong_count() == 0));
    }
}
