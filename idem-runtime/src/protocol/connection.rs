//! A delivery's connection, and the cleanup that makes it safe to drop the delivery at any `await`.
//!
//! Only this module can change a [`Cleanup`]. Each method that starts a statement first *arms* the cleanup, that is,
//! records what a drop would have to undo, and disarms it only after a success. Statements in a transaction get their
//! connection from an [`armed::Armed`], whose constructor arms the cleanup.

pub(super) mod armed;
mod begin;
mod chain;

use std::error::Error as StdError;
use std::mem::ManuallyDrop;
use std::sync::Arc;
use std::time::Instant;

use futures_util::future::BoxFuture;
use sqlx::pool::PoolConnection;
use sqlx::{Pool, Transaction};

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::pool::address;
use crate::backend::probe::Interruption;
use crate::backend::route::Route;
use crate::backend::transactions::{self, Limit, Proof};
use crate::error::Error;
use crate::error::transient::stale;
use crate::protocol::checkout::{self, SILENCE};
use crate::protocol::cut_off;
use crate::protocol::quota::Place;
use crate::protocol::waitlist::{Successor, Waitlist};
use crate::protocol::watchdog::Watch;
use crate::util::codes::Stale;
use crate::util::erased::erased;
use crate::util::sqlx_internals::{can_spawn, nesting};
use crate::verdict::received::Received;

/// The connection of one delivery. Dropped at any point, it restores the connection's state or closes the connection.
#[doc(hidden)]
pub struct ConnectionGuard<'c, DB: Backend> {
    connection: Connection<'c, DB>,
    cleanup: Cleanup<DB>,
    /// Whether to join the caller's transaction.
    pub(crate) joins: bool,
    /// Whether the library's statements are kept prepared.
    pub(crate) persistent: bool,
    /// Set if the connection is set up to send BEGIN in the same round trip as the claim. Holds what the worker
    /// remembers about the connection's session.
    pub(crate) pipelined: Option<DB::KeptSession>,
    pub(crate) received: Option<Received>,
    pub(crate) route: Route,
    pub(crate) lender: Option<Lending<DB>>,
    /// The pool, unless the caller holds the connection, and when the guard got the connection.
    origin: Option<(Pool<DB>, Instant)>,
    /// A semaphore permit that counts this connection against the limit on how many of the pool's connections
    /// deliveries may hold.
    pub(crate) place: Option<Place>,
    /// A permit that counts this connection against the limit on how many of the pool's connections HTTP requests may
    /// hold.
    pub(crate) permit: Option<Pass>,
}

/// A semaphore permit or a lock from another crate. Dropping the value releases it.
pub(crate) type Pass = Box<dyn Send + Sync>;

/// A source that hands out connections itself. A delivery that released its connection asks it for the next one.
pub(crate) trait Lender<DB: Backend>: Send + Sync {
    /// Takes a connection. If `pipelines` is true, the delivery can send BEGIN together with its claim.
    fn lend<'c>(self: Arc<Self>, pipelines: bool) -> BoxFuture<'c, Result<ConnectionGuard<'c, DB>, Error>>;
}

/// A lender, and the `pipelines` argument to pass when asking it for the next connection.
pub(super) type Lending<DB> = (Arc<dyn Lender<DB>>, bool);

/// Returns a connection to its lender. The `bool` is true if something failed on the connection.
pub(crate) type GiveBack<DB> = Box<dyn FnOnce(PoolConnection<DB>, bool) + Send + Sync>;

/// Where a `Worker` keeps its connection between deliveries, together with the time at which the connection was put
/// there.
pub(crate) type Home<DB> = Option<(PoolConnection<DB>, Instant)>;

enum Connection<'c, DB: Backend> {
    /// Taken from a pool by the library.
    Pooled(PoolConnection<DB>),
    /// The caller's connection, which came from a pool.
    HeldOfPool(&'c mut PoolConnection<DB>),
    /// The caller's plain connection, or that of the caller's transaction.
    Held(&'c mut DB::Connection),
    /// A worker's connection. The worker gets it back only in a known state.
    Lent(PoolConnection<DB>, &'c mut Home<DB>),
    /// Like `Lent`, from a worker that many tasks share.
    Borrowed(PoolConnection<DB>, GiveBack<DB>),
    /// Exists only while the guard is being dropped.
    GivenBack,
}

impl<DB: Backend> Drop for ConnectionGuard<'_, DB> {
    fn drop(&mut self) {
        release(self);
    }
}

entry! {
    fn release<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) {
        guard.release();
    }
}

impl<'c, DB: Backend> ConnectionGuard<'c, DB> {
    /// Passes the connection on, gives it back, or cleans up.
    fn release(&mut self) {
        if self.pass_to_successor() {
            return;
        }
        if !self.is_usable() {
            return self.clean_up();
        }
        match std::mem::replace(&mut self.connection, Connection::GivenBack) {
            Connection::Pooled(connection) if self.cleanup.is_depth_stale => checkout::release_committed(connection),
            Connection::Pooled(mut connection) => checkout::release(&mut connection),
            Connection::Lent(connection, home) => *home = Some((connection, Instant::now())),
            Connection::Borrowed(connection, give_back) => give_back(connection, self.cleanup.has_failed),
            _ => {}
        }
    }

    /// Cleans up when the guard is dropped in the middle of a delivery, or after an error. It cannot wait, so it either
    /// marks the connection to be closed, or queues statements that sqlx sends with the connection's next use.
    fn clean_up(&mut self) {
        // A body that times out or panics may have committed its claim. Let the call that counts this failure find out.
        if let (Some(received), Some(_)) = (&self.received, &self.cleanup.interruption) {
            received.trail().dropped_claim = DB::own_claim(&self.cleanup.tx_state, 0, Proof::Fitting);
        }

        // Close a connection that was borrowed from a shared worker: it may be set up to send BEGIN with the claim,
        // which only that worker can undo. Also close a *stale* connection, on which an error has shown that it needs
        // replacing.
        let is_borrowed = matches!(self.connection, Connection::Borrowed(..));
        self.cleanup.close |= self.cleanup.stale.is_some() || is_borrowed && DB::CLOSES;
        // Outside a runtime, leave the connection to sqlx, which panics. A panic of ours on top would abort the process.
        if self.cleanup.close && self.origin.is_some() && !can_spawn() {
            self.origin = None;
        }
        // Close the pool's idle connections too if they probably have the same problem as this one: it may have stopped
        // answering, it is broken, its server takes no writes, or a migration has invalidated its prepared statements.
        if self.cleanup.close
            && let Some((pool, since)) = &self.origin
        {
            let may_be_silent = self.cleanup.stale.is_none() && since.elapsed() >= SILENCE;
            if may_be_silent || self.cleanup.stale.is_some_and(|stale| stale != Stale::Columns) {
                checkout::close_idle(pool);
            }
        }
        if self.cleanup.close {
            match std::mem::replace(&mut self.connection, Connection::GivenBack) {
                Connection::Pooled(connection)
                | Connection::Lent(connection, _)
                | Connection::Borrowed(connection, _) => return self.close_own(connection),
                // The connection is the caller's, who may go on using it. Mark it to be closed when it goes back to the
                // pool, and also queue the rollback below.
                Connection::HeldOfPool(connection) => {
                    connection.close_on_drop();
                    self.connection = Connection::HeldOfPool(connection);
                }
                held => self.connection = held,
            }
        }
        // The connection stays open, so queue a rollback and restore the session's settings.
        let (conn, cleanup) = self.split();

        // `outer` is the transaction depth before the delivery began. It is set while there is something to roll back.
        if let Some(outer) = cleanup.outer {
            DB::drop_delivery(conn, &mut cleanup.tx_state, outer);
        }

        // Allow writes outside a transaction again, and restore the lock timeout that the claim replaced.
        DB::start_lifting_write_guard(conn, &mut cleanup.tx_state);
        if let Some(limit) = cleanup.limit {
            DB::start_lifting_limit(conn, limit);
        }
    }

    /// Closes a connection that the library has taken from a pool. Unless an error has ended its statement, that
    /// statement may still be running on the server.
    fn close_own(&mut self, mut connection: PoolConnection<DB>) {
        let may_be_running = DB::CLOSES && self.cleanup.stale.is_none();
        let Some((pool, since)) = self.origin.take().filter(|_| may_be_running) else {
            return connection.close_on_drop();
        };
        let interruption = self.cleanup.interruption.take();
        let permits = (self.place.take(), self.permit.take());
        cut_off::close(connection, interruption, pool, since, permits);
    }

    /// Like dropping the guard, but waits until a connection from the pool is back there.
    pub(crate) async fn return_to_pool(mut self) {
        self.update_depth().await;
        if self.is_usable()
            && let Connection::Pooled(connection) = &mut self.connection
        {
            let returning = checkout::give_back(connection);
            self.connection = Connection::GivenBack;
            returning.await;
        }
    }

    fn new(connection: Connection<'c, DB>, route: Route) -> Self {
        Self {
            connection,
            cleanup: Cleanup::nothing(),
            joins: false,
            persistent: true,
            pipelined: None,
            received: None,
            route,
            lender: None,
            origin: None,
            place: None,
            permit: None,
        }
    }

    fn taken_from(connection: Connection<'c, DB>, pool: &Pool<DB>) -> Self {
        let mut guard = Self::new(connection, Route::for_pool(pool));
        guard.origin = Some((pool.clone(), Instant::now()));
        guard
    }

    /// Takes a connection from the pool. sqlx's future is only created at the first poll, because it takes 8 kB and
    /// most deliveries that share a transaction never poll it.
    pub(crate) fn acquire(pool: &Pool<DB>) -> BoxFuture<'c, Result<Self, Error>> {
        let pool = pool.clone();
        erased(async move { Ok(Self::pooled(checkout::acquire(&pool).await?, &pool)) })
    }

    pub(crate) fn pooled(connection: PoolConnection<DB>, pool: &Pool<DB>) -> Self {
        Self::taken_from(Connection::Pooled(connection), pool)
    }

    pub(crate) fn lent(connection: PoolConnection<DB>, home: &'c mut Home<DB>, pool: &Pool<DB>) -> Self {
        Self::taken_from(Connection::Lent(connection, home), pool)
    }

    /// Makes the guard's drop pass a pooled connection to `give_back`, instead of returning it to its pool.
    pub(crate) fn borrow_from(&mut self, give_back: GiveBack<DB>) {
        self.connection = match std::mem::replace(&mut self.connection, Connection::GivenBack) {
            Connection::Pooled(connection) => Connection::Borrowed(connection, give_back),
            other => other,
        };
    }

    /// Moves the guard out of `slot`, with a new lifetime. Returns `None` if the guard only borrows its connection.
    pub(crate) fn take_owned<'o>(slot: &mut Option<Self>) -> Option<ConnectionGuard<'o, DB>> {
        slot.take_if(|guard| guard.owns_connection())?.move_out()
    }

    /// Moves everything to a new guard, and leaves this one empty. Returns `None` if it only borrows its connection.
    fn move_out<'o>(&mut self) -> Option<ConnectionGuard<'o, DB>> {
        let connection = match std::mem::replace(&mut self.connection, Connection::GivenBack) {
            Connection::Pooled(connection) => Connection::Pooled(connection),
            Connection::Borrowed(connection, give_back) => Connection::Borrowed(connection, give_back),
            other => {
                self.connection = other;
                return None;
            }
        };
        Some(ConnectionGuard {
            connection,
            cleanup: std::mem::replace(&mut self.cleanup, Cleanup::nothing()),
            joins: self.joins,
            persistent: self.persistent,
            pipelined: self.pipelined.take(),
            received: self.received.take(),
            route: std::mem::take(&mut self.route),
            lender: self.lender.take(),
            origin: self.origin.take(),
            place: self.place.take(),
            permit: self.permit.take(),
        })
    }

    /// Whether other deliveries can use the connection once the guard is dropped.
    pub(crate) fn owns_connection(&self) -> bool {
        matches!(self.connection, Connection::Pooled(_) | Connection::Borrowed(..))
    }

    pub(crate) fn held_of_pool(connection: &'c mut PoolConnection<DB>) -> Self {
        Self::new(Connection::HeldOfPool(connection), Route::default())
    }

    pub(crate) fn held(connection: &'c mut DB::Connection) -> Self {
        Self::new(Connection::Held(connection), Route::default())
    }

    /// Guards the caller's connection, whose open transaction the delivery will join.
    pub(crate) fn joining(connection: &'c mut DB::Connection, route: Route) -> Self {
        let mut guard = Self::new(Connection::Held(connection), route);
        guard.joins = true;
        guard
    }

    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        self.split().0
    }

    pub(crate) fn connection_ref(&self) -> &DB::Connection {
        match &self.connection {
            Connection::Pooled(connection) | Connection::Lent(connection, _) | Connection::Borrowed(connection, _) => {
                connection
            }
            Connection::HeldOfPool(connection) => connection,
            Connection::Held(connection) => connection,
            Connection::GivenBack => unreachable!("the guard has been dropped"),
        }
    }

    /// Returns the connection and its cleanup. This is the only way to send anything on the connection.
    pub(crate) fn split(&mut self) -> (&mut DB::Connection, &mut Cleanup<DB>) {
        let connection = match &mut self.connection {
            Connection::Pooled(connection) | Connection::Lent(connection, _) | Connection::Borrowed(connection, _) => {
                &mut **connection
            }
            Connection::HeldOfPool(connection) => connection,
            Connection::Held(connection) => connection,
            Connection::GivenBack => unreachable!("the guard has been dropped"),
        };
        // Another delivery may have inserted a waiting delivery's claim on this connection (see `chain.rs`). If the
        // waiting delivery has not taken that transaction over, roll it back. Otherwise the caller's next COMMIT would
        // commit the claim although its handler never ran, and the message would be lost.
        if self.cleanup.chained.take().is_some() {
            nesting::start_rollback::<DB>(connection);
        }
        if std::mem::take(&mut self.cleanup.is_depth_stale) {
            nesting::start_rollback::<DB>(connection);
        }
        (connection, &mut self.cleanup)
    }

    /// Makes sqlx stop counting a transaction that has committed. Call this before using the connection again, which would
    /// otherwise do the same with a ROLLBACK.
    pub(crate) async fn update_depth(&mut self) {
        if std::mem::take(&mut self.cleanup.is_depth_stale) {
            let _watch = self.watch_statement();
            let (conn, cleanup) = self.split();
            let was_closing = std::mem::replace(&mut cleanup.close, true);
            erased(transactions::commit_nothing::<DB>(conn)).await;
            cleanup.close = was_closing;
        }
    }

    /// Runs work outside of a delivery. If the work fails or is cancelled, dropping the guard closes the connection,
    /// because a result may be left on it.
    pub(crate) async fn run<'a, T, E, F: Future<Output = Result<T, E>>>(
        &'a mut self,
        work: impl FnOnce(&'a mut DB::Connection) -> F,
    ) -> Result<T, E> {
        let (conn, cleanup) = self.split();
        cleanup.close = DB::CLOSES;
        let value = work(conn).await?;
        cleanup.reset();
        Ok(value)
    }

    /// Makes the guard's drop close the connection, unless a [`run`](Self::run) succeeds first.
    pub(crate) fn close_unless_run(&mut self) {
        self.cleanup.close = DB::CLOSES;
    }

    /// Records that one of the library's statements failed, and whether the error calls for a new connection.
    pub(crate) fn note_error(&mut self, error: &(dyn StdError + 'static)) {
        self.cleanup.note_failure(stale(error));
    }

    /// Returns the [`address`] that identifies the connection's pool to the watchdog, which drops deliveries whose
    /// connection has stopped answering. Returns `None` on SQLite, and for a connection that the caller holds.
    pub(crate) fn watched_pool(&self) -> Option<usize> {
        if !DB::CLOSES {
            return None;
        }
        let (pool, _) = self.origin.as_ref()?;
        Some(address(pool))
    }

    /// Returns the connection's pool, unless the caller holds the connection.
    pub(crate) fn pool(&self) -> Option<&Pool<DB>> {
        self.origin.as_ref().map(|(pool, _)| pool)
    }

    /// Whether statements may stay prepared on this connection, so that a write by itself takes a single round trip.
    pub(crate) fn may_prepare(&self) -> bool {
        let Some(pool) = self.pool() else {
            return false;
        };
        self.persistent && DB::may_prepare(self.connection_ref(), pool)
    }

    /// Gives the following statements a deadline, until the returned value is dropped. Has no effect unless the
    /// delivery runs under a watchdog.
    pub(crate) fn watch_statement(&self) -> Watch {
        Watch::statement(self.watched_pool())
    }

    /// Makes the guard's drop roll back a transaction that was begun at this sqlx depth, outside of a delivery.
    pub(crate) fn rolls_back_to(&mut self, outer: usize) {
        self.cleanup.outer = Some(outer);
    }

    /// After an error, rolls back to sqlx's transaction depth `outer`. This only applies to SQLite, whose connections
    /// are not closed instead, because that would lose an in-memory database.
    pub(crate) async fn give_up(&mut self, outer: usize) {
        let conn = self.connection();
        if !DB::CLOSES && DB::settle(conn).await.is_ok() {
            let rolled_back = transactions::roll_back_to::<DB>(self.connection(), outer).await;
            self.cleanup.reset();
            self.cleanup.close = rolled_back.is_err();
        }
    }

    /// Makes the guard's drop close the connection, for example because someone left a transaction open on it.
    pub(crate) fn close(&mut self) {
        self.cleanup.reset();
        self.cleanup.close = true;
    }

    /// Whether the connection came from a pool. If so, a transaction that is already open on it was leaked by an
    /// earlier user of the connection.
    pub(crate) fn is_of_pool(&self) -> bool {
        !matches!(self.connection, Connection::Held(_))
    }

    /// Whether the connection is in a known state and does not need to be replaced.
    pub(crate) fn is_usable(&self) -> bool {
        self.cleanup.is_nothing() && !(self.cleanup.stale.is_some() && self.is_of_pool())
    }

    /// Returns the dead letter's id and revision if this delivery replays one.
    pub(crate) fn letter(&self) -> Option<(i64, i64)> {
        self.received.as_ref()?.0.letter
    }

    pub(crate) fn returns_to_pool(&self) -> bool {
        matches!(self.connection, Connection::Pooled(_))
    }
}

/// How a delivery holds its open transaction.
pub(crate) enum TransactionHandle<'t, DB: Backend> {
    /// The transaction is never dropped, because sqlx would roll back whichever level is innermost by then. That may be
    /// the wrong one: if the body cancelled a nested `begin()`, sqlx already rolled back one level too many. Instead,
    /// the [`Cleanup`] rolls back to the depth that it recorded.
    Transaction(ManuallyDrop<Transaction<'t, DB>>),
    Connection(&'t mut DB::Connection),
}

impl<DB: Backend> TransactionHandle<'_, DB> {
    pub(crate) fn connection(&mut self) -> &mut DB::Connection {
        match self {
            Self::Transaction(transaction) => transaction,
            Self::Connection(conn) => conn,
        }
    }
}

/// Called once the server has confirmed the commit of the delivery's own transaction.
pub(crate) type OnCommit = Box<dyn FnOnce() + Send + Sync>;

/// What a [`ConnectionGuard`] has to do when it is dropped.
#[allow(clippy::struct_excessive_bools, reason = "the facts are independent")]
pub(crate) struct Cleanup<DB: Backend> {
    /// Close the connection instead of returning it to its pool, because its state is unknown.
    close: bool,
    /// Roll back to this sqlx depth, which the delivery started from.
    outer: Option<usize>,
    /// Whether the server refused the delivery's SAVEPOINT. sqlx may then have rolled back more than that savepoint.
    is_refused: bool,
    /// Whether sqlx still counts a transaction that has committed. Nothing else has been sent since.
    is_depth_stale: bool,
    /// The session's own lock timeout, which has to be restored because the delivery replaced it with that of
    /// `in_flight`.
    limit: Option<Limit>,
    /// What the claim learned about its transaction and session.
    tx_state: DB::TxState,
    /// How to end a running statement. It is only set from a fresh claim until just before a COMMIT may be sent.
    interruption: Option<Interruption>,
    /// The callback to run after a commit. It is dropped without being called if the transaction does not commit.
    on_commit: Option<OnCommit>,
    /// Registers the open transaction with the watchdog, which checks that the server still has it.
    watch: Watch,
    /// Whether anything failed on the connection. This field and the following ones are kept when a transaction ends.
    has_failed: bool,
    stale: Option<Stale>,
    chain: Option<Chain<DB>>,
    chained: Option<Box<ChainedClaim<DB>>>,
}

/// Allows a delivery to send a waiting delivery's BEGIN and claim in the same round trip as its own COMMIT: see
/// [`chain`].
struct Chain<DB: Backend> {
    waitlist: Arc<Waitlist<ConnectionGuard<'static, DB>>>,
    /// When the connection has to return to its pool.
    until: Instant,
}

/// An open transaction that one delivery began on behalf of a waiting delivery. It contains only the waiting delivery's
/// newly inserted claim.
struct ChainedClaim<DB: Backend> {
    tx_state: DB::TxState,
    /// The waiting delivery. `None` once the guard has been passed to it.
    successor: Option<Successor<ConnectionGuard<'static, DB>>>,
}

impl<DB: Backend> Cleanup<DB> {
    fn nothing() -> Self {
        Self {
            close: false,
            outer: None,
            is_refused: false,
            is_depth_stale: false,
            limit: None,
            tx_state: DB::TxState::default(),
            interruption: None,
            on_commit: None,
            watch: Watch::default(),
            has_failed: false,
            stale: None,
            chain: None,
            chained: None,
        }
    }

    /// Clears all pending cleanup and the state of the transaction. Keeps what outlasts a transaction: the record of
    /// earlier failures, and the state for sending waiting deliveries' claims with a COMMIT.
    fn reset(&mut self) {
        *self = Self {
            has_failed: self.has_failed,
            stale: self.stale,
            chain: self.chain.take(),
            chained: self.chained.take(),
            ..Self::nothing()
        };
    }

    fn note_failure(&mut self, stale: Option<Stale>) {
        self.has_failed = true;
        if DB::CLOSES {
            self.stale = self.stale.or(stale);
        }
    }

    /// Makes a drop of the guard roll back to sqlx's transaction depth `outer`. On PostgreSQL and MySQL, the drop also
    /// closes the connection, which would otherwise stay checked out for as long as a running statement waits.
    fn arm(&mut self, outer: usize) {
        self.close |= DB::CLOSES;
        self.outer = Some(outer);
    }

    fn is_nothing(&self) -> bool {
        !self.close && self.outer.is_none() && self.limit.is_none() && self.chained.is_none()
    }

    pub(crate) fn closes(&self) -> bool {
        self.close
    }
}
