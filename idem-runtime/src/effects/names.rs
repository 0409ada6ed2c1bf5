//! Tells the effects of this program from those that an earlier one has left in the ledger.

use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};

/// Consumers and names. No attribute declares these effects, but each runs before the handler that follows it.
static WITHOUT_ATTRIBUTE: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());

pub(crate) fn note(consumer: &str, effect: &str) {
    let mut noted = WITHOUT_ATTRIBUTE.lock().unwrap_or_else(PoisonError::into_inner);
    noted.insert((consumer.to_owned(), effect.to_owned()));
}

pub(crate) fn is_noted(consumer: &str, effect: &str) -> bool {
    let noted = WITHOUT_ATTRIBUTE.lock().unwrap_or_else(PoisonError::into_inner);
    noted.contains(&(consumer.to_owned(), effect.to_owned()))
}
