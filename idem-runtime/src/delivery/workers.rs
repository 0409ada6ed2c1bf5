//! `Workers`: passes a connection from one delivery straight to the next, without returning it to the pool, for callers
//! that have a task per message.

use std::marker::PhantomData;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, Instant};

use futures_util::FutureExt as _;
use parking_lot::Mutex;
use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::pool::Purpose;
use crate::backend::transactions::kept_sessions::NextClaim;
use crate::error::Error;
use crate::error::step::Step;
use crate::protocol::autonomous::{start_pipelining, stop_pipelining};
use crate::protocol::checkout::{SILENCE, has_room};
use crate::protocol::connection::{ConnectionGuard, GiveBack, Lender};
use crate::protocol::driver::Begin;
use crate::protocol::failpoints;
use crate::protocol::hooks::Hooks;
use crate::protocol::quota::{Place, Quota};
use crate::protocol::received::PoolSource;
use crate::protocol::request::Request;
use crate::protocol::source::{Connecting, EffectSource, Sharing, Source};
use crate::protocol::waitlist::{Turn, Waitlist};
use crate::protocol::watchdog::Watchdog;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{nesting, sleep, spawn, timeout};

/// How long an idle connection is kept for the next delivery. A short wait is needed because the next delivery only
/// starts after the previous one has returned its result.
const LINGER: Duration = Duration::from_millis(2);

/// How long an idle connection is kept while the pool has others to give out. Messages often arrive in bursts, and
/// returning a connection and setting it up again takes seven round trips.
const LONG_LINGER: Duration = Duration::from_millis(50);

/// A busy connection goes back to its pool after this long, so that the pool can apply its hooks and its limits.
const TENURE: Duration = Duration::from_secs(1);

/// Setting a connection up for a pipelined BEGIN, and undoing that, pays off after this many deliveries in a row.
const PAYING_STREAK: u32 = 16;

/// A pool whose connections pass from one delivery to the next while deliveries are waiting. They then save the same
/// round trips as on a [`Worker`](crate::Worker). Do not use it if the pool's `before_acquire` does something for only some
/// deliveries, such as setting a tenant from a task-local: a delivery could then run with an earlier one's setting.
///
/// It suits callers that have a task for each message: pass a clone in place of `&pool`.
///
/// A connection goes back to the pool, open and as it was found, once no delivery has needed it for 50 ms, or for 2 ms
/// if the pool has no other. It also goes back after a failure other than a snooze, and otherwise once a second. The pool's
/// `test_before_acquire` and `max_lifetime` apply at those times.
///
/// If the pool's `after_release` or `before_acquire` runs a statement, for example to reset the session, each connection
/// goes back after each delivery. The first delivery tests for that. SQLite has no such test, so there they always do.
pub struct Workers<DB: Backend>(Arc<WorkersState<DB>>);

struct WorkersState<DB: Backend> {
    pool: Pool<DB>,
    workers: Quota,
    /// Set if deliveries have to leave some of the pool's connections to its other users.
    deliveries: Option<Arc<Waitlist<ConnectionGuard<'static, DB>>>>,
    watchdog: Watchdog,
    hooks: Arc<Hooks>,
    /// Set to false once a server lost a statement that was prepared with SQL's PREPARE, as happens behind a pooler.
    may_prepare: AtomicBool,
    /// Whether the last streak of deliveries on a connection paid for pipelining, or a delivery has had to wait since.
    is_busy: AtomicBool,
    idle: Mutex<Idle<DB>>,
}

struct Idle<DB: Backend> {
    /// The idle connections, each with the time of its last delivery. The newest is reused first, so the others expire.
    workers: Vec<(IdleConnection<DB>, Instant)>,
    /// Whether a background task is running that returns idle connections to the pool.
    is_swept: bool,
}

/// A connection between two deliveries. Dropping it closes it, because it may be set up for a pipelined BEGIN.
struct IdleConnection<DB: Backend> {
    guard: ConnectionGuard<'static, DB>,
    tenure: Tenure<DB>,
}

/// The state that is kept for a connection from its checkout until it returns to the pool.
struct Tenure<DB: Backend> {
    /// When the connection has to return.
    end: Instant,
    session: DB::KeptSession,
    /// How many deliveries in a row have taken the connection over, and could pipeline their BEGIN.
    streak: u32,
    _place: Place,
}

impl<DB: Backend> Workers<DB> {
    /// Passes on at most this many connections at a time, counting those of other `Workers` with the same pool and
    /// number. One connection is always left to the pool. Further deliveries use the pool itself.
    #[must_use]
    pub fn new(pool: &Pool<DB>, most: u32) -> Self {
        Self::with_quota(pool, most, None)
    }

    /// For a consumer's loop: like [`new`](Self::new), but deliveries hold at most this many connections.
    #[doc(hidden)]
    #[must_use]
    pub fn with_quota(pool: &Pool<DB>, most: u32, connections: Option<u32>) -> Self {
        let most = most.min(pool.options().get_max_connections().saturating_sub(1));
        let quota = connections.map(|size| Quota::new(pool, Purpose::Deliveries, size));
        Self(Arc::new(WorkersState {
            pool: pool.clone(),
            workers: Quota::new(pool, Purpose::Workers, most),
            deliveries: quota.map(|quota| Arc::new(Waitlist::new(quota))),
            watchdog: Watchdog::new(pool),
            hooks: Hooks::of(pool),
            may_prepare: AtomicBool::new(true),
            is_busy: AtomicBool::new(true),
            idle: Mutex::new(Idle {
                workers: Vec::new(),
                is_swept: false,
            }),
        }))
    }

    /// The pool.
    #[must_use]
    pub fn pool(&self) -> &Pool<DB> {
        &self.0.pool
    }

    /// For a consumer's loop: the watchdog that ends deliveries whose connection went silent.
    #[doc(hidden)]
    #[must_use]
    pub fn watchdog(&self) -> &Watchdog {
        &self.0.watchdog
    }
}

impl<DB: Backend> Lender<DB> for WorkersState<DB> {
    fn lend<'c>(self: Arc<Self>, pipelines: bool) -> Connecting<'c, DB> {
        Box::pin(async move {
            let place = match &self.deliveries {
                Some(waitlist) => Some(self.in_time(waitlist.quota.take()).await?),
                None => None,
            };
            let begin = if pipelines { Begin::Pipelined } else { Begin::Separate };
            self.take(place, begin).await
        })
    }
}

impl<DB: Backend> WorkersState<DB> {
    /// Waits for as long as the pool would wait for a connection.
    async fn in_time<T>(&self, wait: impl Future<Output = T>) -> Result<T, Error> {
        let waited = timeout(self.pool.options().get_acquire_timeout(), wait).await;
        waited.map_err(|_| Error::database(Step::Acquire)(sqlx::Error::PoolTimedOut))
    }

    /// Like [`Lender::lend`], for a delivery whose claim can be chained.
    async fn lend_chained<'c>(self: Arc<Self>, claim: NextClaim) -> Result<ConnectionGuard<'c, DB>, Error> {
        let Some(waitlist) = &self.deliveries else {
            return self.lend(true).await;
        };
        let turn = if let Some(place) = waitlist.quota.try_take() {
            Turn::Place(place)
        } else {
            self.is_busy.store(true, Relaxed);
            self.in_time(waitlist.wait(claim)).await?
        };
        match turn {
            // The future is boxed, because a busy consumer rarely needs it.
            Turn::Place(place) => erased(self.take(Some(place), Begin::Chained)).await,
            Turn::Chained(guard) => ConnectionGuard::take_owned(&mut Some(guard)).ok_or_else(Error::transaction_lost),
        }
    }

    /// Takes an idle connection, or else one from the pool.
    async fn take<'c>(self: &Arc<Self>, place: Option<Place>, begin: Begin) -> Result<ConnectionGuard<'c, DB>, Error> {
        let kept = self.idle.lock().workers.pop();
        let mut guard = match kept {
            Some((kept, _)) => self.pass_on(kept, begin).await?,
            // The future is boxed, because it is large and a busy consumer rarely needs it.
            None => erased(self.check_out()).await?,
        };
        guard.place = place;
        guard.lender = Some((Arc::clone(self) as _, begin != Begin::Separate));
        Ok(guard)
    }

    /// Takes a connection from the pool, and keeps it for later deliveries if the quota and the pool's hooks allow. Its
    /// first delivery sends BEGIN separately, because setting up pipelining only pays if more deliveries follow.
    async fn check_out<'c>(self: &Arc<Self>) -> Result<ConnectionGuard<'c, DB>, Error> {
        let mut place = self.workers.try_take();
        if place.is_some() && !self.hooks.may_be_skipped(&self.pool).await? {
            place = None;
        }
        let mut guard = Source::connect(&self.pool).await?;
        // Do not keep a connection on which other code has left a transaction open. On a kept connection, BEGIN is
        // pipelined (sent together with the claim), and sqlx always counts one open transaction. The stray transaction
        // would then go unnoticed.
        let is_forgotten = DB::PIPELINES_BEGIN && nesting::depth::<DB>(guard.connection()) > 0;
        if let Some(place) = place
            && !is_forgotten
        {
            let lifetime = self.pool.options().get_max_lifetime().unwrap_or(TENURE);
            guard.borrow_from(self.give_back(Tenure {
                end: Instant::now() + lifetime.min(TENURE),
                session: DB::keep_session(self.may_prepare.load(Relaxed).then_some(&self.pool)),
                streak: 0,
                _place: place,
            }));
        }
        Ok(guard)
    }

    /// Prepares an idle connection, which an earlier delivery left, for the next delivery. `begin` says how that
    /// delivery wants to send BEGIN: separately, *pipelined* with its claim, or *chained* to another delivery's COMMIT.
    async fn pass_on<'c>(
        self: &Arc<Self>,
        kept: IdleConnection<DB>,
        begin: Begin,
    ) -> Result<ConnectionGuard<'c, DB>, Error> {
        let IdleConnection { mut guard, mut tenure } = kept;
        let pipelines = if begin != Begin::Separate && DB::PIPELINES_BEGIN {
            tenure.streak += 1;
            let is_set_up = nesting::depth::<DB>(guard.connection()) > 0;
            is_set_up || self.is_busy.load(Relaxed) || tenure.streak >= PAYING_STREAK
        } else {
            self.end_streak(&mut tenure);
            false
        };

        // Let COMMITs on this connection take along a waiting delivery's claim, until it has to return to the pool.
        if pipelines
            && begin == Begin::Chained
            && let Some(waitlist) = &self.deliveries
        {
            guard.chain_from(Arc::clone(waitlist), tenure.end);
        }

        // When the delivery drops the connection, it comes back to these workers instead of the pool.
        let session = tenure.session.clone();
        guard.borrow_from(self.give_back(tenure));

        // Switch the connection to the wanted way of sending BEGIN, under the watchdog's deadline.
        let _watch = guard.watch_statement();
        if pipelines {
            guard.run(|conn| start_pipelining::<DB>(conn)).await?;
            guard.pipelined = Some(session);
        } else {
            guard.run(|conn| stop_pipelining::<DB>(conn)).await?;
        }

        // This only changes the guard's lifetime. It cannot fail, because the guard owns its connection.
        ConnectionGuard::take_owned(&mut Some(guard)).ok_or_else(Error::transaction_lost)
    }

    fn end_streak(&self, tenure: &mut Tenure<DB>) {
        let streak = std::mem::take(&mut tenure.streak);
        if streak > 0 {
            self.is_busy.store(streak >= PAYING_STREAK, Relaxed);
        }
    }

    /// Builds the callback that takes the connection after a delivery, and keeps it idle or returns it to the pool.
    fn give_back(self: &Arc<Self>, mut tenure: Tenure<DB>) -> GiveBack<DB> {
        let shared = Arc::clone(self);
        Box::new(move |connection: PoolConnection<DB>, has_failed| {
            let mut guard = ConnectionGuard::pooled(connection, &shared.pool);
            guard.close_unless_run();
            let is_due = has_failed || shared.pool.is_closed() || Instant::now() >= tenure.end;
            // A streak that a failure cuts short says nothing about the load.
            if has_failed {
                tenure.streak = 0;
            }
            let kept = IdleConnection { guard, tenure };
            if is_due {
                return shared.release(kept);
            }
            let mut idle = shared.idle.lock();
            idle.workers.push((kept, Instant::now()));
            if !std::mem::replace(&mut idle.is_swept, true) {
                drop(idle);
                drop(spawn(erased(shared.sweep())));
            }
        })
    }

    /// Releases the connections that no delivery has taken, until none is idle.
    async fn sweep(self: Arc<Self>) {
        loop {
            sleep(LINGER).await;
            let is_needed = self.pool.is_closed() || !has_room(&self.pool);
            let linger = if is_needed { LINGER } else { LONG_LINGER };
            let mut idle = self.idle.lock();
            let due = idle.workers.partition_point(|(_, used)| used.elapsed() >= linger);
            let unused: Vec<_> = idle.workers.drain(..due).collect();
            let is_swept = !idle.workers.is_empty();
            idle.is_swept = is_swept;
            drop(idle);
            for (kept, _) in unused {
                self.release(kept);
            }
            if !is_swept {
                return;
            }
        }
    }

    /// Returns a connection to the pool as it was found, and closes it if that fails.
    fn release(self: &Arc<Self>, kept: IdleConnection<DB>) {
        let IdleConnection { mut guard, mut tenure } = kept;
        self.end_streak(&mut tenure);
        let session = tenure.session;
        let shared = Arc::clone(self);
        let returning = timeout(2 * SILENCE, async move {
            let restoring = guard.run(|conn| async move {
                let is_same_session = DB::restore_session(conn, &session).await.map_err(Error::at_begin)?;
                shared.may_prepare.fetch_and(is_same_session, Relaxed);
                stop_pipelining::<DB>(conn).await
            });
            restoring.await.ok();
        });
        drop(spawn(erased(returning.map(drop))));
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for Workers<DB> {
    type Database = DB;

    fn shared_pool(&self) -> Option<&Pool<DB>> {
        Some(&self.0.pool)
    }

    fn sharing(&self) -> Option<Sharing<DB>> {
        Some(Sharing::for_pool(&self.0.pool))
    }

    fn connect(self) -> Connecting<'c, DB> {
        lend(self.0, false, None, PhantomData)
    }

    fn connect_pipelined(self) -> Connecting<'c, DB> {
        lend(self.0, true, None, PhantomData)
    }

    fn connect_chained(self, request: Request<'_>) -> Connecting<'c, DB> {
        // The testing kit injects faults on the connection after COMMIT, so it must not find a claim there.
        let claim = request.next_claim().filter(|_| !failpoints::is_watched());
        lend(self.0, true, claim, PhantomData)
    }
}

entry! {
    fn lend<'c, DB: Backend>(
        workers: Arc<WorkersState<DB>>,
        pipelines: bool,
        claim: Option<NextClaim>,
        _lifetime: PhantomData<&'c ()>,
    ) -> Connecting<'c, DB> {
        match claim {
            Some(claim) => Box::pin(workers.lend_chained(claim)),
            None => workers.lend(pipelines),
        }
    }
}

#[diagnostic::do_not_recommend]
impl<DB: Backend> EffectSource<'_> for Workers<DB> {}

#[diagnostic::do_not_recommend]
impl<DB: Backend> PoolSource<'_> for Workers<DB> {
    fn pool(&self) -> &Pool<DB> {
        &self.0.pool
    }
}

impl<DB: Backend> Clone for Workers<DB> {
    fn clone(&self) -> Self {
        Self(Arc::clone(&self.0))
    }
}

impl<DB: Backend> std::fmt::Debug for Workers<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Workers").finish_non_exhaustive()
    }
}
