//! Seals and commits a delivery's own transaction on MySQL and MariaDB.
//!
//! In a cluster (Galera), another node's transaction may take this one away between two statements of a packet. The
//! server then answers OK to a COMMIT of nothing. So unless the server is known to be in no cluster, the claim is read
//! back: it is there if it was committed, or if another delivery of the message has done the work since. If a single row
//! cannot tell, COMMIT is sent as a separate command, because the cluster reports the loss at the beginning of a command.

use sqlx::{MySqlConnection, Row as _};

use crate::backend::transactions::Unfinished;
use crate::codes::{self, ErrorClass};
use crate::mysql::data;
use crate::mysql::group::GroupXid;
use crate::mysql::query::{QueryResult, desynced, next_nonce, query};
use crate::mysql::tx_state::{SETTINGS, Settings, TxState};

/// Returns the session's settings as the body has left them.
pub(super) async fn commit(conn: &mut MySqlConnection, tx_state: &TxState) -> Result<Settings, Unfinished> {
    let nonce = next_nonce();
    let Some(set) = &tx_state.set else {
        return Err(Unfinished::Seal(desynced()));
    };
    let events = tx_state.events.as_ref().map(|statement| format!("{statement}; "));
    // The SELECT of the nonce, the events, and the seal.
    let sealing = 2 + usize::from(events.is_some());
    let events = events.unwrap_or_default();
    let seal = format!(
        "SELECT CAST({nonce} AS UNSIGNED), {SETTINGS}; {events}{}",
        tx_state.seal()
    );
    let autocommit = tx_state.autocommit();
    if set.is_standalone && tx_state.group.is_none() {
        let restore = tx_state.back("COMMIT AND NO CHAIN NO RELEASE; ");
        let result = send(conn, tx_state, format!("{seal}{restore}, {autocommit}")).await?;
        return committed(result, nonce, sealing, 2).map(|(now, _)| now);
    }
    let (end, commit) = match &tx_state.group {
        Some(GroupXid { xid, .. }) => (format!("; XA END {xid}"), format!("XA COMMIT {xid} ONE PHASE")),
        None => (String::new(), "COMMIT".to_owned()),
    };
    let before = sealing + 1 + usize::from(tx_state.group.is_some());
    let seal = tx_state.back(&seal) + &end;
    let commit = format!("{commit}; SET {autocommit}; SELECT CAST({nonce} AS UNSIGNED)");
    let Some(proof) = &set.proof else {
        let sealed = send(conn, tx_state, seal).await?.whole(nonce, before);
        let now = sealed.and_then(|sealed| Settings::new(sealed.first(nonce)?));
        let now = now.map_err(Unfinished::Seal)?;
        let committed = query(conn, commit).await.whole(nonce, 3);
        return committed.map(|_| now).map_err(Unfinished::Commit);
    };
    let schema = set.session.schema();
    let text = format!("{seal}; {commit}, EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {proof})");
    let (now, result) = committed(send(conn, tx_state, text).await?, nonce, before, 3)?;
    match result.rows.get(1).filter(|row| row.try_get(0).ok() == Some(nonce)) {
        Some(row) if row.try_get::<i64, _>(1).ok() == Some(1) => Ok(now),
        Some(_) => Err(Unfinished::Lost),
        None => Err(Unfinished::Unknown(desynced())),
    }
}

/// Sends the packet with the seal, after the data of its events, and fails if its events were refused.
async fn send(conn: &mut MySqlConnection, tx_state: &TxState, text: String) -> Result<QueryResult, Unfinished> {
    let mut result = data::query(conn, text).await;
    let is_at_events = tx_state.events.is_some() && result.done.len() == 1;
    let is_refusal = |error: &mut sqlx::Error| is_at_events && error.as_database_error().is_some();
    let Some(error) = result.error.take_if(is_refusal) else {
        return Ok(result);
    };
    // The write guard refuses the events if the body has lost the transaction, and that is the error to report.
    if !matches!(codes::of(&error), ErrorClass::Conflict | ErrorClass::Disconnected) {
        Box::pin(tx_state.prove(conn)).await.map_err(Unfinished::Seal)?;
    }
    Err(Unfinished::Events(error))
}

/// Interprets a packet with this many statements before its COMMIT, and this many from there on.
fn committed(
    mut result: QueryResult,
    nonce: u64,
    before: usize,
    after: usize,
) -> Result<(Settings, QueryResult), Unfinished> {
    if let Some(error) = result.error.take() {
        return Err(match result.done.len() {
            done if done < before => Unfinished::Seal(error),
            done if done == before => Unfinished::Commit(error),
            _ => Unfinished::Unknown(error),
        });
    }
    let result = result.whole(nonce, before + after).map_err(Unfinished::Unknown)?;
    let now = result.first(nonce).and_then(Settings::new);
    Ok((now.map_err(Unfinished::Unknown)?, result))
}
