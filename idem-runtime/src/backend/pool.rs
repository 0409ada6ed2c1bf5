//! Everything that the process keeps about a pool.
//!
//! sqlx gives a pool no id and no room for data, so this is the one map that is keyed by a pool's address. Another pool
//! may get that address once the first is dropped, so an entry ends with its pool. Until then, a pool has one state,
//! however often its connection options change.

use std::any::{Any, TypeId};
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fmt;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex, RwLock};
use sqlx::{Database, Pool};

use crate::message::tenant::Tenant;
use crate::util::sqlx_internals::{AsyncSemaphore, PoolEnd};

static POOLS: RwLock<BTreeMap<usize, PoolEntry>> = RwLock::new(BTreeMap::new());

/// A pool's entry in [`POOLS`].
struct PoolEntry {
    /// The connection options that were last seen. A change is detected by comparing addresses, which is safe because
    /// the weak reference keeps this address from being reused.
    options: Weak<dyn Any + Send + Sync>,
    end: PoolEnd,
    /// Keeps the pool alive once it has settings. Otherwise a new pool could reuse its address, and inherit its tenant.
    pool: Option<Box<dyn Any + Send + Sync>>,
    state: Arc<PoolState>,
}

/// A pool's settings, the values that its users share, and what was learned about its server.
#[derive(Default)]
pub(crate) struct PoolState {
    pub(crate) settings: PoolSettings,
    /// The semaphores that limit how many of the pool's connections serve one purpose, keyed by that purpose and the
    /// number of permits.
    pub(crate) quotas: Mutex<HashMap<(Purpose, u32), Weak<QuotaState>>>,
    /// The values that other modules and crates keep for this pool, one of each type.
    shared: RwLock<HashMap<TypeId, Arc<dyn Any + Send + Sync>>>,
    /// The connection options with which a service has made sure that no pooler loses the pool's prepared statements.
    pub(crate) checked_options: Mutex<Option<Arc<dyn Any + Send + Sync>>>,
    /// How often the connection options have changed. New ones may lead to another server, so the fields below are
    /// reset then.
    generation: AtomicU64,
    /// Whether the claims table is known to be transactional.
    pub(crate) is_fit: AtomicBool,
    /// When the server last refused the *shortcut*, the cheaper form of a delivery's transaction checks.
    pub(crate) shortcut_refused: Mutex<Option<Instant>>,
    /// When the server last refused a notification, or did not answer it in time.
    #[cfg(feature = "outbox")]
    pub(crate) notification_failed: Mutex<Option<Instant>>,
    /// Whether the last notification has failed, for whatever reason.
    #[cfg(feature = "outbox")]
    pub(crate) has_last_notification_failed: AtomicBool,
    /// Whether workers may use SQL's PREPARE. `None` until the first one has asked.
    pub(crate) may_prepare: Mutex<Option<bool>>,
    /// The pairs of search path and tenant whose store (the schema or database with the claims) was already identified.
    pub(crate) known_stores: Mutex<HashSet<(String, Option<Tenant>)>>,
}

/// What the program has set for a pool.
#[derive(Default)]
pub(crate) struct PoolSettings {
    pub(crate) tenant: OnceLock<Tenant>,
    pub(crate) turn_limit: Mutex<Option<Duration>>,
    #[cfg(feature = "outbox")]
    pub(crate) without_notifications: AtomicBool,
}

/// The semaphore that limits how many of a pool's connections serve one purpose, and how many tasks wait for a permit.
pub(crate) struct QuotaState {
    pub(crate) places: AsyncSemaphore,
    pub(crate) waiters: AtomicUsize,
}

/// What the connections that such a semaphore limits are used for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Purpose {
    Deliveries,
    Workers,
}

impl PoolState {
    /// Returns the pool's state, and creates it on first use.
    pub(crate) fn for_pool<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        let pools = POOLS.read();
        if let Some(entry) = pools.get(&address(pool)).filter(|entry| entry.is_current(pool)) {
            return Arc::clone(&entry.state);
        }
        drop(pools);
        Self::update(pool, |_| {})
    }

    /// Returns the pool's state, for changing a setting. The entry then holds a clone of the pool, so it is only
    /// removed when the pool is closed.
    pub(crate) fn to_set<DB: Database>(pool: &Pool<DB>) -> Arc<Self> {
        Self::update(pool, |entry| entry.pool = Some(Box::new(pool.clone())))
    }

    /// Creates or refreshes the pool's entry, and applies `change` to it. Also removes the entries of pools that were
    /// closed or dropped.
    fn update<DB: Database>(pool: &Pool<DB>, change: impl FnOnce(&mut PoolEntry)) -> Arc<Self> {
        let mut pools = POOLS.write();
        let ended: Vec<_> = pools.extract_if(.., |_, entry| entry.end.has_come()).collect();
        let entry = pools.entry(address(pool)).or_insert_with(|| PoolEntry::new(pool));
        if !entry.is_current(pool) {
            entry.options = Arc::downgrade(&pool.connect_options()) as _;
            entry.state.forget_server();
        }
        change(entry);
        let state = Arc::clone(&entry.state);
        // Release the lock before dropping the removed entries: dropping a shared value may look up a pool's state,
        // which takes the lock again.
        drop(pools);
        drop(ended);
        state
    }

    /// Returns the pool's value of this type, and creates it with `new` on first use.
    pub(crate) fn shared<T: Any + Send + Sync>(&self, new: impl FnOnce() -> T) -> Arc<T> {
        let find = |values: &HashMap<TypeId, Arc<dyn Any + Send + Sync>>| {
            Arc::clone(values.get(&TypeId::of::<T>())?).downcast().ok()
        };
        if let Some(value) = find(&self.shared.read()) {
            return value;
        }
        let mut values = self.shared.write();
        // Another thread may have created the value between the read lock and the write lock.
        if let Some(value) = find(&values) {
            return value;
        }
        let value = Arc::new(new());
        values.insert(TypeId::of::<T>(), Arc::clone(&value) as _);
        value
    }

    /// Returns a number that changes whenever the pool may have been pointed at another server.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Relaxed)
    }

    fn forget_server(&self) {
        self.generation.fetch_add(1, Relaxed);
        self.is_fit.store(false, Relaxed);
        *self.shortcut_refused.lock() = None;
        #[cfg(feature = "outbox")]
        self.notification_failed.lock().take();
        #[cfg(feature = "outbox")]
        self.has_last_notification_failed.store(false, Relaxed);
        *self.may_prepare.lock() = None;
        self.known_stores.lock().clear();
    }
}

/// Returns the value of this type that all clones of the pool share, and creates it on first use. This is for the other
/// crates of idem. The value is kept until the pool is closed or dropped, so it must not hold the pool.
pub fn shared_by_pool<DB: Database, T: Any + Send + Sync>(pool: &Pool<DB>, new: impl FnOnce() -> T) -> Arc<T> {
    PoolState::for_pool(pool).shared(new)
}

impl fmt::Debug for PoolState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PoolState").finish_non_exhaustive()
    }
}

impl PoolEntry {
    fn new<DB: Database>(pool: &Pool<DB>) -> Self {
        Self {
            options: Arc::downgrade(&pool.connect_options()) as _,
            end: PoolEnd::new(pool),
            pool: None,
            state: Arc::default(),
        }
    }

    /// Whether the pool still has the connection options that were last seen.
    fn is_current<DB: Database>(&self, pool: &Pool<DB>) -> bool {
        std::ptr::addr_eq(self.options.as_ptr(), Arc::as_ptr(&pool.connect_options()))
    }
}

/// An address that all clones of a pool share, for as long as one of them exists.
pub(crate) fn address<DB: Database>(pool: &Pool<DB>) -> usize {
    std::ptr::from_ref(pool.options()).addr()
}

#[cfg(all(test, feature = "postgres"))]
mod tests {
    use sqlx::PgPool;
    use sqlx::postgres::{PgConnectOptions, PgPoolOptions};

    use super::*;

    /// Creates a pool without timeouts, which spawns no task and so needs no async runtime.
    fn pool() -> PgPool {
        let options = PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
        options.connect_lazy_with(PgConnectOptions::new())
    }

    #[test]
    fn changing_the_password_resets_only_what_the_pool_knows_about_its_server() {
        let pool = pool();
        let before = PoolState::for_pool(&pool);
        before.is_fit.store(true, Relaxed);
        pool.set_connect_options(PgConnectOptions::new().password("rotated"));
        // Use another pool, which removes the entries of closed and dropped pools. This pool's entry must survive that.
        PoolState::for_pool(&self::pool());
        let after = PoolState::for_pool(&pool);
        assert!(Arc::ptr_eq(&before, &after));
        assert!(!after.is_fit.load(Relaxed));
        assert_eq!(after.generation(), 1);
    }

    /// The allocator gives most of these pools the address of the previous pool.
    #[test]
    fn new_pool_does_not_inherit_the_state_of_a_dropped_pool() {
        let mut values = Vec::new();
        for number in 0..100 {
            let value = shared_by_pool(&pool(), || number);
            assert_eq!(*value, number);
            values.push(Arc::downgrade(&value));
        }
        assert!(values[..50].iter().all(|value| value.strong_count() == 0));
    }
}
