//! Begins, checks and ends transactions and savepoints on MySQL and MariaDB.

mod groups;
mod kept_sessions;

use std::fmt::Write as _;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, MySql, MySqlConnection, Row as _, SqlSafeStr, SqlStr};

use crate::backend::claims::ClaimOptions;
#[cfg(feature = "outbox")]
use crate::backend::events::EventRow;
use crate::backend::options::Isolation;
use crate::backend::shortcut::Shortcut;
#[cfg(feature = "outbox")]
use crate::backend::statement::Statement;
use crate::backend::transactions::{self, CommitFailure, CommitOptions, OwnClaim, Proof, Transactions, Undone, Wait};
use crate::databases::mysql::commit::commit;
use crate::databases::mysql::committed_claim;
#[cfg(feature = "outbox")]
use crate::databases::mysql::data::stage;
#[cfg(feature = "outbox")]
use crate::databases::mysql::query::{READ_ONLY_TRANSACTION, TRANSACTION_IN_PROGRESS, has_number};
use crate::databases::mysql::query::{next_nonce, query};
use crate::databases::mysql::tx_state::TxState;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::detached::start;
use crate::util::sqlx_internals::{SQLX_SAVEPOINT, nesting, sleep};

const DISCONNECT: &str = "KILL CONNECTION_ID()";

impl Transactions for MySql {
    const CLOSES: bool = true;
    const HAS_LEVELS: bool = true;
    const COUNTS_HERE: bool = true;
    /// Resets `completion_type` first, because with another value ROLLBACK would begin a new transaction or close the
    /// connection.
    const END_EMPTY: &str = "SET SESSION completion_type = 'NO_CHAIN'; ROLLBACK";
    const IN_TRANSACTION: Option<&str> = Some("SELECT 1 FROM DUAL WHERE @@autocommit = 0; SET TRANSACTION READ WRITE");

    fn begin_with(isolation: Option<Isolation>, _: Wait) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    fn begin_outer(isolation: Option<Isolation>) -> SqlStr {
        begin(isolation).into_sql_str()
    }

    fn take_shortcut(tx_state: &mut TxState, shortcut: Shortcut, _: Option<Isolation>, _: bool) -> Option<SqlStr> {
        tx_state.shortcut = Some(shortcut);
        None
    }

    async fn capture_state(conn: &mut MySqlConnection, tx_state: &mut TxState, _: bool) -> sqlx::Result<()> {
        tx_state.fetch(conn).await
    }

    async fn guard_writes(conn: &mut MySqlConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        tx_state.guard_writes(conn).await
    }

    /// Checks that the transaction still holds the claim (the seal), commits it, and restores the session's settings.
    async fn seal_and_commit(
        conn: &mut MySqlConnection,
        tx_state: &mut TxState,
        options: CommitOptions,
    ) -> Result<(), CommitFailure> {
        // In the usual case, the claim has turned `autocommit` off, and the transaction is still open.
        if tx_state.is_manual() {
            // Once `commit` succeeds, a failure to restore the session does not fail the delivery. But the connection
            // is closed then, so that it cannot go on to claim in another database.
            let now = commit(conn, tx_state).await?;
            if tx_state.restore(conn, &now).await.is_err() {
                Self::disconnect(conn).await;
            }
            match tx_state.pipelined {
                // sqlx has not seen the COMMIT. On a pool, the task that returns the connection lowers its depth.
                None if options.returns_to_pool => {}
                None => transactions::commit_nothing::<Self>(conn).await,
                Some(_) if tx_state.commits_by_itself() => {}
                // With `autocommit` off, reading the claim back may have begun a transaction. An error in ending it is
                // ignored, because the delivery is already committed.
                Some(_) => drop(Self::run(conn, "COMMIT").await),
            }
        } else {
            // The message is a duplicate by its business key, and only its own key had to be stored. The claim already
            // committed that key by turning `autocommit` back on. Commit through sqlx anyway, because it still counts
            // an open transaction.
            let ended = nesting::commit::<Self>(conn).await;
            ended.map_err(CommitFailure::Commit)?;
        }
        Ok(())
    }

    async fn roll_back_claim(conn: &mut MySqlConnection, tx_state: &mut TxState, outer: usize) -> sqlx::Result<()> {
        match tx_state.pipelined {
            Some(_) if tx_state.is_manual() => tx_state.restore_after(conn, &tx_state.rollback()).await,
            // There is nothing to roll back: the claim's statements have already ended the transaction, by turning
            // `autocommit` back on.
            Some(_) if tx_state.commits_by_itself() => Ok(()),
            Some(_) => Self::run(conn, "ROLLBACK").await,
            None if outer == 0 && tx_state.is_manual() => Self::undo(conn, tx_state, 0, true).await,
            None => transactions::roll_back_to::<Self>(conn, outer).await,
        }
    }

    /// Prepares to repeat the claim: rolls back, and makes the session writable again. It keeps the session's original
    /// settings, which the first claim saved in `tx_state`.
    async fn claim_again(
        conn: &mut MySqlConnection,
        tx_state: &mut TxState,
        options: ClaimOptions<'_>,
    ) -> sqlx::Result<()> {
        tx_state.take_down(conn, options).await
    }

    #[cfg(feature = "outbox")]
    async fn publish(conn: &mut MySqlConnection, tx_state: &mut TxState, events: &[EventRow]) -> sqlx::Result<()> {
        tx_state.publish(conn, events).await
    }

    fn path(tx_state: &TxState) -> &str {
        tx_state.database().unwrap_or_default()
    }

    async fn prove(conn: &mut MySqlConnection, tx_state: &TxState) -> sqlx::Result<()> {
        tx_state.prove(conn).await
    }

    fn own_claim(tx_state: &TxState, outer: usize, proof: Proof) -> Option<OwnClaim> {
        committed_claim::lookup(tx_state, outer, proof).map(OwnClaim)
    }

    async fn roll_back_if_open(conn: &mut MySqlConnection, tx_state: &mut TxState, outer: usize, _: bool) -> Undone {
        committed_claim::roll_back_if_open(conn, tx_state, outer).await
    }

    async fn is_committed(conn: &mut MySqlConnection, claim: &OwnClaim, _: &str, _: &str) -> sqlx::Result<bool> {
        committed_claim::exists(conn, &claim.0).await
    }

    /// Commits the caller's own transaction, after checking that it is still open. The check sets and releases a
    /// savepoint, which fails outside a transaction. It also selects a unique number (a nonce), because on a connection
    /// that is out of step, another statement's result could pass for that of COMMIT.
    async fn commit_foreign(conn: &mut MySqlConnection) -> Result<(), CommitFailure> {
        let nonce = next_nonce();
        let select = format!(
            "SELECT CAST({nonce} AS UNSIGNED), CAST(@@autocommit AS UNSIGNED); \
                 SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit; SET SESSION completion_type = 'NO_CHAIN'"
        );
        let result = query(conn, select).await.whole(nonce, 4);
        let result = result.map_err(CommitFailure::Seal)?;
        let row = result.first(nonce).map_err(CommitFailure::Seal)?;
        if row.try_get(1).ok() != Some(1_u64) {
            return Err(CommitFailure::Seal(sqlx::Error::Configuration(
                    "with autocommit = 0 there is always a transaction, and no way to see that the one with the deliveries is gone; leave autocommit on".into(),
                )));
        }
        let committed = nesting::commit::<Self>(conn).await;
        committed.map_err(CommitFailure::Commit)
    }

    /// Ends a delivery inside the caller's transaction. One round trip checks that the claim was not rolled back,
    /// releases the delivery's savepoint, and restores the session's settings. It also sets the savepoint again, so
    /// that sqlx's ROLLBACK TO, which is needed to lower its transaction depth, undoes nothing.
    async fn seal_and_release(conn: &mut MySqlConnection, tx_state: &mut TxState) -> sqlx::Result<()> {
        let level = nesting::depth::<Self>(conn).saturating_sub(1);
        let release = format!(
            "{}RELEASE SAVEPOINT {SQLX_SAVEPOINT}{level}; SAVEPOINT {SQLX_SAVEPOINT}{level}; ",
            tx_state.seal()
        );
        tx_state.restore_after(conn, &release).await?;
        nesting::start_rollback::<Self>(conn);
        Ok(())
    }

    /// Rolls a delivery back, and restores the session's settings. In the delivery's own transaction, it also sends
    /// UNLOCK TABLES, because the locks of a handler's LOCK TABLES would otherwise remain.
    ///
    /// `outer` is sqlx's transaction depth before the delivery began, which is 0 unless it joined a caller's
    /// transaction.
    async fn undo(conn: &mut MySqlConnection, tx_state: &mut TxState, outer: usize, _: bool) -> sqlx::Result<()> {
        if outer == 0 {
            tx_state.undo(conn, outer).await?;
            // The server has already rolled everything back. The following rollbacks only bring sqlx's transaction
            // depth down to 0.
            while nesting::depth::<Self>(conn) > 1 {
                Self::lower_depth(conn, 1).await?;
            }
            nesting::start_rollback::<Self>(conn);
            return Ok(());
        }
        // Roll back to the delivery's savepoint by name, not through sqlx. If the handler's own nested `begin()` was
        // cancelled, sqlx's transaction depth is one too low, although the savepoint still exists.
        let is_gone = |error: &sqlx::Error| codes::classify(error) == ErrorClass::NoTransaction;
        let mut undone = tx_state.undo(conn, outer).await;
        // Retry once after "savepoint does not exist". That error may belong to a ROLLBACK TO that sqlx queued earlier,
        // for one of the handler's savepoints.
        if undone.as_ref().is_err_and(is_gone) {
            undone = tx_state.undo(conn, outer).await;
        }
        match undone {
            Err(error) if is_gone(&error) => {
                // The savepoint is gone, perhaps with the caller's whole transaction, so it is unknown what remains of
                // the caller's work. Restore the session and roll everything back, so that the caller cannot commit a
                // part of it.
                tx_state.restore_after(conn, "").await?;
                Self::lower_depth(conn, outer).await
            }
            Err(error) => Err(error),
            // The handler left nested transactions open, whose savepoints the rollback has removed. Recreate them, so
            // that sqlx can roll back level by level.
            Ok(()) if nesting::depth::<Self>(conn) > outer + 1 => {
                set_levels(conn, outer).await?;
                transactions::roll_back_to::<Self>(conn, outer).await
            }
            // The handler has ended the delivery's savepoint. If it released that and set another with the same name,
            // the claim is still there, and the caller's commit would lose the message.
            Ok(()) if nesting::depth::<Self>(conn) <= outer => tx_state.prove_undone(conn).await,
            // Only sqlx's depth is left to lower, so queue that rollback without waiting.
            Ok(()) => {
                Self::drop_to(conn, outer);
                Ok(())
            }
        }
    }

    /// Starts to roll back and to make the session writable again, without waiting. That works after a panic or an
    /// early return, when the connection is idle. If a statement is still running, nothing is sent, and the session
    /// stays read-only.
    fn drop_delivery(conn: &mut MySqlConnection, tx_state: &mut TxState, outer: usize) {
        // A part of the delivery can no longer be rolled back, so the caller must not commit it.
        if tx_state.captured.is_some() && transactions::has_left_savepoint::<Self>(conn, outer) {
            return start_giving_up(conn, tx_state);
        }
        if tx_state.is_manual() && nesting::depth::<Self>(conn) == 1 {
            start_if_idle(conn, AssertSqlSafe(tx_state.back(&tx_state.rollback())));
        }
        Self::drop_to(conn, outer);
    }

    /// Lowers sqlx's transaction depth to `outer`, when its savepoints no longer exist on the server. It begins an
    /// empty transaction with those savepoints, and lets sqlx roll back through them. Afterwards no transaction is open
    /// on the server, so [`commit`](crate::commit) notices that the caller's transaction was lost.
    async fn lower_depth(conn: &mut MySqlConnection, outer: usize) -> sqlx::Result<()> {
        // Roll back first, because START TRANSACTION would commit whatever is still open.
        Self::run(conn, "ROLLBACK; START TRANSACTION").await?;
        set_levels(conn, 1).await?;
        nesting::rollback_to::<Self>(conn, outer).await?;
        if outer > 0 {
            Self::run(conn, "ROLLBACK").await?;
        }
        Ok(())
    }

    async fn disconnect(conn: &mut MySqlConnection) {
        const TRIES: u32 = 100;
        Box::pin(async move {
            for _ in 0..TRIES {
                let result = Self::run(conn, DISCONNECT).await;
                if matches!(result, Err(sqlx::Error::Io(_))) {
                    return;
                }
                sleep(Duration::from_millis(5)).await;
            }
        })
        .await;
    }

    /// Makes sure that the caller's transaction cannot commit, by closing the connection. A ROLLBACK would be unsafe:
    /// sqlx would not know of it, and the caller's next write would be committed by autocommit.
    async fn doom(conn: &mut MySqlConnection, _: usize) {
        Self::disconnect(conn).await;
    }

    /// Runs `statement` in the caller's transaction. Returns `false`, and writes nothing, if that transaction has
    /// ended.
    #[cfg(feature = "outbox")]
    async fn write_if_open(conn: &mut MySqlConnection, statement: Statement) -> sqlx::Result<bool> {
        /// Whether it is safe to write, provided that `CHECK` succeeds. MySQL has no `@@in_transaction`. But with
        /// `autocommit` on, it forgets a savepoint outside a transaction, and in a read-only session, such as idem's
        /// write guard leaves, a new transaction refuses the write.
        const MAY_WRITE: &str = "/*M!100000 @@in_transaction *//*!50720 (@@autocommit OR @@transaction_read_only) */";
        /// The SET renews the read-only mode, which would let the first write after a deadlock pass.
        const CHECK: &str = "\
            /*M!100000 DO 0 *//*!50720 SET SESSION transaction_read_only = @@transaction_read_only */; \
            /*M!100000 DO 0 *//*!50720 SAVEPOINT idem_write */; \
            /*M!100000 DO 0 *//*!50720 RELEASE SAVEPOINT idem_write */";
        let nonce = next_nonce();

        // Send the users' data ahead as parameters, so that it never appears in the statement's text.
        let statement = stage(conn, statement, nonce).await?;

        let select = format!(
            "SELECT CAST({nonce} AS UNSIGNED), CAST({MAY_WRITE} AS UNSIGNED), CAST(@@autocommit AS UNSIGNED); {CHECK}"
        );
        let result = match query(conn, select).await.whole(nonce, 4) {
            Err(error) if codes::classify(&error) == ErrorClass::NoTransaction => return Ok(false),
            result => result?,
        };
        let row = result.first(nonce)?;
        if row.try_get::<u64, _>(1)? == 0 && !refuses_set_transaction(conn).await? {
            return Ok(false);
        }
        let is_manual = row.try_get::<u64, _>(2)? == 0;
        // Send the statement as a separate command, because Galera reports an aborted transaction only between
        // commands.
        match Self::run(conn, super::tx_state::keeping_insert_id(&statement)).await {
            // Report that the caller's transaction is gone. The transaction of `idem::begin` was lost, and the server
            // began another one in its place. That one is read-only, because idem sets the session so to stop stray
            // writes.
            Err(error) if is_manual && has_number(&error, READ_ONLY_TRANSACTION) => Ok(false),
            written => written.map(|()| true),
        }
    }

    fn run<'a>(conn: &'a mut MySqlConnection, sql: impl SqlSafeStr + Send + 'a) -> BoxFuture<'a, sqlx::Result<()>> {
        Box::pin(async move { sqlx::raw_sql(sql).execute(conn).await.map(drop) })
    }
}

/// Keeps the transaction that a dropped delivery has joined from committing, without waiting.
fn start_giving_up(conn: &mut MySqlConnection, tx_state: &TxState) {
    if tx_state.has_joined_guarded() {
        // Rollbacks can be queued even behind a running statement, and idem's own commit notices them.
        MySql::drop_to(conn, 0);
    } else {
        // Close the connection, because sqlx's own commit would return `Ok` after those rollbacks.
        start_if_idle(conn, DISCONNECT);
    }
}

/// Sends statements from a drop, without waiting. Nothing is sent if an earlier statement is still running.
fn start_if_idle(conn: &mut MySqlConnection, statements: impl SqlSafeStr + Send) {
    // Catch a panic from sqlx, which can happen when it reads the rest of a cancelled statement's result. The panic must
    // not escape from a drop, and such a connection has to be closed anyway.
    if cfg!(panic = "unwind") {
        catch_unwind(AssertUnwindSafe(|| start(MySql::run(conn, statements)))).ok();
    }
}

/// Detects an open transaction on MySQL, which refuses SET TRANSACTION in one. Otherwise the ROLLBACK undoes the setting.
/// This is the last resort, because the refusal counts as an error in the server's statistics.
#[cfg(feature = "outbox")]
async fn refuses_set_transaction(conn: &mut MySqlConnection) -> sqlx::Result<bool> {
    const PROOF: &str = "/*M!100000 DO 0 *//*!50720 SET TRANSACTION READ ONLY */; \
        /*M!100000 DO 0 *//*!50720 ROLLBACK AND NO CHAIN NO RELEASE */";
    match MySql::run(conn, PROOF).await {
        Err(error) if has_number(&error, TRANSACTION_IN_PROGRESS) => Ok(true),
        result => result.map(|()| false),
    }
}

/// Returns the statements that begin a transaction. They avoid BEGIN, which starts a program block with
/// `sql_mode = ORACLE`. SET TRANSACTION applies to the next transaction only:
/// <https://dev.mysql.com/doc/refman/8.4/en/set-transaction.html>
fn begin(isolation: Option<Isolation>) -> &'static str {
    match isolation {
        None => "START TRANSACTION",
        Some(Isolation::ReadUncommitted) => "SET TRANSACTION ISOLATION LEVEL READ UNCOMMITTED; START TRANSACTION",
        Some(Isolation::ReadCommitted) => "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION",
        Some(Isolation::RepeatableRead) => "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; START TRANSACTION",
        Some(Isolation::Serializable) => "SET TRANSACTION ISOLATION LEVEL SERIALIZABLE; START TRANSACTION",
    }
}

/// Recreates the savepoints that sqlx needs to roll back from its current depth to `outer`.
async fn set_levels(conn: &mut MySqlConnection, outer: usize) -> sqlx::Result<()> {
    let mut text = "DO 0".to_owned();
    for level in outer..nesting::depth::<MySql>(conn) {
        let _ = write!(text, "; SAVEPOINT {SQLX_SAVEPOINT}{level}");
    }
    MySql::run(conn, AssertSqlSafe(text)).await
}
