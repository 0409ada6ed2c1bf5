pub(crate) mod anchor;
pub(crate) mod answer;
pub(crate) mod claiming;
mod commit;
pub(crate) mod engine;
pub(crate) mod fence;
pub(crate) mod primaries;
pub(crate) mod rows;
pub(crate) mod settings;
pub(crate) mod statements;

use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, SqlSafeStr, SqlStr, Transaction};

use crate::database::dialect::{self, BoxFuture, Dialect, Unfinished, Wait};
#[cfg(feature = "outbox")]
use crate::database::events::EventRow;
use crate::database::forgotten::{ForgottenWhenDropped, start};
use crate::database::isolation::Isolation;
use crate::database::level;
use crate::database::parked::Parked;
use crate::database::rows::Call;
use crate::database::which::{Kind, Which};
use crate::fault;
use crate::fault::Fault;

use crate::database::mysql::anchor::Anchor;
use crate::database::mysql::answer::{ask, next_number};

impl Dialect for MySql {
    const KIND: Kind = Kind::MySql;

    fn which(conn: &mut MySqlConnection) -> Which<'_> {
        Which::MySql(conn)
    }

    fn begin_with(isolation: Option<Isolation>, _: Wait) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    fn begin_outer(isolation: Option<Isolation>) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    /// With another `completion_type`, ROLLBACK would begin a new transaction or close the connection.
    const PARK: &str = "SET SESSION completion_type = 'NO_CHAIN'; ROLLBACK";

    fn parked(parked: Parked) -> Anchor {
        Anchor::parked(parked)
    }

    async fn anchor(conn: &mut MySqlConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.fetch(conn).await
    }

    async fn fence(conn: &mut MySqlConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.fence(conn).await
    }

    async fn seal_and_commit(
        conn: &mut MySqlConnection,
        anchor: &mut Anchor,
        _returns_to_pool: bool,
    ) -> Result<(), Unfinished> {
        if anchor.is_manual() {
            commit::commit(conn, anchor).await?;
            if anchor.parked.is_none() {
                // Rolls back nothing. It lowers sqlx's depth, and is sent with the connection's next use.
                level::start_rollback::<Self>(conn);
            } else if !anchor.commits_by_itself() {
                // Reading the claim back has begun a transaction. The effect is committed, whatever becomes of that.
                Self::run(conn, "ROLLBACK").await.ok();
            }
        } else {
            // A duplicate whose own key is kept is already committed.
            let ended = level::commit::<Self>(conn).await;
            ended.map_err(Unfinished::Commit)?;
        }
        Ok(())
    }

    async fn roll_back_claim(conn: &mut MySqlConnection, anchor: &mut Anchor, outer: usize) -> Result<(), sqlx::Error> {
        match anchor.parked {
            Some(_) if anchor.is_manual() => anchor.take_back(conn, &anchor.rollback()).await,
            // The claim's own packet has ended the transaction, by turning `autocommit` on again.
            Some(_) if anchor.commits_by_itself() => Ok(()),
            Some(_) => Self::run(conn, "ROLLBACK").await,
            None if outer == 0 && anchor.is_manual() => Self::undo(conn, anchor, 0, true).await,
            None => dialect::roll_back_to::<Self>(conn, outer).await,
        }
    }

    /// The anchor keeps the session's state from before the fence.
    async fn claim_again(conn: &mut MySqlConnection, anchor: &mut Anchor, call: Call<'_>) -> Result<(), sqlx::Error> {
        anchor.take_down(conn, call).await
    }

    #[cfg(feature = "outbox")]
    async fn publish(conn: &mut MySqlConnection, anchor: &mut Anchor, events: &[EventRow]) -> Result<(), sqlx::Error> {
        anchor.publish(conn, events).await
    }

    fn path(anchor: &Anchor) -> &str {
        anchor.database()
    }

    async fn prove(conn: &mut MySqlConnection, anchor: &Anchor) -> Result<(), sqlx::Error> {
        anchor.prove(conn).await
    }

    /// Selects a number first: on a connection that is out of step, the answer to COMMIT could be that to another
    /// statement. Outside of a transaction, a savepoint does not persist, so RELEASE fails.
    async fn commit_foreign(conn: &mut MySqlConnection) -> Result<(), Unfinished> {
        let number = next_number();
        let question = format!(
            "SELECT CAST({number} AS UNSIGNED), CAST(@@autocommit AS UNSIGNED); \
                 SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit; SET SESSION completion_type = 'NO_CHAIN'"
        );
        let answer = ask(conn, question).await.whole(number, 4);
        let answer = answer.map_err(Unfinished::Seal)?;
        let row = answer.first(number).map_err(Unfinished::Seal)?;
        if row.try_get(1).ok() != Some(1_u64) {
            return Err(Unfinished::Seal(sqlx::Error::Configuration(
                    "with autocommit = 0 there is always a transaction, and no way to see that the one with the deliveries is gone; leave autocommit on".into(),
                )));
        }
        let committed = level::commit::<Self>(conn).await;
        committed.map_err(Unfinished::Commit)
    }

    /// RELEASE and the end of the fence go in one packet. sqlx's depth is lowered by a ROLLBACK TO, for which the
    /// savepoint is set again.
    async fn seal_and_release(conn: &mut MySqlConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        let level = level::depth::<Self>(conn).saturating_sub(1);
        let release = format!(
            "{}RELEASE SAVEPOINT _sqlx_savepoint_{level}; SAVEPOINT _sqlx_savepoint_{level}; ",
            anchor.seal()
        );
        anchor.take_back(conn, &release).await?;
        level::start_rollback::<Self>(conn);
        Ok(())
    }

    /// LOCK TABLES in a body has ended the transaction, and its locks would remain.
    async fn undo(conn: &mut MySqlConnection, anchor: &mut Anchor, outer: usize, _: bool) -> Result<(), sqlx::Error> {
        if outer == 0 {
            anchor.take_back(conn, &anchor.rollback()).await?;
            // Rolls back nothing: it lowers sqlx's depth.
            while level::depth::<Self>(conn) > 1 {
                Self::lower_depth(conn, 1).await?;
            }
            level::start_rollback::<Self>(conn);
            return Ok(());
        }
        // This also works if the body's own nested `begin()` was cancelled and sqlx has already lowered its depth by
        // our level: the savepoint still exists.
        let back = format!("ROLLBACK TO SAVEPOINT _sqlx_savepoint_{outer}; ");
        let is_gone = |error: &sqlx::Error| fault::of(error) == Fault::NoTransaction;
        let mut undone = anchor.take_back(conn, &back).await;
        // That may be the answer to a ROLLBACK TO that sqlx has queued for a savepoint of the body's.
        if undone.as_ref().is_err_and(is_gone) {
            undone = anchor.take_back(conn, &back).await;
        }
        match undone {
            Err(error) if is_gone(&error) => {
                // The savepoint is gone, perhaps with the caller's whole transaction, so it is unknown what remains of
                // the caller's work.
                anchor.take_back(conn, "").await?;
                Self::lower_depth(conn, outer).await
            }
            Err(error) => Err(error),
            Ok(()) if level::depth::<Self>(conn) > outer + 1 => {
                set_levels(conn, outer).await?;
                dialect::roll_back_to::<Self>(conn, outer).await
            }
            Ok(()) => {
                Self::drop_to(conn, outer);
                Ok(())
            }
        }
    }

    /// After a panic or an early return the connection is idle, and the fence can be taken down without waiting. If a
    /// statement is still under way, nothing is sent, and the session goes on refusing writes.
    fn drop_delivery(conn: &mut MySqlConnection, anchor: &mut Anchor, outer: usize) {
        // After a cancelled statement, sqlx may panic on the rest of its answer. That must not leave a drop, and such a
        // connection has to be closed anyway.
        if cfg!(panic = "unwind") && anchor.is_manual() && level::depth::<Self>(conn) == 1 {
            let take_down = Self::run(conn, AssertSqlSafe(anchor.back(&anchor.rollback())));
            catch_unwind(AssertUnwindSafe(|| start(take_down))).ok();
        }
        Self::drop_to(conn, outer);
    }

    /// Gives sqlx savepoints to roll back to, in an empty transaction. The caller's transaction stays as dead as it
    /// was, for [`commit`](crate::commit) to notice.
    async fn lower_depth(conn: &mut MySqlConnection, outer: usize) -> Result<(), sqlx::Error> {
        // START TRANSACTION would commit what may still be open.
        Self::run(conn, "ROLLBACK; START TRANSACTION").await?;
        set_levels(conn, 1).await?;
        while level::depth::<Self>(conn) > outer {
            level::rollback::<Self>(conn).await?;
        }
        if outer > 0 {
            Self::run(conn, "ROLLBACK").await?;
        }
        Ok(())
    }

    async fn disconnect(conn: &mut MySqlConnection) {
        const TRIES: u32 = 100;
        Box::pin(async move {
            for _ in 0..TRIES {
                let answer = Self::run(conn, "KILL CONNECTION_ID()").await;
                if matches!(answer, Err(sqlx::Error::Io(_))) {
                    return;
                }
                sqlx_core::rt::sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }

    /// A ROLLBACK would not do: sqlx would not know of it, and the next write would be committed by itself.
    async fn doom(conn: &mut MySqlConnection, _: usize) {
        Self::disconnect(conn).await;
    }

    async fn savepoint(conn: &mut MySqlConnection) -> Result<(), sqlx::Error> {
        level::begin::<Self>(conn, None).await
    }

    async fn nested(conn: &mut MySqlConnection) -> Result<Transaction<'_, Self>, sqlx::Error> {
        ForgottenWhenDropped::new(Transaction::begin(conn, None)).await
    }

    fn run<'a>(
        conn: &'a mut MySqlConnection,
        sql: impl SqlSafeStr + Send + 'a,
    ) -> BoxFuture<'a, Result<(), sqlx::Error>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

/// Not BEGIN, which starts a program block with `sql_mode = ORACLE`. SET TRANSACTION applies to the next transaction
/// only: <https://dev.mysql.com/doc/refman/8.4/en/set-transaction.html>
fn begin(isolation: Option<Isolation>) -> &'static str {
    match isolation {
        None => "START TRANSACTION",
        Some(Isolation::ReadUncommitted) => "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; START TRANSACTION",
        Some(Isolation::ReadCommitted) => "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION",
        Some(Isolation::RepeatableRead) => "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; START TRANSACTION",
        Some(Isolation::Serializable) => "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; START TRANSACTION",
    }
}

/// Sets the savepoints again to which sqlx rolls back from its current depth down to this one.
async fn set_levels(conn: &mut MySqlConnection, outer: usize) -> Result<(), sqlx::Error> {
    let mut text = "DO 0".to_owned();
    for level in outer..level::depth::<MySql>(conn) {
        let _ = write!(text, "; SAVEPOINT _sqlx_savepoint_{level}");
    }
    MySql::run(conn, AssertSqlSafe(text)).await
}
