//! The keys whose requests are running in this process.
//!
//! The database alone decides whether a request runs. This list only keeps a burst of identical requests from taking
//! the pool's connections, each to wait for the same lock.

use std::collections::HashMap;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use tokio::sync::OwnedMutexGuard;

/// A scope and a key.
pub(crate) type ScopedKey = (String, String);

/// Requests with one key lock this in turn while they claim. It points to the marker of the one whose claim was fresh.
type Gate = Arc<tokio::sync::Mutex<Weak<()>>>;

#[derive(Default)]
pub(crate) struct Running(Mutex<HashMap<ScopedKey, (Gate, usize)>>);

impl Running {
    pub(crate) fn enter<'r>(&'r self, key: &'r ScopedKey) -> Entry<'r> {
        let mut gates = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let (gate, requests) = gates.entry(key.clone()).or_default();
        *requests += 1;
        Entry {
            running: self,
            key,
            gate: Arc::clone(gate),
            marker: Arc::default(),
        }
    }
}

/// One request's place in the list, until it is dropped.
pub(crate) struct Entry<'r> {
    running: &'r Running,
    key: &'r ScopedKey,
    gate: Gate,
    marker: Arc<()>,
}

pub(crate) struct Turn(OwnedMutexGuard<Weak<()>>);

impl Entry<'_> {
    /// Waits for the turn to claim. `None` if another request with this key is running.
    pub(crate) async fn turn(&self) -> Option<Turn> {
        let gate = Arc::clone(&self.gate).lock_owned().await;
        (gate.strong_count() == 0).then_some(Turn(gate))
    }

    /// Ends the turn of a request whose claim was fresh. It counts as running until this entry is dropped.
    pub(crate) fn run(&self, mut turn: Turn) {
        *turn.0 = Arc::downgrade(&self.marker);
    }
}

impl Drop for Entry<'_> {
    fn drop(&mut self) {
        let mut gates = self.running.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, requests)) = gates.get_mut(self.key) {
            *requests -= 1;
            if *requests == 0 {
                gates.remove(self.key);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_leaves_the_list_with_its_last_request() {
        let (running, key) = (Running::default(), ("ann".to_owned(), "k1".to_owned()));
        let (first, second) = (running.enter(&key), running.enter(&key));
        drop(first);
        assert_eq!(running.0.lock().unwrap_or_else(PoisonError::into_inner).len(), 1);
        drop(second);
        assert_eq!(running.0.lock().unwrap_or_else(PoisonError::into_inner).len(), 0);
    }
}
