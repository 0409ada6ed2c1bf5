//! Finds the queue of a delivery. Only deliveries of one queue ever share a transaction.

use std::any::Any;
use std::collections::HashMap;
use std::sync::{Arc, LazyLock, PoisonError, RwLock, Weak};
use std::time::Duration;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::group::Hazard;
use crate::backend::options::{GroupOptions, Isolation};
use crate::backend::route::PoolId;
use crate::coalescing::queue::Queue;
use crate::message::tenant::Tenant;
use crate::protocol::source::Sharing;

/// For how long a member's body may have the connection, unless [`set_turn_limit`] says otherwise.
pub const DEFAULT_TURN_LIMIT: Duration = Duration::from_millis(100);

/// A queue that has been unused for this long is forgotten, with what it has learned about the size of its groups.
const IDLE: Duration = Duration::from_mins(1);

static REGISTRY: LazyLock<RwLock<Registry>> = LazyLock::new(RwLock::default);

type WeakPool = Weak<dyn Any + Send + Sync>;

/// Pools are known by the address of their [`PoolId`], which the weak reference keeps from being used again.
#[derive(Default)]
struct Registry {
    queues: HashMap<Name, (WeakPool, Arc<dyn AnyQueue>)>,
    limits: HashMap<usize, (WeakPool, Duration)>,
    sweep_at: usize,
}

impl Registry {
    fn turn_limit(&self, pool: usize) -> Duration {
        self.limits.get(&pool).map_or(DEFAULT_TURN_LIMIT, |(_, limit)| *limit)
    }
}

/// Everything that the members of a group have to agree on.
#[derive(PartialEq, Eq, Hash)]
struct Name {
    pool: usize,
    tenant: Option<Tenant>,
    consumer: &'static str,
    isolation: Option<Isolation>,
    persistent: bool,
    nests: bool,
}

trait AnyQueue: Any + Send + Sync {
    fn is_idle(&self) -> bool;
    fn refusal(&self) -> Option<Hazard>;
}

impl<DB: Backend> AnyQueue for Queue<DB> {
    fn is_idle(&self) -> bool {
        self.idle_for() > IDLE
    }

    fn refusal(&self) -> Option<Hazard> {
        self.hazard()
    }
}

/// Sets for how long one body may take in a group on this pool, from 1 ms to a minute. Default: 100 ms.
///
/// After a longer turn, the group is rolled back, and its members run alone. Groups are sized to take half of this time
/// altogether. So a longer limit suits a distant database, and a shorter one holds locks more briefly. Set it again
/// after `Pool::set_connect_options`.
///
/// On PostgreSQL, keep it below a fifth of `deadlock_timeout`, so that a group gives way before the server ends another
/// client's transaction. The doctor warns otherwise.
pub fn set_turn_limit<DB: Backend>(pool: &Pool<DB>, limit: Duration) {
    let (id, limit): (PoolId, _) = (
        pool.connect_options(),
        limit.clamp(Duration::from_millis(1), Duration::from_mins(1)),
    );
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    registry.limits.retain(|_, (pool, _)| pool.strong_count() > 0);
    registry.limits.insert(address(&id), (Arc::downgrade(&id), limit));
    registry.queues.retain(|name, _| name.pool != address(&id));
}

/// With `nests`, each member needs a savepoint.
pub(crate) fn of<DB: Backend>(
    sharing: &Sharing<DB>,
    consumer: &'static str,
    isolation: Option<Isolation>,
    nests: bool,
) -> Option<Arc<Queue<DB>>> {
    let id = sharing.route.pool.as_ref()?;
    let name = Name {
        pool: address(id),
        tenant: sharing.route.tenant.clone(),
        consumer,
        isolation,
        persistent: sharing.persistent,
        nests,
    };
    let typed = |queue: &Arc<dyn AnyQueue>| (Arc::clone(queue) as Arc<dyn Any + Send + Sync>).downcast().ok();
    if let Some((_, queue)) = REGISTRY
        .read()
        .unwrap_or_else(PoisonError::into_inner)
        .queues
        .get(&name)
    {
        return typed(queue);
    }
    let mut registry = REGISTRY.write().unwrap_or_else(PoisonError::into_inner);
    if registry.queues.len() >= registry.sweep_at {
        let is_used = |queue: &Arc<dyn AnyQueue>| Arc::strong_count(queue) > 1 || !queue.is_idle();
        (registry.queues).retain(|_, (pool, queue)| pool.strong_count() > 0 && is_used(queue));
        registry.sweep_at = 2 * registry.queues.len() + 16;
    }
    let options = GroupOptions {
        turn_limit: registry.turn_limit(name.pool),
        isolation,
        persistent: sharing.persistent,
        nests,
        checks_turns: nests,
        has_tenant: name.tenant.is_some(),
        has_one_lane: false,
    };
    let permits = sharing.pool.options().get_max_connections().min(DB::MOST_WRITERS) as usize;
    let new = || {
        (
            Arc::downgrade(id),
            Arc::new(Queue::<DB>::new(consumer, options, permits)) as _,
        )
    };
    typed(&registry.queues.entry(name).or_insert_with(new).1)
}

/// For the doctor: a pool's turn limit, and the consumers whose groups are ruled out on it at present.
pub(crate) fn status<DB: Backend>(pool: &Pool<DB>) -> (Duration, Vec<(&'static str, Hazard)>) {
    let pool = address(&(pool.connect_options() as PoolId));
    let registry = REGISTRY.read().unwrap_or_else(PoisonError::into_inner);
    let queues = registry.queues.iter().filter(|(name, _)| name.pool == pool);
    let refusals = queues.filter_map(|(name, (_, queue))| Some((name.consumer, queue.refusal()?)));
    (registry.turn_limit(pool), refusals.collect())
}

fn address(pool: &PoolId) -> usize {
    Arc::as_ptr(pool).addr()
}
