//! The pieces of SQL that the operator's API and the parts of the relay share.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::query::{QueryResult, Row};
use crate::error::Error;
use crate::features::outbox::publisher::UNAVAILABLE;

/// How many events one statement changes. From a thousand on, MariaDB joins the list with a scan of the table, and waits
/// for the rows of open transactions: <https://mariadb.com/kb/en/conversion-of-big-in-predicates-into-subqueries/>
pub(super) const PAGE: usize = 500;

/// Joins each event `o` with its row `b` in `idem_outbox_blocks`, if it has one. Such a row, a *block*, records that
/// the event is not to be sent now, because it backs off, is dead-lettered, or is delayed.
pub(super) const WITH_BLOCKS: &str = "outbox o LEFT JOIN idem_outbox_blocks b ON b.position = o.position";

/// Returns the SQL condition that the row `b` of `idem_outbox_blocks` postpones its event because the broker was
/// unavailable.
pub(super) fn awaits_broker() -> String {
    format!("b.due_at IS NOT NULL AND b.error LIKE '{UNAVAILABLE}%'")
}

/// Prefixes the statements with the database's setting that prefers indexes. A table scan would also read deleted rows.
pub(super) fn by_index<DB: Backend>(statements: &str) -> String {
    [DB::OUTBOX.by_index, statements].concat()
}

pub(super) fn read_rows<T>(result: &QueryResult, read: fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
    let rows = result.rows.iter().map(|row| read(&**row).map_err(Error::at_outbox));
    rows.collect()
}

/// Converts a duration to milliseconds for SQL, capped so that adding it to a time cannot overflow.
pub(super) fn millis(duration: Duration) -> u128 {
    duration.as_millis().min(1 << 50)
}
