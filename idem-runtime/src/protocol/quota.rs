//! Bounds how many of a pool's connections serve one purpose, however many loops of the process use that pool.

use std::sync::Arc;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::{PoolState, Purpose, lock};
use crate::sqlx_internals::AsyncSemaphore;

/// A semaphore with one permit for each connection that may be used.
pub(crate) struct Quota(Arc<AsyncSemaphore>);

/// A permit of a [`Quota`], which is released when it is dropped.
pub(crate) struct Place(Arc<AsyncSemaphore>);

impl Quota {
    /// Returns the quota for this pool, purpose and size. All callers with the same three share one semaphore.
    pub(crate) fn new<DB: Backend>(pool: &Pool<DB>, purpose: Purpose, size: u32) -> Self {
        let state = PoolState::for_pool(pool);
        let mut quotas = lock(&state.quotas);
        let known = quotas.entry((purpose, size)).or_default();
        let places = known.upgrade();
        let places = places.unwrap_or_else(|| Arc::new(AsyncSemaphore::new(true, size as usize)));
        *known = Arc::downgrade(&places);
        Self(places)
    }

    pub(crate) async fn take(&self) -> Place {
        self.0.acquire(1).await.disarm();
        Place(Arc::clone(&self.0))
    }

    pub(crate) fn try_take(&self) -> Option<Place> {
        self.0.try_acquire(1)?.disarm();
        Some(Place(Arc::clone(&self.0)))
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.release(1);
    }
}
