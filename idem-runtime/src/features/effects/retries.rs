//! Tells which effects need no attention, because their message is going to be delivered again.

use crate::backend::Backend;
use crate::backend::ledger::LedgerSql;
use crate::backend::tables::{INBOX_TABLE, LETTERS};
use crate::util::codes;

/// How long after a call its message may take to be stored in the inbox, in milliseconds.
const UNTIL_STORED: i64 = 60_000;

/// Returns the condition that the message of the effect `e` is being replayed, or waits in the inbox.
pub(crate) async fn is_retried<DB: Backend>(conn: &mut DB::Connection, ledger: LedgerSql) -> sqlx::Result<String> {
    let is_in_inbox = is_in_inbox::<DB>(conn, ledger).await?;
    if DB::query(conn, LETTERS.find(DB::SYNTAX)).await?.rows.is_empty() {
        return Ok(is_in_inbox);
    }
    let is_replayed = "EXISTS (SELECT 1 FROM idem_dead_letters AS l \
        WHERE l.consumer = e.consumer AND l.state = 'replay' AND coalesce(l.business_key, l.message_id) = e.message_id)";
    match DB::query(conn, LETTERS.probe()).await {
        Err(error) if codes::is_denied(&error) => Ok(is_in_inbox),
        probed => probed.map(|_| format!("({is_in_inbox} OR {is_replayed})")),
    }
}

/// Returns the condition that the inbox has the message of the effect `e`, and that its handler has not given it up. Without
/// an inbox, or the right to read it, that is never so.
async fn is_in_inbox<DB: Backend>(conn: &mut DB::Connection, ledger: LedgerSql) -> sqlx::Result<String> {
    const NEVER: &str = "1 = 0";
    const COPIES: &str = "SELECT handler, min(waits_from) FROM idem_inbox WHERE handler > '' GROUP BY handler";
    if DB::query(conn, INBOX_TABLE.find(DB::SYNTAX)).await?.rows.is_empty() {
        return Ok(NEVER.to_owned());
    }
    let copies = match DB::query(conn, COPIES.to_owned()).await {
        Err(error) if codes::is_denied(&error) => return Ok(NEVER.to_owned()),
        copies => copies?.rows,
    };

    let by_id = "EXISTS (SELECT 1 FROM idem_inbox AS i \
        WHERE i.message_id = e.message_id AND (i.handler = '' OR i.handler = e.consumer))";
    let mut signs = vec![by_id.to_owned()];
    // A handler's key need not be its message's id. So any message counts that has waited for the handler since the call.
    // That can only delay an alarm until those messages are done.
    for row in copies {
        let consumer = DB::SYNTAX.literal(&row.text(0)?);
        let earliest = row.number(1)?.saturating_sub(UNTIL_STORED);
        signs.push(format!("e.consumer = {consumer} AND e.ends_at >= {earliest}"));
    }
    Ok(format!("(NOT {} AND ({}))", ledger.has_claim(), signs.join(" OR ")))
}
