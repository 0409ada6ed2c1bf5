//! Takes a rerun back for the copies that an operator drops, so that their messages are duplicates again.

use crate::backend::Backend;
use crate::backend::operations::Table;
use crate::backend::syntax::or_null;
use crate::features::finished::note::{RemovedClaim, RerunNote};
use crate::message::tombstone::time_of;
use crate::protocol::letter::progress::decode_headers;

/// Restores the claims of the reruns among the inbox's rows that meet the condition. Call it in the transaction that deletes those.
pub(crate) async fn restore_claims<DB: Backend>(conn: &mut DB::Connection, condition: &str) -> sqlx::Result<()> {
    let sql = DB::SYNTAX;
    let has_note = sql.headers.contains("headers", &format!("'{}'", RerunNote::HEADER));
    let select = format!("SELECT handler, headers FROM idem_inbox WHERE {condition} AND {has_note}");
    let mut statements = Vec::new();
    for row in DB::query(conn, select).await?.rows {
        let handler = row.text(0)?;
        let (headers, _) = decode_headers(&row.optional_bytes(1)?.unwrap_or_default());
        // Only a copy's headers can be trusted. Those of a message are still as its sender has written them.
        let Some(note) = RerunNote::read(&headers, &handler).filter(|_| !handler.is_empty()) else {
            continue;
        };
        statements.extend(note.claims.iter().map(|claim| insert::<DB>(&handler, claim)));
        statements.push(format!(
            "UPDATE idem_finished SET rerun_at = {} WHERE digest = {} AND coalesce(handler, '') = {} AND rerun_at = {}",
            or_null(note.earlier_rerun_at),
            sql.literal(&note.digest),
            sql.literal(&handler),
            note.queued_at
        ));
    }
    if !statements.is_empty() {
        DB::query(conn, statements.join("; ")).await?;
    }
    Ok(())
}

/// Returns the statement that inserts a claim, unless another delivery has made it since.
fn insert<DB: Backend>(handler: &str, claim: &RemovedClaim) -> String {
    let sql = DB::SYNTAX;
    let key = format!("{}, {}", sql.literal(handler), sql.literal(&claim.key));
    let (table, columns, key) = match claim.day {
        Some(day) => (
            Table::ByDay.name(),
            "consumer, message_id, day",
            format!("{key}, date '1970-01-01' + {day}"),
        ),
        None => (Table::Plain.name(), "consumer, message_id", key),
    };
    format!(
        "INSERT INTO {table} ({columns}, processed_at) VALUES ({key}, {}) {} processed_at = {table}.processed_at",
        (DB::OPERATOR_SQL.time)(time_of(claim.processed_at)),
        (sql.or_update)(columns)
    )
}
