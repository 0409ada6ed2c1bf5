//! Bounds how many of a pool's connections serve one purpose, however many loops of the process use that pool.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::{PoolState, Purpose, QuotaState};
use crate::util::sqlx_internals::AsyncSemaphore;

/// A semaphore with one permit for each connection that may be used.
pub(crate) struct Quota(Arc<QuotaState>);

/// A permit of a [`Quota`], which is released when it is dropped.
pub(crate) struct Place(Arc<QuotaState>);

/// Adds one to a count of waiters, until it is dropped.
pub(crate) struct Waiter<'c>(&'c AtomicUsize);

impl Quota {
    /// Returns the quota for this pool, purpose and size. All callers with the same three share one semaphore.
    pub(crate) fn new<DB: Backend>(pool: &Pool<DB>, purpose: Purpose, size: u32) -> Self {
        let state = PoolState::for_pool(pool);
        let mut quotas = state.quotas.lock();
        let known = quotas.entry((purpose, size)).or_default();
        let quota = known.upgrade().unwrap_or_else(|| {
            Arc::new(QuotaState {
                places: AsyncSemaphore::new(true, size as usize),
                waiters: AtomicUsize::new(0),
            })
        });
        *known = Arc::downgrade(&quota);
        Self(quota)
    }

    pub(crate) async fn take(&self) -> Place {
        let _waiter = Waiter::count_in(&self.0.waiters);
        self.0.places.acquire(1).await.disarm();
        Place(Arc::clone(&self.0))
    }

    pub(crate) fn try_take(&self) -> Option<Place> {
        self.0.places.try_acquire(1)?.disarm();
        Some(Place(Arc::clone(&self.0)))
    }

    /// How many calls of [`take`](Self::take) are waiting.
    pub(crate) fn waiters(&self) -> usize {
        self.0.waiters.load(Relaxed)
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        self.0.places.release(1);
    }
}

impl<'c> Waiter<'c> {
    pub(crate) fn count_in(count: &'c AtomicUsize) -> Self {
        count.fetch_add(1, Relaxed);
        Self(count)
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Relaxed);
    }
}
