//! Begins, checks and ends transactions and savepoints on SQLite.

mod groups;
mod kept_sessions;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Connection, Row as _, SqlSafeStr, SqlStr, Sqlite, SqliteConnection, Transaction};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::{self, EventRow};
use crate::backend::options::{InFlight, Isolation};
#[cfg(feature = "outbox")]
use crate::backend::query::Query as _;
#[cfg(feature = "outbox")]
use crate::backend::statement::Statement;
use crate::backend::transactions::{self, CommitFailure, CommitOptions, Limit, Transactions, Wait};
use crate::databases::sqlite::query::{busy_timeout, now, savepoint, tell, wait_for};
use crate::databases::sqlite::tx_state::{self, TxState};
use crate::util::sqlx_internals::detached::start;
use crate::util::sqlx_internals::nesting;

impl Transactions for Sqlite {
    /// The connection need not be closed when a delivery is cancelled, because sqlx's worker thread rolls back a BEGIN
    /// whose result nobody receives.
    const CLOSES: bool = false;
    const HAS_LEVELS: bool = false;
    /// sqlx counts the transaction depth on the connection's worker thread, so the depth that is visible here may lag
    /// behind.
    const COUNTS_HERE: bool = false;
    const END_EMPTY: &str = "ROLLBACK";
    const IN_TRANSACTION: Option<&str> = None;

    /// Uses IMMEDIATE, because a transaction that begins as a reader and then writes fails at once with
    /// `SQLITE_BUSY_SNAPSHOT` if another has written in between: <https://www.sqlite.org/lang_transaction.html>. It
    /// also sets a savepoint. Some errors roll back the transaction, and releasing that savepoint before COMMIT detects
    /// this.
    fn begin_with(_: Option<Isolation>, _: Wait) -> SqlStr {
        tx_state::BEGIN.into_sql_str()
    }

    fn begin_outer(_: Option<Isolation>) -> SqlStr {
        tx_state::BEGIN.into_sql_str()
    }

    async fn capture_state(conn: &mut SqliteConnection, tx_state: &mut TxState, _: bool) -> sqlx::Result<()> {
        tx_state.guard_writes(conn).await
    }

    async fn guard_writes(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.guard_writes(conn).await
    }

    async fn seal_and_commit(
        conn: &mut SqliteConnection,
        tx_state: &mut TxState,
        _: CommitOptions,
    ) -> Result<(), CommitFailure> {
        let seal = Self::run(conn, AssertSqlSafe(tx_state.seal()));
        let sealed = tx_state.unless_crashed(seal).await;
        // A transaction depth other than 1 means that the handler ended the transaction, or left a nested one open.
        // sqlx's depth is up to date here, because its worker thread has just answered the statement above.
        if nesting::depth::<Self>(conn) != 1 {
            return Err(CommitFailure::Lost);
        }
        sealed.map_err(CommitFailure::Seal)?;
        tx_state.open();
        let committed = nesting::commit::<Self>(conn).await;
        committed.map_err(CommitFailure::Commit)
    }

    async fn seal_and_release(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        Self::run(conn, AssertSqlSafe(tx_state.seal())).await?;
        let outer = nesting::depth::<Self>(conn).saturating_sub(1);
        Self::release(conn, outer).await?;
        tx_state.release_base(conn)?;
        tx_state.open();
        Ok(())
    }

    /// Rolls back to the *base*, the savepoint that precedes a delivery in a caller's transaction. Without a base, the
    /// whole transaction is rolled back.
    ///
    /// If the base is gone, the body rolled back beyond its own savepoint, or SQLite rolled back everything. It is then
    /// unknown what remains of the caller's earlier work, so the caller's transaction is ended.
    async fn undo(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize, _: bool) -> sqlx::Result<()> {
        Self::settle_after_body(conn, tx_state).await?;
        let back = tx_state.back_to_base();
        if back.is_none_or(|back| now(conn, AssertSqlSafe(back)).is_err()) {
            now(conn, "ROLLBACK").ok();
            return Self::lower_depth(conn, outer).await;
        }
        unwind(conn, outer, outer)
    }

    async fn roll_back_claim(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize) -> sqlx::Result<()> {
        if outer > 0 {
            // Block the thread for the rollback instead of awaiting it. If that await were cancelled, sqlx's worker
            // thread would ignore the connection's next ROLLBACK.
            Self::settle(conn).await?;
            wait_for(transactions::roll_back_to::<Self>(conn, outer))?;
        } else {
            transactions::roll_back_to::<Self>(conn, outer).await?;
        }
        tx_state.release_base(conn)
    }

    /// Inserts the events at once. That is safe even if the transaction is gone, because idem's commit hook then
    /// refuses the INSERT's implicit commit.
    #[cfg(feature = "outbox")]
    async fn publish(conn: &mut SqliteConnection, tx_state: &mut TxState, events: &[EventRow]) -> sqlx::Result<()> {
        /// The most events in one INSERT. A statement accepts 32,766 parameters, and each event needs eight.
        const EVENTS_OF_A_STATEMENT: usize = 1000;
        for events in events.chunks(EVENTS_OF_A_STATEMENT) {
            let insert = Self::query(conn, events::insert(Self::SYNTAX, "", events));
            tx_state.unless_crashed(insert).await?;
        }
        Ok(())
    }

    fn path(_: &TxState) -> &'static str {
        ""
    }

    async fn prove(conn: &mut SqliteConnection, tx_state: &TxState) -> sqlx::Result<()> {
        let proof = Self::run(conn, AssertSqlSafe(tx_state.prove()));
        tx_state.unless_crashed(proof).await
    }

    /// Queues a statement that makes idem's commit hook (the write guard) allow commits again, once sqlx's worker
    /// thread has run everything before it.
    fn start_lifting_write_guard(conn: &mut SqliteConnection, tx_state: &mut TxState) {
        if tx_state.leave_to_the_worker() {
            tell(conn, tx_state::OPEN);
        }
    }

    /// Rolls back a dropped savepoint. It queues one rollback or, inside another savepoint, waits for sqlx's worker
    /// thread and queues as many as are needed.
    ///
    /// The transaction depth that is visible here lags behind: everything nested in the savepoint already queued its
    /// own ROLLBACK, and a cancelled `begin()` queued one too many. If an extra rollback ends the whole transaction,
    /// the check before COMMIT notices. But that check may not notice the loss of an enclosing savepoint, so there the
    /// exact depth is needed.
    fn drop_to(conn: &mut SqliteConnection, outer: usize) {
        if outer <= 1 || wait_for(Self::settle(conn)).is_err() {
            return nesting::start_rollback::<Self>(conn);
        }
        for _ in outer..nesting::depth::<Self>(conn) {
            nesting::start_rollback::<Self>(conn);
        }
    }

    /// Rolls back a dropped delivery. In its own transaction, it queues more rollbacks than needed: extra ones do
    /// nothing, and they also undo whatever the body nested and leaked. In a caller's transaction they would undo too
    /// much, so it blocks until the worker thread reports the depth. That thread has at most one statement to finish
    /// first.
    fn drop_delivery(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize) {
        let depth = nesting::depth::<Self>(conn);
        if outer == 0 {
            // Recreate the transaction and its savepoints before rolling back, in case SQLite has already ended it.
            // sqlx 0.9.0 lowers its transaction depth only if there is something to roll back.
            if depth > 0 {
                tell(conn, "BEGIN");
            }
            for level in 1..depth {
                tell(conn, savepoint(level));
            }
            for _ in 0..depth + 2 {
                nesting::start_rollback::<Self>(conn);
            }
            tell(conn, "ROLLBACK");
        } else {
            wait_for(Self::undo(conn, tx_state, outer, false)).ok();
        }
    }

    async fn before_savepoint(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.set_base(conn).await
    }

    /// Releases a savepoint, and blocks the thread instead of awaiting. If the call were cancelled, sqlx's worker
    /// thread would ignore the next ROLLBACK, of whichever transaction. RELEASE and ROLLBACK TO do not wait for the
    /// disk, so blocking is harmless, as in [`Transactions::nested`].
    async fn release(conn: &mut SqliteConnection, outer: usize) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        wait_for(nesting::commit_to::<Self>(conn, outer))
    }

    async fn roll_back_savepoint(conn: &mut SqliteConnection, outer: usize) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        wait_for(nesting::rollback_to::<Self>(conn, outer))
    }

    /// Sets a savepoint, and blocks the thread instead of awaiting, because cancelling [`Transaction::begin`] would
    /// roll back the outer transaction. SAVEPOINT waits for no lock and no disk, and the worker thread is idle, so this
    /// takes some microseconds.
    async fn nested(conn: &mut SqliteConnection) -> sqlx::Result<Transaction<'_, Self>> {
        Self::settle(conn).await?;
        wait_for(Transaction::begin(conn, None))
    }

    async fn settle(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        conn.ping().await
    }

    async fn settle_after_body(conn: &mut SqliteConnection, tx_state: &TxState) -> sqlx::Result<()> {
        tx_state.unless_crashed(conn.ping()).await
    }

    /// Tries BEGIN, which succeeds only if SQLite ended the transaction, as it does after a full disk, an I/O error or
    /// a conflict under `OR ROLLBACK`: <https://www.sqlite.org/lang_transaction.html>. The new transaction is rolled
    /// back without an await, so that it cannot remain if the delivery is dropped.
    async fn is_alive(conn: &mut SqliteConnection) -> bool {
        if Self::settle(conn).await.is_err() {
            return true;
        }
        let is_dead = now(conn, "BEGIN").is_ok();
        if is_dead {
            now(conn, "ROLLBACK").ok();
        }
        !is_dead
    }

    /// Begins an empty transaction for sqlx to roll back, because sqlx lowers its depth only when a ROLLBACK succeeds.
    /// Afterwards no transaction is open, so the COMMIT of a caller whose transaction was lost still fails.
    async fn lower_depth(conn: &mut SqliteConnection, outer: usize) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        if nesting::depth::<Self>(conn) <= outer {
            return Ok(());
        }
        now(conn, "BEGIN")?;
        unwind(conn, 1, outer)?;
        if outer > 0 {
            now(conn, "ROLLBACK")?;
        }
        Ok(())
    }

    async fn limit_wait(conn: &mut SqliteConnection, in_flight: InFlight) -> sqlx::Result<Option<Limit>> {
        let Some(milliseconds) = in_flight.milliseconds() else {
            return Ok(None);
        };
        Self::settle(conn).await?;
        // Read the current busy timeout and set the new one without an await. If the delivery were dropped in between,
        // nobody would restore the old timeout.
        let row = wait_for(sqlx::raw_sql("PRAGMA busy_timeout").fetch_one(&mut *conn))?;
        let session = row.try_get(0)?;
        now(conn, busy_timeout(milliseconds))?;
        Ok(Some(Limit(session)))
    }

    async fn lift_limit(conn: &mut SqliteConnection, Limit(session): Limit) -> sqlx::Result<()> {
        sqlx::raw_sql(busy_timeout(session)).execute(conn).await.map(drop)
    }

    /// Queues the statement that restores the busy timeout, without waiting for it. sqlx's worker thread runs queued
    /// statements in order, whether or not anybody waits for the result.
    fn start_lifting_limit(conn: &mut SqliteConnection, limit: Limit) {
        start(Self::lift_limit(conn, limit));
    }

    async fn commit_foreign(conn: &mut SqliteConnection) -> Result<(), CommitFailure> {
        nesting::commit::<Self>(conn).await.map_err(CommitFailure::Commit)
    }

    async fn doom(conn: &mut SqliteConnection, _: usize) {
        Self::run(conn, "ROLLBACK").await.ok();
    }

    /// Does nothing, because SQLite has no server that could be asked to close the connection.
    async fn disconnect(_: &mut SqliteConnection) {}

    async fn claim_again(conn: &mut SqliteConnection, _: &mut TxState, _: ClaimOptions<'_>) -> sqlx::Result<()> {
        Self::run(conn, "ROLLBACK").await
    }

    #[cfg(feature = "outbox")]
    async fn write_if_open(conn: &mut SqliteConnection, statement: Statement) -> sqlx::Result<bool> {
        if !Self::is_alive(conn).await {
            return Ok(false);
        }
        Self::query(conn, statement).await.map(|_| true)
    }

    fn run<'a>(conn: &'a mut SqliteConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

/// Recreates sqlx's savepoints from the level `first` up, and lets sqlx roll back through them to the depth `outer`.
fn unwind(conn: &mut SqliteConnection, first: usize, outer: usize) -> sqlx::Result<()> {
    for level in first..nesting::depth::<Sqlite>(conn) {
        now(conn, savepoint(level))?;
    }
    wait_for(nesting::rollback_to::<Sqlite>(conn, outer))
}
