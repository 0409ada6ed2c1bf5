//! Remembers which consumers the program has called by itself, and not through a service's route.

use std::collections::BTreeSet;

use parking_lot::Mutex;

static CALLED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

pub(crate) fn note(consumer: &'static str) {
    CALLED.lock().insert(consumer);
}

#[cfg(feature = "declarations")]
pub(crate) fn has_called(consumer: &str) -> bool {
    CALLED.lock().contains(consumer)
}
