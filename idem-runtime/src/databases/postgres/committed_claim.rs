//! Finds out whether a failed delivery's own claim is committed, on PostgreSQL.
//!
//! The claim is committed if its transaction is, and before idem's own COMMIT, only the body can have done that.

use sqlx::PgConnection;

use crate::databases::postgres::query::{query, quote};
use crate::databases::postgres::tx_state::TxState;

/// Returns an SQL expression for whether the claim's transaction is committed.
pub(super) fn has_committed(tx_state: &TxState) -> String {
    match tx_state.xid() {
        Some(xid) => format!("coalesce(pg_catalog.txid_status({xid}) OPERATOR(pg_catalog.=) 'committed', false)"),
        None => "false".to_owned(),
    }
}

/// Returns the beginning of a query for the claim on a new connection. It asks for the row too, because after a failover,
/// another transaction may have the same id.
pub(super) fn lookup(tx_state: &TxState) -> Option<String> {
    // A group has its own guard against a body's COMMIT.
    let settings = tx_state.settings().filter(|_| tx_state.group.is_none())?;
    let table = if tx_state.has_day {
        "processed_messages_by_day"
    } else {
        "processed_messages"
    };
    let has_committed = has_committed(tx_state);
    Some(format!(
        "{}; SELECT FROM {table} WHERE {has_committed}",
        settings.set_locally()
    ))
}

/// Completes and runs a [`lookup`]. The key may be a business key without its mark.
pub(super) async fn exists(conn: &mut PgConnection, lookup: &str, consumer: &str, key: &str) -> sqlx::Result<bool> {
    let text = format!(
        "{lookup} AND consumer = {} AND message_id IN ({}, {})",
        quote(consumer),
        quote(key),
        quote(&format!("|{key}"))
    );
    // The first row is that of the settings.
    Ok(query(conn, text).await.complete()?.rows.len() > 1)
}
