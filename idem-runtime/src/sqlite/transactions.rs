//! Begins, seals and ends transactions and savepoints on SQLite.

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Connection, Row as _, SqlSafeStr, SqlStr, Sqlite, SqliteConnection, Transaction};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::{self, EventRow};
use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::{InFlight, Isolation};
#[cfg(feature = "outbox")]
use crate::backend::query::Query as _;
use crate::backend::transactions::{self, Limit, PipelinedBegin, Transactions, Unfinished, Wait};
use crate::sqlite::group;
use crate::sqlite::query::{busy_timeout, now, savepoint, tell, wait_for};
use crate::sqlite::tx_state::{self, TxState};
use crate::sqlx_internals::detached::start;
use crate::sqlx_internals::nesting;

impl Transactions for Sqlite {
    const PIPELINES_BEGIN: bool = false;
    /// sqlx's worker thread rolls a BEGIN back if nobody receives its result.
    const CLOSES: bool = false;
    const HAS_LEVELS: bool = false;
    /// The worker thread keeps the depth.
    const COUNTS_HERE: bool = false;
    const MOST_WRITERS: u32 = 1;
    const END_EMPTY: &str = "ROLLBACK";
    const IN_TRANSACTION: Option<&str> = None;

    /// Uses IMMEDIATE, because a transaction that begins as a reader and then writes fails at once with
    /// `SQLITE_BUSY_SNAPSHOT` if another has written in between: <https://www.sqlite.org/lang_transaction.html>. The
    /// savepoint is the seal: some errors roll back the transaction, and the savepoint with it.
    fn begin_with(_: Option<Isolation>, _: Wait) -> SqlStr {
        tx_state::BEGIN.into_sql_str()
    }

    fn begin_outer(_: Option<Isolation>) -> SqlStr {
        tx_state::BEGIN.into_sql_str()
    }

    async fn capture_state(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.guard_writes(conn).await
    }

    async fn guard_writes(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.guard_writes(conn).await
    }

    async fn seal_and_commit(conn: &mut SqliteConnection, tx_state: &mut TxState, _: bool) -> Result<(), Unfinished> {
        let sealed = Self::run(conn, AssertSqlSafe(tx_state.seal())).await;
        // The seal has brought the depth up to date.
        if nesting::depth::<Self>(conn) != 1 {
            return Err(Unfinished::Lost);
        }
        sealed.map_err(Unfinished::Seal)?;
        tx_state.open();
        let committed = nesting::commit::<Self>(conn).await;
        committed.map_err(Unfinished::Commit)
    }

    async fn seal_and_release(conn: &mut SqliteConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        Self::run(conn, AssertSqlSafe(tx_state.seal())).await?;
        Self::release(conn).await?;
        tx_state.release_base(conn)?;
        tx_state.open();
        Ok(())
    }

    /// If the base is gone, the body has rolled back beyond its own savepoint, or SQLite has rolled back everything. It
    /// is then unknown what remains of the caller's earlier work, so the caller's transaction is ended.
    async fn undo(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize, _: bool) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        let back = tx_state.back_to_base();
        if back.is_none_or(|back| now(conn, AssertSqlSafe(back)).is_err()) {
            now(conn, "ROLLBACK").ok();
            return Self::lower_depth(conn, outer).await;
        }
        unwind(conn, outer, outer)
    }

    async fn roll_back_claim(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize) -> sqlx::Result<()> {
        if outer > 0 {
            // Blocks for the same reason as `release`.
            Self::settle(conn).await?;
            wait_for(transactions::roll_back_to::<Self>(conn, outer))?;
        } else {
            transactions::roll_back_to::<Self>(conn, outer).await?;
        }
        tx_state.release_base(conn)
    }

    /// If the transaction is gone, the write guard refuses the statement's own commit.
    #[cfg(feature = "outbox")]
    async fn publish(conn: &mut SqliteConnection, _: &mut TxState, events: &[EventRow]) -> sqlx::Result<()> {
        /// A statement accepts 32,766 parameters, and each event has two.
        const EVENTS_OF_A_STATEMENT: usize = 1000;
        for events in events.chunks(EVENTS_OF_A_STATEMENT) {
            Self::query(conn, events::insert(Self::SYNTAX, "", events)).await?;
        }
        Ok(())
    }

    async fn begin_turns(
        conn: &mut SqliteConnection,
        _: &mut TxState,
        _: Opening<'_, Self>,
    ) -> sqlx::Result<Option<Objection>> {
        Ok(group::deferred_keys(conn).await?.pop().map(Objection::Hazard))
    }

    async fn end_turns(conn: &mut SqliteConnection, _: &TxState, _: &Survey) -> sqlx::Result<Option<Objection>> {
        Ok(group::deferred_by_body(conn).await?.map(Objection::Hazard))
    }

    fn path(_: &TxState) -> &'static str {
        ""
    }

    async fn prove(conn: &mut SqliteConnection, tx_state: &TxState) -> sqlx::Result<()> {
        Self::run(conn, AssertSqlSafe(tx_state.prove())).await
    }

    /// Like [`Transactions::start_lifting_limit`]: the worker thread lifts the write guard when it gets to it.
    fn start_lifting_write_guard(conn: &mut SqliteConnection, tx_state: &mut TxState) {
        if tx_state.leave_to_the_worker() {
            tell(conn, tx_state::OPEN);
        }
    }

    async fn savepoint(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        nesting::begin::<Self>(conn, None).await
    }

    /// The depth on the worker thread lags behind: anything nested in the savepoint has already queued its own
    /// ROLLBACK, and a cancelled `begin()` one too many. If that ends the whole transaction, the seal notices. It may not
    /// notice the loss of another savepoint, so inside one, the worker thread is asked for the depth.
    fn drop_to(conn: &mut SqliteConnection, outer: usize) {
        if outer <= 1 || wait_for(Self::settle(conn)).is_err() {
            return nesting::start_rollback::<Self>(conn);
        }
        for _ in outer..nesting::depth::<Self>(conn) {
            nesting::start_rollback::<Self>(conn);
        }
    }

    /// At the outermost level, a superfluous ROLLBACK does nothing, and whatever a body has nested and forgotten is
    /// rolled back as well. In a caller's transaction it would roll back too much, so the worker thread is asked for
    /// the depth. At most it has one statement to finish first.
    fn drop_delivery(conn: &mut SqliteConnection, tx_state: &mut TxState, outer: usize) {
        let depth = nesting::depth::<Self>(conn);
        if outer == 0 {
            // If SQLite has ended the transaction, sqlx 0.9.0 lowers its depth only if there is something to roll back.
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

    /// If the call were dropped half-way, the worker thread would ignore the next ROLLBACK, of whichever transaction.
    /// RELEASE and ROLLBACK TO do not wait for the disk, so blocking is harmless, as in [`Transactions::nested`].
    async fn release(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        wait_for(nesting::commit::<Self>(conn))
    }

    async fn roll_back_savepoint(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        Self::settle(conn).await?;
        wait_for(nesting::rollback::<Self>(conn))
    }

    /// [`Transaction::begin`] must not be dropped half-way, since that would roll the outer transaction back. SAVEPOINT
    /// waits for no lock and no disk, and the worker thread has nothing else to do, so blocking on it costs some
    /// microseconds.
    async fn nested(conn: &mut SqliteConnection) -> sqlx::Result<Transaction<'_, Self>> {
        Self::settle(conn).await?;
        wait_for(Transaction::begin(conn, None))
    }

    async fn settle(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        conn.ping().await
    }

    /// A full disk, an I/O error or a conflict under `OR ROLLBACK` ends the transaction:
    /// <https://www.sqlite.org/lang_transaction.html>. Only then does BEGIN succeed. That new transaction is rolled
    /// back without an await, since it must not remain if the delivery is dropped.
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

    /// sqlx lowers its depth only when a ROLLBACK succeeds, so it is given something to roll back. An outer transaction
    /// stays as dead as it was, so that its owner's COMMIT fails.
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
        // Both statements run without an await, so that the delivery cannot be dropped between them.
        let row = wait_for(sqlx::raw_sql("PRAGMA busy_timeout").fetch_one(&mut *conn))?;
        let session = row.try_get(0)?;
        now(conn, busy_timeout(milliseconds))?;
        Ok(Some(Limit(session)))
    }

    async fn lift_limit(conn: &mut SqliteConnection, Limit(session): Limit) -> sqlx::Result<()> {
        sqlx::raw_sql(busy_timeout(session)).execute(conn).await.map(drop)
    }

    /// The worker thread does what it was told, in order, whether or not anybody waits for the result. One poll is
    /// enough to queue the statement.
    fn start_lifting_limit(conn: &mut SqliteConnection, limit: Limit) {
        start(Self::lift_limit(conn, limit));
    }

    fn pipelined(_: PipelinedBegin) -> TxState {
        TxState::default()
    }

    async fn commit_foreign(conn: &mut SqliteConnection) -> Result<(), Unfinished> {
        nesting::commit::<Self>(conn).await.map_err(Unfinished::Commit)
    }

    async fn doom(conn: &mut SqliteConnection, _: usize) {
        Self::run(conn, "ROLLBACK").await.ok();
    }

    /// There is no server to close the connection.
    async fn disconnect(_: &mut SqliteConnection) {}

    async fn claim_again(conn: &mut SqliteConnection, _: &mut TxState, _: ClaimOptions<'_>) -> sqlx::Result<()> {
        Self::run(conn, "ROLLBACK").await
    }

    #[cfg(feature = "outbox")]
    async fn write_if_open(conn: &mut SqliteConnection, statement: String) -> sqlx::Result<bool> {
        if !Self::is_alive(conn).await {
            return Ok(false);
        }
        Self::query(conn, statement).await.map(|_| true)
    }

    fn run<'a>(conn: &'a mut SqliteConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

/// Sets sqlx's savepoints again from the level `first` up, and has sqlx roll back through them to the depth `outer`.
fn unwind(conn: &mut SqliteConnection, first: usize, outer: usize) -> sqlx::Result<()> {
    for level in first..nesting::depth::<Sqlite>(conn) {
        now(conn, savepoint(level))?;
    }
    while nesting::depth::<Sqlite>(conn) > outer {
        wait_for(nesting::rollback::<Sqlite>(conn))?;
    }
    Ok(())
}
