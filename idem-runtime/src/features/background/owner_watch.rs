//! Passes a service's check of the database's owner on to the inboxes on its pool.

use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::shared_by_pool;
use crate::features::background::lease::LeaseCheck;

/// Lets the inboxes on a service's pool notice another namespace, for as long as it is not dropped.
pub struct OwnerWatch {
    /// An SQL expression that is 0 if the record of one of the service's handlers does not mention its namespace.
    pub(crate) is_recorded: String,
    pub(crate) check: LeaseCheck,
}

#[derive(Default)]
struct Watches(Mutex<Vec<Weak<OwnerWatch>>>);

impl OwnerWatch {
    pub(crate) fn start<DB: Backend>(self, pool: &Pool<DB>) -> Arc<Self> {
        let watch = Arc::new(self);
        let watches = shared_by_pool(pool, Watches::default);
        let mut watches = watches.0.lock();
        watches.retain(|watch| watch.strong_count() > 0);
        watches.push(Arc::downgrade(&watch));
        watch
    }

    #[cfg(feature = "outbox")]
    pub(crate) fn of_pool<DB: Backend>(pool: &Pool<DB>) -> Option<Arc<Self>> {
        let watches = shared_by_pool(pool, Watches::default);
        watches.0.lock().iter().find_map(Weak::upgrade)
    }
}
