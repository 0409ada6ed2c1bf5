//! Finds the earlier copies of a key in the inbox, and wakes the copies that have waited for them.
//!
//! A *lane* is the queue of one handler's copies of one key. A copy that is blocked by another handler's lane goes back
//! into the inbox with a delay, and is woken sooner when that lane's first copy changes. The blocked copy and the copy
//! that leaves the lane each commit their change, and then read the lane. So if they race, at least one sees the
//! other's change. If a process dies in between, the blocked copy only waits longer.

use std::collections::{BTreeSet, HashMap};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use idem::inbox::{FirstCopy, Queue, Taken, lane};
use idem::{Backend, Received};

use crate::delivery::store::{Search, Watch};
use crate::inbox::statement::{SharedStatement, bounded};

/// The most rows that a search reads at once. Each comes with its payload.
const LARGEST_PAGE: usize = 32;

/// The most searches whose progress is remembered.
const MOST_BOOKMARKS: usize = 10_000;

/// Answers which copies have to go first for a key, and wakes the copies that waited. Each consumer with an inbox has
/// one.
pub(crate) struct CopyOrder<DB: Backend> {
    lanes: Arc<CopyLanes<DB>>,
    lookups: SharedStatement<Lookup, Arc<Firsts>>,
    /// How far each lane has been searched for each handler. A search holds the lock while it reads a page, so that all
    /// searches together take one connection.
    bookmarks: tokio::sync::Mutex<HashMap<(i64, &'static str), Bookmark>>,
    /// For the position of each copy that is being delivered, the lane to check once that copy is settled.
    watches: Mutex<HashMap<i64, Watch>>,
}

/// Asks for the first copy of a key for each of these handlers.
struct Lookup {
    key: Vec<u8>,
    handlers: Vec<String>,
}

/// The first copy of each lane that has one.
type Firsts = HashMap<i64, FirstCopy>;

/// The last row that a search found not to block its caller. The message's id is kept to detect that a failover gave
/// the same position to another row.
#[derive(Clone)]
struct Bookmark {
    position: i64,
    message_id: String,
}

impl<DB: Backend> CopyOrder<DB> {
    pub(crate) fn new(queue: Queue<DB>) -> Self {
        let lanes = Arc::new(CopyLanes {
            queue,
            used: Mutex::default(),
        });
        let shared = Arc::clone(&lanes);
        let look_up = move |lookups: Vec<Lookup>| {
            let lanes = Arc::clone(&shared);
            async move { lanes.firsts(&lookups).await.map(Arc::new) }
        };
        Self {
            lanes,
            lookups: SharedStatement::new(|_| 0, look_up),
            bookmarks: tokio::sync::Mutex::default(),
            watches: Mutex::default(),
        }
    }

    /// Returns each handler's first copy of the key. The answer is never cached, because the process that had the key
    /// before may have stored a copy a moment ago.
    pub(crate) async fn first_copies(&self, key: &[u8], handlers: &[String]) -> Result<Vec<Option<FirstCopy>>, String> {
        let lookup = Lookup {
            key: key.to_vec(),
            handlers: handlers.to_vec(),
        };
        let firsts = self.lookups.submit(lookup).await?;
        let first_of = |handler: &String| self.lanes.first(&firsts, handler, key);
        Ok(handlers.iter().map(first_of).collect())
    }

    /// Reads a lane page by page, and returns whether one of its copies blocks the caller.
    ///
    /// A long outage leaves many copies that block nobody. The search resumes at a bookmark, so that each new message
    /// does not read them all again.
    pub(crate) async fn finds(&self, search: Search<'_>) -> Result<bool, String> {
        let lane = lane(self.lanes.queue.name(), search.lane_of, search.key);
        let slot = (lane, search.caller);
        let mut bookmark = self.bookmarks.lock().await.get(&slot).cloned();
        bookmark = bookmark.filter(|bookmark| bookmark.position >= search.first);
        let mut limit = 2;
        loop {
            let mut bookmarks = self.bookmarks.lock().await;
            let from = bookmark.as_ref().map_or(search.first, |bookmark| bookmark.position);
            let page = bounded(self.lanes.queue.read_lane(lane, from, limit)).await?;
            let is_last_page = page.len() < limit;
            let mut rows = page.into_iter();
            if let Some(passed) = &bookmark
                && !rows.next().is_some_and(|row| passed.is_of(&row))
            {
                // The bookmarked row is gone, so the bookmark cannot be trusted. Start again from the lane's first row.
                bookmarks.remove(&slot);
                bookmark = None;
                continue;
            }
            let mut answer = None;
            for row in rows {
                if search.before.is_some_and(|before| row.position >= before) {
                    answer = Some(false);
                    break;
                }
                let passed = Bookmark {
                    position: row.position,
                    message_id: row.id.clone(),
                };
                if (search.is_in_the_way)(&received(row)) {
                    answer = Some(true);
                    break;
                }
                bookmark = Some(passed);
            }
            if let Some(bookmark) = &bookmark {
                if bookmarks.len() >= MOST_BOOKMARKS {
                    bookmarks.clear();
                }
                bookmarks.insert(slot, bookmark.clone());
            }
            match answer {
                Some(answer) => return Ok(answer),
                None if is_last_page => return Ok(false),
                None => limit = (limit * 4).min(LARGEST_PAGE),
            }
        }
    }

    pub(crate) fn watch(&self, position: i64, watch: Watch) {
        self.watches().insert(position, watch);
    }

    /// Forgets the copies of a session that has ended.
    pub(crate) fn forget_watches(&self) {
        self.watches().clear();
    }

    /// Wakes the held-up copies of each key whose watched lane has moved. Call this once the rows at these positions are
    /// settled in the table.
    pub(crate) async fn wake_after(&self, settled: &[i64]) -> Result<(), idem::Error> {
        let watches: Vec<Watch> = {
            let mut all = self.watches();
            settled.iter().filter_map(|position| all.remove(position)).collect()
        };
        let lookup = |watch: &Watch| Lookup {
            key: watch.key.clone(),
            handlers: watch.handlers.clone(),
        };
        let lookups: Vec<Lookup> = watches.iter().map(lookup).collect();
        let firsts = self.lanes.firsts(&lookups).await?;
        let mut positions = Vec::new();
        for watch in &watches {
            let first_of = |handler: &String| self.lanes.first(&firsts, handler, &watch.key);
            if first_of(&watch.lane_of) != Some(watch.first) {
                let others = watch.handlers.iter().filter(|handler| **handler != watch.lane_of);
                positions.extend(others.filter_map(first_of).map(|first| first.position));
            }
        }
        self.lanes.queue.wake_held_up(positions).await
    }

    fn watches(&self) -> MutexGuard<'_, HashMap<i64, Watch>> {
        self.watches.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Bookmark {
    fn is_of(&self, row: &Taken) -> bool {
        self.position == row.position && self.message_id == row.id
    }
}

fn received(row: Taken) -> Received {
    let add = |received: Received, (name, value)| received.header(name, value);
    row.headers.into_iter().fold(Received::new(row.payload), add)
}

/// The lanes of one queue.
struct CopyLanes<DB: Backend> {
    queue: Queue<DB>,
    /// The handlers that this process has seen with copies.
    used: Mutex<BTreeSet<String>>,
}

impl<DB: Backend> CopyLanes<DB> {
    /// Looks up the first copy of each lane that the lookups name.
    ///
    /// Most handlers never have a copy, so for those the query only asks once whether the handler has any, instead of
    /// once for each key. A handler that was ever seen with copies is queried by key, which does not scan other keys'
    /// deleted rows.
    async fn firsts(&self, lookups: &[Lookup]) -> Result<Firsts, idem::Error> {
        loop {
            let mut lanes = Vec::new();
            let mut unused = BTreeSet::new();
            {
                let used = self.used();
                for lookup in lookups {
                    for handler in &lookup.handlers {
                        if used.contains(handler) {
                            lanes.push(lane(self.queue.name(), handler, &lookup.key));
                        } else {
                            unused.insert(handler.as_str());
                        }
                    }
                }
            }
            let unused: Vec<&str> = unused.into_iter().collect();
            let occupied = self.queue.look_up(&lanes, &unused).await?;
            if occupied.handlers.is_empty() {
                return Ok(occupied.lanes.into_iter().collect());
            }
            self.used().extend(occupied.handlers);
        }
    }

    fn first(&self, firsts: &Firsts, handler: &str, key: &[u8]) -> Option<FirstCopy> {
        if firsts.is_empty() {
            return None;
        }
        firsts.get(&lane(self.queue.name(), handler, key)).copied()
    }

    fn used(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
