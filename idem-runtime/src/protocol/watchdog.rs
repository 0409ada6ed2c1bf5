//! Ends a delivery's wait for a connection that has gone silent, without a limit on how long a body may take.
//!
//! The library's own statements have a deadline. An open transaction has none. Instead, once it has been open for a
//! while, the watchdog asks about it on a new connection, and abandons the delivery only if the transaction or its
//! server is gone. Abandoning drops the delivery's future, which is safe at any point.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, Either, select};
use parking_lot::Mutex;
use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::pool::address;
use crate::backend::probe::{Blocker, Fate, ProbeResult, TransactionId};
use crate::backend::transactions::Wait;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::checkout::SILENCE;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, sleep, timeout};

/// How often the watchdog examines a delivery, and how long its *probe*, a query on a new connection, may take.
const INTERVAL: Duration = Duration::from_secs(10);

/// How long one of the library's statements may take. It exceeds the ten seconds for which those statements wait for a
/// lock on PostgreSQL by default.
const DEADLINE: Duration = Duration::from_secs(15);

/// Watches the deliveries of a loop on one pool. Clones share what it knows about the server.
#[doc(hidden)]
#[derive(Clone)]
pub struct Watchdog {
    state: Arc<WatchdogState>,
    lock_waits: Option<LockWaits>,
}

/// The transactions of one handler that were waiting for a lock when they were last probed.
#[doc(hidden)]
#[derive(Clone, Default)]
pub struct LockWaits(Arc<Mutex<Vec<LockWait>>>);

type LockWait = (Weak<Waiting>, Blocker);

impl LockWaits {
    /// The session that one of those transactions waits for, unless they have all ended.
    #[must_use]
    pub fn blocker(&self) -> Option<Blocker> {
        let waits = self.0.lock();
        let latest = waits.iter().rfind(|(wait, _)| wait.strong_count() > 0);
        latest.map(|(_, blocker)| blocker.clone())
    }

    fn note(&self, wait: &Weak<Waiting>, blocker: Option<Blocker>) {
        let mut waits = self.0.lock();
        waits.retain(|(other, _)| other.strong_count() > 0 && !other.ptr_eq(wait));
        waits.extend(blocker.map(|blocker| (wait.clone(), blocker)));
    }
}

/// A transaction to look for, and its age.
type ProbeTarget = Option<(TransactionId, Duration)>;

type Probing = BoxFuture<'static, sqlx::Result<Option<ProbeResult>>>;

struct WatchdogState {
    /// The pool's [`address`].
    pool: usize,
    probe: Box<dyn Fn(ProbeTarget) -> Probing + Send + Sync>,
    /// The server that answered the last probe, and when it first answered one.
    server: Mutex<Option<(String, Instant)>>,
}

/// Why a delivery was dropped.
#[doc(hidden)]
#[derive(Debug, Clone, Copy, thiserror::Error)]
pub enum Abandoned {
    #[error("the claim has had no answer in time")]
    Claim,
    #[error("the database has not answered in time")]
    Statement,
    #[error("the database server was replaced during the transaction")]
    Server,
    /// The body may be the cause, for example by idling for longer than the server allows.
    #[error("the database has ended the transaction while the handler was still running")]
    Transaction,
}

impl Abandoned {
    /// Returns the library's error for this case, or `None` if the message may be at fault.
    #[must_use]
    pub fn excuse(self) -> Option<Error> {
        let source = io::Error::new(io::ErrorKind::TimedOut, self).into();
        match self {
            // Report the message as in flight, and not the database as unavailable: the claim may only be waiting for
            // another delivery's lock, for as long as the session's timeout allows.
            Self::Claim => Some(Error::InFlight(source)),
            Self::Statement | Self::Server => Some(Error::database(Step::Acquire)(source)),
            Self::Transaction => None,
        }
    }
}

impl Watchdog {
    /// Creates the watchdog of a pool. It gets a function that asks the server about a transaction, on a new connection
    /// outside the pool.
    pub(crate) fn new<DB: Backend>(pool: &Pool<DB>) -> Self {
        let own = pool.clone();
        let probe = move |transaction: ProbeTarget| -> Probing {
            let options = own.connect_options();
            Box::pin(async move {
                // SQLite has no server to ask.
                if !DB::CLOSES {
                    return Ok(None);
                }
                let mut conn = Sqlx::<DB>::connect_with(&options).await?;
                let probed = DB::probe(&mut conn, transaction.as_ref().map(|(id, age)| (id, *age))).await;
                Sqlx::<DB>::close(conn).await.ok();
                probed
            })
        };
        let state = Arc::new(WatchdogState {
            pool: address(pool),
            probe: Box::new(probe),
            server: Mutex::default(),
        });
        Self {
            state,
            lock_waits: None,
        }
    }

    /// Returns a clone that notes there which locks its work waits for.
    #[must_use]
    pub fn reporting_to(&self, lock_waits: Option<LockWaits>) -> Self {
        let state = Arc::clone(&self.state);
        Self { state, lock_waits }
    }

    /// Returns the watchdog of the future that this thread is polling, so that a spawned task can be watched too.
    pub(crate) fn current() -> Option<Self> {
        CURRENT.with_borrow(|watched| Some(watched.as_ref()?.watchdog.clone()))
    }

    /// Notes the server before the first delivery, so that the first probe can tell whether it has changed.
    pub async fn note_server(&self) {
        self.probe(None).await;
    }

    /// Runs the work, and drops it if it waits for an answer that will not come.
    ///
    /// # Errors
    ///
    /// Why the work was dropped.
    pub async fn watch<F: Future>(&self, work: F) -> Result<F::Output, Abandoned> {
        let watched = Arc::new(WatchedWork {
            watchdog: self.clone(),
            waits: Mutex::default(),
        });
        let mut work = pin!(work);

        // While the work is being polled, a thread-local points to `watched`, so that its deliveries can register what
        // they wait for. The previous value is restored after each poll.
        let work = poll_fn(|context| {
            let _outer = RestoreCurrent(CURRENT.replace(Some(Arc::clone(&watched))));
            work.as_mut().poll(context)
        });
        let abandoned = async {
            loop {
                sleep(INTERVAL).await;
                // Box this future, so that it does not add its size to the future of every delivery.
                if let Some(abandoned) = erased(self.examine(&watched)).await {
                    return abandoned;
                }
            }
        };
        match select(work, pin!(abandoned)).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((abandoned, _)) => Err(abandoned),
        }
    }

    /// Checks everything that the work waits for, and returns a reason if the work has to be dropped.
    async fn examine(&self, watched: &WatchedWork) -> Option<Abandoned> {
        let waits = watched.waits.lock().clone();
        for wait in waits {
            // Copy what is needed and drop the `Arc` before querying the server. The delivery is then its only owner,
            // so the strong count below shows whether the delivery has ended this wait meanwhile.
            let Some((since, awaited)) = wait.upgrade().map(|waiting| (waiting.since, waiting.awaited.clone())) else {
                continue;
            };
            let abandoned = match awaited {
                // A statement has had no answer within its deadline.
                WaitTarget::Answer(deadline, abandoned) if since.elapsed() >= deadline => Some(abandoned),
                WaitTarget::Answer(..) => None,
                // A transaction has no deadline. Once it has been open for a while, ask the server what became of it.
                WaitTarget::Transaction(_) if since.elapsed() < SILENCE => None,
                WaitTarget::Transaction(id) => {
                    let probed = self.probe(Some((id, since.elapsed()))).await;
                    if wait.strong_count() == 0 {
                        // The delivery ended its transaction while the server was being asked, so ignore the answer.
                        continue;
                    }

                    if let Some(lock_waits) = &self.lock_waits {
                        let blocker = probed.as_ref().and_then(|(result, _)| result.blocker.clone());
                        lock_waits.note(&wait, blocker);
                    }

                    // Give up if the transaction has ended, or its server was replaced. A failed probe proves nothing.
                    probed.and_then(|(result, server_first_seen)| judge(result.fate, server_first_seen > since))
                }
            };
            if abandoned.is_some() {
                return abandoned;
            }
        }
        None
    }

    /// Asks the server about a transaction. Returns its state, and when this server first answered a probe. Returns
    /// `None` if the probe fails, which proves nothing: the server may only have run out of connections.
    async fn probe(&self, transaction: ProbeTarget) -> Option<(ProbeResult, Instant)> {
        let result = timeout(INTERVAL, (self.state.probe)(transaction)).await.ok()?.ok()??;
        let mut known = self.state.server.lock();
        known.take_if(|(known, _)| *known != result.server);
        let first_seen = known.get_or_insert_with(|| (result.server.clone(), Instant::now())).1;
        Some((result, first_seen))
    }
}

/// Returns a reason to abandon a long transaction, if any. `is_new_server` means that the server changed since BEGIN.
fn judge(fate: Fate, is_new_server: bool) -> Option<Abandoned> {
    match fate {
        Fate::Orphaned => Some(Abandoned::Server),
        Fate::Ended | Fate::Committed | Fate::Unknown if is_new_server => Some(Abandoned::Server),
        Fate::Ended => Some(Abandoned::Transaction),
        // Keep waiting. If the transaction is committed, the handler's body sent COMMIT itself: let the body finish,
        // and the check before the library's own COMMIT reports the mistake.
        Fate::Open | Fate::Committed | Fate::Unknown => None,
    }
}

thread_local! {
    /// The watched work that this thread is polling. Code deep inside that work registers its waits through this.
    static CURRENT: RefCell<Option<Arc<WatchedWork>>> = const { RefCell::new(None) };
}

/// Restores [`CURRENT`], also after a panic.
struct RestoreCurrent(Option<Arc<WatchedWork>>);

impl Drop for RestoreCurrent {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

struct WatchedWork {
    watchdog: Watchdog,
    waits: Mutex<Vec<Weak<Waiting>>>,
}

struct Waiting {
    since: Instant,
    awaited: WaitTarget,
}

#[derive(Clone)]
enum WaitTarget {
    Answer(Duration, Abandoned),
    Transaction(TransactionId),
}

/// Tells the current watchdog what its work waits for, until it is dropped. Each constructor takes the [`address`] of
/// the connection's pool, and does nothing unless that pool is watched.
#[derive(Default)]
#[must_use]
pub(crate) struct Watch {
    _waiting: Option<Arc<Waiting>>,
}

impl Watch {
    pub(crate) fn statement(pool: Option<usize>) -> Self {
        Self::new(pool, || Some(WaitTarget::Answer(DEADLINE, Abandoned::Statement)))
    }

    /// Sets a deadline for BEGIN and the claim. It is longer than a statement's, as they may wait for other deliveries.
    pub(crate) fn claim(pool: Option<usize>, wait: Wait) -> Self {
        let bound = wait.in_flight.milliseconds().unwrap_or_default().unsigned_abs();
        let deadline = DEADLINE + Duration::from_millis(u64::from(bound) + wait.claims as u64);
        Self::new(pool, || Some(WaitTarget::Answer(deadline, Abandoned::Claim)))
    }

    pub(crate) fn transaction<DB: Backend>(pool: Option<usize>, tx_state: &DB::TxState) -> Self {
        Self::new(pool, || DB::transaction_id(tx_state).map(WaitTarget::Transaction))
    }

    fn new(pool: Option<usize>, awaited: impl FnOnce() -> Option<WaitTarget>) -> Self {
        let waiting = CURRENT.with_borrow(|watched| {
            let watched = watched.as_ref().filter(|work| Some(work.watchdog.state.pool) == pool)?;
            let waiting = Arc::new(Waiting {
                since: Instant::now(),
                awaited: awaited()?,
            });
            let mut waits = watched.waits.lock();
            waits.retain(|wait| wait.strong_count() > 0);
            waits.push(Arc::downgrade(&waiting));
            Some(waiting)
        });
        Self { _waiting: waiting }
    }
}
