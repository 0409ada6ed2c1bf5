//! Tells this process's subscriptions what it has written, so that they search only when there may be something to find.
//!
//! A row that idem has committed needs one search. A message that is sent in the caller's transaction appears at a commit
//! that idem does not see. It is *awaited* until it is leased: with one search at once, and then with pauses that double.
//!
//! These are only hints. The regular polls find any row that was not announced.

use std::collections::{HashSet, VecDeque};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::Mutex;
use std::time::{Duration, Instant, SystemTime};

use event_listener::{Event, EventListener};

use crate::backend::pool::lock;
use crate::features::inbox::row::Taken;

/// A message that is delayed for longer than this is left to the polls.
const LONGEST_DELAY: Duration = Duration::from_secs(1);
/// A message that was rolled back, or that another process took, is awaited for this long.
const LONGEST_WAIT: Duration = Duration::from_secs(30);
const MOST_AWAITED: usize = 256;

static WAKEUP: Event = Event::new();
static WRITES: Mutex<Writes> = Mutex::new(Writes {
    last_commit: None,
    awaited: VecDeque::new(),
});

struct Writes {
    last_commit: Option<Instant>,
    /// Oldest first.
    awaited: VecDeque<Awaited>,
}

/// A message, by the hashes of its queue's name and of its id.
struct Awaited {
    queue: u64,
    id: u64,
    sent: Instant,
}

/// Completes when this process next writes into an inbox, which may be shortly before the commit.
#[must_use]
pub fn listen() -> EventListener {
    WAKEUP.listen()
}

/// Announces rows that are committed.
pub(crate) fn wake() {
    lock(&WRITES).last_commit = Some(Instant::now());
    WAKEUP.notify(usize::MAX);
}

/// Announces a message that the caller has yet to commit.
pub(super) fn await_commit(queue: &str, id: &str, not_before: Option<SystemTime>) {
    if not_before.is_some_and(|time| time > SystemTime::now() + LONGEST_DELAY) {
        return;
    }
    let mut writes = lock(&WRITES);
    if writes.awaited.len() == MOST_AWAITED {
        writes.awaited.pop_front();
    }
    writes.awaited.push_back(Awaited {
        queue: hash(queue),
        id: hash(id),
        sent: Instant::now(),
    });
    drop(writes);
    WAKEUP.notify(usize::MAX);
}

/// Stops awaiting these leased messages, and those that are too old. Returns the rows that this process cannot have written
/// since the search before, which began at `searched`.
pub(super) fn note_leased(queue: &str, rows: &[Taken], searched: Instant) -> Vec<i64> {
    let queue = hash(queue);
    let ids: HashSet<u64> = rows.iter().map(|row| hash(&row.id)).collect();
    let mut own = HashSet::new();
    let now = Instant::now();
    let mut writes = lock(&WRITES);
    writes.awaited.retain(|message| {
        let is_leased = message.queue == queue && ids.contains(&message.id);
        if is_leased {
            own.insert(message.id);
        }
        !is_leased && now - message.sent < LONGEST_WAIT
    });
    if writes.last_commit >= Some(searched) {
        return Vec::new();
    }
    let others = rows.iter().filter(|row| !own.contains(&hash(&row.id)));
    others.map(|row| row.position).collect()
}

/// Returns when a queue whose last search began at `searched` should be searched for an announced row.
pub(super) fn next_search(queue: &str, searched: Instant) -> Option<Instant> {
    let queue = hash(queue);
    let writes = lock(&WRITES);
    if writes.last_commit >= Some(searched) {
        return Some(searched);
    }
    let next_search = |message: &Awaited| {
        let age = searched.saturating_duration_since(message.sent);
        searched.max(message.sent) + age
    };
    let awaited = writes.awaited.iter().filter(|message| message.queue == queue);
    awaited.map(next_search).min()
}

fn hash(text: &str) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(text)
}
