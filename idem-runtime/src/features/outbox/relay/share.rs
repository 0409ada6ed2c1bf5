//! Limits how many of a relay's concurrent calls to its publisher may go to failing events: retries, and first tries
//! for a topic that has an outage. Each call needs a *permit*, and a quarter of all permits is reserved for other
//! events.
//!
//! Each topic has one count of permits for its retries, and one for its first tries. Neither may hold more permits than
//! remain free, so a topic that fails for a long time leaves permits for other failing topics.

use std::collections::{BTreeSet, HashMap};

use crate::features::outbox::relay::send::QueuedEvent;
use crate::features::outbox::relay::settings::{Settings, WINDOW};

/// Limits how many of the concurrent calls to the publisher failing events may use, so that healthy events keep moving.
/// A *permit* is the right to make one such call.
pub(super) struct Share {
    free: usize,
    /// How many bytes in memory count as one permit.
    bytes_per_permit: usize,
    /// The permits in use, by topic and by whether they are for retries (`true`) or for first tries.
    accounts: HashMap<(String, bool), Account>,
    /// The retries that were due at the last complete read, and may still be in the table.
    pub(super) left_behind: Skipped,
    /// The topic whose retry just released a permit while none was free. The next read skips this topic, so that other
    /// topics get a turn.
    pub(super) yielding: Option<String>,
}

/// The retries that a read leaves in the table.
#[derive(Default)]
pub(super) struct Skipped {
    pub(super) is_all: bool,
    pub(super) topics: BTreeSet<String>,
}

impl Skipped {
    pub(super) fn covers(&self, other: &Self) -> bool {
        self.is_all || !other.is_all && self.topics.is_superset(&other.topics)
    }

    pub(super) fn extend(&mut self, other: Self) {
        self.is_all |= other.is_all;
        self.topics.extend(other.topics);
    }
}

#[derive(Default)]
struct Account {
    permits: usize,
    /// Whether an event of this topic was denied a permit for a call. Reads then skip the topic's retries until there
    /// is room for several, so that each read is worth its cost.
    is_closed: bool,
}

impl Share {
    pub(super) fn new(settings: &Settings) -> Self {
        let permits = settings.concurrency.min(WINDOW);
        Self {
            free: (permits * 3 / 4).max(1),
            bytes_per_permit: (settings.max_bytes / 2 / permits).max(1),
            accounts: HashMap::new(),
            left_behind: Skipped::default(),
            yielding: None,
        }
    }

    /// Gives permits to an event that keeps this many bytes in memory, or returns `false`.
    pub(super) fn take(&mut self, queued: &mut QueuedEvent, bytes: usize) -> bool {
        if self.is_full() {
            return false;
        }
        let permits = bytes.div_ceil(self.bytes_per_permit).min(self.free / 2).max(1);
        let account = self.accounts.entry(account_of(queued)).or_default();
        if account.permits > 0 && account.permits + permits > self.free - permits {
            account.is_closed = true;
            return false;
        }
        account.permits += permits;
        self.free -= permits;
        queued.permits = permits;
        true
    }

    /// Takes back the permits (slots for concurrent calls) of an event whose call has ended.
    pub(super) fn release(&mut self, queued: &QueuedEvent) {
        // Only failing events hold permits.
        if queued.permits == 0 {
            return;
        }

        // If no permit was free, other retries may be waiting. The next read skips this topic, so that they get a turn.
        if self.is_full() && queued.is_retry {
            self.yielding = Some(queued.event.topic().to_owned());
        }
        self.free += queued.permits;

        // Each topic has one account for its retries, and one for its first tries.
        let account_key = account_of(queued);
        let Some(account) = self.accounts.get_mut(&account_key) else {
            return;
        };
        account.permits -= queued.permits;

        // An account is closed when it is denied a permit. Reopen it only once there is room for several, so that the
        // read is worth its cost.
        if account.permits * 2 <= self.free {
            account.is_closed = false;
        }

        if account.permits == 0 {
            self.accounts.remove(&account_key);
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.free == 0
    }

    /// Returns the retries that the next read has to skip: all if no permit is free, and otherwise those of topics that
    /// have used up their share or are `yielding`.
    pub(super) fn to_skip(&self) -> Skipped {
        let topics = self.closed_topics().chain(self.yielding.as_deref());
        Skipped {
            is_all: self.is_full(),
            topics: topics.map(str::to_owned).collect(),
        }
    }

    /// The topics whose retries would find no permit.
    fn closed_topics(&self) -> impl Iterator<Item = &str> {
        let accounts = self.accounts.iter();
        let closed = accounts.filter(|((_, is_retry), account)| *is_retry && account.is_closed);
        closed.map(|((topic, _), _)| topic.as_str())
    }

    /// Whether some retries cannot get a permit, and so are not being read.
    pub(super) fn is_short(&self) -> bool {
        self.is_full() || self.closed_topics().next().is_some()
    }
}

fn account_of(queued: &QueuedEvent) -> (String, bool) {
    (queued.event.topic().to_owned(), queued.is_retry)
}
