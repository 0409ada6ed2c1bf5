//! Decides whether a pool's deliveries may try the *shortcut*: a cheaper way to set the claim's timeouts and to check
//! the transaction before COMMIT, which not every server accepts.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::backend::pool::{PoolState, lock};
use crate::backend::route::Route;

/// How long a pool avoids the cheaper checks after its server refused them. It then tries them again, since the cause
/// may be gone.
const REMEMBERED: Duration = Duration::from_mins(10);

/// The permission to try the cheaper checks. It affects only speed: if the server rejects them, the delivery continues
/// with the full checks.
#[derive(Debug, Clone)]
pub struct Shortcut(Arc<PoolState>);

impl Shortcut {
    /// Returns the permission, unless the pool's server recently refused the shortcut. Also returns `None` for a
    /// connection that the caller holds, since there is no pool in which to remember a refusal.
    pub(crate) fn for_route(route: &Route) -> Option<Self> {
        let pool = route.pool.as_ref()?;
        let is_refused = lock(&pool.shortcut_refused).is_some_and(|at| at.elapsed() < REMEMBERED);
        if is_refused {
            return None;
        }
        Some(Self(Arc::clone(pool)))
    }

    /// Records a refusal, so that the pool's deliveries skip the shortcut for a while. Otherwise each of them would put
    /// an error in the server's log.
    pub(crate) fn refuse(&self) {
        *lock(&self.0.shortcut_refused) = Some(Instant::now());
    }
}
