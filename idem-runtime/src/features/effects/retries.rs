//! Tells which effects need no attention, because the inbox is going to deliver their message again.

use crate::backend::Backend;
use crate::backend::ledger::LedgerSql;
use crate::backend::tables::INBOX_TABLE;
use crate::util::codes;

/// How long after a call its message may take to be stored in the inbox, in milliseconds.
const UNTIL_STORED: i64 = 60_000;

/// Returns the condition that the inbox has the message of the effect `e`, and that its handler has not given it up. Without
/// an inbox, or the right to read it, that is never so.
pub(crate) async fn is_retried<DB: Backend>(conn: &mut DB::Connection, ledger: LedgerSql) -> sqlx::Result<String> {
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
        let consumer = DB::SYNTAX.text(&row.text(0)?);
        let earliest = row.number(1)?.saturating_sub(UNTIL_STORED);
        signs.push(format!("e.consumer = {consumer} AND e.ends_at >= {earliest}"));
    }
    Ok(format!("(NOT {} AND ({}))", ledger.has_claim(), signs.join(" OR ")))
}
