//! Decides whether a pool's deliveries may try the *shortcut*: a cheaper way to set the claim's timeouts and to check
//! the transaction before COMMIT, which not every server accepts.

use std::sync::{Arc, LazyLock};
use std::time::{Duration, Instant};

use crate::backend::pool::PoolState;
use crate::backend::route::Route;

/// How long a pool avoids the cheaper checks after its server refused them. It then tries them again, since the cause
/// may be gone.
const REMEMBERED: Duration = Duration::from_mins(10);

/// Stands in for the pool of all connections that callers hold.
static HELD: LazyLock<Arc<PoolState>> = LazyLock::new(Arc::default);

/// The permission to try the cheaper checks. It affects only speed: if the server rejects them, the delivery continues
/// with the full checks.
#[derive(Debug, Clone)]
pub struct Shortcut(Arc<PoolState>);

impl Shortcut {
    /// Returns the permission, unless the pool's server recently refused the shortcut.
    pub(crate) fn for_route(route: &Route) -> Option<Self> {
        let pool = route.pool.as_ref().unwrap_or(&HELD);
        let is_refused = pool.shortcut_refused.lock().is_some_and(|at| at.elapsed() < REMEMBERED);
        if is_refused {
            return None;
        }
        Some(Self(Arc::clone(pool)))
    }

    /// Whether the caller holds the connection, so that the library cannot close it.
    pub(crate) fn is_held(&self) -> bool {
        Arc::ptr_eq(&self.0, &HELD)
    }

    /// Records a refusal, so that the pool's deliveries skip the shortcut for a while. Otherwise each of them would put
    /// an error in the server's log.
    pub(crate) fn refuse(&self) {
        *self.0.shortcut_refused.lock() = Some(Instant::now());
    }
}
