//! Finds out whether a failed body has committed its own claim, on MySQL and MariaDB.
//!
//! START TRANSACTION in a stored procedure commits the open transaction, and so does DDL. The write guard then refuses
//! the next write. But that refusal also follows a rollback, or may come from another server. So the claim counts as
//! committed only if its transaction has ended, and it exists all the same.
//!
//! If the transaction was rolled back instead, and another delivery has processed the message since, its claim looks the
//! same. That costs a needless dead letter, whereas the opposite mistake would lose the message.

use sqlx::{Connection as _, MySql, MySqlConnection, Pool, Row as _};

use crate::backend::transactions::Suspicion;
use crate::databases::mysql::query::{QueryResult, READ_ONLY_TRANSACTION, next_nonce, query};
use crate::databases::mysql::tx_state::{CapturedState, Settings, TxState, select_settings};
use crate::message::tombstone::PINNED;
use crate::util::codes::{self, ErrorClass};

/// How many statements precede the seal in the packet of [`exists`].
const BEFORE_SEAL: usize = 2;

/// Whether the claim is committed. Any doubt counts as no, which leaves the body's own error in place.
///
/// If the claim's transaction is still open, the same round trip rolls the delivery back to sqlx's depth `outer`. So an
/// ordinary error of an unknown type takes no longer than any other.
pub(super) async fn exists(
    conn: &mut MySqlConnection,
    tx_state: &mut TxState,
    outer: usize,
    suspicion: Suspicion<'_, MySql>,
) -> bool {
    let Some(captured) = &tx_state.captured else {
        return false;
    };

    // The seal fails if the claim's transaction has ended. SHOW ERRORS has to come first, because MySQL forgets the errors
    // at the next statement of any other kind.
    let nonce = next_nonce();
    let rollback = tx_state.back(&tx_state.rollback_to(outer));
    let text = format!(
        "SHOW ERRORS; {}; {}{rollback}",
        select_settings(nonce, ""),
        tx_state.seal()
    );
    let mut result = query(conn, text.clone()).await;
    // sqlx first reports the failed rollback of each nested transaction that the body has dropped, and sends nothing.
    while result.done.is_empty() && class(&result) == Some(ErrorClass::NoTransaction) {
        result = query(conn, text.clone()).await;
    }

    let Some(settings) = result.rows.pop_if(|row| row.try_get(0).ok() == Some(nonce)) else {
        return match (suspicion, class(&result)) {
            // `idem::savepoint` closes its connection if the transaction has ended under it.
            (Suspicion::RefusedWrite(Some(pool)), Some(ErrorClass::Disconnected)) => {
                finds_on_new_connection(pool, captured).await
            }
            _ => false,
        };
    };

    // Every statement has run, so the transaction was still open, and is now rolled back.
    if result.error.is_none() && result.done.len() == 1 + text.matches(';').count() {
        if let Ok(now) = Settings::new(&settings) {
            tx_state.is_undone = tx_state.restore(conn, &now).await.is_ok();
        }
        return false;
    }

    let has_ended = result.done.len() == BEFORE_SEAL && class(&result) == Some(ErrorClass::NoTransaction);
    let was_refused = matches!(suspicion, Suspicion::RefusedWrite(_)) || shows_refused_write(&result);
    has_ended && was_refused && finds(conn, captured).await
}

fn class(result: &QueryResult) -> Option<ErrorClass> {
    result.error.as_ref().map(codes::classify)
}

fn shows_refused_write(errors: &QueryResult) -> bool {
    let mut rows = errors.rows.iter();
    rows.any(|row| row.try_get("Code").ok() == Some(READ_ONLY_TRANSACTION))
}

/// Whether the table has one of the delivery's new claims. A dead letter's claim does not count, since a replay that is
/// rolled back leaves that in place.
async fn finds(conn: &mut MySqlConnection, captured: &CapturedState) -> bool {
    let Some(claim) = captured.fresh_claim.as_ref().or(captured.proof.as_ref()) else {
        return false;
    };
    let schema = captured.session.schema();
    let nonce = next_nonce();
    // After the body's LOCK TABLES, the session could read no other table.
    let text = format!(
        "UNLOCK TABLES; SELECT CAST({nonce} AS UNSIGNED), \
         EXISTS (SELECT 1 FROM {schema}processed_messages WHERE {claim} AND NOT (version <=> {PINNED}))"
    );
    let result = query(conn, text).await;
    result.first(nonce).is_ok_and(|row| row.try_get(1).ok() == Some(1_i64))
}

/// Connects outside the pool, whose other connections may all be in use.
async fn finds_on_new_connection(pool: &Pool<MySql>, captured: &CapturedState) -> bool {
    let Ok(mut conn) = MySqlConnection::connect_with(&pool.connect_options()).await else {
        return false;
    };
    let is_found = finds(&mut conn, captured).await;
    conn.close().await.ok();
    is_found
}
