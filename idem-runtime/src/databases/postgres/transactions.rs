//! Begins, checks and ends transactions and savepoints on PostgreSQL.

mod groups;
mod kept_sessions;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, SqlSafeStr, SqlStr};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::EventRow;
use crate::backend::options::Isolation;
use crate::backend::shortcut::Shortcut;
#[cfg(feature = "outbox")]
use crate::backend::statement::Statement;
use crate::backend::transactions::{
    self, CommitFailure, CommitOptions, OwnClaim, Proof, Transactions, Undone, Wait, next_nonce,
};
use crate::databases::postgres::commit::{self, begin, send_rollback};
#[cfg(feature = "outbox")]
use crate::databases::postgres::data::IS_OPEN;
use crate::databases::postgres::events::EventInsert;
use crate::databases::postgres::group;
use crate::databases::postgres::packet::Packet;
#[cfg(feature = "outbox")]
use crate::databases::postgres::query::keeps_statements;
use crate::databases::postgres::query::{code, desynced, query};
#[cfg(feature = "outbox")]
use crate::databases::postgres::tx_state::Sealing;
use crate::databases::postgres::tx_state::{TxState, claim_savepoint, has_restored};
use crate::databases::postgres::{aborted, bound, committed_claim, shortcut, wait};
use crate::util::codes;
use crate::util::codes::ErrorClass;
use crate::util::erased::erased;
use crate::util::sqlx_internals::detached::{LeakOnDrop, start};
use crate::util::sqlx_internals::{SQLX_SAVEPOINT, Sqlx, nesting};

impl Transactions for Postgres {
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
        if !is_plain {
            return None;
        }
        let (shortcut, _) = tx_state.shortcut.insert((shortcut, isolation));
        // A pipelined connection sends BEGIN and the table lock together with the claim.
        if tx_state.pipelined.is_some() {
            return None;
        }
        Some(AssertSqlSafe(shortcut::bounded_begin(shortcut, begin(isolation))).into_sql_str())
    }

    fn leave_shortcut(tx_state: &mut TxState, error: &sqlx::Error) -> bool {
        (tx_state.shortcut.take()).is_some_and(|(shortcut, _)| shortcut::objects(&shortcut, error))
    }

    async fn capture_state(conn: &mut PgConnection, tx_state: &mut TxState, persistent: bool) -> sqlx::Result<()> {
        tx_state.fetch(conn, persistent).await
    }

    fn path(tx_state: &TxState) -> &str {
        tx_state.settings().map_or("", |settings| &settings.search_path)
    }

    async fn seal_and_commit(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        options: CommitOptions,
    ) -> Result<(), CommitFailure> {
        if tx_state.pipelined.is_none() {
            return commit::commit(conn, tx_state, options.persistent).await;
        }
        // The closure offers no other delivery's claim to be sent along with this COMMIT.
        commit::commit_pipelined(conn, tx_state, &mut || None).await.map(drop)
    }

    /// Keeps the INSERT to be sent after the seal, the check before COMMIT, which fails if the transaction is gone.
    #[cfg(feature = "outbox")]
    async fn publish(_: &mut PgConnection, tx_state: &mut TxState, events: &[EventRow]) -> sqlx::Result<()> {
        let is_own_session = matches!(tx_state.sealing, Sealing::Known(_)) && tx_state.group.is_none();
        tx_state.after_seal = Some(Box::new(EventInsert::new(events, is_own_session)));
        Ok(())
    }

    async fn commit_foreign(conn: &mut PgConnection) -> Result<(), CommitFailure> {
        erased(commit::commit_foreign(conn)).await
    }

    fn roll_back_claim(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        outer: usize,
    ) -> impl Future<Output = sqlx::Result<()>> {
        #[inline(never)]
        async move {
            if tx_state.has_ended {
                Ok(())
            } else if tx_state.pipelined.is_some() {
                Self::run(conn, "ROLLBACK").await
            } else if outer == 0 && tx_state.holds_nothing() {
                send_rollback(conn).await;
                Ok(())
            } else {
                transactions::roll_back_to::<Self>(conn, outer).await
            }
        }
    }

    /// Discards the captured state, which belongs to the old transaction. The next claim then counts as the first one
    /// again, and relies on the timeouts that BEGIN sets.
    async fn claim_again(conn: &mut PgConnection, tx_state: &mut TxState, _: ClaimOptions<'_>) -> sqlx::Result<()> {
        *tx_state = TxState::default();
        Self::run(conn, "ROLLBACK").await
    }

    async fn savepoint(conn: &mut PgConnection) -> sqlx::Result<()> {
        LeakOnDrop::new(Box::pin(nesting::begin::<Self>(conn, None))).await
    }

    async fn drain(conn: &mut PgConnection) -> sqlx::Result<()> {
        Sqlx::<Postgres>::flush(conn).await
    }

    async fn release(conn: &mut PgConnection, outer: usize) -> sqlx::Result<()> {
        let mut packet = Packet::new(None);
        let nonce = next_nonce();
        packet.push(format_args!("SELECT {nonce}::pg_catalog.int8"));
        release(conn, outer, packet, nonce).await
    }

    async fn seal_and_release(conn: &mut PgConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        let mut packet = Packet::new(None);
        let nonce = next_nonce();
        packet.push(format_args!(
            "SELECT {nonce}::pg_catalog.int8, {}",
            tx_state.seal_released()
        ));
        let outer = nesting::depth::<Self>(conn).saturating_sub(1);
        let Some(events) = tx_state.after_seal.take() else {
            return release(conn, outer, packet, nonce).await;
        };
        let EventInsert::Bound(insert) = *events else {
            return Err(desynced());
        };

        // The seal restores the settings, which belong to the caller from here on.
        packet.send(conn).await.whole(nonce)?;
        erased(bound::execute(conn, insert)).await?;
        Self::release(conn, outer).await
    }

    /// Rolls a delivery back after its body ran. `outer` is sqlx's transaction depth before the delivery began, which
    /// is 0 unless it joined a caller's transaction.
    async fn undo(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        outer: usize,
        returns_to_pool: bool,
    ) -> sqlx::Result<()> {
        match tx_state.undone.take() {
            Some(undone) => undone,
            None => roll_back(conn, tx_state, outer, returns_to_pool).await.map(drop),
        }
    }

    fn own_claim(tx_state: &TxState, _: usize, _: Proof) -> Option<OwnClaim> {
        committed_claim::lookup(tx_state).map(OwnClaim)
    }

    async fn roll_back_if_open(
        conn: &mut PgConnection,
        tx_state: &mut TxState,
        outer: usize,
        returns_to_pool: bool,
    ) -> Undone {
        let result = roll_back(conn, tx_state, outer, returns_to_pool).await;
        let undone = match &result {
            Ok(undone) => *undone,
            // The connection is out of step, so idem's own COMMIT may have run unnoticed.
            Err(sqlx::Error::Protocol(_)) => Undone::Everything,
            // The connection is given up anyway, so the caller's transaction need not be spared.
            Err(sqlx::Error::Database(_)) if outer > 0 => {
                let ended = roll_back_own(conn, tx_state, false, returns_to_pool).await;
                ended.unwrap_or(Undone::Nothing)
            }
            Err(_) => Undone::Nothing,
        };
        tx_state.undone = Some(result.map(drop));
        undone
    }

    async fn is_committed(conn: &mut PgConnection, claim: &OwnClaim, consumer: &str, key: &str) -> sqlx::Result<bool> {
        committed_claim::exists(conn, &claim.0, consumer, key).await
    }

    /// Leaves the transaction aborted. A ROLLBACK would be unsafe: sqlx would not know of it, and the caller's next
    /// write would run outside any transaction.
    async fn doom(conn: &mut PgConnection, outer: usize) {
        erased(aborted::restore(conn, outer)).await;
    }

    /// Rolls back to the savepoint, and selects a unique number (a nonce) to detect a result that was left on the
    /// connection by a COPY which the user's closure dropped.
    async fn roll_back_savepoint(conn: &mut PgConnection, outer: usize) -> sqlx::Result<()> {
        let mut packet = Packet::new(None);
        let nonce = next_nonce();
        packet.push(format_args!("ROLLBACK TO SAVEPOINT {SQLX_SAVEPOINT}{outer}"));
        packet.push(format_args!("SELECT {nonce}::pg_catalog.int8"));
        set_levels(conn, outer + 1, &mut packet);
        let result = packet.send(conn).await.whole(nonce);
        match result {
            Err(error) if codes::classify(&error) == ErrorClass::StatementTimeout => {
                // Report the connection as out of sync: this timeout is not the rollback's error, but the leftover
                // result of a COPY that was dropped.
                return Err(desynced());
            }
            result => result?,
        };
        // Queue sqlx's own rollbacks, only to lower its transaction depth. They undo nothing more, because the first
        // ROLLBACK TO kept the savepoint, and those inside it are empty.
        Self::drop_to(conn, outer);
        Ok(())
    }

    /// Ends the session if sqlx's depth is already below `outer`. That happens when a nested `begin()` was dropped
    /// along with the savepoint, and rolled back the caller's work around it.
    fn drop_to(conn: &mut PgConnection, outer: usize) {
        if nesting::depth::<Self>(conn) < outer {
            return aborted::end_session(conn);
        }
        while nesting::depth::<Self>(conn) > outer {
            nesting::start_rollback::<Self>(conn);
        }
    }

    /// Ends the session if a part of the delivery can no longer be rolled back, so that the caller cannot commit it.
    fn drop_delivery(conn: &mut PgConnection, tx_state: &mut TxState, outer: usize) {
        if tx_state.is_set() && transactions::has_left_savepoint::<Self>(conn, outer) {
            return aborted::end_session(conn);
        }
        Self::drop_to(conn, outer);
    }

    async fn after_failed_savepoint(conn: &mut PgConnection, outer: usize) {
        erased(aborted::restore(conn, outer)).await;
    }

    async fn disconnect(conn: &mut PgConnection) {
        erased(aborted::disconnect(conn)).await;
    }

    /// Does nothing. After an error, PostgreSQL aborts a transaction instead of ending it, and so refuses later writes
    /// by itself.
    async fn guard_writes(_: &mut PgConnection, _: &mut TxState) -> sqlx::Result<()> {
        Ok(())
    }

    /// Does nothing, because the statement that stores a value is sent behind its own check that the transaction is
    /// intact.
    async fn prove(_: &mut PgConnection, _: &TxState) -> sqlx::Result<()> {
        Ok(())
    }

    async fn lower_depth(_: &mut PgConnection, _: usize) -> sqlx::Result<()> {
        Err(sqlx::Error::Protocol(
            "the transaction is in an unknown state".to_owned(),
        ))
    }

    #[cfg(feature = "outbox")]
    async fn write_if_open(conn: &mut PgConnection, insert: Statement) -> sqlx::Result<bool> {
        let written = async {
            // Outside a transaction, a pooler may send the Parse and the Bind to different sessions.
            if nesting::depth::<Self>(conn) == 0 || !keeps_statements(conn) {
                Self::run(conn, IS_OPEN).await?;
                return bound::execute(conn, insert).await.map(|_| true);
            }
            bound::insert_if_open(conn, insert).await
        };
        match written.await {
            Err(error) if matches!(codes::classify(&error), ErrorClass::NoTransaction | ErrorClass::Aborted) => {
                Ok(false)
            }
            result => result,
        }
    }

    fn run<'a>(conn: &'a mut PgConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

/// Releases the savepoint that was set at the depth `outer` after the packet's statements, the first of which selects
/// the nonce. If any of them fails, the savepoint is not released.
///
/// The packet ends by setting new, empty savepoints with the same names. sqlx's ROLLBACK TO follows the packet, either
/// to lower sqlx's depth or because the future was dropped, and the new savepoints make that rollback do nothing.
/// Without them, ROLLBACK TO could find an older savepoint with its name, left by any earlier nested rollback, and undo
/// other work done since.
async fn release(conn: &mut PgConnection, outer: usize, mut packet: Packet<'_>, nonce: i64) -> sqlx::Result<()> {
    packet.push(format_args!("RELEASE SAVEPOINT {SQLX_SAVEPOINT}{outer}"));
    set_levels(conn, outer, &mut packet);
    packet.send(conn).await.whole(nonce)?;
    Postgres::drop_to(conn, outer);
    Ok(())
}

/// Adds statements that recreate sqlx's savepoints from the level `first` up, so that sqlx can roll back through them.
fn set_levels(conn: &PgConnection, first: usize, packet: &mut Packet<'_>) {
    for level in first..nesting::depth::<Postgres>(conn) {
        packet.push(format_args!("SAVEPOINT {SQLX_SAVEPOINT}{level}"));
    }
}

/// Rolls a delivery back to sqlx's depth `outer`.
async fn roll_back(
    conn: &mut PgConnection,
    tx_state: &TxState,
    outer: usize,
    returns_to_pool: bool,
) -> sqlx::Result<Undone> {
    // First close the nested transactions that the body left open.
    nesting::rollback_to::<Postgres>(conn, outer + 1).await?;

    let is_open = nesting::depth::<Postgres>(conn) > outer;
    if outer == 0 {
        // After a pipelined BEGIN, sqlx goes on counting a transaction, so that the next delivery can pipeline its own.
        let lowers_depth = is_open && tx_state.pipelined.is_none();
        roll_back_own(conn, tx_state, lowers_depth, returns_to_pool).await
    } else if is_open {
        roll_back_joined(conn, tx_state, outer).await?;
        Ok(Undone::Everything)
    } else {
        // Fail: the handler's body has rolled back beyond this delivery's savepoint, and so undone some of the
        // caller's work.
        Err(desynced())
    }
}

/// Rolls the delivery's own transaction back, and proves that the connection is in sync: the body may have left a
/// result behind. Restores the session too, since no rollback undoes a SET that the body has committed by hand.
///
/// `lowers_depth` says whether sqlx counts the transaction as open, and has to learn that it has ended.
async fn roll_back_own(
    conn: &mut PgConnection,
    tx_state: &TxState,
    lowers_depth: bool,
    returns_to_pool: bool,
) -> sqlx::Result<Undone> {
    // One SELECT returns the unique number `nonce` as that proof, says whether it came too late, and restores the settings. After a shared
    // transaction, `unlock` also releases the session's advisory locks.
    let nonce = next_nonce();
    let unlock = if tx_state.group.is_some() { group::UNLOCK } else { "" };
    let select = format!(
        "SELECT {nonce}::pg_catalog.int8, {}{}{unlock}",
        committed_claim::has_committed(tx_state),
        tx_state.restoring()
    );
    // Use AND CHAIN if sqlx's own ROLLBACK follows below, so that it has a transaction to end. If sqlx
    // counts none, still roll back, because a dropped BEGIN may have opened one. At worst, that makes the server log
    // a warning.
    let end = if lowers_depth { "ROLLBACK AND CHAIN" } else { "ROLLBACK" };
    let result = match query(conn, format!("{end}; {select}")).await.whole(nonce) {
        // ROLLBACK AND CHAIN found no transaction (no_active_sql_transaction), because a COMMIT that the server refused
        // has already ended it. Run the SELECT again, and begin a transaction for sqlx's ROLLBACK to end. Any other
        // error is returned. One about a missing savepoint, for example, would come from a statement that was queued
        // earlier, so later results could not be matched to their statements.
        Err(error) if lowers_depth && code(&error).as_deref() == Some("25P01") => {
            query(conn, format!("{select}; BEGIN")).await.whole(nonce)?
        }
        result => result?,
    };
    if lowers_depth {
        // If the SELECT restored any setting, commit that, or sqlx's ROLLBACK below would undo it. The transaction that
        // is open now contains nothing else.
        if has_restored(result.first(nonce)?) {
            Postgres::run(conn, "COMMIT AND CHAIN").await?;
        }
        nesting::start_rollback::<Postgres>(conn);
        if !returns_to_pool {
            // Start sending the queued ROLLBACK, without waiting for its result. Whatever does not fit into the
            // socket's buffer now is sent with the connection's next use.
            start(Sqlx::<Postgres>::ping(conn));
        }
    }
    let has_committed = result.first(nonce)?.try_get(1)?;
    Ok(if has_committed {
        Undone::Committed
    } else {
        Undone::Everything
    })
}

/// Rolls back to the delivery's savepoint in a caller's transaction. Fails if the body has rolled back further: an
/// older savepoint may have the same name, and returning to that would hide the loss of the caller's earlier work.
async fn roll_back_joined(conn: &mut PgConnection, tx_state: &TxState, outer: usize) -> sqlx::Result<()> {
    let nonce = next_nonce();
    // The seal between the two rollbacks fails if the first has found another delivery's savepoint.
    let text = format!(
        "ROLLBACK TO SAVEPOINT {}; SELECT {nonce}::pg_catalog.int8, {}; ROLLBACK TO SAVEPOINT {SQLX_SAVEPOINT}{outer}",
        claim_savepoint(outer + 1),
        tx_state.seal_joined()
    );
    query(conn, text).await.whole(nonce)?;
    // Queue sqlx's own ROLLBACK TO, only to lower its transaction depth. It undoes nothing more, because the ROLLBACK
    // TO above kept the savepoint.
    nesting::start_rollback::<Postgres>(conn);
    Ok(())
}
