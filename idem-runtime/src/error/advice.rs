//! Advice on a handler's error for which the handler, and not the message, is probably at fault.
//!
//! Advice only changes what logs and dead letters say. It never decides whether an error is transient.

use std::error::Error as StdError;

use crate::error::chain::{downcast, links};
use crate::error::pool;
use crate::error::transient::has_no_known_cause;

pub(crate) const NO_CAUSE: &str = "idem sees no cause behind this error; if a database error has caused it, keep the \
    `sqlx::Error` as its source (with thiserror: `#[from]`), so that idem recognises conflicts and outages";

const LEVEL: &str = "the handler already runs in a transaction, whose first statement is the claim; to choose its level, \
    add `isolation = \"serializable\"` or another level to `#[idempotent(..)]`";

const POOL: &str = "if this is the handler's own pool, the handler waited for a second connection while it held one, and \
    so may every call that runs beside it; read and write through the handler's transaction, or keep the number of calls \
    at a time below the size of the pool";

pub(crate) const UNORDERED: &str = "but if the `fingerprint` has a `HashSet` or another set without a fixed order, true \
    redeliveries fail like this too: use a `BTreeSet`, or sort it";

pub(crate) const LASTING_WRITE: &str = "the message was not retried, because the rollback could not undo a write to a MEMORY, \
    MyISAM or Aria table, which may be a temporary one; give that table the engine InnoDB, or return `Marked::transient` if the \
    write is safe to repeat";

/// The advice that a dead letter can have.
pub(crate) const ALL: [&str; 4] = [NO_CAUSE, LEVEL, UNORDERED, LASTING_WRITE];

/// How sqlx's errors of the database and of the connection begin, in `Display` and in `Debug`.
const SQLX_TEXTS: [&str; 7] = [
    "error returned from database",
    "error communicating with database",
    "pool timed out while waiting",
    "PgDatabaseError",
    "MySqlDatabaseError",
    "SqliteError",
    "PoolTimedOut",
];

/// Returns the advice for the log.
pub(crate) fn for_log(error: &(dyn StdError + 'static)) -> Option<&'static str> {
    if matches!(pool::source(error), Some(sqlx::Error::PoolTimedOut)) {
        return Some(POOL);
    }
    for_letter(error, &links(error).map(ToString::to_string).collect::<String>())
}

/// Returns the advice for an error with this `text`, if there is evidence that it applies. A handler's own verdict,
/// such as "no such account", has no cause either, and needs none.
pub(crate) fn for_letter(error: &(dyn StdError + 'static), text: &str) -> Option<&'static str> {
    if sets_level(error) {
        Some(LEVEL)
    } else if has_no_known_cause(error) && SQLX_TEXTS.iter().any(|words| text.contains(words)) {
        Some(NO_CAUSE)
    } else {
        None
    }
}

/// Whether the database has refused a SET TRANSACTION. Its SQLSTATE, `active_sql_transaction`, is the same for other
/// statements that cannot run in a transaction, so the text has to tell them apart.
fn sets_level(error: &(dyn StdError + 'static)) -> bool {
    let found = links(error).find_map(downcast::<sqlx::Error>);
    found.and_then(sqlx::Error::as_database_error).is_some_and(|error| {
        let message = error.message();
        error.code().as_deref() == Some("25001")
            && (message.contains("ISOLATION LEVEL") || message.contains("Transaction characteristics"))
    })
}
