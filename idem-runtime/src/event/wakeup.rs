//! Wakes this process's relays, the tasks that send the outbox's events to a broker, when there are new events.

use std::collections::BTreeMap;

use event_listener::{Event, EventListener};
use parking_lot::Mutex;

use crate::message::tenant::Tenant;

pub(crate) static RELAYS: Wakeups = Wakeups::new();

/// Wakes the relays of this process, which otherwise find new events when they next poll.
///
/// A delivery does this by itself. Call it after committing your own transaction, if that has published something.
pub fn wake() {
    RELAYS.wake(None);
}

/// A signal that leaves the listeners of other tenants asleep.
pub(crate) struct Wakeups(Mutex<BTreeMap<Option<Tenant>, Event>>);

impl Wakeups {
    pub(crate) const fn new() -> Self {
        Self(Mutex::new(BTreeMap::new()))
    }

    /// Wakes the listeners that [may share](may_share_tables) this tenant's tables.
    pub(crate) fn wake(&self, tenant: Option<&Tenant>) {
        for (listening, event) in self.0.lock().iter() {
            if may_share_tables(tenant, listening.as_ref()) {
                event.notify(usize::MAX);
            }
        }
    }

    /// Completes at the next [`wake`](Self::wake) for this tenant, even if that comes before the first poll.
    pub(crate) fn listen(&self, tenant: Option<Tenant>) -> EventListener {
        self.0.lock().entry(tenant).or_default().listen()
    }
}

/// Whether a writer and a reader with these tenants may use the same tables. One without a tenant may use anyone's.
pub(crate) fn may_share_tables(one: Option<&Tenant>, other: Option<&Tenant>) -> bool {
    one.is_none() || other.is_none() || one == other
}
