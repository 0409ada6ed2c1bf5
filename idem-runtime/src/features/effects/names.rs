//! Process-wide state about effects: which names run without the attribute, and the semaphores that limit their calls.

use std::collections::BTreeSet;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use crate::util::sqlx_internals::AsyncSemaphore;

/// The consumer and name of each effect that this process ran through `Delivery::effect`. A handler that runs
/// afterwards finds such an effect's row in `idem_effects`, and uses this set to tell it from an effect that was
/// renamed.
static WITHOUT_ATTRIBUTE: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

pub(crate) fn note(consumer: &str, effect: &str) {
    let mut noted = WITHOUT_ATTRIBUTE.lock();
    noted.insert((consumer.to_owned(), effect.to_owned()));
}

pub(crate) fn is_noted(consumer: &str, effect: &str) -> bool {
    let noted = WITHOUT_ATTRIBUTE.lock();
    noted.contains(&(consumer.to_owned(), effect.to_owned()))
}

/// Returns the semaphore that limits an effect to this many concurrent calls. All running deliveries with the same
/// effect name and limit share it.
pub(crate) fn permits(effect: &str, calls: u16) -> Arc<AsyncSemaphore> {
    static IN_USE: Mutex<Vec<(String, u16, Weak<AsyncSemaphore>)>> = Mutex::new(Vec::new());
    let mut in_use = IN_USE.lock();
    in_use.retain(|(.., permits)| permits.strong_count() > 0);
    let mut same = in_use.iter().filter(|(name, size, _)| name == effect && *size == calls);
    same.find_map(|(.., permits)| permits.upgrade()).unwrap_or_else(|| {
        let permits = Arc::new(AsyncSemaphore::new(true, calls.into()));
        in_use.push((effect.to_owned(), calls, Arc::downgrade(&permits)));
        permits
    })
}
