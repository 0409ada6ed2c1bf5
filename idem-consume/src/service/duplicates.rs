//! Warns if a handler skips most new messages as duplicates, which happens if different messages have the same key.

use std::collections::HashSet;
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::sync::{Mutex, PoisonError};

use idem::Backend;
use idem::retention::Handler as Declared;

use crate::health::finding::Finding;
use crate::message::Message;

/// The name of the check, for `waive`.
pub(super) const CHECK: &str = "duplicates";

/// How many messages a handler must have had before a warning is possible.
const FEWEST: u32 = 32;

/// After this many messages, the hashes are cleared and both counts are halved, so that older messages weigh less.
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

    /// Counts a successful call. `has_run` is `false` if the message was skipped as a duplicate. Returns the warning
    /// the first time that duplicates are the majority.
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
        // Count each combination of id and payload only once. An exact repeat is a resend by the producer. It is no
        // sign that the handler's `key` wrongly treats different messages as duplicates.
        if self.recent.insert(message) {
            self.messages += 1;
            self.duplicates += u32::from(!has_run);
        }
    }

    fn is_mostly_duplicates(&self) -> bool {
        self.messages >= FEWEST && self.duplicates > self.messages / 2
    }
}
