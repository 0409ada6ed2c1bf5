//! Remembers which consumers the program has called by itself, and not through a service's route.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

static CALLED: Mutex<BTreeSet<&str>> = Mutex::new(BTreeSet::new());

pub(crate) fn note(consumer: &'static str) {
    CALLED.lock().unwrap_or_else(PoisonError::into_inner).insert(consumer);
}

#[cfg(feature = "declarations")]
pub(crate) fn has_called(consumer: &str) -> bool {
    CALLED.lock().unwrap_or_else(PoisonError::into_inner).contains(consumer)
}
