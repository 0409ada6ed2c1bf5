mod aborted;
pub(crate) mod anchor;
pub(crate) mod answer;
pub(crate) mod by_day;
pub(crate) mod claiming;
pub(crate) mod end;
pub(crate) mod found;
pub(crate) mod one_statement;
pub(crate) mod rows;
pub(crate) mod statement;
pub(crate) mod template;
pub(crate) mod wait;

use sqlx::{AssertSqlSafe, PgConnection, Postgres, SqlSafeStr, SqlStr, Transaction};

use crate::database::dialect::{self, BoxFuture, Dialect, Unfinished, Wait};
#[cfg(feature = "outbox")]
use crate::database::events::{self, EventRow};
use crate::database::forgotten::ForgottenWhenDropped;
use crate::database::isolation::Isolation;
use crate::database::level;
use crate::database::number::next_number;
use crate::database::parked::Parked;
use crate::database::rows::Call;
use crate::database::which::{Kind, Which};
use crate::fault;
use crate::fault::Fault;

use crate::database::postgres::anchor::Anchor;
use crate::database::postgres::answer::{ask, out_of_step};
use crate::database::postgres::end::{release, undo_joined, undo_own};

impl Dialect for Postgres {
    const KIND: Kind = Kind::Postgres;

    fn which(conn: &mut PgConnection) -> Which<'_> {
        Which::Postgres(conn)
    }

    fn begin_with(isolation: Option<Isolation>, wait: Wait) -> SqlStr {
        AssertSqlSafe(format!("{}; {}", begin(isolation), wait::bound(wait))).into_sql_str()
    }

    fn begin_outer(isolation: Option<Isolation>) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    fn parked(parked: Parked) -> Anchor {
        Anchor::parked(parked)
    }

    async fn anchor(conn: &mut PgConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        anchor.fetch(conn).await
    }

    /// PostgreSQL answers the COMMIT of an aborted transaction with ROLLBACK, which sqlx takes for success. So a
    /// statement before it has to fail. <https://www.postgresql.org/docs/current/sql-commit.html>
    fn path(anchor: &Anchor) -> &str {
        anchor.search_path()
    }

    async fn seal_and_commit(
        conn: &mut PgConnection,
        anchor: &mut Anchor,
        returns_to_pool: bool,
    ) -> Result<(), Unfinished> {
        end::commit(conn, anchor, returns_to_pool).await
    }

    /// They follow the seal, in its packet: it fails outside the claim's transaction, and restores the `search_path`.
    #[cfg(feature = "outbox")]
    async fn publish(_: &mut PgConnection, anchor: &mut Anchor, events: &[EventRow]) -> Result<(), sqlx::Error> {
        anchor.after_seal = Some(events::insert(Self::KIND, "", events));
        Ok(())
    }

    async fn commit_foreign(conn: &mut PgConnection) -> Result<(), Unfinished> {
        Box::pin(end::commit_foreign(conn)).await
    }

    async fn roll_back_claim(conn: &mut PgConnection, anchor: &mut Anchor, outer: usize) -> Result<(), sqlx::Error> {
        if anchor.parked.is_some() {
            Self::run(conn, "ROLLBACK").await
        } else if outer == 0 && anchor.holds_nothing() {
            end::send_rollback(conn).await;
            Ok(())
        } else {
            dialect::roll_back_to::<Self>(conn, outer).await
        }
    }

    /// The anchor belongs to the old transaction. The next claim counts as the first again, whose wait BEGIN has
    /// bounded.
    async fn claim_again(conn: &mut PgConnection, anchor: &mut Anchor, _: Call<'_>) -> Result<(), sqlx::Error> {
        *anchor = Anchor::default();
        Self::run(conn, "ROLLBACK").await
    }

    async fn savepoint(conn: &mut PgConnection) -> Result<(), sqlx::Error> {
        ForgottenWhenDropped::new(Box::pin(level::begin::<Self>(conn, None))).await
    }

    async fn release(conn: &mut PgConnection) -> Result<(), sqlx::Error> {
        release(conn, String::new()).await
    }

    async fn seal_and_release(conn: &mut PgConnection, anchor: &mut Anchor) -> Result<(), sqlx::Error> {
        let after = anchor.after_seal.take().map(|statement| format!("; {statement}"));
        release(
            conn,
            format!(", {}{}", anchor.seal_released(), after.unwrap_or_default()),
        )
        .await
    }

    async fn undo(
        conn: &mut PgConnection,
        anchor: &mut Anchor,
        outer: usize,
        returns_to_pool: bool,
    ) -> Result<(), sqlx::Error> {
        while level::depth::<Self>(conn) > outer + 1 {
            level::rollback::<Self>(conn).await?;
        }
        let is_open = level::depth::<Self>(conn) > outer;
        match (outer, is_open) {
            (0, _) => undo_own(conn, is_open, returns_to_pool).await,
            (_, true) => undo_joined(conn, anchor, outer).await,
            // The body has rolled back beyond its own savepoint.
            (_, false) => Err(out_of_step()),
        }
    }

    /// A ROLLBACK would not do: sqlx would not know of it, and the next write would be outside of any transaction.
    async fn doom(conn: &mut PgConnection, outer: usize) {
        Box::pin(aborted::restore(conn, outer)).await;
    }

    /// Uses a number, because a COPY that the closure dropped leaves an answer behind.
    async fn roll_back_savepoint(conn: &mut PgConnection) -> Result<(), sqlx::Error> {
        let number = next_number();
        let level = level::depth::<Self>(conn).saturating_sub(1);
        let text = format!("ROLLBACK TO SAVEPOINT _sqlx_savepoint_{level}; SELECT {number}::pg_catalog.int8");
        let answer = ask(conn, text).await.whole(number);
        match answer {
            Err(error) if fault::of(&error) == Fault::StatementTimeout => {
                // This is the answer to a COPY that was dropped.
                return Err(out_of_step());
            }
            answer => answer?,
        };
        // ROLLBACK TO keeps the savepoint, so this second one, which lowers sqlx's depth, rolls back nothing.
        level::start_rollback::<Self>(conn);
        Ok(())
    }

    /// A nested `begin()` that was dropped along with the savepoint may have rolled back what is around it.
    fn drop_to(conn: &mut PgConnection, outer: usize) {
        if level::depth::<Self>(conn) < outer {
            return aborted::end_session(conn);
        }
        while level::depth::<Self>(conn) > outer {
            level::start_rollback::<Self>(conn);
        }
    }

    async fn after_failed_savepoint(conn: &mut PgConnection, outer: usize) {
        Box::pin(aborted::restore(conn, outer)).await;
    }

    async fn disconnect(conn: &mut PgConnection) {
        Box::pin(aborted::disconnect(conn)).await;
    }

    async fn nested(conn: &mut PgConnection) -> Result<Transaction<'_, Self>, sqlx::Error> {
        ForgottenWhenDropped::new(Transaction::begin(conn, None)).await
    }

    fn run<'a>(conn: &'a mut PgConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, Result<(), sqlx::Error>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

fn begin(isolation: Option<Isolation>) -> &'static str {
    match isolation {
        None => "BEGIN",
        Some(Isolation::ReadUncommitted) => "BEGIN ISOLATION LEVEL READ UNCOMMITTED",
        Some(Isolation::ReadCommitted) => "BEGIN ISOLATION LEVEL READ COMMITTED",
        Some(Isolation::RepeatableRead) => "BEGIN ISOLATION LEVEL REPEATABLE READ",
        Some(Isolation::Serializable) => "BEGIN ISOLATION LEVEL SERIALIZABLE",
    }
}
