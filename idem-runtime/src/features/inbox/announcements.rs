//! Tells this process's subscriptions what it has written, so that they search only when there may be something to find.
//!
//! A row that idem has committed needs one search. A message that is sent in the caller's transaction appears at a commit
//! that idem does not see. It is *awaited* until it is leased: with one search at once, and then with pauses that double.
//!
//! A tenant's writes are not announced to the subscriptions of other tenants.
//!
//! These are only hints. The regular polls find any row that was not announced.

use std::collections::{BTreeMap, HashSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::{Duration, Instant, SystemTime};

use event_listener::EventListener;
use parking_lot::Mutex;

use crate::event::wakeup::{Wakeups, may_share_tables};
use crate::features::inbox::row::Taken;
use crate::message::tenant::Tenant;

/// A message that is delayed for longer than this is left to the polls.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// A message that was rolled back, or that another process took, is awaited for this long.
const LONGEST_WAIT: Duration = Duration::from_secs(30);
const MOST_AWAITED: usize = 256;

pub(super) static INBOXES: Wakeups = Wakeups::new();
static WRITES: Mutex<Writes> = Mutex::new(Writes {
    last_commits: BTreeMap::new(),
    awaited: VecDeque::new(),
});

struct Writes {
    last_commits: BTreeMap<Option<Tenant>, Instant>,
    /// Oldest first.
    awaited: VecDeque<Awaited>,
}

/// A message, by the hashes of its queue's name and of its id.
struct Awaited {
    tenant: Option<Tenant>,
    queue: u64,
    id: u64,
    sent: Instant,
}

impl Writes {
    fn has_committed_since(&self, tenant: Option<&Tenant>, since: Instant) -> bool {
        let mut commits = self.last_commits.iter();
        commits.any(|(writer, time)| *time >= since && may_share_tables(writer.as_ref(), tenant))
    }
}

impl Awaited {
    fn is_for(&self, tenant: Option<&Tenant>, queue: u64) -> bool {
        self.queue == queue && may_share_tables(self.tenant.as_ref(), tenant)
    }
}

/// Completes when this process next writes into an inbox, which may be shortly before the commit.
#[must_use]
pub fn listen() -> EventListener {
    INBOXES.listen(None)
}

/// Announces rows that are committed.
pub(crate) fn wake(tenant: Option<&Tenant>) {
    WRITES.lock().last_commits.insert(tenant.cloned(), Instant::now());
    INBOXES.wake(tenant);
}

/// Announces a message that the caller has yet to commit.
pub(super) fn await_commit(tenant: Option<&Tenant>, queue: &str, id: &str, not_before: Option<SystemTime>) {
    if not_before.is_some_and(|time| time > SystemTime::now() + LONGEST_DELAY) {
        return;
    }
    let mut writes = WRITES.lock();
    if writes.awaited.len() == MOST_AWAITED {
        writes.awaited.pop_front();
    }
    writes.awaited.push_back(Awaited {
        tenant: tenant.cloned(),
        queue: hash(queue),
        id: hash(id),
        sent: Instant::now(),
    });
    drop(writes);
    INBOXES.wake(tenant);
}

/// Stops awaiting these leased messages, and those that are too old. Returns the rows that this process cannot have written
/// since the search before, which began at `searched`.
pub(super) fn note_leased(tenant: Option<&Tenant>, queue: &str, rows: &[Taken], searched: Instant) -> Vec<i64> {
    let queue = hash(queue);
    let ids: HashSet<u64> = rows.iter().map(|row| hash(&row.id)).collect();
    let mut own = HashSet::new();
    let now = Instant::now();
    let mut writes = WRITES.lock();
    writes.awaited.retain(|message| {
        let is_leased = message.is_for(tenant, queue) && ids.contains(&message.id);
        if is_leased {
            own.insert(message.id);
        }
        !is_leased && now - message.sent < LONGEST_WAIT
    });
    if writes.has_committed_since(tenant, searched) {
        return Vec::new();
    }
    let others = rows.iter().filter(|row| !own.contains(&hash(&row.id)));
    others.map(|row| row.position).collect()
}

/// Returns when a queue whose last search began at `searched` should be searched for an announced row.
pub(super) fn next_search(tenant: Option<&Tenant>, queue: &str, searched: Instant) -> Option<Instant> {
    let queue = hash(queue);
    let writes = WRITES.lock();
    if writes.has_committed_since(tenant, searched) {
        return Some(searched);
    }
    let next_search = |message: &Awaited| {
        let age = searched.saturating_duration_since(message.sent);
        searched.max(message.sent) + age
    };
    let awaited = writes.awaited.iter().filter(|message| message.is_for(tenant, queue));
    awaited.map(next_search).min()
}

fn hash(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
}
