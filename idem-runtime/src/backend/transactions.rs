//! What a delivery needs from a database to begin, check and end its transaction, and the *nonces* with which a query
//! proves that a result is its own.

pub(crate) mod groups;
pub(crate) mod kept_sessions;

use std::future::ready;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicI64, Ordering};

use futures_util::future::BoxFuture;
use sqlx::{Connection as _, SqlSafeStr, SqlStr, Transaction};

use crate::backend::claims::{ClaimOptions, Claims};
#[cfg(feature = "outbox")]
use crate::backend::events::EventRow;
use crate::backend::options::{InFlight, Isolation};
use crate::backend::query::Query;
use crate::backend::shortcut::Shortcut;
#[cfg(feature = "outbox")]
use crate::backend::statement::Statement;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::detached::LeakOnDrop;
use crate::util::sqlx_internals::nesting;

/// How each database begins, seals and ends a delivery's transaction. The *seal* checks before COMMIT that the
/// transaction is still the one that holds the claim. `protocol/driver.rs` calls these methods in order. The default
/// methods do what sqlx does, or nothing.
pub trait Transactions: Claims + Query {
    /// A query that detects a session which is inside a transaction or has autocommit off: it then returns a row, or
    /// fails with an SQLSTATE of class 25. `None` for an embedded database, where `is_alive` answers this.
    const IN_TRANSACTION: Option<&str>;

    /// Returns the statement that begins a delivery's own transaction, at this isolation level or the session's
    /// default. The statement may also set a timeout for the claim's lock waits, which the claim then resets.
    fn begin_with(isolation: Option<Isolation>, wait: Wait) -> SqlStr;

    /// Returns the statement that begins an outer transaction, which deliveries then join under savepoints.
    fn begin_outer(isolation: Option<Isolation>) -> SqlStr;

    /// Lets a delivery that is about to begin its own transaction use the [`Shortcut`], a cheaper way to set the
    /// claim's timeouts and to check the transaction. Returns the statement to send instead of
    /// [`Transactions::begin_with`], if it differs. `is_plain` means that the delivery claims only one key, and has no
    /// `in_flight` timeout.
    fn take_shortcut(
        _tx_state: &mut Self::TxState,
        _shortcut: Shortcut,
        _isolation: Option<Isolation>,
        _is_plain: bool,
    ) -> Option<SqlStr> {
        None
    }

    /// Stops using the cheaper checks (the shortcut) after their special BEGIN failed. Returns whether the caller
    /// should begin again with the full checks.
    fn leave_shortcut(_tx_state: &mut Self::TxState, _error: &sqlx::Error) -> bool {
        false
    }

    /// The statement that ends an empty or failed transaction on the server. It does not change sqlx's transaction
    /// depth.
    const END_EMPTY: &str;

    /// Does what a claim does besides its INSERT, in a transaction that [`Transactions::begin_outer`] opened: fills
    /// `tx_state` for the check before COMMIT, and sets the guard that refuses writes if the transaction is lost.
    /// `persistent` says whether its statement may stay prepared.
    fn capture_state(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        persistent: bool,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Whether a cancelled delivery must close its connection. Otherwise the result of a statement that is still
    /// running could be mistaken for the result of the next statement.
    const CLOSES: bool;

    /// Whether transactions support isolation levels; otherwise they are always serializable.
    const HAS_LEVELS: bool;

    /// Whether sqlx tracks its transaction depth on the caller's thread, and not on a worker thread. If so, a cancelled
    /// delivery can read whether an unfinished BEGIN or SAVEPOINT already raised the depth. The exact moment at which
    /// sqlx raises the depth differs between patch versions.
    const COUNTS_HERE: bool;

    /// Sets the *write guard*, which refuses the body's writes if the transaction is lost. It runs after a fresh claim
    /// and before the body. From then on, only the delivery itself can commit.
    fn guard_writes(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Queues the statement that undoes `guard_writes`, behind any statement that is still running on the connection.
    /// Called when a delivery is dropped.
    fn start_lifting_write_guard(_conn: &mut Self::Connection, _tx_state: &mut Self::TxState) {}

    /// Checks that the transaction which [`Transactions::begin_with`] opened still holds the claim, and commits it.
    /// Resets sqlx's transaction depth to 0, unless the connection sends BEGIN with its claims. If the connection
    /// returns to its pool right after, the depth may be left at 1, for the guard to lower with [`commit_nothing`].
    fn seal_and_commit(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        options: CommitOptions,
    ) -> impl Future<Output = Result<(), CommitFailure>> + Send;

    /// Returns the session's setting that determined which claims table was used: the `search_path` on PostgreSQL, or
    /// the current database on MySQL. It is empty on SQLite.
    fn path(tx_state: &Self::TxState) -> &str;

    /// Fails unless the transaction is still the one that [`Transactions::begin_with`] opened. Does nothing on a
    /// database where the statement that stores the body's value makes this check itself.
    fn prove(conn: &mut Self::Connection, tx_state: &Self::TxState) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Returns how to find the claim if the body has committed it. `None` where it cannot.
    /// `outer` is sqlx's depth before the delivery.
    fn own_claim(_tx_state: &Self::TxState, _outer: usize, _proof: Proof) -> Option<OwnClaim> {
        None
    }

    /// Finds out whether the transaction of an [`OwnClaim`] is still open. If so, this may already send the statements of
    /// [`Transactions::undo`], which follows with the same `outer`.
    fn roll_back_if_open(
        _conn: &mut Self::Connection,
        _tx_state: &mut Self::TxState,
        _outer: usize,
        _returns_to_pool: bool,
    ) -> impl Future<Output = Undone> + Send {
        ready(Undone::Everything)
    }

    /// Whether the claim is committed. The connection must not be in the transaction that has made it.
    fn is_committed(
        _conn: &mut Self::Connection,
        _claim: &OwnClaim,
        _consumer: &str,
        _key: &str,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send {
        ready(Ok(false))
    }

    /// Inserts the delivery's events into the outbox, or keeps the INSERT to be sent in the round trip of the COMMIT.
    /// The events must not be stored if the delivery's transaction is gone.
    #[cfg(feature = "outbox")]
    fn publish(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        events: &[EventRow],
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Runs a statement in the caller's transaction. Returns `false`, and writes nothing, if that transaction has ended
    /// or is aborted: sqlx does not notice when a database ends one, and the statement would then commit by itself.
    ///
    /// The check leaves the caller's savepoints alone. It cannot tell whether another transaction has begun since.
    #[cfg(feature = "outbox")]
    fn write_if_open(conn: &mut Self::Connection, insert: Statement)
    -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Commits a transaction at depth 1 that [`Transactions::begin_with`] did not open, and detects, as far as
    /// possible, whether the database has already ended it.
    fn commit_foreign(conn: &mut Self::Connection) -> impl Future<Output = Result<(), CommitFailure>> + Send;

    /// Repairs the connection after a SAVEPOINT failed at the depth `outer`. sqlx may have queued a rollback that
    /// undoes the caller's work too. If the caller's transaction was aborted, it must stay aborted.
    fn after_failed_savepoint(_conn: &mut Self::Connection, _outer: usize) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Opens a savepoint within an open transaction. Unlike sqlx's own nested `begin`, it leaves the outer transaction
    /// unchanged if it is dropped half-way.
    fn savepoint(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        nesting::begin::<Self>(conn, None)
    }

    /// Queues a rollback to the depth `outer` without waiting. Called when a savepoint is dropped.
    fn drop_to(conn: &mut Self::Connection, outer: usize) {
        while nesting::depth::<Self>(conn) > outer {
            nesting::start_rollback::<Self>(conn);
        }
    }

    /// Like [`Transactions::drop_to`], but called when a delivery is dropped.
    fn drop_delivery(conn: &mut Self::Connection, _tx_state: &mut Self::TxState, outer: usize) {
        Self::drop_to(conn, outer);
    }

    /// Prepares the connection before a delivery sets its savepoint in the caller's transaction.
    fn before_savepoint(
        _conn: &mut Self::Connection,
        _tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Makes sure that the transaction cannot be committed. Called after a rollback to the depth `outer` failed.
    fn doom(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = ()> + Send;

    /// Rolls back a claim that found an existing row, or that failed. No body ran.
    fn roll_back_claim(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        outer: usize,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Checks that the savepoint of a delivery in the caller's transaction still holds the claim, and releases that
    /// savepoint, which is the innermost one.
    fn seal_and_release(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Rolls back to the depth `outer` after the body ran. The body may have misused the connection in any way. If this
    /// method fails, the connection's state is unknown.
    fn undo(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        outer: usize,
        returns_to_pool: bool,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Makes the server close the connection, so that its holder cannot go on using it.
    fn disconnect(conn: &mut Self::Connection) -> impl Future<Output = ()> + Send;

    /// Releases the savepoint that was set at the depth `outer`, and those inside it.
    fn release(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = sqlx::Result<()>> + Send {
        nesting::commit_to::<Self>(conn, outer)
    }

    /// Rolls back to the savepoint that was set at the depth `outer`, and lowers sqlx's depth to `outer`.
    fn roll_back_savepoint(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = sqlx::Result<()>> + Send {
        nesting::rollback_to::<Self>(conn, outer)
    }

    /// Like [`Transactions::savepoint`], but returns an sqlx transaction.
    fn nested(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<Transaction<'_, Self>>> + Send {
        async { LeakOnDrop::new(Transaction::begin(conn, None)).await }
    }

    /// Runs statements whose results do not matter. Boxed, since the compiler cannot prove that a future which captures
    /// the text's type is `Send`.
    fn run<'a>(conn: &'a mut Self::Connection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>>;

    /// Waits until sqlx's transaction depth is up to date. Only needed where a worker thread tracks the depth.
    fn settle(_conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Like [`Transactions::settle`], as the first command after a body, which may have crashed the worker thread.
    fn settle_after_body(
        conn: &mut Self::Connection,
        _tx_state: &Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        Self::settle(conn)
    }

    /// Reads the rest of a result whose stream the body has dropped, and returns its error. Only needed where that error
    /// could be taken for the seal's.
    fn drain(_conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Whether the transaction that sqlx believes to be open really is. Some databases end one on their own, and sqlx
    /// does not notice. A server need not be asked, because the error code of a failed rollback says so.
    fn is_alive(_conn: &mut Self::Connection) -> impl Future<Output = bool> + Send {
        ready(true)
    }

    /// Lowers sqlx's depth to `outer` after the database has ended the transaction on its own.
    fn lower_depth(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Rolls back the delivery's own transaction after its claim lost a conflict, so that the claim can be retried from
    /// a clean state.
    fn claim_again(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        options: ClaimOptions<'_>,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Sets the `in_flight` timeout on a database where BEGIN itself waits for a lock. Returns the session's previous
    /// timeout if it was changed. A failure leaves the session unchanged.
    fn limit_wait(
        _conn: &mut Self::Connection,
        _in_flight: InFlight,
    ) -> impl Future<Output = sqlx::Result<Option<Limit>>> + Send {
        ready(Ok(None))
    }

    /// Restores the timeout that [`Transactions::limit_wait`] replaced.
    fn lift_limit(_conn: &mut Self::Connection, _limit: Limit) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Like [`Transactions::lift_limit`], but only queues the statement.
    fn start_lifting_limit(_conn: &mut Self::Connection, _limit: Limit) {}
}

/// Rolls back to this depth, even if the database has already rolled back on its own and sqlx does not know.
pub(crate) fn roll_back_to<DB: Transactions>(
    conn: &mut DB::Connection,
    outer: usize,
) -> impl Future<Output = sqlx::Result<()>> {
    #[inline(never)]
    async move {
        while nesting::depth::<DB>(conn) > outer {
            if let Err(error) = nesting::rollback::<DB>(conn).await {
                let is_gone = codes::classify(&error) == ErrorClass::NoTransaction || !DB::is_alive(conn).await;
                if !is_gone {
                    return Err(error);
                }
                DB::lower_depth(conn, outer).await?;
            }
        }
        Ok(())
    }
}

/// Whether the body of a dropped delivery had ended the delivery's savepoint, and gone on. That happens after a cancelled
/// `begin()`, and leaves the claim or the body's later writes in the caller's transaction.
///
/// A `begin()` that is dropped together with the delivery lowers sqlx's depth just as far, but it undoes the whole
/// delivery. Its rollback has not been sent yet, which tells the two apart.
pub(crate) fn has_left_savepoint<DB: Transactions>(conn: &DB::Connection, outer: usize) -> bool {
    outer > 0 && nesting::depth::<DB>(conn) <= outer && !conn.should_flush()
}

/// Lowers sqlx's depth to 0 after a COMMIT that sqlx has not seen. A second COMMIT does that, because a ROLLBACK would
/// show as a failure in the server's statistics. No outcome depends on it.
pub(crate) async fn commit_nothing<DB: Transactions>(conn: &mut DB::Connection) {
    if nesting::commit::<DB>(conn).await.is_err() {
        nesting::start_rollback::<DB>(conn);
    }
}

/// What a commit has to know about its connection.
#[derive(Debug, Clone, Copy, Default)]
pub struct CommitOptions {
    /// Whether the connection goes back to its pool right afterwards.
    pub(crate) returns_to_pool: bool,
    /// Whether statements may be kept prepared.
    pub(crate) persistent: bool,
}

/// The session's own lock timeout in milliseconds, saved so that it can be restored.
#[derive(Debug, Clone, Copy)]
pub struct Limit(pub(crate) i32);

/// How long a claim may wait for other transactions in total.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub(crate) in_flight: InFlight,
    /// The number of claims to insert. The timeout is extended for each, since inserting takes time too.
    pub(crate) claims: usize,
}

/// The step at which committing a delivery failed.
#[derive(Debug)]
pub enum CommitFailure {
    /// Inserting the delivery's events failed, ahead of the check before COMMIT.
    Events(sqlx::Error),
    /// The seal failed: the check before COMMIT that the transaction still holds the claim. Its statements run none of
    /// the user's code.
    Seal(sqlx::Error),
    /// The check before COMMIT could not run, because the session lacks its prepared statement. The message is not at
    /// fault.
    Unprepared(sqlx::Error),
    /// COMMIT failed. It also runs deferred constraints and triggers, so the error may be theirs.
    Commit(sqlx::Error),
    /// There was no transaction to commit.
    Lost,
    /// The error came during or after COMMIT, so it is unknown whether the commit took effect.
    Unknown(sqlx::Error),
}

/// Returns a nonce: a number that no earlier result on any connection of this process contains.
///
/// A connection can return the result of another statement: on PostgreSQL after a COPY that was dropped, on MySQL after
/// a statement that was cancelled while it was being prepared. So each query that decides something selects a nonce,
/// and a leftover result is never mistaken for the current one.
pub(crate) fn next_nonce() -> i64 {
    static NUMBER: AtomicI64 = AtomicI64::new(1 << 32);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}

/// Returns a number that no other process is likely to pick.
pub(crate) fn random_number() -> i64 {
    (RandomState::new().hash_one(next_nonce()) >> 1).cast_signed()
}

/// A database's query for a delivery's own claim, which finds no other delivery's claim with the same key.
pub struct OwnClaim(pub(crate) String);

/// What counts as a delivery's own claim in a table that stores its times with fewer digits than they have.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Proof {
    /// Any claim with a time that fits. Another delivery's may, but a needless dead letter is better than a lost message.
    Fitting,
    /// Only one with the exact time. This is for a delivery that has lost a conflict, in which its rival goes on to claim.
    Exact,
}

/// What [`Transactions::roll_back_if_open`] has undone.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Undone {
    /// The transaction had ended already, in a way that is not known yet.
    Nothing,
    /// The body had committed the transaction.
    Committed,
    /// The body has also written to a table without transactions.
    Part,
    Everything,
}
