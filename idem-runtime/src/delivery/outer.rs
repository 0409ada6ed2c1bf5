//! The caller's own transaction, which deliveries join through savepoints.

use std::ops::{Deref, DerefMut};

use futures_util::future::BoxFuture;
use sqlx::Transaction;

use crate::backend::Backend;
use crate::backend::compiled::entry;
use crate::backend::options::Isolation;
use crate::backend::transactions::CommitFailure;
use crate::error::Error;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::driver::begin_outer;
#[cfg(feature = "testing")]
use crate::protocol::failpoints::{self, Point};
use crate::protocol::source::{Connecting, Source, ready};
use crate::protocol::steps::{Nesting, Steps};
use crate::protocol::trace::Trace;
use crate::util::erased::erased;
use crate::util::sqlx_internals::nesting;

/// Begins a transaction for deliveries to join, from a pool or a connection. Deliveries can also join a transaction
/// from sqlx's own `begin`, but this one is safer:
///
/// - On MySQL and MariaDB, nothing in it is ever committed by accident. These databases end a transaction after a
///   deadlock or, in a cluster, when another node takes it away; in sqlx's own transaction, what is written after that
///   is committed statement by statement.
/// - It may be dropped at any point, for example by a timeout around it, and leaves its pool clean, even while it
///   begins.
/// - [`Outer::commit`] notices if the transaction is dead, or is not the one that was begun.
///
/// This function costs one round trip more than sqlx's own `begin`. On SQLite it runs `BEGIN IMMEDIATE`, like a
/// delivery's own transaction.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, ids: &[&str]) -> Result<(), sqlx::Error> {
/// use sqlx::SqliteConnection;
///
/// let mut outer = idem::begin(pool).await?;
/// for id in ids {
///     idem::once(&mut outer, "billing", id, async |tx: &mut SqliteConnection| {
///         sqlx::query("UPDATE totals SET paid = paid + 1").execute(tx).await?;
///         Ok::<_, sqlx::Error>(())
///     })
///     .await?;
/// }
/// sqlx::query("INSERT INTO batches DEFAULT VALUES").execute(&mut *outer).await?;
/// outer.commit().await?;
/// // Acknowledge all of them here.
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// [`Error::OuterTransaction`] if a transaction is already open, otherwise [`Error::Database`].
pub async fn begin<'c, S, DB>(source: S) -> Result<Outer<'c, DB>, Error>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
{
    begin_on(source, None).await
}

/// Like [`begin`], but at this isolation level instead of the session's default. SQLite ignores the level, since all of
/// its transactions are serializable.
///
/// # Errors
///
/// As for [`begin`].
pub async fn begin_with<'c, S, DB>(source: S, isolation: Isolation) -> Result<Outer<'c, DB>, Error>
where
    S: Source<'c, Database = DB>,
    DB: Backend,
{
    begin_on(source, Some(isolation)).await
}

async fn begin_on<'c, DB: Backend>(
    source: impl Source<'c, Database = DB>,
    isolation: Option<Isolation>,
) -> Result<Outer<'c, DB>, Error> {
    let mut guard = source.connect().await.inspect_err(Trace::failed_outside)?;
    let level = begin_guarded(&mut guard, isolation).await;
    let level = level.inspect_err(Trace::failed_outside)?;
    Ok(Outer { guard, level })
}

entry! {
    fn begin_guarded<'a, DB: Backend>(
        guard: &'a mut ConnectionGuard<'_, DB>,
        isolation: Option<Isolation>,
    ) -> BoxFuture<'a, Result<Nesting, Error>> {
        Box::pin(begin_outer(guard, isolation))
    }
}

entry! {
    fn commit_guarded<'a, DB: Backend>(
        guard: &'a mut ConnectionGuard<'_, DB>,
        level: Nesting,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move { erased(Steps::on(guard, level).commit()).await })
    }
}

/// A transaction that deliveries join as `&mut outer`: see [`begin`](begin()). It derefs to the connection, so queries
/// run on `&mut *outer`. If it is dropped, it is rolled back; if the state of its connection is unknown then, the
/// connection is closed.
#[must_use = "a transaction must be committed; dropping it rolls it back"]
pub struct Outer<'c, DB: Backend> {
    pub(crate) guard: ConnectionGuard<'c, DB>,
    level: Nesting,
}

impl<DB: Backend> Outer<'_, DB> {
    /// Commits everything that was delivered and written. Acknowledge the messages only after its `Ok`.
    ///
    /// # Errors
    ///
    /// [`Error::OuterTransaction`] when the transaction is dead, [`Error::CommitUnknown`] when the connection fails,
    /// [`Error::Database`] when the database refuses. Let all messages that were delivered into it be redelivered.
    pub async fn commit(mut self) -> Result<(), Error> {
        let committed = commit_guarded(&mut self.guard, self.level).await;
        committed
            .map_err(Error::for_outer_transaction)
            .inspect_err(Trace::failed_outside)
    }

    /// Rolls everything back. If the connection fails here, it is closed, and the database rolls back.
    pub async fn rollback(mut self) {
        Steps::on(&mut self.guard, self.level).roll_back().await;
    }
}

#[diagnostic::do_not_recommend]
impl<'c, DB: Backend> Source<'c> for &'c mut Outer<'_, DB> {
    type Database = DB;

    fn connect(self) -> Connecting<'c, DB> {
        let route = self.guard.route.clone();
        ready(ConnectionGuard::joining(self.guard.connection(), route))
    }
}

impl<DB: Backend> Deref for Outer<'_, DB> {
    type Target = DB::Connection;

    fn deref(&self) -> &DB::Connection {
        self.guard.connection_ref()
    }
}

impl<DB: Backend> DerefMut for Outer<'_, DB> {
    fn deref_mut(&mut self) -> &mut DB::Connection {
        self.guard.connection()
    }
}

impl<DB: Backend> std::fmt::Debug for Outer<'_, DB> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Outer").finish_non_exhaustive()
    }
}

/// Commits a transaction that deliveries have joined, and notices if it is dead. [`Transaction::commit`] does not:
/// PostgreSQL answers the COMMIT of an aborted transaction with a ROLLBACK that looks like success. Acknowledge the
/// messages only after its `Ok`.
///
/// # Errors
///
/// [`Error::OuterTransaction`] when the transaction is dead, [`Error::CommitUnknown`] when the connection fails,
/// [`Error::Database`] when the database refuses. Let all messages that were delivered into it be redelivered.
pub async fn commit<DB: Backend>(transaction: Transaction<'_, DB>) -> Result<(), Error> {
    seal_and_commit(transaction).await.inspect_err(Trace::failed_outside)
}

/// Commits the caller's own transaction, after checking that the database has not already ended or aborted it.
async fn seal_and_commit<DB: Backend>(mut transaction: Transaction<'_, DB>) -> Result<(), Error> {
    let conn = &mut *transaction;
    #[cfg(feature = "testing")]
    failpoints::reach::<DB>(conn, Point::BeforeCommit { is_outermost: true }).await?;

    // Wait until sqlx's count of open transactions is up to date.
    DB::settle(conn)
        .await
        .map_err(|error| Error::at_outer_commit(CommitFailure::Seal(error)))?;
    // Refuse a nested transaction: committing it would only release a savepoint.
    if nesting::depth::<DB>(conn) != 1 {
        return Err(Error::outer_transaction());
    }

    let result = DB::commit_foreign(conn).await.map_err(Error::at_outer_commit);
    if let Err(error) = &result {
        // Roll back whatever is left, unless the connection is gone. If that fails too, its state is unknown, so close
        // it.
        let is_gone = error.is_disconnected() && !error.is_out_of_step();
        let mut tx_state = DB::TxState::default();
        if !is_gone && DB::undo(conn, &mut tx_state, 0, false).await.is_err() {
            DB::disconnect(conn).await;
        }
    }
    result?;
    #[cfg(feature = "testing")]
    failpoints::reach::<DB>(conn, Point::Committed).await?;
    // The transaction has committed and sqlx's transaction depth is 0, so dropping the `Transaction` rolls nothing
    // back.
    Ok(())
}
