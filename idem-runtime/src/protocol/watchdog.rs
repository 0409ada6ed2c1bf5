//! Ends a delivery's wait for a connection that has gone silent, without a limit on how long a body may take.
//!
//! The library's own statements have a deadline. An open transaction has none: once it is overdue, a new connection
//! looks for it, and the delivery is abandoned only if the transaction or its server is gone. Abandoning drops the
//! delivery, which is safe at any point.

use std::cell::RefCell;
use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use futures_util::future::{BoxFuture, Either, select};
use sqlx::{Connection as _, Pool};

use crate::backend::Backend;
use crate::backend::pool::address;
use crate::backend::probe::{Fate, Probed, TransactionId};
use crate::backend::transactions::Wait;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::checkout::SILENCE;
use crate::sqlx_internals::{sleep, timeout};

/// How often the watchdog looks at a delivery, and how long a probe may take.
const INTERVAL: Duration = Duration::from_secs(10);

/// How long one of the library's statements may take. It exceeds their default wait for a lock on PostgreSQL.
const DEADLINE: Duration = Duration::from_secs(15);

/// Watches the deliveries of a loop on one pool. Clones share what it knows about the server.
#[doc(hidden)]
#[derive(Clone)]
pub struct Watchdog(Arc<Shared>);

/// A transaction to look for, and its age.
type Sought = Option<(TransactionId, Duration)>;

type Probing = BoxFuture<'static, sqlx::Result<Option<Probed>>>;

struct Shared {
    /// The pool's [`address`].
    pool: usize,
    probe: Box<dyn Fn(Sought) -> Probing + Send + Sync>,
    /// The server that has answered the last probe, and when it first did.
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
    /// The delivery's error. Returns `None` if the message may be at fault.
    #[must_use]
    pub fn excuse(self) -> Option<Error> {
        let source = io::Error::new(io::ErrorKind::TimedOut, self).into();
        match self {
            // The session may allow a longer wait for another delivery of the message, which is no outage.
            Self::Claim => Some(Error::InFlight(source)),
            Self::Statement | Self::Server => Some(Error::database(Step::Acquire)(source)),
            Self::Transaction => None,
        }
    }
}

impl Watchdog {
    pub(crate) fn new<DB: Backend>(pool: &Pool<DB>) -> Self {
        let own = pool.clone();
        let probe = move |transaction: Sought| -> Probing {
            let options = own.connect_options();
            Box::pin(async move {
                if !DB::CLOSES {
                    return Ok(None);
                }
                let mut conn = DB::Connection::connect_with(&options).await?;
                let probed = DB::probe(&mut conn, transaction.as_ref().map(|(id, age)| (id, *age))).await;
                conn.close().await.ok();
                probed
            })
        };
        Self(Arc::new(Shared {
            pool: address(pool),
            probe: Box::new(probe),
            server: Mutex::default(),
        }))
    }

    /// The watchdog of the work that is being polled, for a task that does a part of that work.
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
        let watched = Arc::new(Watched {
            watchdog: self.clone(),
            waits: Mutex::default(),
        });
        let mut work = pin!(work);
        let work = poll_fn(|context| {
            let _outer = Entered(CURRENT.replace(Some(Arc::clone(&watched))));
            work.as_mut().poll(context)
        });
        let abandoned = async {
            loop {
                sleep(INTERVAL).await;
                // The future is boxed. Otherwise every delivery's would have its size.
                if let Some(abandoned) = Box::pin(self.examine(&watched)).await {
                    return abandoned;
                }
            }
        };
        match select(work, pin!(abandoned)).await {
            Either::Left((output, _)) => Ok(output),
            Either::Right((abandoned, _)) => Err(abandoned),
        }
    }

    async fn examine(&self, watched: &Watched) -> Option<Abandoned> {
        let waits = lock(&watched.waits).clone();
        for wait in waits {
            // The work goes on during a probe, and only a weak reference lets this wait end meanwhile.
            let Some((since, awaited)) = wait.upgrade().map(|it| (it.since, it.awaited.clone())) else {
                continue;
            };
            let abandoned = match awaited {
                Awaited::Answer(deadline, abandoned) => (since.elapsed() >= deadline).then_some(abandoned),
                Awaited::Transaction(_) if since.elapsed() < SILENCE => None,
                Awaited::Transaction(id) => {
                    let probed = self.probe(Some((id, since.elapsed()))).await;
                    let probed = probed.filter(|_| wait.strong_count() > 0);
                    probed.and_then(|(fate, met)| judge(fate, met > since))
                }
            };
            if abandoned.is_some() {
                return abandoned;
            }
        }
        None
    }

    /// Returns the transaction's fate, and when the server that has told it was first met. A failed probe proves
    /// nothing: the server may only have run out of connections.
    async fn probe(&self, transaction: Sought) -> Option<(Fate, Instant)> {
        let Probed { server, fate } = timeout(INTERVAL, (self.0.probe)(transaction)).await.ok()?.ok()??;
        let mut known = lock(&self.0.server);
        known.take_if(|(known, _)| *known != server);
        Some((fate, known.get_or_insert_with(|| (server, Instant::now())).1))
    }
}

/// Decides on an overdue transaction. `is_new_server` says that the server has changed since the transaction began.
fn judge(fate: Fate, is_new_server: bool) -> Option<Abandoned> {
    match fate {
        Fate::Open => None,
        Fate::Orphaned => Some(Abandoned::Server),
        _ if is_new_server => Some(Abandoned::Server),
        Fate::Ended => Some(Abandoned::Transaction),
        // A body that has sent COMMIT itself runs to its end, where the seal reports that.
        Fate::Committed | Fate::Unknown => None,
    }
}

thread_local! {
    /// The work that this thread is polling. Its connections are taken far below the loop that watches it.
    static CURRENT: RefCell<Option<Arc<Watched>>> = const { RefCell::new(None) };
}

/// Restores [`CURRENT`], also after a panic.
struct Entered(Option<Arc<Watched>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}

struct Watched {
    watchdog: Watchdog,
    waits: Mutex<Vec<Weak<Waiting>>>,
}

struct Waiting {
    since: Instant,
    awaited: Awaited,
}

#[derive(Clone)]
enum Awaited {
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
        Self::new(pool, || Some(Awaited::Answer(DEADLINE, Abandoned::Statement)))
    }

    /// Covers BEGIN and the claim, which may also wait for other deliveries.
    pub(crate) fn claim(pool: Option<usize>, wait: Wait) -> Self {
        let bound = wait.in_flight.milliseconds().unwrap_or_default().unsigned_abs();
        let deadline = DEADLINE + Duration::from_millis(u64::from(bound) + wait.claims as u64);
        Self::new(pool, || Some(Awaited::Answer(deadline, Abandoned::Claim)))
    }

    pub(crate) fn transaction<DB: Backend>(pool: Option<usize>, tx_state: &DB::TxState) -> Self {
        Self::new(pool, || DB::transaction_id(tx_state).map(Awaited::Transaction))
    }

    fn new(pool: Option<usize>, awaited: impl FnOnce() -> Option<Awaited>) -> Self {
        let waiting = CURRENT.with_borrow(|watched| {
            let watched = watched.as_ref().filter(|it| Some(it.watchdog.0.pool) == pool)?;
            let waiting = Arc::new(Waiting {
                since: Instant::now(),
                awaited: awaited()?,
            });
            let mut waits = lock(&watched.waits);
            waits.retain(|wait| wait.strong_count() > 0);
            waits.push(Arc::downgrade(&waiting));
            Some(waiting)
        });
        Self { _waiting: waiting }
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
