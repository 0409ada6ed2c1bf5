//! Whether a pool's deliveries may try the cheaper form of their checks, which not every server accepts.

use std::any::Any;
use std::sync::{Arc, PoisonError, RwLock, Weak};
use std::time::{Duration, Instant};

use crate::backend::route::{PoolId, Route};

/// The pools whose server has refused, and when. While an entry is here, no other pool's options can have its address.
static REFUSED: RwLock<Vec<(Weak<dyn Any + Send + Sync>, Instant)>> = RwLock::new(Vec::new());

/// A refusal is forgotten after this long, since its cause may be gone.
const REMEMBERED: Duration = Duration::from_mins(10);

/// The permission to try. It affects only speed: a delivery whose server objects goes on with the full checks.
#[derive(Debug)]
pub struct Shortcut(PoolId);

impl Shortcut {
    /// `None` for a connection that the caller holds, since a refusal could not be remembered for it.
    pub(crate) fn of(route: &Route) -> Option<Self> {
        let pool = route.pool.as_ref()?;
        let refused = REFUSED.read().unwrap_or_else(PoisonError::into_inner);
        let is_refused = (refused.iter())
            .any(|(known, at)| std::ptr::addr_eq(known.as_ptr(), Arc::as_ptr(pool)) && at.elapsed() < REMEMBERED);
        (!is_refused).then(|| Self(Arc::clone(pool)))
    }

    /// Keeps the pool's later deliveries from trying, so that each of them does not put an error in the server's log.
    pub(crate) fn refuse(&self) {
        let mut refused = REFUSED.write().unwrap_or_else(PoisonError::into_inner);
        refused.retain(|(pool, at)| pool.strong_count() > 0 && at.elapsed() < REMEMBERED);
        refused.push((Arc::downgrade(&self.0), Instant::now()));
    }
}
