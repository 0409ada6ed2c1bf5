pub(crate) mod anchor;
pub(crate) mod found;
pub(crate) mod now;
pub(crate) mod rows;

use std::pin::pin;
use std::task::{Context, Waker};

use sqlx::{AssertSqlSafe, Connection, Row as _, SqlSafeStr, SqlStr, Sqlite, SqliteConnection, Transaction};

use crate::database::dialect::{self, BoxFuture, Dialect, Limit, Unfinished, Wait};
#[cfg(feature = "outbox")]
use crate::database::events::{self, EventRow};
use crate::database::in_flight::InFlight;
use crate::database::isolation::Isolation;
use crate::database::level;
use crate::database::which::{Kind, Which};

use crate::database::sqlite::anchor::Anchor;
use crate::database::sqlite::now::{busy_timeout, now, savepoint, tell, wait_for};

impl Dialect for Sqlite {
    const KIND: Kind = Kind::Sqlite;

    fn which(conn: &mut SqliteConnection) -> Which<'_> {
        Which::Sqlite(conn)
    }

    /// IMMEDIATE, because a transaction that begins as a reader and then writes fails at once with
    /// `SQLITE_BUSY_SNAPSHOT` if another has written in between: <https://www.sqlite.org/lang_transaction.html>. The
    /// savepoint is the seal: some errors roll back the transaction, and the savepoint with it.
    fn begin_with(_: Option<Isolation>, _: Wait) -> SqlStr {
        anchor::BEGIN.into_sql_str()
    }

    fn begin_outer(_: Option<Isolation>) -> SqlStr {
        anchor::BEGIN.into_sql_str()
    }

    async fn anchor(conn: &mut SqliteConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.fence(conn).await
    }

    const HAS_LEVELS: bool = false;

    const PARKS: bool = false;

    /// sqlx's worker thread rolls a BEGIN back if nobody receives its answer.
    const CLOSES: bool = false;

    /// The worker thread keeps the depth.
    const COUNTS_HERE: bool = false;

    async fn fence(conn: &mut SqliteConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.fence(conn).await
    }

    async fn seal_and_commit(conn: &mut SqliteConnection, anchor: &mut Anchor, _: bool) -> Result<(), Unfinished> {
        let sealed = Self::run(conn, AssertSqlSafe(anchor.seal())).await;
        // The seal has brought the depth up to date.
        if level::depth::<Self>(conn) != 1 {
            return Err(Unfinished::Lost);
        }
        sealed.map_err(Unfinished::Seal)?;
        anchor.open();
        let committed = level::commit::<Self>(conn).await;
        committed.map_err(Unfinished::Commit)
    }

    async fn seal_and_release(conn: &mut SqliteConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        Self::run(conn, AssertSqlSafe(anchor.seal())).await?;
        Self::release(conn).await?;
        if let Some(release) = anchor.release_base() {
            now(conn, AssertSqlSafe(release))?;
        }
        anchor.open();
        Ok(())
    }

    /// If the base is gone, the body has rolled back beyond its own savepoint, or SQLite has rolled back everything. It
    /// is then unknown what remains of the caller's earlier work, so the caller's transaction is ended.
    async fn undo(conn: &mut SqliteConnection, anchor: &mut Anchor, outer: usize, _: bool) -> Result<(), sqlx::Error> {
        Self::settle(conn).await?;
        let back = anchor.back_to_base();
        if back.is_none_or(|back| now(conn, AssertSqlSafe(back)).is_err()) {
            now(conn, "ROLLBACK").ok();
            return Self::lower_depth(conn, outer).await;
        }
        for level in outer..level::depth::<Self>(conn) {
            now(conn, savepoint(level))?;
        }
        while level::depth::<Self>(conn) > outer {
            wait_for(level::rollback::<Self>(conn))?;
        }
        Ok(())
    }

    async fn roll_back_claim(
        conn: &mut SqliteConnection,
        anchor: &mut Anchor,
        outer: usize,
    ) -> Result<(), sqlx::Error> {
        if outer > 0 {
            // For the same reason as in `release`.
            Self::settle(conn).await?;
            wait_for(dialect::roll_back_to::<Self>(conn, outer))?;
        } else {
            dialect::roll_back_to::<Self>(conn, outer).await?;
        }
        if let Some(release) = anchor.release_base() {
            now(conn, AssertSqlSafe(release))?;
        }
        Ok(())
    }

    /// If the transaction is gone, the fence refuses the statement's own commit.
    #[cfg(feature = "outbox")]
    async fn publish(conn: &mut SqliteConnection, _: &mut Anchor, events: &[EventRow]) -> Result<(), sqlx::Error> {
        Self::run(conn, AssertSqlSafe(events::insert(Self::KIND, "", events))).await
    }

    fn path(_: &Anchor) -> &'static str {
        ""
    }

    async fn prove(conn: &mut SqliteConnection, anchor: &Anchor) -> Result<(), sqlx::Error> {
        Self::run(conn, AssertSqlSafe(anchor.prove())).await
    }

    /// Like [`Dialect::start_lifting_limit`]: the worker thread opens the fence when it gets to it.
    fn start_lifting_fence(conn: &mut SqliteConnection, anchor: &mut Anchor) {
        if anchor.leave_to_the_worker() {
            tell(conn, anchor::OPEN);
        }
    }

    async fn savepoint(conn: &mut SqliteConnection) -> Result<(), sqlx::Error> {
        level::begin::<Self>(conn, None).await
    }

    /// The depth on the worker thread lags behind: anything nested in the savepoint has already queued its own
    /// ROLLBACK.
    fn drop_to(conn: &mut SqliteConnection, _: usize) {
        level::start_rollback::<Self>(conn);
    }

    /// At the outermost level, a superfluous ROLLBACK does nothing, and whatever a body has nested and forgotten is
    /// rolled back as well. In a caller's transaction it would roll back too much, so the worker thread is asked for
    /// the depth. At most it has one statement to finish first.
    fn drop_delivery(conn: &mut SqliteConnection, anchor: &mut Anchor, outer: usize) {
        let depth = level::depth::<Self>(conn);
        if outer == 0 {
            // If SQLite has ended the transaction, sqlx 0.9.0 lowers its depth only if there is something to roll back.
            if depth > 0 {
                tell(conn, "BEGIN");
            }
            for level in 1..depth {
                tell(conn, savepoint(level));
            }
            for _ in 0..depth + 2 {
                level::start_rollback::<Self>(conn);
            }
            tell(conn, "ROLLBACK");
        } else {
            wait_for(Self::undo(conn, anchor, outer, false)).ok();
        }
    }

    async fn before_savepoint(conn: &mut SqliteConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.set_base(conn).await
    }

    /// If this were dropped half-way, the worker thread would ignore the next ROLLBACK, of whichever transaction.
    /// RELEASE and ROLLBACK TO do not wait for the disk, so this can block, as in [`Dialect::nested`].
    async fn release(conn: &mut SqliteConnection) -> Result<(), sqlx::Error> {
        Self::settle(conn).await?;
        wait_for(level::commit::<Self>(conn))
    }

    async fn roll_back_savepoint(conn: &mut SqliteConnection) -> Result<(), sqlx::Error> {
        Self::settle(conn).await?;
        wait_for(level::rollback::<Self>(conn))
    }

    /// [`Transaction::begin`] must not be dropped half-way, since that would roll the outer transaction back. SAVEPOINT
    /// waits for no lock and no disk, and the worker thread has nothing else to do, so blocking on it costs some
    /// microseconds.
    async fn nested(conn: &mut SqliteConnection) -> Result<Transaction<'_, Self>, sqlx::Error> {
        Self::settle(conn).await?;
        wait_for(Transaction::begin(conn, None))
    }

    async fn settle(conn: &mut SqliteConnection) -> Result<(), sqlx::Error> {
        conn.ping().await
    }

    /// A full disk, an I/O error or a conflict under `OR ROLLBACK` ends the transaction:
    /// <https://www.sqlite.org/lang_transaction.html>. Only then does BEGIN succeed. It is rolled back without an
    /// await, since it must not remain if the delivery is dropped.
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
    async fn lower_depth(conn: &mut SqliteConnection, outer: usize) -> Result<(), sqlx::Error> {
        Self::settle(conn).await?;
        if level::depth::<Self>(conn) <= outer {
            return Ok(());
        }
        now(conn, "BEGIN")?;
        for level in 1..level::depth::<Self>(conn) {
            now(conn, savepoint(level))?;
        }
        while level::depth::<Self>(conn) > outer {
            wait_for(level::rollback::<Self>(conn))?;
        }
        if outer > 0 {
            now(conn, "ROLLBACK")?;
        }
        Ok(())
    }

    async fn limit_wait(conn: &mut SqliteConnection, in_flight: InFlight) -> Result<Option<Limit>, sqlx::Error> {
        let Some(milliseconds) = in_flight.milliseconds() else {
            return Ok(None);
        };
        Self::settle(conn).await?;
        // Both without an await, so that the delivery cannot be dropped between them.
        let row = wait_for(sqlx::raw_sql("PRAGMA busy_timeout").fetch_one(&mut *conn))?;
        let session = row.try_get(0)?;
        now(conn, busy_timeout(milliseconds))?;
        Ok(Some(Limit(session)))
    }

    async fn lift_limit(conn: &mut SqliteConnection, Limit(session): Limit) -> Result<(), sqlx::Error> {
        sqlx::raw_sql(busy_timeout(session)).execute(conn).await.map(drop)
    }

    /// The worker thread does what it was told, in order, whether or not anybody waits for the answer. One poll is
    /// enough to tell it.
    fn start_lifting_limit(conn: &mut SqliteConnection, limit: Limit) {
        let mut lift = pin!(Self::lift_limit(conn, limit));
        let _ = lift.as_mut().poll(&mut Context::from_waker(Waker::noop()));
    }

    fn run<'a>(
        conn: &'a mut SqliteConnection,
        sql: impl SqlSafeStr + Send + 'a,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}
