//! Where a delivery gets its connection: the trait [`Source`], and its implementations for sqlx's generic types.

use std::marker::PhantomData;
use std::sync::Arc;

use sqlx::pool::PoolConnection;
use sqlx::{Pool, Transaction};

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::route::Route;
use crate::error::Error;
use crate::protocol::connection::{ConnectionGuard, OnCommit};
use crate::protocol::first_use;
use crate::protocol::request::Request;
use crate::verdict::received::Received;
use futures_util::future::BoxFuture;

/// The source of a delivery's transaction. Pass it in place of the transaction that the handler declares.
///
/// - `&pool` takes one connection from the pool for the delivery. `pool` may also be an `Arc` or a reference.
/// - `&mut worker` keeps one connection for a loop of deliveries, and is the fastest: see [`Worker`](crate::Worker).
/// - `&mut connection`, plain or from a pool, uses your connection.
/// - `&mut outer`, opened by [`begin`](crate::begin()), and sqlx's own `&mut transaction` join your transaction through
///   a savepoint. `Ok` then means that the savepoint is released; the effect is there once you commit. Commit with
///   [`Outer::commit`](crate::delivery::Outer::commit) or [`commit`](crate::commit), which notice a dead transaction,
///   and acknowledge after that.
/// - A handler's [`Tx`](crate::Tx) joins in the same way, and passes its [`Tenant`](crate::Tenant) on.
/// - [`Unprepared`] around any of these leaves no prepared statement behind.
///
/// The transaction must be managed by sqlx. One that was opened by hand (`raw_sql("BEGIN")`) is not detected, and would
/// be committed or rolled back with the delivery. Inside a handler, pass its transaction on to other handlers: a pool
/// would take a second connection, which could end up waiting for the first.
///
/// # Cancellation
///
/// A delivery may be dropped at any point. Its pool stays clean, also the pool of a connection that you took yourself
/// (`&mut PoolConnection`): a connection in an unknown state is closed. On PostgreSQL and MySQL the state counts as
/// unknown until the delivery ends. Your own transaction stays as it was. If the delivery was dropped while its
/// savepoint was being released, its effect and its claim may already be in that transaction, together, and the
/// redelivery is a duplicate; on MySQL the transaction may instead fail with an error at its next statement.
///
/// The library cannot close a connection that you hold: a plain `&mut connection`, or that of sqlx's own transaction.
/// After a delivery on it was dropped:
///
/// - On PostgreSQL and SQLite, the next delivery on it is safe. The connection may be left in an open, empty
///   transaction or, after a wait for a lock, return the error of that wait to its next statement. Close it before you
///   use it for anything else, and after a COPY in the handler also before the next delivery.
/// - On MySQL, close it at once. sqlx 0.9 may take the answer to any cancelled statement for the answer to the next
///   one, or wait forever, and the session may be left read-only, without `autocommit`, or with a different
///   `innodb_lock_wait_timeout`. Do not cancel single statements there, not even in a handler.
///
/// Every claim and every commit detects a connection that is desynchronized, and fails with an error. The remaining
/// limits are described in the docs of the crate `idem`, in its module `limits`.
#[diagnostic::on_unimplemented(
    message = "cannot take a transaction from `{Self}`",
    label = "expected `&pool`, `&mut connection` or `&mut transaction`",
    note = "pass a pool as `&pool` (in actix's `Data`: `pool.get_ref()`), a connection as `&mut conn`, a transaction as `&mut tx`, and enable the feature of its database: `postgres`, `mysql` or `sqlite`",
    note = "idem needs sqlx 0.9: if the type is right, another version may be in the tree (`cargo tree -d`)"
)]
pub trait Source<'c>: Send {
    /// The database.
    type Database: Backend;

    /// Takes the connection.
    #[doc(hidden)]
    fn connect(self) -> Connecting<'c, Self::Database>;

    /// Takes the connection for a delivery that can send BEGIN together with its claim.
    #[doc(hidden)]
    fn connect_pipelined(self) -> Connecting<'c, Self::Database>
    where
        Self: Sized,
    {
        self.connect()
    }

    /// Like `connect_pipelined`, but the connection may come with an open transaction in which another delivery has
    /// already inserted this request's claim.
    #[doc(hidden)]
    fn connect_chained(self, _request: Request<'_>) -> Connecting<'c, Self::Database>
    where
        Self: Sized,
    {
        self.connect_pipelined()
    }

    /// The pool from which a replacement for the connection can be taken.
    #[doc(hidden)]
    fn shared_pool(&self) -> Option<&Pool<Self::Database>> {
        None
    }

    /// Returns what the delivery needs to share another delivery's transaction, or `None` if it may not.
    #[doc(hidden)]
    fn sharing(&self) -> Option<Sharing<Self::Database>> {
        None
    }

    /// What was received, and the pool, if the attempts of a handler without `attempts` are to be counted too.
    #[doc(hidden)]
    fn asks_to_count(&self) -> Option<(&Received, &Pool<Self::Database>)> {
        None
    }

    /// What was received, if the source carries that.
    #[doc(hidden)]
    fn received(&self) -> Option<&Received> {
        None
    }

    /// Looks the request up in memory, before the connection is taken.
    #[doc(hidden)]
    fn look_up(&self, request: Request<'_>) -> Cached {
        let _ = request;
        Cached::Unknown(None)
    }
}

/// The settings of a source, for a delivery that runs on another delivery's connection.
#[doc(hidden)]
pub struct Sharing<DB: Backend> {
    pub(crate) pool: Pool<DB>,
    pub(crate) route: Route,
    pub(crate) persistent: bool,
    pub(crate) received: Option<Received>,
}

impl<DB: Backend> Sharing<DB> {
    pub(crate) fn for_pool(pool: &Pool<DB>) -> Self {
        Self {
            pool: pool.clone(),
            route: Route::for_pool(pool),
            persistent: true,
            received: None,
        }
    }
}

/// What a source knows about a message without asking the database.
#[doc(hidden)]
pub enum Cached {
    Duplicate,
    Stale,
    /// The database has to decide.
    Unknown(Option<OnCommit>),
}

/// The source of a handler with an effect: any [`Source`] but an open transaction. Only a pool or a `Memory` holds no
/// connection during the call.
#[diagnostic::on_unimplemented(
    message = "a handler with an effect cannot run on `{Self}`",
    label = "expected `&pool`, `&mut worker` or `&mut connection`",
    note = "the start of a call is committed before the call; in your own transaction, a rollback would erase that record, and the effect would happen twice"
)]
#[cfg_attr(
    not(feature = "effects"),
    allow(dead_code, unreachable_pub, reason = "only effects use it")
)]
pub trait EffectSource<'c>: Source<'c> {}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> EffectSource<'c> for &'c mut PoolConnection<DB> {}
#[diagnostic::do_not_recommend]
impl<'c, S: EffectSource<'c>> EffectSource<'c> for Unprepared<S> {}

pub(crate) type Connecting<'c, DB> = BoxFuture<'c, Result<ConnectionGuard<'c, DB>, Error>>;

macro_rules! pools {
    ($($pool:ty),*) => {$(
        #[diagnostic::do_not_recommend]
        impl<'c, DB: Backend> Source<'c> for $pool {
            type Database = DB;

            fn shared_pool(&self) -> Option<&Pool<DB>> {
                Some(self)
            }

            fn sharing(&self) -> Option<Sharing<DB>> {
                Some(Sharing::for_pool(self))
            }

            fn connect(self) -> Connecting<'c, DB> {
                connect(self, PhantomData)
            }
        }

        #[diagnostic::do_not_recommend]
        impl<DB: Backend> EffectSource<'_> for $pool {}
    )*};
}

pools!(&Pool<DB>, &&Pool<DB>, &Arc<Pool<DB>>, &&Arc<Pool<DB>>);

entry! {
    fn connect<'c, DB: Backend>(pool: &Pool<DB>, _lifetime: PhantomData<&'c ()>) -> Connecting<'c, DB> {
        let connecting = ConnectionGuard::acquire(pool);
        Box::pin(async move {
            let mut guard = connecting.await?;
            if DB::HAS_ENGINES
                && let Some(pool) = guard.route.pool.clone()
            {
                first_use::check(&mut guard, &pool).await?;
            }
            Ok(guard)
        })
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &'c mut PoolConnection<DB> {
    type Database = DB;

    fn connect(self) -> Connecting<'c, DB> {
        ready(ConnectionGuard::held_of_pool(self))
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &'c mut Transaction<'_, DB> {
    type Database = DB;

    fn connect(self) -> Connecting<'c, DB> {
        ready(ConnectionGuard::joining(&mut **self, Route::default()))
    }
}

pub(crate) fn ready<DB: Backend>(guard: ConnectionGuard<'_, DB>) -> Connecting<'_, DB> {
    Box::pin(std::future::ready(Ok(guard)))
}

/// A source for which the claim is not kept as a prepared statement, for poolers in transaction mode without support
/// for them (pgbouncer before 1.21). The handler's own statements need `.persistent(false)`. From sqlx 0.9.1,
/// `statement-cache-capacity=0` in the pool's URL does both.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// let claimed = idem::claim(idem::Unprepared(pool), "billing", "evt-1").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone, Copy)]
pub struct Unprepared<S>(
    /// The source.
    pub S,
);

#[diagnostic::do_not_recommend]
impl<'c, S: Source<'c>> Source<'c> for Unprepared<S> {
    type Database = S::Database;

    fn shared_pool(&self) -> Option<&Pool<S::Database>> {
        self.0.shared_pool()
    }

    fn received(&self) -> Option<&Received> {
        self.0.received()
    }

    fn sharing(&self) -> Option<Sharing<S::Database>> {
        let persistent = false;
        self.0.sharing().map(|sharing| Sharing { persistent, ..sharing })
    }

    fn connect(self) -> Connecting<'c, S::Database> {
        unprepared(self.0.connect())
    }

    fn connect_pipelined(self) -> Connecting<'c, S::Database> {
        unprepared(self.0.connect_pipelined())
    }

    fn look_up(&self, request: Request<'_>) -> Cached {
        self.0.look_up(request)
    }
}

fn unprepared<DB: Backend>(connecting: Connecting<'_, DB>) -> Connecting<'_, DB> {
    Box::pin(async move {
        let mut guard = connecting.await?;
        guard.persistent = false;
        Ok(guard)
    })
}
