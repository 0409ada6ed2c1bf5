//! `Worker`: keeps one of a pool's connections for a loop of deliveries. It is passed to a handler in place of the
//! pool.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlx::Pool;
use sqlx::pool::PoolConnection;

use crate::backend::Backend;
use crate::backend::pool::PoolState;
use crate::error::Error;
use crate::protocol::autonomous::{start_pipelining, stop_pipelining};
use crate::protocol::checkout;
use crate::protocol::connection::{ConnectionGuard, Home};
use crate::protocol::first_use;
use crate::protocol::received::PoolSource;
use crate::protocol::request::Request;
use crate::protocol::source::{Cached, Connecting, EffectSource, Source};
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, nesting, timeout};

/// Keeps one connection of a pool for a loop of deliveries, and replaces it when it breaks. Pass `&mut worker` where
/// you would pass `&pool`, with one worker for each task.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, ids: &[&str]) -> Result<(), sqlx::Error> {
/// let mut worker = idem::Worker::new(pool);
/// for id in ids {
///     idem::once(&mut worker, "billing", id, async |tx: &mut sqlx::SqliteConnection| {
///         sqlx::query("UPDATE totals SET paid = paid + 1").execute(tx).await
///     })
///     .await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// On PostgreSQL and MySQL, a delivery adds two round trips to the handler's own: BEGIN with the claim, and the seal
/// with COMMIT. A handler that declares a `sqlx::Transaction` needs a separate BEGIN, so declare a connection or a
/// [`Tx`](crate::Tx) instead. Events and a stored value take further round trips.
///
/// A worker stays usable after an error, a panic or a dropped delivery. If its connection breaks, one delivery may fail
/// with a transient error, and the next one reconnects.
///
/// # The pool
///
/// - A worker occupies a connection of the pool from its first delivery on. Leave room for everything else, such as the
///   pruner, and drop workers before you wait for `pool.close()`.
/// - The pool's `before_acquire` and `after_release` do not run for each delivery. If they select a tenant or reset
///   the session, use the pool itself.
/// - On PostgreSQL, the worker reads the session's `lock_timeout` once for each connection. A handler that needs
///   another value has to set it for itself, with `SET LOCAL`.
/// - The connection is replaced once the worker has had it for the pool's `max_lifetime`. With
///   `test_before_acquire`, it is tested after a second without deliveries.
/// - Except on SQLite, it is closed at the end instead of being returned. So keep workers: do not make one per message.
///
/// On PostgreSQL, a worker uses SQL's PREPARE. Behind a pooler in transaction mode, that logs one error on the server,
/// after which the connection does without it. If the pooler ends the connection instead, as Supavisor can, that delivery
/// fails with a transient error, and all of the pool's workers do without. [`Unprepared`](crate::Unprepared), and a pool
/// with `statement-cache-capacity=0`, do without it from the start.
///
/// # Alternatives
///
/// | If | Use | Round trips for one UPDATE on PostgreSQL |
/// |---|---|---|
/// | requests arrive on any task | `&pool` | 4, and the pool's 2 pings |
/// | each message has a task, and several run at once | a clone of [`Workers`](crate::delivery::Workers) | 3 |
/// | a task loops over messages | a worker | 3 |
/// | many calls wait at once | `coalesce` | 2, and a share of the group's |
/// | many messages have already arrived | a batch on a worker | 3 for the whole batch |
/// | the handler is one statement | `Delivery::execute` on a worker | 1 |
/// | the same duplicates arrive again and again | a `Memory` | none for a duplicate |
///
/// `fingerprint` adds one statement for a duplicate, and `attempts` up to two for a redelivery. `Delivery::execute` has
/// no attribute that could declare `retain`, so give the pruner its consumer's window.
///
/// On a pool, `test_before_acquire(false)` saves one ping. A delivery that gets a broken connection then fails with a
/// transient error. SQLite has a single writer, so use WAL mode, and one worker or a pool of one.
pub struct Worker<DB: Backend> {
    pool: Pool<DB>,
    home: Home<DB>,
    /// When the connection was taken from the pool.
    acquired: Instant,
    session: DB::KeptSession,
    pub(crate) look_up: Option<LookUp>,
}

type LookUp = Arc<dyn Fn(Request<'_>) -> Cached + Send + Sync>;

/// A connection is pinged after it was idle for this long. The worker is not busy then, so the ping costs no
/// throughput.
const IDLE: Duration = Duration::from_secs(1);

impl<DB: Backend> Worker<DB> {
    /// A worker that takes a connection from this pool at its first delivery.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            home: None,
            acquired: Instant::now(),
            session: DB::keep_session(None),
            look_up: None,
        }
    }

    /// Takes the connection of the last delivery. Returns `None` if it is too old or broken, or the pool is closed.
    async fn kept(&mut self) -> Option<PoolConnection<DB>> {
        let (mut conn, used) = self.home.take()?;
        let lifetime = self.pool.options().get_max_lifetime();
        if self.pool.is_closed() || lifetime.is_some_and(|lifetime| self.acquired.elapsed() > lifetime) {
            return None;
        }
        if used.elapsed() > IDLE && self.pool.options().get_test_before_acquire() {
            let ping = timeout(self.pool.options().get_acquire_timeout(), Sqlx::<DB>::ping(&mut conn));
            ping.await.ok()?.ok()?;
        }
        Some(conn)
    }

    async fn acquire(&mut self) -> Result<PoolConnection<DB>, Error> {
        let mut conn = checkout::acquire(&self.pool).await?;
        if DB::PIPELINES_BEGIN {
            conn.close_on_drop();
            // Refuse a connection on which other code has left a transaction open. This is the last chance to notice:
            // once BEGIN is pipelined (sent together with the claim), sqlx always counts one open transaction.
            if nesting::depth::<DB>(&conn) > 0 {
                return Err(Error::outer_transaction());
            }
        }
        self.acquired = Instant::now();
        self.session = DB::keep_session(Some(&self.pool));
        if DB::HAS_ENGINES {
            let pool = PoolState::for_pool(&self.pool);
            first_use::check(&mut ConnectionGuard::held_of_pool(&mut conn), &pool).await?;
        }
        Ok(conn)
    }

    /// Returns the connection for a delivery and, if BEGIN will be sent with the claim, what is known about its session.
    async fn connection(&mut self, pipelines: bool) -> Result<(PoolConnection<DB>, Option<DB::KeptSession>), Error> {
        let mut conn = match self.kept().await {
            Some(conn) => conn,
            None => erased(self.acquire()).await?,
        };
        if !(pipelines && DB::PIPELINES_BEGIN) {
            stop_pipelining::<DB>(&mut conn).await?;
            return Ok((conn, None));
        }
        start_pipelining::<DB>(&mut conn).await?;
        Ok((conn, Some(self.session.clone())))
    }

    fn lend(&mut self, pipelines: bool) -> Connecting<'_, DB> {
        Box::pin(async move {
            let (conn, session) = self.connection(pipelines).await?;
            let mut guard = ConnectionGuard::lent(conn, &mut self.home, &self.pool);
            guard.pipelined = session;
            Ok(guard)
        })
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &'c mut Worker<DB> {
    type Database = DB;

    fn shared_pool(&self) -> Option<&Pool<DB>> {
        Some(&self.pool)
    }

    fn connect(self) -> Connecting<'c, DB> {
        self.lend(false)
    }

    fn connect_pipelined(self) -> Connecting<'c, DB> {
        self.lend(true)
    }

    fn look_up(&self, request: Request<'_>) -> Cached {
        self.look_up
            .as_ref()
            .map_or(Cached::Unknown(None), |look_up| look_up(request))
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> PoolSource<'c> for &'c mut Worker<DB> {
    fn pool(&self) -> &Pool<DB> {
        &self.pool
    }
}

impl<DB: Backend> std::fmt::Debug for Worker<DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Worker")
            .field("is_connected", &self.home.is_some())
            .finish_non_exhaustive()
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> EffectSource<'c> for &'c mut Worker<DB> {}
