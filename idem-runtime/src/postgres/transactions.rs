//! Begins, seals and ends transactions and savepoints on PostgreSQL.

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, Postgres, SqlSafeStr, SqlStr, Transaction};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::{self, EventRow};
use crate::backend::group::{Objection, Opening, Survey};
use crate::backend::options::{GroupOptions, Isolation};
#[cfg(feature = "outbox")]
use crate::backend::query::Query as _;
use crate::backend::shortcut::Shortcut;
use crate::backend::transactions::{self, PipelinedBegin, Prepared, Transactions, Unfinished, Wait, next_nonce};
use crate::codes;
use crate::codes::ErrorClass;
#[cfg(feature = "outbox")]
use crate::postgres::data::IS_OPEN;
use crate::postgres::data::stage;
use crate::postgres::group;
use crate::postgres::query::{Packet, QueryResult, check, code, desynced, is_disagreement, query};
use crate::postgres::tx_state::{GroupState, SEAL, TxState, has_restored};
use crate::postgres::{aborted, hazards, shortcut, wait};
use crate::sqlx_internals::detached::{ForgottenWhenDropped, start};
use crate::sqlx_internals::{SQLX_SAVEPOINT, nesting};

impl Transactions for Postgres {
    const PIPELINES_BEGIN: bool = true;
    const CLOSES: bool = true;
    const HAS_LEVELS: bool = true;
    const COUNTS_HERE: bool = true;
    const END_EMPTY: &str = "ROLLBACK";
    const IN_TRANSACTION: Option<&str> = Some("SELECT 1 WHERE now() <> statement_timestamp()");

    fn begin_with(isolation: Option<Isolation>, wait: Wait) -> SqlStr {
        AssertSqlSafe(format!("{}; {}", begin(isolation), wait::bound(wait))).into_sql_str()
    }

    fn begin_outer(isolation: Option<Isolation>) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    fn take_shortcut(
        tx_state: &mut TxState,
        shortcut: Shortcut,
        isolation: Option<Isolation>,
        is_plain: bool,
    ) -> Option<SqlStr> {
        tx_state.shortcut = is_plain.then_some((shortcut, isolation));
        let begins = tx_state.shortcut.is_some() && tx_state.pipelined.is_none();
        begins.then(|| AssertSqlSafe(format!("{}; {}", begin(isolation), shortcut::LOCK)).into_sql_str())
    }

    fn leave_shortcut(tx_state: &mut TxState, error: &sqlx::Error) -> bool {
        (tx_state.shortcut.take()).is_some_and(|(shortcut, _)| shortcut::objects(&shortcut, error))
    }

    fn pipelined(pipelined: PipelinedBegin) -> TxState {
        TxState::pipelined(pipelined)
    }

    async fn deallocate(conn: &mut PgConnection, names: &[&str]) -> sqlx::Result<bool> {
        let statements: Vec<_> = names.iter().rev().map(|name| format!("DEALLOCATE {name}")).collect();
        match query(conn, statements.join("; ")).await.error {
            Some(error) if !is_disagreement(&error) => Err(error),
            error => Ok(error.is_none()),
        }
    }

    async fn capture_state(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.fetch(conn).await
    }

    fn path(tx_state: &TxState) -> &str {
        tx_state.search_path()
    }

    /// PostgreSQL answers the COMMIT of an aborted transaction with ROLLBACK, which sqlx takes for success, so the seal
    /// has to fail first: <https://www.postgresql.org/docs/current/sql-commit.html>
    ///
    /// sqlx does not see this COMMIT, so a ROLLBACK is sent through sqlx to reset its depth. AND CHAIN opens an empty
    /// transaction for that ROLLBACK to end. A pipelined connection keeps its depth, so a plain COMMIT is enough there.
    async fn seal_and_commit(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        returns_to_pool: bool,
    ) -> Result<(), Unfinished> {
        let events = match stage_events(conn, tx_state).await {
            Ok(events) => events,
            Err(error) if is_disagreement(&error) => return Err(Unfinished::Unprepared(error)),
            Err(error) => return Err(Unfinished::Seal(error)),
        };
        let nonce = next_nonce();
        let (prepared, commit) = match &tx_state.pipelined {
            Some(pipelined) => (&pipelined.prepared, "COMMIT"),
            None => (&Prepared::never(), "COMMIT AND CHAIN"),
        };
        let mut packet = Packet::new(prepared);
        match tx_state.sealing {
            _ if tx_state.group.is_some() => group::lift_guard(&mut packet, nonce),
            Some((_, has_seal)) => shortcut::seal(&mut packet, has_seal, &tx_state.seal(nonce)),
            None => packet.execute(&SEAL, &tx_state.seal(nonce)),
        }
        let sealing = packet.len();
        if let Some(statement) = &events {
            packet.push(statement);
        }
        let before = packet.len();
        packet.push(commit);
        let mut result = packet.send(conn).await;
        let is_at_seal = result.done.len() < sealing;
        if let Some(error) = result.error.take_if(|error| is_at_seal && is_disagreement(error)) {
            tx_state.sealing.iter().for_each(|(shortcut, _)| shortcut.refuse());
            return Err(Unfinished::Unprepared(error));
        }
        committed(result, nonce, before)?;
        if tx_state.pipelined.is_some() {
            return Ok(());
        }
        if returns_to_pool {
            // The ROLLBACK is sent with the pool's ping.
            nesting::start_rollback::<Postgres>(conn);
        } else {
            send_rollback(conn).await;
        }
        Ok(())
    }

    /// Inserts the events right after the seal, in the same round trip. The seal stops the insert if the transaction is
    /// gone, and puts `search_path` back first.
    #[cfg(feature = "outbox")]
    async fn publish(_: &mut PgConnection, tx_state: &mut TxState, events: &[EventRow]) -> sqlx::Result<()> {
        tx_state.after_seal = Some(events::insert(Self::SYNTAX, "", events));
        Ok(())
    }

    async fn commit_foreign(conn: &mut PgConnection) -> Result<(), Unfinished> {
        Box::pin(commit_foreign(conn)).await
    }

    async fn roll_back_claim(conn: &mut PgConnection, tx_state: &mut TxState, outer: usize) -> sqlx::Result<()> {
        if tx_state.pipelined.is_some() {
            Self::run(conn, "ROLLBACK").await
        } else if outer == 0 && tx_state.holds_nothing() {
            send_rollback(conn).await;
            Ok(())
        } else {
            transactions::roll_back_to::<Self>(conn, outer).await
        }
    }

    /// The captured state belongs to the old transaction. The next claim counts as the first again, whose wait BEGIN
    /// has bounded.
    async fn claim_again(conn: &mut PgConnection, tx_state: &mut TxState, _: ClaimOptions<'_>) -> sqlx::Result<()> {
        *tx_state = TxState::default();
        Self::run(conn, "ROLLBACK").await
    }

    async fn savepoint(conn: &mut PgConnection) -> sqlx::Result<()> {
        ForgottenWhenDropped::new(Box::pin(nesting::begin::<Self>(conn, None))).await
    }

    async fn release(conn: &mut PgConnection) -> sqlx::Result<()> {
        release(conn, String::new()).await
    }

    async fn seal_and_release(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        let events = stage_events(conn, tx_state).await?;
        let after = events.map(|statement| format!("; {statement}"));
        let seal = format!(", {}{}", tx_state.seal_released(), after.unwrap_or_default());
        release(conn, seal).await
    }

    async fn undo(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        outer: usize,
        returns_to_pool: bool,
    ) -> sqlx::Result<()> {
        while nesting::depth::<Self>(conn) > outer + 1 {
            nesting::rollback::<Self>(conn).await?;
        }
        let is_open = nesting::depth::<Self>(conn) > outer;
        match (outer, is_open) {
            (0, _) => roll_back_own(conn, tx_state, is_open, returns_to_pool).await,
            (_, true) => roll_back_joined(conn, tx_state, outer).await,
            // The body has rolled back beyond its own savepoint.
            (_, false) => Err(desynced()),
        }
    }

    /// A ROLLBACK would not do: sqlx would not know of it, and the next write would be outside of any transaction.
    async fn doom(conn: &mut PgConnection, outer: usize) {
        Box::pin(aborted::restore(conn, outer)).await;
    }

    /// Selects a nonce, because a COPY that the closure dropped leaves a result behind.
    async fn roll_back_savepoint(conn: &mut PgConnection) -> sqlx::Result<()> {
        let nonce = next_nonce();
        let level = nesting::depth::<Self>(conn).saturating_sub(1);
        let text = format!("ROLLBACK TO SAVEPOINT {SQLX_SAVEPOINT}{level}; SELECT {nonce}::pg_catalog.int8");
        let result = query(conn, text).await.whole(nonce);
        match result {
            Err(error) if codes::of(&error) == ErrorClass::StatementTimeout => {
                // The timeout is the leftover result of a COPY that was dropped.
                return Err(desynced());
            }
            result => result?,
        };
        // ROLLBACK TO keeps the savepoint, so this second one, which lowers sqlx's depth, rolls back nothing.
        nesting::start_rollback::<Self>(conn);
        Ok(())
    }

    /// A nested `begin()` that was dropped along with the savepoint may have rolled back what is around it.
    fn drop_to(conn: &mut PgConnection, outer: usize) {
        if nesting::depth::<Self>(conn) < outer {
            return aborted::end_session(conn);
        }
        while nesting::depth::<Self>(conn) > outer {
            nesting::start_rollback::<Self>(conn);
        }
    }

    async fn after_failed_savepoint(conn: &mut PgConnection, outer: usize) {
        Box::pin(aborted::restore(conn, outer)).await;
    }

    async fn disconnect(conn: &mut PgConnection) {
        Box::pin(aborted::disconnect(conn)).await;
    }

    async fn nested(conn: &mut PgConnection) -> sqlx::Result<Transaction<'_, Self>> {
        ForgottenWhenDropped::new(Transaction::begin(conn, None)).await
    }

    /// PostgreSQL aborts a transaction instead of ending it, so no guard is needed.
    async fn guard_writes(_: &mut PgConnection, _: &mut TxState) -> sqlx::Result<()> {
        Ok(())
    }

    fn open_group(tx_state: &mut TxState, options: GroupOptions) {
        tx_state.group = Some(GroupState {
            options,
            mark: group::FIRST_MARK,
            settings: Vec::new(),
            values: Vec::new(),
        });
    }

    fn begin_group(options: GroupOptions) -> Option<SqlStr> {
        let (begin, guard) = (begin(options.isolation), group::guard(options).join("; "));
        Some(AssertSqlSafe(format!("{begin}; {guard}")).into_sql_str())
    }

    fn keeps_snapshot(level: &str) -> bool {
        !level.to_lowercase().starts_with("read")
    }

    async fn begin_turns(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        opening: Opening<'_, Self>,
    ) -> sqlx::Result<Option<Objection>> {
        hazards::before_turns(conn, tx_state.group.as_mut().ok_or_else(desynced)?, opening.survey).await
    }

    async fn end_turns(
        conn: &mut PgConnection,
        tx_state: &TxState,
        survey: &Survey,
    ) -> sqlx::Result<Option<Objection>> {
        hazards::after_turns(conn, tx_state.group.as_ref().ok_or_else(desynced)?, survey).await
    }

    async fn check_turn(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        group::check_turn(conn, tx_state).await
    }

    /// `CLOSE ALL` removes the group's guard.
    fn commit_probe(tx_state: &TxState) -> Option<String> {
        tx_state.commit_probe()
    }

    /// The statement that stores a value is sent behind its own seal.
    async fn prove(_: &mut PgConnection, _: &TxState) -> sqlx::Result<()> {
        Ok(())
    }

    async fn is_alive(_: &mut PgConnection) -> bool {
        true
    }

    async fn lower_depth(_: &mut PgConnection, _: usize) -> sqlx::Result<()> {
        Err(sqlx::Error::Protocol(
            "the transaction is in an unknown state".to_owned(),
        ))
    }

    #[cfg(feature = "outbox")]
    async fn write_if_open(conn: &mut PgConnection, statement: String) -> sqlx::Result<bool> {
        let nonce = next_nonce();
        let written = async {
            // Staging may take two round trips, which outside a transaction a pooler may send to different sessions.
            if nesting::depth::<Self>(conn) == 0 {
                Self::run(conn, IS_OPEN).await?;
            }
            let statement = stage(conn, statement).await?;
            let text = format!("SELECT {nonce}::pg_catalog.int8; {IS_OPEN}; {statement}");
            query(conn, text).await.whole(nonce)
        };
        match written.await {
            Err(error) if matches!(codes::of(&error), ErrorClass::NoTransaction | ErrorClass::Aborted) => Ok(false),
            result => result.map(|_| true),
        }
    }

    fn run<'a>(conn: &'a mut PgConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>> {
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

/// Stages the data of the delivery's events, and returns the statement that inserts them.
async fn stage_events(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<Option<String>> {
    match tx_state.after_seal.take() {
        Some(insert) => Box::pin(stage(conn, insert)).await.map(Some),
        None => Ok(None),
    }
}

/// Commits a transaction whose state was not captured. SAVEPOINT fails if no transaction is open.
async fn commit_foreign(conn: &mut PgConnection) -> Result<(), Unfinished> {
    let nonce = next_nonce();
    let text = format!(
        "SELECT {nonce}::pg_catalog.int8; SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit; COMMIT AND CHAIN"
    );
    committed(query(conn, text).await, nonce, 3)?;
    // The effect is committed, whatever becomes of the connection.
    nesting::rollback::<Postgres>(conn).await.ok();
    Ok(())
}

/// The result of a packet with this many statements before its COMMIT. An earlier error is the seal's, whatever its
/// code; a later one is COMMIT's own.
fn committed(QueryResult { rows, done, error }: QueryResult, nonce: i64, before: usize) -> Result<(), Unfinished> {
    let is_in_sync = rows.first().is_some_and(|row| check(row, nonce).is_ok());
    match error {
        Some(error) if done.len() < before => Err(Unfinished::Seal(error)),
        Some(error) if is_in_sync => Err(Unfinished::Commit(error)),
        None if is_in_sync && done.len() == before + 1 => Ok(()),
        _ => Err(Unfinished::Commit(desynced())),
    }
}

/// Ends a transaction on which no outcome depends, without waiting for the result: the connection's next use reads it.
async fn send_rollback(conn: &mut PgConnection) {
    nesting::start_rollback::<Postgres>(conn);
    start(conn.flush());
    // If the ROLLBACK was not sent at once, wait for it: the session must not stay "idle in transaction" until its next
    // use.
    if conn.should_flush() {
        conn.flush().await.ok();
    }
}

/// Releases the innermost savepoint if these columns can be computed, and any statements after them succeed.
///
/// If the future is dropped half-way, sqlx's ROLLBACK TO is sent after the packet. ROLLBACK TO keeps its savepoint, so
/// after any nested rollback there may be an older savepoint with the same name, and returning to that would undo other
/// work done since. So a new savepoint is set in front of it, which makes the ROLLBACK TO do nothing. The same ROLLBACK
/// TO also lowers sqlx's depth here.
async fn release(conn: &mut PgConnection, columns: String) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let level = nesting::depth::<Postgres>(conn).saturating_sub(1);
    let text = format!(
        "SELECT {nonce}::pg_catalog.int8{columns}; \
         RELEASE SAVEPOINT {SQLX_SAVEPOINT}{level}; SAVEPOINT {SQLX_SAVEPOINT}{level}"
    );
    query(conn, text).await.whole(nonce)?;
    nesting::start_rollback::<Postgres>(conn);
    Ok(())
}

/// Rolls the delivery's own transaction back, and proves that the connection is in sync: the body may have left a
/// result behind. Restores the session too, since no rollback undoes a SET that the body has committed by hand.
async fn roll_back_own(
    conn: &mut PgConnection,
    tx_state: &TxState,
    is_open: bool,
    returns_to_pool: bool,
) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let unlock = tx_state.group.as_ref().map_or("", |_| group::UNLOCK);
    let select = format!("SELECT {nonce}::pg_catalog.int8{}{unlock}", tx_state.restoring());
    // AND CHAIN gives sqlx's own ROLLBACK something to end. If sqlx believes that nothing is open, a dropped BEGIN may
    // still have opened a transaction. Otherwise the ROLLBACK only makes the server log a warning.
    let end = if is_open { "ROLLBACK AND CHAIN" } else { "ROLLBACK" };
    let result = match query(conn, format!("{end}; {select}")).await.whole(nonce) {
        // A refused COMMIT has already ended the transaction (no_active_sql_transaction). An error about a missing
        // savepoint would belong to something queued before, and then it is unknown which statement the result belongs
        // to.
        Err(error) if is_open && code(&error).as_deref() == Some("25P01") => {
            query(conn, format!("{select}; BEGIN")).await.whole(nonce)?
        }
        result => result?,
    };
    if is_open {
        // The new transaction holds only the restored settings, which sqlx's ROLLBACK would undo.
        if has_restored(result.first(nonce)?) {
            Postgres::run(conn, "COMMIT AND CHAIN").await?;
        }
        nesting::start_rollback::<Postgres>(conn);
        if !returns_to_pool {
            // Sends what is queued. What does not fit into the buffer now goes with the connection's next use.
            start(conn.ping());
        }
    }
    Ok(())
}

/// Rolls back to the delivery's savepoint in a caller's transaction. Fails if the body has rolled back further: an
/// older savepoint may have the same name, and returning to that would hide the loss of the caller's earlier work.
async fn roll_back_joined(conn: &mut PgConnection, tx_state: &TxState, outer: usize) -> sqlx::Result<()> {
    let nonce = next_nonce();
    let claim = tx_state.savepoint().ok_or_else(desynced)?;
    let text = format!(
        "ROLLBACK TO SAVEPOINT {claim}; ROLLBACK TO SAVEPOINT {SQLX_SAVEPOINT}{outer}; SELECT {nonce}::pg_catalog.int8"
    );
    query(conn, text).await.whole(nonce)?;
    // ROLLBACK TO keeps the savepoint, so sqlx's own, which lowers its depth, rolls back nothing.
    nesting::start_rollback::<Postgres>(conn);
    Ok(())
}
