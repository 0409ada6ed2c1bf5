//! Bounds how many calls of one effect a process makes at once.

use std::sync::{Arc, Mutex, PoisonError, Weak};

use sqlx_core::sync::AsyncSemaphore;

/// The places that all running deliveries with this effect and this bound share.
pub(crate) fn of(effect: &str, calls: u16) -> Arc<AsyncSemaphore> {
    static IN_USE: Mutex<Vec<(String, u16, Weak<AsyncSemaphore>)>> = Mutex::new(Vec::new());
    let mut in_use = IN_USE.lock().unwrap_or_else(PoisonError::into_inner);
    in_use.retain(|(.., places)| places.strong_count() > 0);
    let mut same = in_use.iter().filter(|(name, size, _)| name == effect && *size == calls);
    same.find_map(|(.., places)| places.upgrade()).unwrap_or_else(|| {
        let places = Arc::new(AsyncSemaphore::new(true, calls.into()));
        in_use.push((effect.to_owned(), calls, Arc::downgrade(&places)));
        places
    })
}
