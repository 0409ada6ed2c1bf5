//! Warns of a handler that takes most new messages for duplicates, as it does if different messages share its key.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, PoisonError};

use idem::Backend;
use idem::retention::Handler as Declared;

use crate::consumer::doctor::Finding;
use crate::message::Message;

/// The name of the check, for `waive`.
pub(super) const CHECK: &str = "duplicates";

/// Fewer messages than this prove nothing.
const FEWEST: u32 = 32;

/// After this many messages, the earlier ones are forgotten, and count half as much.
const PERIOD: usize = 1024;

/// Watches the first deliveries of one handler.
pub(super) struct DuplicateWatch {
    handler: &'static Declared,
    tally: Mutex<Tally>,
}

#[derive(Default)]
struct Tally {
    /// The hashes of the recent messages' ids and payloads.
    recent: HashSet<u64>,
    messages: u32,
    duplicates: u32,
    has_warned: bool,
}

impl DuplicateWatch {
    pub(super) fn new(handler: &'static Declared) -> Self {
        Self {
            handler,
            tally: Mutex::default(),
        }
    }

    /// Counts a call that has succeeded. Returns the warning at most once.
    pub(super) fn note<DB: Backend>(&self, message: &Message<DB>, has_run: bool) -> Option<Finding> {
        if message.is_redelivered() {
            return None;
        }
        let mut hasher = DefaultHasher::new();
        (message.id(), message.payload()).hash(&mut hasher);
        let mut tally = self.tally.lock().unwrap_or_else(PoisonError::into_inner);
        tally.count(hasher.finish(), has_run);
        if tally.has_warned || !tally.is_mostly_duplicates() {
            return None;
        }
        tally.has_warned = true;
        Some(self.finding())
    }

    fn finding(&self) -> Finding {
        let Declared { name, key, .. } = self.handler;
        let what = format!(
            "`{name}` has skipped most new messages as duplicates; if different messages have the same `{key}`, or the \
             same business key or version, all but the first are lost"
        );
        let remedy = format!(
            "use a key that differs between messages, such as the producer's id, and send the skipped messages again; \
             if they really are duplicates, call `waive(\"{CHECK}\")`"
        );
        Finding::warning(CHECK, what, &remedy)
    }
}

impl Tally {
    fn count(&mut self, message: u64, has_run: bool) {
        if self.recent.len() == PERIOD {
            self.recent.clear();
            self.messages /= 2;
            self.duplicates /= 2;
        }
        // An exact copy is the producer's resend, which says nothing about the key.
        if self.recent.insert(message) {
            self.messages += 1;
            self.duplicates += u32::from(!has_run);
        }
    }

    fn is_mostly_duplicates(&self) -> bool {
        self.messages >= FEWEST && self.duplicates > self.messages / 2
    }
}
