//! Conditions on a row of `idem_dead_letters` that look into its headers, or into the ledger.

use crate::database::which::Kind;

/// The header in which a letter without a key keeps its message's id. [`Filter::key`](crate::failures::Filter::key)
/// finds the letter by it.
pub const ID_HEADER: &str = "idem-id";

/// Separates a letter's headers from its [progress](crate::protocol::letter::progress).
pub(crate) const PROGRESS: &str = "!idem";

/// Ends a letter's progress if its closure went on to other handlers.
pub(crate) const WENT_ON: &str = "!went on!";

/// Adds that mark to the letters of this consumer that have this key or business key.
pub(crate) fn mark_went_on(sql: Kind, consumer: &str, key: &str) -> String {
    let mark = sql.bytes(WENT_ON.as_bytes());
    let headers = match sql {
        Kind::Postgres => format!("headers || {mark}"),
        Kind::MySql => format!("concat(headers, {mark})"),
        Kind::Sqlite => format!("CAST(headers || {mark} AS blob)"),
    };
    let column = if key.starts_with('|') {
        "business_key"
    } else {
        "message_id"
    };
    format!(
        "UPDATE idem_dead_letters SET headers = {headers} WHERE consumer = {} AND {column} = {} AND NOT ({})",
        sql.text(consumer),
        sql.text(key),
        in_headers(sql, &format!("'{WENT_ON}'")),
    )
}

/// The letter has no key, and its message's id is the value of this expression.
pub(crate) fn has_id(sql: Kind, id: &str) -> String {
    let name = format!("'{}:{ID_HEADER}'", ID_HEADER.len());
    let header = match sql {
        Kind::Postgres => format!("{name} || octet_length({id}) || ':' || {id}"),
        Kind::MySql => format!("concat({name}, length({id}), ':', {id})"),
        Kind::Sqlite => format!("{name} || length(CAST({id} AS blob)) || ':' || {id}"),
    };
    format!("idem_dead_letters.message_id IS NULL AND {}", in_headers(sql, &header))
}

/// A replay has completed the letter's own handler, so the letter only stands for other handlers now.
pub(crate) fn is_passed(sql: Kind) -> String {
    in_headers(sql, &format!("'{PROGRESS}0:'"))
}

/// The primary key of the ledger's rows for the letter's own handler, without the effect's name.
pub(crate) const ACTION: &str =
    "idem_dead_letters.consumer, coalesce(idem_dead_letters.business_key, idem_dead_letters.message_id)";

/// The letter stands for handlers of any consumer.
pub(crate) fn is_for_others(sql: Kind) -> String {
    format!("(idem_dead_letters.message_id IS NULL OR {})", is_passed(sql))
}

/// The ledger's row `e` belongs to such a handler. Its key is not known, and is assumed to be the letter's key or its
/// message's id. No index helps here, so ask this of few rows.
pub(crate) fn is_of_others(sql: Kind) -> String {
    format!(
        "(e.message_id IN (idem_dead_letters.message_id, idem_dead_letters.business_key) AND {} OR {})",
        is_passed(sql),
        has_id(sql, "e.message_id"),
    )
}

fn in_headers(sql: Kind, text: &str) -> String {
    match sql {
        Kind::Postgres => format!("position(convert_to({text}, 'UTF8') IN headers) > 0"),
        Kind::MySql => format!("instr(headers, CAST({text} AS binary)) > 0"),
        Kind::Sqlite => format!("instr(headers, CAST({text} AS blob)) > 0"),
    }
}
