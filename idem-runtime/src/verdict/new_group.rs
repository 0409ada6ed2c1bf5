//! Calls the user's hook for the first dead letter of a group.

use std::collections::HashMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::verdict::unrouted::Unrouted;

/// For how many types without a route the hook is called, for each source and `PERIOD`. A type may contain a name, as in
/// `shops.acme.refunded`, so that one missing route makes any number of groups.
const MOST_TYPES: usize = 10;
const PERIOD: Duration = Duration::from_hours(1);

/// The first dead letter of its group: see [`Policy::on_new_group`](crate::Policy::on_new_group).
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct FirstLetter<'a> {
    /// The letter's id.
    pub id: i64,
    /// The letter's consumer.
    pub consumer: &'a str,
    /// The group's id.
    pub group: &'a str,
    /// The text of the letter's error.
    pub error: &'a str,
}

/// The hook of a policy and of its clones.
pub(crate) struct NewGroupHook {
    hook: Box<dyn Fn(&FirstLetter<'_>) + Send + Sync>,
    /// For each source, the groups without a route for which the hook was called, and when.
    unrouted: Mutex<HashMap<String, HashMap<String, Instant>>>,
}

impl NewGroupHook {
    pub(crate) fn new(hook: impl Fn(&FirstLetter<'_>) + Send + Sync + 'static) -> Self {
        Self {
            hook: Box::new(hook),
            unrouted: Mutex::default(),
        }
    }

    pub(crate) fn call(&self, letter: &FirstLetter<'_>) {
        if self.admits(letter, Instant::now()) {
            (self.hook)(letter);
        }
    }

    fn admits(&self, letter: &FirstLetter<'_>, now: Instant) -> bool {
        let Some(Unrouted { source, .. }) = Unrouted::read(letter.error) else {
            return true;
        };
        let mut unrouted = self.unrouted.lock();
        let groups = unrouted.entry(source.to_owned()).or_default();
        groups.retain(|_, called| now.duration_since(*called) < PERIOD);
        let is_admitted = groups.len() < MOST_TYPES || groups.contains_key(letter.group);
        if is_admitted {
            groups.insert(letter.group.to_owned(), now);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::verdict::unrouted::unrouted_error;

    #[test]
    fn the_eleventh_type_without_a_route_calls_the_hook_only_after_an_hour() {
        let hook = NewGroupHook::new(|_| {});
        let admits = |kind: usize, now| {
            let kind = kind.to_string();
            let error = unrouted_error("orders", std::slice::from_ref(&kind));
            let letter = FirstLetter {
                id: 1,
                consumer: "orders",
                group: &kind,
                error: &error,
            };
            hook.admits(&letter, now)
        };
        let start = Instant::now();
        assert!((0..10).all(|kind| admits(kind, start)));
        assert!(!admits(10, start + Duration::from_mins(59)));
        assert!(admits(10, start + Duration::from_hours(1)));
    }
}
