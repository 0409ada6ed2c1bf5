//! Checks and commits a transaction on PostgreSQL in one round trip, which may also begin the next transaction.

use sqlx::{Connection as _, PgConnection, Postgres, SqlSafeStr as _};

use crate::backend::options::Isolation;
use crate::backend::transactions::{CommitFailure, NextClaim, PipelinedBegin, next_nonce};
use crate::postgres::bare_claim::BareClaim;
use crate::postgres::packet::Packet;
use crate::postgres::query::{QueryResult, desynced, is_disagreement, query};
use crate::postgres::seal::{Expected, SEAL};
use crate::postgres::tx_state::{Sealing, TxState};
use crate::postgres::wait::Keepalives;
use crate::postgres::{group, shortcut};
use crate::sqlx_internals::detached::start;
use crate::sqlx_internals::nesting;

/// Sends the seal (the check that the transaction still holds the claim), the delivery's events and COMMIT. PostgreSQL
/// answers the COMMIT of an aborted transaction with ROLLBACK, which sqlx takes for success, so the seal has to fail
/// first: <https://www.postgresql.org/docs/current/sql-commit.html>
///
/// On a worker's connection whose session settings are already known, the packet ends with a BEGIN and the claim that
/// `next_claim` returns, if any. If that claim is newly inserted, the result is the state of its transaction.
pub(crate) async fn seal_and_commit(
    conn: &mut PgConnection,
    tx_state: &mut TxState,
    next_claim: &mut (dyn FnMut() -> Option<NextClaim> + Send),
) -> Result<Option<TxState>, CommitFailure> {
    // `Examined` means that the worker will remember this session's settings after the commit, and use a cheaper claim
    // from then on. After that claim, a duplicate reads its row outside a transaction, which a pooler can break. A
    // disabled statement cache suggests a pooler, so fall back to `General`, which remembers nothing.
    if matches!(tx_state.sealing, Sealing::Examined(_)) && conn.cached_statements_size() == 0 {
        tx_state.sealing = Sealing::General;
    }

    // Build the packet, which is sent in one round trip. The seal selects a nonce, a unique number that proves that the
    // connection is in step. The data of events needs a round trip before the packet, and the seal then goes with that.
    let session = tx_state.pipelined.as_ref().map(|pipelined| &pipelined.session);
    let mut packet = Packet::new(session);
    let events = tx_state.after_seal.take();
    let expected = tx_state.expected().map_err(CommitFailure::Seal)?;
    let mut nonce = None;
    if events.is_none() || tx_state.group.is_some() {
        add_seal(&mut packet, tx_state, expected, *nonce.insert(next_nonce()));
    }
    if let Some(events) = events {
        match Box::pin(events.seal_and_add(conn, expected, &mut packet)).await {
            Ok(()) => {}
            // The session's prepared statements are not the expected ones, as happens behind a pooler.
            Err(error) if is_disagreement(&error) => return Err(CommitFailure::Unprepared(error)),
            Err(error) => return Err(CommitFailure::Seal(error)),
        }
    }
    // Shorten the TCP keepalives for the whole session, so that the worker's later claims need not set them.
    if matches!(tx_state.sealing, Sealing::Examined(_)) {
        for statement in Keepalives::SHORT.set() {
            packet.push(statement);
        }
    }
    let before_commit = packet.len();
    // sqlx does not see this COMMIT, so the caller sends a ROLLBACK through sqlx afterwards, to reset sqlx's
    // transaction depth. AND CHAIN opens an empty transaction for that ROLLBACK to end. A connection that sends BEGIN
    // with its claims (`session` is set) keeps its depth between deliveries, and needs neither.
    packet.push(if session.is_some() {
        "COMMIT"
    } else {
        "COMMIT AND CHAIN"
    });

    // Append the BEGIN and the claim of a delivery that is waiting for a connection, which saves it a round trip.
    let mut chained = None;
    if let (Some(session), Sealing::Known(known)) = (session, &tx_state.sealing)
        && let Some(next) = next_claim()
    {
        let pipelined = PipelinedBegin {
            begin: begin(next.isolation).into_sql_str(),
            session: session.clone(),
        };
        let claim = BareClaim::add(&mut packet, pipelined, known.clone(), &next.consumer, &next.key);
        chained = Some((next, claim));
    }

    let mut result = packet.send(conn).await;

    // If unexpected prepared statements stopped the packet before its COMMIT, the message is not at fault. Make the
    // pool stop using its prepared seal for a while.
    let is_before_commit = result.done.len() < before_commit;
    if let Some(error) = result.error.take_if(|error| is_before_commit && is_disagreement(error)) {
        if let Sealing::Pooled { shortcut, .. } = &tx_state.sealing {
            shortcut.refuse();
        }
        return Err(CommitFailure::Unprepared(error));
    }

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

/// Adds the *seal* to the packet: the check before COMMIT, which fails unless the transaction still holds the claim. It
/// also makes the commit restore the session's settings. The claim has chosen the cheapest form that this connection allows.
///
/// The first statement of each form selects `nonce`, a unique number by which the caller recognises the result.
fn add_seal(packet: &mut Packet<'_>, tx_state: &TxState, expected: Expected<'_>, nonce: i64) {
    // A shared transaction has an open cursor that makes any COMMIT fail. Closing that cursor serves as the seal,
    // because it fails in any other transaction.
    if tx_state.group.is_some() {
        return group::lift_guard(packet, tx_state, nonce);
    }
    match &tx_state.sealing {
        // The default: pass the transaction's id and the settings to restore as arguments.
        Sealing::General | Sealing::Examined(_) => packet.execute(&SEAL, &expected.constants(nonce)),
        // The same check on a pool's connection, as a statement that stays prepared there.
        Sealing::Pooled { is_prepared, .. } => shortcut::seal(packet, *is_prepared, &expected.constants(nonce)),
        // A worker's connection whose settings are remembered. Its seal has them built in.
        Sealing::Known(known) => packet.execute(&known.seal, &[format!("'{nonce}'"), format!("'{}'", expected.xid)]),
    }
}

/// Commits a transaction that idem did not begin, and so knows nothing about. The SAVEPOINT in front of the COMMIT
/// fails if that transaction has ended or is aborted.
pub(crate) async fn commit_foreign(conn: &mut PgConnection) -> Result<(), CommitFailure> {
    let nonce = next_nonce();
    let text = format!(
        "SELECT {nonce}::pg_catalog.int8; SAVEPOINT idem_commit; RELEASE SAVEPOINT idem_commit; COMMIT AND CHAIN"
    );
    committed(&mut query(conn, text).await, Some(nonce), 3)?;
    // This ROLLBACK only lowers sqlx's depth. Its error is ignored, because the work is already committed.
    nesting::rollback::<Postgres>(conn).await.ok();
    Ok(())
}

/// Interprets the result of a packet that has `before` statements in front of its COMMIT. An error in those statements
/// is reported as a failed check (`Seal`), whatever its code. A later error comes from the COMMIT itself.
/// `nonce` is `None` if the previous round trip has just proved that the connection is in step.
fn committed(result: &mut QueryResult, nonce: Option<i64>, before: usize) -> Result<(), CommitFailure> {
    let is_in_sync = nonce.is_none_or(|nonce| result.first(nonce).is_ok());
    match result.error.take() {
        Some(error) if result.done.len() < before => Err(CommitFailure::Seal(error)),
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
