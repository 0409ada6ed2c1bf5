//! Whether a pool's deliveries may try the cheaper form of their checks, which not every server accepts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::backend::pool::{PoolState, lock};
use crate::backend::route::Route;

/// A refusal is forgotten after this long, since its cause may be gone.
const REMEMBERED: Duration = Duration::from_mins(10);

/// The permission to try. It affects only speed: a delivery whose server objects goes on with the full checks.
#[derive(Debug)]
pub struct Shortcut(Arc<PoolState>);

impl Shortcut {
    /// `None` for a connection that the caller holds, since a refusal could not be remembered for it.
    pub(crate) fn of(route: &Route) -> Option<Self> {
        let pool = route.pool.as_ref()?;
        let is_refused = lock(&pool.shortcut_refused).is_some_and(|at| at.elapsed() < REMEMBERED);
        (!is_refused).then(|| Self(Arc::clone(pool)))
    }

    /// Keeps the pool's later deliveries from trying, so that each of them does not put an error in the server's log.
    pub(crate) fn refuse(&self) {
        *lock(&self.0.shortcut_refused) = Some(Instant::now());
    }
}
