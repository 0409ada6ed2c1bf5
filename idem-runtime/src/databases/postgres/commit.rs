//! Checks and commits a transaction on PostgreSQL. The server answers the COMMIT of an aborted transaction with ROLLBACK,
//! which sqlx takes for success, so the seal has to fail first: <https://www.postgresql.org/docs/current/sql-commit.html>

use sqlx::{Connection as _, PgConnection, Postgres, SqlSafeStr as _};

use crate::backend::options::Isolation;
use crate::backend::transactions::kept_sessions::{NextClaim, PipelinedBegin};
use crate::backend::transactions::{CommitFailure, next_nonce};
use crate::databases::postgres::bare_claim::{BareClaim, CHAINED_WAIT_MS};
use crate::databases::postgres::group;
use crate::databases::postgres::packet::Packet;
use crate::databases::postgres::query::{QueryResult, desynced, is_disagreement, keeps_statements, query};
use crate::databases::postgres::seal::{SEAL, put_back_joined_settings};
use crate::databases::postgres::tx_state::{Sealing, TxState};
use crate::databases::postgres::wait::Keepalives;
use crate::util::erased::erased;
use crate::util::sqlx_internals::detached::start;
use crate::util::sqlx_internals::nesting;

/// Sends the seal and the delivery's events, and then lets sqlx commit the transaction that it has begun.
pub(crate) async fn commit(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    persistent: bool,
) -> Result<(), CommitFailure> {
    let is_plain = tx_state.after_seal.is_none() && tx_state.group.is_none() && !tx_state.is_sealed;
    if is_plain && persistent && keeps_statements(conn) {
        let expected = tx_state.expected().map_err(failed_seal)?;
        if !expected.verify(conn).await.map_err(failed_seal)? {
            return Err(CommitFailure::Lost);
        }
    } else {
        let mut packet = Packet::new(None);
        let nonce = add_seal(conn, tx_state, &mut packet).await.map_err(failed_seal)?;
        if packet.len() > 0 {
            let result = packet.send(conn).await.complete().map_err(failed_seal)?;
            if let Some(nonce) = nonce {
                result.first(nonce).map_err(failed_seal)?;
            }
        }
    }
    nesting::commit::<Postgres>(conn).await.map_err(CommitFailure::Commit)
}

/// Sends the seal, the delivery's events and COMMIT in one packet, on a worker's connection. sqlx does not see that
/// COMMIT, and goes on counting one transaction.
///
/// If the worker knows its session, the packet ends with a BEGIN and the claim that `next_claim` returns, if any. If that
/// claim is newly inserted, the result is the state of its transaction.
pub(crate) async fn commit_pipelined(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    next_claim: &mut (dyn FnMut() -> Option<NextClaim> + Send),
) -> Result<Option<TxState>, CommitFailure> {
    // `Examined` means that the worker will remember this session's settings after the commit, and use a cheaper claim
    // from then on. After that claim, a duplicate reads its row outside a transaction, which a pooler can break. A
    // disabled statement cache suggests a pooler, so fall back to `General`, which remembers nothing.
    if matches!(tx_state.sealing, Sealing::Examined(_)) && !keeps_statements(conn) {
        tx_state.sealing = Sealing::General;
    }

    let session = tx_state.pipelined.as_ref().map(|pipelined| pipelined.session.clone());
    let mut packet = Packet::new(session.as_ref());
    let nonce = add_seal(conn, tx_state, &mut packet).await.map_err(failed_seal)?;
    // Shorten the TCP keepalives for the whole session, so that the worker's later claims need not set them.
    if matches!(tx_state.sealing, Sealing::Examined(_)) {
        for statement in Keepalives::SHORT.set() {
            packet.push(statement);
        }
    }
    let before_commit = packet.len();
    packet.push("COMMIT");

    // Append the BEGIN and the claim of a delivery that is waiting for a connection, which saves it a round trip.
    let mut chained = None;
    if let (Some(session), Sealing::Known(known)) = (&session, &tx_state.sealing)
        && let Some(next) = next_claim()
    {
        let pipelined = PipelinedBegin {
            begin: begin(next.isolation).into_sql_str(),
            session: session.clone(),
        };
        let claim = BareClaim::add(
            &mut packet,
            pipelined,
            known.clone(),
            CHAINED_WAIT_MS,
            &next.consumer,
            &next.key,
        );
        chained = Some((next, claim));
    }

    let mut result = packet.send(conn).await;

    // If the COMMIT has completed, any later result or error belongs to the next delivery's claim, which was sent
    // behind it. Take those out, so that they do not affect this delivery's outcome.
    let mut has_claim_failed = false;
    if chained.is_some() && result.done.len() > before_commit {
        result.done.truncate(before_commit + 1);
        has_claim_failed = result.error.take().is_some();
    }
    committed(&mut result, nonce, before_commit)?;

    // The commit has succeeded, so the worker can rely on the session's settings from now on.
    if let (Some(session), Sealing::Examined(known)) = (session, std::mem::take(&mut tx_state.sealing)) {
        session.remember(*known);
    }
    let Some((next, claim)) = chained else {
        return Ok(None);
    };
    // The next delivery's claim has returned the last row if it was newly inserted. In that case, keep its transaction
    // open and return its state. Otherwise the last row has another nonce, and the transaction is rolled back.
    if !has_claim_failed
        && let Some(row) = result.rows.last()
        && let Ok(Some(mut claimed)) = claim.read(row)
    {
        claimed.chained = Some(next);
        return Ok(Some(claimed));
    }
    send_rollback(conn).await;
    Ok(None)
}

/// Returns the statement that begins a transaction at this level, or at the session's default.
pub(crate) fn begin(isolation: Option<Isolation>) -> &'static str {
    match isolation {
        None => "BEGIN",
        Some(Isolation::ReadUncommitted) => "BEGIN ISOLATION LEVEL READ UNCOMMITTED",
        Some(Isolation::ReadCommitted) => "BEGIN ISOLATION LEVEL READ COMMITTED",
        Some(Isolation::RepeatableRead) => "BEGIN ISOLATION LEVEL REPEATABLE READ",
        Some(Isolation::Serializable) => "BEGIN ISOLATION LEVEL SERIALIZABLE",
    }
}

/// Writes the delivery's events, adds the seal to the packet, and returns the nonce that its first statement selects. Returns
/// `None` if the seal has already been sent, ahead of the events or of the stored value.
async fn add_seal(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    packet: &mut Packet<'_>,
) -> sqlx::Result<Option<i64>> {
    let events = tx_state.after_seal.take();
    let expected = tx_state.expected()?;
    let is_sealed = tx_state.is_sealed || events.is_some();
    if let Some(events) = events {
        let restore = erased(events.write(conn, expected, tx_state.is_sealed, packet)).await?;
        // A group's own seal follows, and has to come first in the packet.
        if let Some(restore) = restore.filter(|_| tx_state.group.is_none()) {
            packet.push(restore);
        }
    }
    let nonce = (!is_sealed || tx_state.group.is_some()).then(next_nonce);
    if let Some(nonce) = nonce {
        match &tx_state.sealing {
            // Closing a group's cursor serves as its seal, because that fails in any other transaction.
            _ if tx_state.group.is_some() => group::lift_guard(packet, tx_state, nonce),
            Sealing::General | Sealing::Examined(_) => packet.execute(&SEAL, &expected.constants(nonce)),
            Sealing::Known(known) => {
                packet.execute(&known.seal, &[format!("'{nonce}'"), format!("'{}'", expected.xid)]);
            }
        }
    }
    Ok(nonce)
}

/// Spares the message if the session's prepared statements are not the expected ones, as happens behind a pooler.
fn failed_seal(error: sqlx::Error) -> CommitFailure {
    if is_disagreement(&error) {
        CommitFailure::Unprepared(error)
    } else {
        CommitFailure::Seal(error)
    }
}

/// Commits a transaction that idem did not begin, and so knows nothing about. The SAVEPOINT in front of the COMMIT
/// fails if that transaction has ended or is aborted.
pub(crate) async fn commit_foreign(conn: &mut PgConnection) -> Result<(), CommitFailure> {
    let nonce = next_nonce();
    let settings = put_back_joined_settings();
    let text =
        format!("SELECT {nonce}::pg_catalog.int8, {settings}; SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit");
    query(conn, text).await.whole(nonce).map_err(CommitFailure::Seal)?;
    nesting::commit::<Postgres>(conn).await.map_err(CommitFailure::Commit)
}

/// Interprets the result of a packet that has `before` statements in front of its COMMIT. An error in those statements
/// is reported as a failed seal. A later error comes from the COMMIT itself.
/// `nonce` is `None` if the previous round trip has just proved that the connection is in step.
fn committed(result: &mut QueryResult, nonce: Option<i64>, before: usize) -> Result<(), CommitFailure> {
    let is_in_sync = nonce.is_none_or(|nonce| result.first(nonce).is_ok());
    match result.error.take() {
        Some(error) if result.done.len() < before => Err(failed_seal(error)),
        Some(error) if is_in_sync => Err(CommitFailure::Commit(error)),
        None if is_in_sync && result.done.len() == before + 1 => Ok(()),
        _ => Err(CommitFailure::Commit(desynced())),
    }
}

/// Sends the ROLLBACK of a transaction on which no outcome depends. It does not wait for the result, which the
/// connection's next use reads.
pub(crate) async fn send_rollback(conn: &mut PgConnection) {
    nesting::start_rollback::<Postgres>(conn);
    start(conn.flush());
    // If the ROLLBACK was not sent at once, wait for it: the session must not stay "idle in transaction" until its next
    // use.
    if conn.should_flush() {
        conn.flush().await.ok();
    }
}
