//! Checks that a delivery's own transaction still holds its claim, and commits it, on MySQL and MariaDB.
//!
//! In a Galera cluster, another node's transaction may abort this one between two statements of a packet. The server
//! then answers OK to a COMMIT that commits nothing. So unless the server is known to be standalone, the claim is read
//! back after COMMIT. It exists if it was committed, or if another delivery of the message did the work since.
//!
//! If reading back a single row cannot prove the commit, COMMIT is sent in a packet of its own instead, because the
//! cluster does report an aborted transaction at the beginning of a packet.

use sqlx::{MySqlConnection, Row as _};

use crate::backend::transactions::CommitFailure;
use crate::databases::mysql::data;
use crate::databases::mysql::group::GroupXid;
use crate::databases::mysql::query::{QueryResult, desynced, next_nonce, query};
use crate::databases::mysql::tx_state::{Settings, TxState, select_settings};
use crate::util::codes::{self, ErrorClass};
use crate::util::erased::erased;

/// Checks that the transaction is still the one that inserted the claim, and commits it. Returns the session's settings
/// as the handler left them.
pub(super) async fn commit(conn: &mut MySqlConnection, tx_state: &TxState) -> Result<Settings, CommitFailure> {
    let nonce = next_nonce();

    // The claim saves what the checks need. Without that, nothing can be verified.
    let Some(captured) = &tx_state.captured else {
        return Err(CommitFailure::Seal(desynced()));
    };
    let events = tx_state
        .events
        .as_ref()
        .map(|statement| format!("{}; ", statement.text));
    // Count the first statements: the SELECT that identifies this result by a nonce, the INSERT of the events if there
    // are any, and the seal, which fails if the claim's transaction was lost.
    let seal_statements = 2 + usize::from(events.is_some());
    let events = events.unwrap_or_default();
    let seal = format!("{}; {events}{}", select_settings(nonce, ""), tx_state.seal());
    let autocommit = tx_state.autocommit();

    // On a server outside any cluster, a successful COMMIT can be trusted. So send it in the same round trip as the
    // checks, and do not verify it afterwards.
    if captured.is_standalone && tx_state.group.is_none() {
        // `back` appends a SET that restores the session's settings. So two statements follow the seal.
        let restore = tx_state.back("COMMIT AND NO CHAIN NO RELEASE; ");
        let result = send(conn, tx_state, format!("{seal}{restore}, {autocommit}")).await?;
        return committed(result, nonce, seal_statements, 2).map(|(now, _)| now);
    }

    // A transaction that several deliveries share (`group`) is an XA transaction, which needs XA END first.
    let (end, commit) = match &tx_state.group {
        Some(GroupXid { xid, .. }) => (format!("; XA END {xid}"), format!("XA COMMIT {xid} ONE PHASE")),
        None => (String::new(), "COMMIT".to_owned()),
    };

    // Here the SET that restores the session's settings precedes the COMMIT. Three statements make up `commit`.
    let before_commit = seal_statements + 1 + usize::from(tx_state.group.is_some());
    let seal = tx_state.back(&seal) + &end;
    let commit = format!("{commit}; SET {autocommit}; SELECT CAST({nonce} AS UNSIGNED)");

    // In a cluster, a COMMIT that follows other statements in one round trip can report success for an aborted
    // transaction. If no single claim can be read back to verify the commit, send COMMIT as a separate command.
    let Some(proof) = &captured.proof else {
        let sealed = send(conn, tx_state, seal).await?.whole(nonce, before_commit);
        let now = sealed.and_then(|sealed| Settings::new(sealed.first(nonce)?));
        let now = now.map_err(CommitFailure::Seal)?;
        let committed = query(conn, commit).await.whole(nonce, 3);
        return committed.map(|_| now).map_err(CommitFailure::Commit);
    };

    // Otherwise send everything in one round trip, and verify the commit by reading the claim back after it.
    let schema = captured.session.schema();
    let text = format!("{seal}; {commit}, EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {proof})");
    let (now, result) = committed(send(conn, tx_state, text).await?, nonce, before_commit, 3)?;

    // The second row has the nonce, and whether the claim exists. If it does not, the cluster aborted the transaction.
    match result.rows.get(1).filter(|row| row.try_get(0).ok() == Some(nonce)) {
        Some(row) if row.try_get::<i64, _>(1).ok() == Some(1) => Ok(now),
        Some(_) => Err(CommitFailure::Lost),
        None => Err(CommitFailure::Unknown(desynced())),
    }
}

/// Sends `text`, the statements that insert the events and check the transaction before COMMIT. The events' data is
/// sent ahead, into user variables. Fails if the server refused the INSERT of the events. Any other error is left in
/// the result.
async fn send(conn: &mut MySqlConnection, tx_state: &TxState, text: String) -> Result<QueryResult, CommitFailure> {
    let statements = tx_state.events.clone().unwrap_or_default().wrap(|_| text);
    let mut result = data::query(conn, statements).await;
    let is_at_events = tx_state.events.is_some() && result.done.len() == 1;
    let is_refusal = |error: &mut sqlx::Error| is_at_events && error.as_database_error().is_some();
    let Some(error) = result.error.take_if(is_refusal) else {
        return Ok(result);
    };
    // The INSERT of the events also fails if the handler lost the transaction, because the session is read-only outside
    // it. Check for that, and report the lost transaction instead of the INSERT's error.
    if !matches!(codes::classify(&error), ErrorClass::Conflict | ErrorClass::Disconnected) {
        erased(tx_state.prove(conn)).await.map_err(CommitFailure::Seal)?;
    }
    Err(CommitFailure::Events(error))
}

/// Interprets the result of a packet that has `before` statements in front of its COMMIT, and `after` statements from
/// COMMIT on. Returns the session's settings along with the result.
fn committed(
    mut result: QueryResult,
    nonce: u64,
    before: usize,
    after: usize,
) -> Result<(Settings, QueryResult), CommitFailure> {
    if let Some(error) = result.error.take() {
        return Err(match result.done.len() {
            done if done < before => CommitFailure::Seal(error),
            done if done == before => CommitFailure::Commit(error),
            _ => CommitFailure::Unknown(error),
        });
    }
    let result = result.whole(nonce, before + after).map_err(CommitFailure::Unknown)?;
    let now = result.first(nonce).and_then(Settings::new);
    Ok((now.map_err(CommitFailure::Unknown)?, result))
}
