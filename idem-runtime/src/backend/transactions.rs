//! What a delivery needs from a database to begin, seal and end its transaction, and the nonces that its queries select.

use std::future::ready;
use std::hash::{BuildHasher as _, RandomState};
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use futures_util::future::BoxFuture;
use sqlx::{SqlSafeStr, SqlStr, Transaction};

use crate::backend::claims::{ClaimOptions, Claims};
#[cfg(feature = "outbox")]
use crate::backend::events::EventRow;
use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::{GroupOptions, InFlight, Isolation};
use crate::backend::query::Query;
use crate::backend::shortcut::Shortcut;
use crate::codes::{self, ErrorClass};
use crate::sqlx_internals::nesting;

/// How each database begins, seals and ends a delivery's transaction. The sequence itself is in `protocol/driver.rs`.
/// The defaults only do what sqlx does, or nothing.
pub trait Transactions: Claims + Query {
    /// A query that returns a row, or fails with an SQLSTATE of class 25, unless statements are committed at once. `None`
    /// for a database in this process, where `is_alive` tells.
    const IN_TRANSACTION: Option<&str>;

    /// Opens the transaction at depth 0, at this isolation level or the session's default. If the statement also bounds
    /// the claim's waits, the claim lifts that bound.
    fn begin_with(isolation: Option<Isolation>, wait: Wait) -> SqlStr;

    /// Opens a transaction at depth 0 for deliveries to join.
    fn begin_outer(isolation: Option<Isolation>) -> SqlStr;

    /// Offers the cheap checks to a delivery that is about to begin its own transaction. Returns the statement that begins
    /// it in place of [`Transactions::begin_with`], if there is one. `is_plain` says that it has only one key to claim,
    /// and no bound of its own on the wait.
    fn take_shortcut(
        _tx_state: &mut Self::TxState,
        _shortcut: Shortcut,
        _isolation: Option<Isolation>,
        _is_plain: bool,
    ) -> Option<SqlStr> {
        None
    }

    /// Gives up the cheap checks after their BEGIN has failed. Returns whether to begin again with the full ones.
    fn leave_shortcut(_tx_state: &mut Self::TxState, _error: &sqlx::Error) -> bool {
        false
    }

    /// Whether a worker sends BEGIN with its claim: see [`PipelinedBegin`]. Pipelining pays only where statements are
    /// round trips.
    const PIPELINES_BEGIN: bool;

    /// Ends an empty or failed transaction, without changing sqlx's depth.
    const END_EMPTY: &str;

    /// The initial state of a delivery that sends BEGIN with its claim.
    fn pipelined(pipelined: PipelinedBegin) -> Self::TxState;

    /// Removes the statements that a pipelined connection has prepared. Returns `false` if the server lacks one.
    fn deallocate(_conn: &mut Self::Connection, _names: &[&str]) -> impl Future<Output = sqlx::Result<bool>> + Send {
        ready(Ok(true))
    }

    /// Captures the state and sets the write guard, as a claim would, in a transaction that
    /// [`Transactions::begin_outer`] has opened.
    fn capture_state(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Whether a delivery that is dropped half-way closes its connection, because the result of a running statement
    /// could be mistaken for that of the next one.
    const CLOSES: bool;

    /// Whether transactions support isolation levels; otherwise they are always serializable.
    const HAS_LEVELS: bool;

    /// Whether sqlx keeps its depth on this thread, so that a dropped delivery sees how far a running BEGIN or
    /// SAVEPOINT has raised it. When exactly sqlx raises it differs between patch versions.
    const COUNTS_HERE: bool;

    /// Runs after a fresh claim and before the body: from here on, only the delivery itself can commit.
    fn guard_writes(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Lifts the write guard of a dropped delivery, after whatever is still running on the connection.
    fn start_lifting_write_guard(_conn: &mut Self::Connection, _tx_state: &mut Self::TxState) {}

    /// Seals and commits the transaction that [`Transactions::begin_with`] has opened, and resets sqlx's depth to 0
    /// unless the connection is pipelined. If the connection returns to its pool right after, a last statement may be
    /// left for the pool to send.
    fn seal_and_commit(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        returns_to_pool: bool,
    ) -> impl Future<Output = Result<(), Unfinished>> + Send;

    /// The session's setting by which the claim has found its table. Empty if there is no such setting.
    fn path(tx_state: &Self::TxState) -> &str;

    /// Proves that the transaction is still the one that [`Transactions::begin_with`] opened, unless the statement that
    /// stores a value does that itself.
    fn prove(conn: &mut Self::Connection, tx_state: &Self::TxState) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// How many transactions can write at the same time.
    const MOST_WRITERS: u32 = u32::MAX;

    /// Makes the transaction that has just begun a group's. From its claim on, a body's COMMIT fails, and the server
    /// applies the group's limits.
    fn open_group(_tx_state: &mut Self::TxState, _options: GroupOptions) {}

    /// The BEGIN of a group, if it differs from that of a batch.
    fn begin_group(_options: GroupOptions) -> Option<SqlStr> {
        None
    }

    /// Whether all statements of a transaction read one snapshot at this isolation level, however it is spelled.
    fn keeps_snapshot(_level: &str) -> bool {
        false
    }

    /// After a group's claim, decides whether its bodies may run.
    fn begin_turns(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        opening: Opening<'_, Self>,
    ) -> impl Future<Output = sqlx::Result<Option<Objection>>> + Send;

    /// Proves after a member's turn that the transaction still has all the group's work, even if the body has returned
    /// to another member's savepoint. Restores the session for the next member.
    fn check_turn(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        Self::prove(conn, tx_state)
    }

    /// After the last turn, decides whether what the bodies have done may be committed together.
    fn end_turns(
        conn: &mut Self::Connection,
        tx_state: &Self::TxState,
        survey: &Survey,
    ) -> impl Future<Output = sqlx::Result<Option<Objection>>> + Send;

    /// A query for after the end of a group's transaction: if that was committed, it returns a row and restores the
    /// session. `None` where a body cannot get around the guard against its COMMIT.
    fn commit_probe(_tx_state: &Self::TxState) -> Option<String> {
        None
    }

    /// Inserts the delivery's events, or has the seal do so. The events must not be stored if the delivery's
    /// transaction is gone.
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
    fn write_if_open(conn: &mut Self::Connection, sql: String) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Commits a transaction at depth 1 that [`Transactions::begin_with`] did not open, and detects, as far as
    /// possible, whether the database has already ended it.
    fn commit_foreign(conn: &mut Self::Connection) -> impl Future<Output = Result<(), Unfinished>> + Send;

    /// Runs after a savepoint could not be set at this depth: sqlx may have queued a rollback of more than the
    /// library's own work. Leaves the transaction as dead as it was.
    fn after_failed_savepoint(_conn: &mut Self::Connection, _outer: usize) -> impl Future<Output = ()> + Send {
        ready(())
    }

    /// Opens a savepoint within an open transaction. Unlike sqlx's own nested `begin`, it leaves the outer transaction
    /// unchanged if it is dropped half-way.
    fn savepoint(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Queues a rollback to this depth, for a savepoint that is dropped.
    fn drop_to(conn: &mut Self::Connection, outer: usize) {
        while nesting::depth::<Self>(conn) > outer {
            nesting::start_rollback::<Self>(conn);
        }
    }

    /// Like [`Transactions::drop_to`], for a delivery.
    fn drop_delivery(conn: &mut Self::Connection, _tx_state: &mut Self::TxState, outer: usize) {
        Self::drop_to(conn, outer);
    }

    /// Runs before the savepoint of a delivery in the caller's transaction.
    fn before_savepoint(
        _conn: &mut Self::Connection,
        _tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Makes sure that the transaction cannot be committed, after a rollback to this depth has failed.
    fn doom(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = ()> + Send;

    /// Rolls back a claim that is not fresh, or that failed. No body has run.
    fn roll_back_claim(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        outer: usize,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Seals a delivery in the caller's transaction, and releases its savepoint, which is the innermost one.
    fn seal_and_release(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Rolls back what is open above `outer`, after a body that may have done anything its connection allows. After an
    /// error, the connection's state is unknown.
    fn undo(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        outer: usize,
        returns_to_pool: bool,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Makes the server close the connection, so that its holder cannot go on using it.
    fn disconnect(conn: &mut Self::Connection) -> impl Future<Output = ()> + Send;

    /// Releases the innermost savepoint.
    fn release(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        nesting::commit::<Self>(conn)
    }

    /// Rolls back to the innermost savepoint, and removes it.
    fn roll_back_savepoint(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        nesting::rollback::<Self>(conn)
    }

    /// Like [`Transactions::savepoint`], but returns an sqlx transaction.
    fn nested(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<Transaction<'_, Self>>> + Send;

    /// Runs statements whose results do not matter. Boxed, since the compiler cannot prove that a future which captures
    /// the text's type is `Send`.
    fn run<'a>(conn: &'a mut Self::Connection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>>;

    /// Brings sqlx's depth up to date, if another thread keeps it.
    fn settle(_conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Whether the transaction that sqlx believes to be open really is. Some databases end one on their own, and sqlx
    /// does not notice.
    fn is_alive(conn: &mut Self::Connection) -> impl Future<Output = bool> + Send;

    /// Lowers sqlx's depth to `outer` after the database has ended the transaction on its own.
    fn lower_depth(conn: &mut Self::Connection, outer: usize) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Ends the delivery's own transaction after a claim that lost a conflict, so that the next claim starts like the
    /// first one.
    fn claim_again(
        conn: &mut Self::Connection,
        tx_state: &mut Self::TxState,
        options: ClaimOptions<'_>,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Bounds how long the delivery waits, on a database where BEGIN waits, and returns the session's own bound. A
    /// failure changes nothing.
    fn limit_wait(
        _conn: &mut Self::Connection,
        _in_flight: InFlight,
    ) -> impl Future<Output = sqlx::Result<Option<Limit>>> + Send {
        ready(Ok(None))
    }

    /// Restores the session's own bound.
    fn lift_limit(_conn: &mut Self::Connection, _limit: Limit) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Like [`Transactions::lift_limit`], without waiting for it.
    fn start_lifting_limit(_conn: &mut Self::Connection, _limit: Limit) {}
}

/// Rolls back to this depth, even if the database has already rolled back on its own and sqlx does not know.
pub(crate) async fn roll_back_to<DB: Transactions>(conn: &mut DB::Connection, outer: usize) -> sqlx::Result<()> {
    while nesting::depth::<DB>(conn) > outer {
        if let Err(error) = nesting::rollback::<DB>(conn).await {
            let is_gone = codes::of(&error) == ErrorClass::NoTransaction || !DB::is_alive(conn).await;
            if !is_gone {
                return Err(error);
            }
            DB::lower_depth(conn, outer).await?;
        }
    }
    Ok(())
}

/// The session's own bound for waits.
#[derive(Debug, Clone, Copy)]
pub struct Limit(pub(crate) i32);

/// How long the claim may wait for others in total.
#[derive(Debug, Clone, Copy)]
pub struct Wait {
    pub(crate) in_flight: InFlight,
    /// The number of claims, whose own work takes time, too.
    pub(crate) claims: usize,
}

/// The point at which the end of a delivery failed.
#[derive(Debug)]
pub enum Unfinished {
    /// At the insert of its events, before the seal.
    Events(sqlx::Error),
    /// At the seal, whose statements run none of the user's code.
    Seal(sqlx::Error),
    /// At the seal, which the session has lost or never had as a prepared statement. No message is to blame for that.
    Unprepared(sqlx::Error),
    /// At COMMIT, which also runs deferred constraints and triggers.
    Commit(sqlx::Error),
    /// There was no transaction to commit.
    Lost,
    /// At or after COMMIT, so it is unknown whether it took effect.
    Unknown(sqlx::Error),
}

/// What a delivery starts with on a *pipelined* connection, where BEGIN needs no round trip of its own.
///
/// A body's nested `begin()` is a savepoint only if sqlx counts an open transaction, and the one call that raises this
/// count discards the rows of its statement. So BEGIN and the claim usually take a round trip each. On a pipelined
/// connection, sqlx goes on counting one transaction between deliveries, while the server has none. A delivery sends
/// BEGIN with its claim, and leaves the count alone at its end. No other code may get hold of such a connection.
#[derive(Debug, Clone)]
pub struct PipelinedBegin {
    /// To be sent in front of the first claim.
    pub(crate) begin: SqlStr,
    pub(crate) prepared: Prepared,
}

/// The names of the statements that were prepared on one connection with SQL's PREPARE. `None` once the server has
/// disagreed with the list, as it will behind a pooler.
#[derive(Debug, Clone)]
pub(crate) struct Prepared(Arc<Mutex<Option<Vec<&'static str>>>>);

impl Prepared {
    pub(crate) fn nothing_yet() -> Self {
        Self(Arc::new(Mutex::new(Some(Vec::new()))))
    }

    pub(crate) fn never() -> Self {
        Self(Arc::default())
    }

    pub(crate) fn names(&self) -> MutexGuard<'_, Option<Vec<&'static str>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A nonce: a number that no earlier result on any connection of this process contains.
///
/// A connection can return the result of another statement: on PostgreSQL after a COPY that was dropped, on MySQL after
/// a statement that was cancelled while it was being prepared. So each query that decides something selects a nonce,
/// and a leftover result is never mistaken for the current one.
pub(crate) fn next_nonce() -> i64 {
    static NUMBER: AtomicI64 = AtomicI64::new(1 << 32);
    NUMBER.fetch_add(1, Ordering::Relaxed)
}

/// A number that no other process is likely to pick.
pub(crate) fn random_number() -> i64 {
    (RandomState::new().hash_one(next_nonce()) >> 1).cast_signed()
}
