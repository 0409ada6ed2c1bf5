//! `Memory`: a wrapper around a pool that recognises recent duplicates without asking the database.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use quick_cache::Equivalent;
use quick_cache::sync::Cache;
use sqlx::Pool;

use crate::backend::Backend;
use crate::delivery::worker::Worker;
use crate::message::fingerprint;
use crate::message::key::EncodedKey;
use crate::message::time::day::Day;
use crate::protocol::failpoints;
use crate::protocol::received::PoolSource;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::{Cached, Connecting, EffectSource, Sharing, Source};
use crate::registry::handlers;
use crate::registry::retain::Retain;

/// A pool that remembers what was recently committed through it, so that a storm of redeliveries does not reach the
/// database. Pass `&memory` where you would pass `&pool`, or use its [workers](Self::worker). Clones share what they
/// remember.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), Box<dyn std::error::Error>> {
/// use std::time::Duration;
/// use sqlx::SqliteConnection;
///
/// // Remember about 100,000 messages, each for 30 seconds.
/// let memory = idem::Memory::new(pool, 100_000, Duration::from_secs(30));
///
/// // The second delivery is recognised as a duplicate without a query.
/// for _ in 0..2 {
///     let outcome = idem::once(&memory, "billing", "evt-1", async |tx: &mut SqliteConnection| {
///         sqlx::query("UPDATE accounts SET credits = credits + 10").execute(tx).await?;
///         Ok::<_, sqlx::Error>(())
///     })
///     .await?;
///     println!("processed: {}", outcome.is_processed());
/// }
/// # Ok(())
/// # }
/// ```
///
/// The memory adds no errors of its own. A delivery that fails is not remembered, so its redelivery runs again.
///
/// A message is remembered only after the server has confirmed its commit, and never if it joined another transaction.
/// The memory answers only where the database would give the same answer: for the same keys, day and fingerprint, and
/// for a version that was passed. Everything else goes to the database, including batches and `replay`.
///
/// # Limits
///
/// - It cannot see a claim disappear. After `idem forget`, a restored backup, or a failover that lost commits, call
///   [`forget`](Self::forget) or let `life` pass before you redeliver.
/// - All connections of the pool must use the same table of claims. Do not use it with a pool that switches tenants.
pub struct Memory<DB: Backend> {
    pool: Pool<DB>,
    commits: Arc<Commits>,
}

impl<DB: Backend> Memory<DB> {
    /// Remembers about `capacity` messages, each for at most `life` from the start of its delivery.
    ///
    /// `life` is cut to the shortest `retain` or `business_retain` among the program's handlers. If you give the pruner
    /// other windows, keep it below those.
    #[must_use]
    pub fn new(pool: &Pool<DB>, capacity: usize, life: Duration) -> Self {
        let windows = handlers().flat_map(|handler| [handler.retain, handler.business_retain]);
        let life = windows.fold(life, |life, window| match window {
            Some(Retain::For(window)) => life.min(window),
            Some(Retain::Forever) | None => life,
        });
        Self {
            pool: pool.clone(),
            commits: Arc::new(Commits {
                cache: Cache::new(capacity),
                life,
                generation: AtomicU64::new(0),
            }),
        }
    }

    /// Returns a [`Worker`] on the same pool that shares this memory.
    #[must_use]
    pub fn worker(&self) -> Worker<DB> {
        let mut worker = Worker::new(&self.pool);
        let commits = Arc::clone(&self.commits);
        worker.look_up = Some(Arc::new(move |request| commits.look_up(request)));
        worker
    }

    /// Forgets all messages, including those whose deliveries are under way. Their claims stay in the database.
    pub fn forget(&self) {
        self.commits.generation.fetch_add(1, Ordering::SeqCst);
        self.commits.cache.clear();
    }
}

/// The cache of recently committed messages, which the clones and workers of a [`Memory`] share.
struct Commits {
    cache: Cache<Id, Commit>,
    life: Duration,
    /// Counts the calls of [`Memory::forget`]. Entries of an earlier generation are ignored, including those that a
    /// delivery inserts after the call.
    generation: AtomicU64,
}

/// The cache's key: the consumer's name, the message's key and its business key.
type Id = (String, Option<EncodedKey>, Option<EncodedKey>);

/// An [`Id`] that needs no allocation, and has the same hash.
#[derive(Hash, PartialEq)]
struct BorrowedId<'a>(&'a str, Option<&'a EncodedKey>, Option<&'a EncodedKey>);

impl Equivalent<Id> for BorrowedId<'_> {
    fn equivalent(&self, id: &Id) -> bool {
        let (consumer, key, business_key) = id;
        *self == BorrowedId(consumer, key.as_ref(), business_key.as_ref())
    }
}

/// What is remembered about one committed message.
#[derive(Clone, Copy)]
struct Commit {
    fingerprint: Option<fingerprint::Bytes>,
    day: Option<Day>,
    version: Option<i64>,
    started: Instant,
    generation: u64,
}

impl Commits {
    /// Answers a delivery from the cache if possible. Otherwise returns `Unknown`, with a callback that remembers the
    /// message if it can be cached.
    fn look_up(self: &Arc<Self>, request: Request<'_>) -> Cached {
        let message = match request {
            // Use the cache only for single messages. Bypass it with `replay`, whose stored result is not cached, and
            // under the test kit, which deletes claims between its steps.
            Request::Message(message) if !message.replays && !failpoints::is_watched() => message,
            _ => return Cached::Unknown(None),
        };

        // Describe this delivery as it would be remembered.
        let commit = Commit {
            fingerprint: message.fingerprint.map(|digest| digest.bytes),
            day: message.day,
            version: message.version.map(|version| version.number),
            started: Instant::now(),
            generation: self.generation.load(Ordering::SeqCst),
        };

        // Use a cached commit only if it is from after the last call of `forget` (the same `generation`), has not
        // expired, and shows this message to be a duplicate or a stale version.
        let id = BorrowedId(message.consumer, message.key.as_ref(), message.business_key.as_ref());
        if let Some(earlier) = self.cache.get(&id)
            && earlier.generation == commit.generation
            && commit.started.duration_since(earlier.started) < self.life
            && let Some(answer) = earlier.answer(message)
        {
            return answer;
        }

        // On a miss, return a callback that remembers the message once its commit is confirmed.
        let commits = Arc::clone(self);
        let BorrowedId(consumer, key, business_key) = id;
        let id = (consumer.to_owned(), key.cloned(), business_key.cloned());
        Cached::Unknown(Some(Box::new(move || commits.cache.insert(id, commit))))
    }
}

impl Commit {
    /// Returns the answer that the database would give to a later delivery, or `None` if this commit does not determine
    /// it.
    fn answer(&self, later: &MessageRequest<'_>) -> Option<Cached> {
        if (self.fingerprint, self.day) != (later.fingerprint.map(|digest| digest.bytes), later.day) {
            return None;
        }
        match (self.version, later.version) {
            (None, None) => Some(Cached::Duplicate),
            (Some(applied), Some(later)) if later.gapless_from.is_some() => {
                if later.number <= applied {
                    Some(Cached::Duplicate)
                } else {
                    None
                }
            }
            // Answer only for an older version. The same version is a duplicate now, but becomes stale when another
            // process applies a newer one, so only the database can tell.
            (Some(applied), Some(later)) if later.number < applied => Some(Cached::Stale),
            _ => None,
        }
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &Memory<DB> {
    type Database = DB;

    fn shared_pool(&self) -> Option<&Pool<DB>> {
        Some(&self.pool)
    }

    fn sharing(&self) -> Option<Sharing<DB>> {
        Some(Sharing::for_pool(&self.pool))
    }

    fn connect(self) -> Connecting<'c, DB> {
        Source::connect(&self.pool)
    }

    fn look_up(&self, request: Request<'_>) -> Cached {
        self.commits.look_up(request)
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> PoolSource<'_> for &Memory<DB> {
    fn pool(&self) -> &Pool<DB> {
        &self.pool
    }
}

impl<DB: Backend> Clone for Memory<DB> {
    fn clone(&self) -> Self {
        Self {
            pool: self.pool.clone(),
            commits: Arc::clone(&self.commits),
        }
    }
}

impl<DB: Backend> std::fmt::Debug for Memory<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Memory")
            .field("messages", &self.commits.cache.len())
            .field("life", &self.commits.life)
            .finish_non_exhaustive()
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> EffectSource<'_> for &Memory<DB> {}
