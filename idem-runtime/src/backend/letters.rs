//! Pieces of SQL on a row of `idem_dead_letters` that several layers share.

use std::time::Duration;

use crate::backend::syntax::Syntax;

/// The header in which a dead letter without a key keeps its message's id.
/// [`Filter::key`](crate::failures::Filter::key) finds the dead letter by it.
pub const ID_HEADER: &str = "idem-id";

/// In the column `headers` of a dead letter, separates the message's headers from the
/// [progress](crate::protocol::letter::progress) of its replay.
pub(crate) const PROGRESS: &str = "!idem";

/// The suffix of a dead letter's column `headers` which says that the delivery went on to call other handlers after it
/// stored the dead letter.
pub(crate) const WENT_ON: &str = "!went on!";

/// The SQL assignments that mark a dead letter for replay.
pub(crate) const MARK: &str = "state = 'replay', revision = revision + 1, crashes = 0";

/// Converts a difference between two stored times to a duration. A negative difference, after the database's clock
/// stepped back, becomes zero.
pub(crate) fn span(milliseconds: i64) -> Duration {
    Duration::from_millis(milliseconds.max(0).unsigned_abs())
}

/// Returns the statement that appends [`WENT_ON`] to this consumer's dead letters with this key or business key.
pub(crate) fn mark_went_on(sql: &Syntax, consumer: &str, key: &str) -> String {
    let headers = (sql.headers.append)(&format!("'{WENT_ON}'"));
    let column = if key.starts_with('|') {
        "business_key"
    } else {
        "message_id"
    };
    format!(
        "UPDATE idem_dead_letters SET headers = {headers} WHERE consumer = {} AND {column} = {} AND NOT ({})",
        sql.literal(consumer),
        sql.literal(key),
        sql.headers.contains("headers", &format!("'{WENT_ON}'")),
    )
}

/// The condition that a dead letter, a row of the inbox or a finished message has this header, with the value of the SQL
/// expression `value`.
pub(crate) fn has_header(sql: &Syntax, name: &str, value: &str) -> String {
    let header = (sql.headers.header)(&format!("'{}:{name}'", name.len()), value);
    sql.headers.contains("headers", &header)
}

/// The condition that the dead letter has no key, and that its message's id is the value of the SQL expression `id`.
pub(crate) fn has_id(sql: &Syntax, id: &str) -> String {
    format!(
        "idem_dead_letters.message_id IS NULL AND {}",
        has_header(sql, ID_HEADER, id)
    )
}

/// The condition that a replay has got past the handler that stored the dead letter, so that only other handlers
/// remain.
pub(crate) fn is_passed(sql: &Syntax) -> String {
    sql.headers.contains("headers", &format!("'{PROGRESS}0:'"))
}

/// The columns of a dead letter that match `(consumer, message_id)` in `idem_effects`, for the effects of the handler
/// that stored the dead letter.
pub(crate) const ACTION: &str =
    "idem_dead_letters.consumer, coalesce(idem_dead_letters.business_key, idem_dead_letters.message_id)";

/// The condition that replaying the dead letter may run handlers of other consumers: it has no key, or the handler that
/// stored it has already succeeded.
pub(crate) fn is_for_others(sql: &Syntax) -> String {
    format!("(idem_dead_letters.message_id IS NULL OR {})", is_passed(sql))
}

/// The condition that the row `e` of `idem_effects` belongs to another handler that a replay of the dead letter may
/// run. That handler's key is assumed to be the dead letter's key or its message's id. No index helps here, so apply
/// the condition to few rows.
pub(crate) fn is_of_others(sql: &Syntax) -> String {
    format!(
        "(e.message_id IN (idem_dead_letters.message_id, idem_dead_letters.business_key) AND {} OR {})",
        is_passed(sql),
        has_id(sql, "e.message_id"),
    )
}
