//! Finds the queue of a delivery. Only deliveries of one queue ever share a transaction.

use std::any::Any;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::group::Hazard;
use crate::backend::options::{GroupOptions, Isolation};
use crate::backend::pool::PoolState;
use crate::features::coalescing::queue::Queue;
use crate::message::tenant::Tenant;
use crate::protocol::source::Sharing;

/// For how long a member's body may have the connection, unless [`set_turn_limit`] says otherwise.
pub const DEFAULT_TURN_LIMIT: Duration = Duration::from_millis(100);

/// A queue that has been unused for this long is removed, along with what it has learned about how many deliveries
/// should share a transaction.
const IDLE: Duration = Duration::from_mins(1);

/// The queues of one pool.
#[derive(Default)]
struct Queues {
    by_name: HashMap<Name, Arc<dyn AnyQueue>>,
    sweep_at: usize,
}

fn queues(pool: &PoolState) -> Arc<RwLock<Queues>> {
    pool.shared(RwLock::default)
}

pub(super) fn turn_limit(pool: &PoolState) -> Duration {
    pool.settings.turn_limit.lock().unwrap_or(DEFAULT_TURN_LIMIT)
}

/// Identifies a queue. It has everything on which deliveries must agree to share a transaction.
#[derive(PartialEq, Eq, Hash)]
struct Name {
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
/// altogether. So a longer limit suits a distant database, and a shorter one holds locks more briefly. idem keeps
/// a clone of the pool, so end it with `pool.close()` rather than by dropping it.
///
/// On PostgreSQL, keep it below a fifth of `deadlock_timeout`, so that a group gives way before the server ends another
/// client's transaction. The doctor warns otherwise.
pub fn set_turn_limit<DB: Backend>(pool: &Pool<DB>, limit: Duration) {
    let state = PoolState::to_set(pool);
    *state.settings.turn_limit.lock() = Some(limit.clamp(Duration::from_millis(1), Duration::from_mins(1)));
    let queues = queues(&state);
    queues.write().by_name.clear();
}

/// Finds or creates the queue for these settings. If `nests` is true, each delivery in a shared transaction needs a
/// savepoint. Returns `None` if the source has no pool.
pub(crate) fn find_or_create<DB: Backend>(
    sharing: &Sharing<DB>,
    consumer: &'static str,
    isolation: Option<Isolation>,
    nests: bool,
) -> Option<Arc<Queue<DB>>> {
    let pool = sharing.route.pool.as_ref()?;
    let name = Name {
        tenant: sharing.route.tenant.clone(),
        consumer,
        isolation,
        persistent: sharing.persistent,
        nests,
    };

    // The map holds queues without their database type, so downcast. `meet_server` makes the queue check the catalog
    // again if the pool's connection options have changed.
    let typed = |queue: &Arc<dyn AnyQueue>| {
        let queue: Arc<Queue<DB>> = (Arc::clone(queue) as Arc<dyn Any + Send + Sync>).downcast().ok()?;
        queue.meet_server(pool.generation());
        Some(queue)
    };

    let queues = queues(pool);
    if let Some(queue) = queues.read().by_name.get(&name) {
        return typed(queue);
    }

    // The queue has to be created. First remove unused queues if the map has grown enough. Waiting until it has doubled
    // keeps that cheap, and the 16 spares a small map.
    let mut queues = queues.write();
    if queues.by_name.len() >= queues.sweep_at {
        queues
            .by_name
            .retain(|_, queue| Arc::strong_count(queue) > 1 || !queue.is_idle());
        queues.sweep_at = 2 * queues.by_name.len() + 16;
    }

    let options = GroupOptions {
        turn_limit: turn_limit(pool),
        isolation,
        persistent: sharing.persistent,
        nests,
        checks_turns: nests,
        has_tenant: name.tenant.is_some(),
        has_one_lane: false,
    };

    // Allow one transaction for each connection, up to the number of writers that the database can run at once.
    let permits = sharing.pool.options().get_max_connections().min(DB::MOST_WRITERS) as usize;
    let new = || Arc::new(Queue::<DB>::new(consumer, options, permits)) as _;
    typed(queues.by_name.entry(name).or_insert_with(new))
}

/// For the doctor: the time limit for one body in a shared transaction on this pool, and the consumers that may not
/// share transactions on it at present, each with the reason.
pub(crate) fn status<DB: Backend>(pool: &Pool<DB>) -> (Duration, Vec<(&'static str, Hazard)>) {
    let state = PoolState::for_pool(pool);
    let queues = queues(&state);
    let queues = queues.read();
    let by_name = queues.by_name.iter();
    let refusals = by_name.filter_map(|(name, queue)| Some((name.consumer, queue.refusal()?)));
    (turn_limit(&state), refusals.collect())
}

#[cfg(all(test, feature = "postgres"))]
mod tests {
    use sqlx::postgres::{PgConnectOptions, PgPoolOptions};

    use super::*;

    #[test]
    fn a_pool_keeps_its_own_turn_limit_after_its_password_changes() {
        // Without these timeouts, a pool starts no task, and needs no runtime.
        let options = || PgPoolOptions::new().max_lifetime(None).idle_timeout(None);
        let pool = options().connect_lazy_with(PgConnectOptions::new());
        let other = options().connect_lazy_with(PgConnectOptions::new());
        set_turn_limit(&pool, Duration::from_secs(1));
        pool.set_connect_options(PgConnectOptions::new().password("rotated"));
        let limits = [&other, &pool].map(|pool| status(pool).0);
        assert_eq!(limits, [DEFAULT_TURN_LIMIT, Duration::from_secs(1)]);
    }
}
