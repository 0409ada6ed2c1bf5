//! Sends statements to the tables of processes and pauses, which may be missing.

use crate::backend::Backend;
use crate::backend::query::{QueryResult, Row};
use crate::backend::script::Script;
use crate::backend::statement::Statement;
use crate::backend::tables::replicas::REPLICA_TABLES;
use crate::error::Error;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes::{self, ErrorClass};

/// The version of the row layout that this release writes and reads.
pub(crate) const VERSION: u32 = 1;

/// Sends the statements together, after any data that they refer to. Each commits before the next begins.
pub(crate) async fn run<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    statements: &[impl Into<Statement> + Clone + Sync],
) -> Result<QueryResult, Error> {
    let script = Script::each_committed(statements.iter().cloned());
    autonomous::send_or(guard, script, Error::at_replicas).await
}

/// Whether the tables exist. Asking first keeps errors out of the server's log.
pub(crate) async fn exist<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<bool, Error> {
    let finds: Vec<String> = REPLICA_TABLES.iter().map(|table| table.find(DB::SYNTAX)).collect();
    Ok(run(guard, &finds).await?.rows.len() == finds.len())
}

/// Decodes the rows of one query from a result that has several. Each query selects its own `tag` as the first column.
pub(super) fn read<T>(
    result: &QueryResult,
    tag: i64,
    read: impl Fn(&dyn Row) -> sqlx::Result<T>,
) -> Result<Vec<T>, Error> {
    let tagged = result.rows.iter().filter(|row| row.number(0).ok() == Some(tag));
    let read: sqlx::Result<_> = tagged.map(|row| read(&**row)).collect();
    read.map_err(Error::at_replicas)
}

/// Makes a name fit its column: replaces NULs, and cuts it to 255 bytes.
pub(crate) fn name(text: &str) -> String {
    let text = text.replace('\0', "\u{fffd}");
    text[..text.floor_char_boundary(255)].to_owned()
}

/// The error of a statement that got no answer in time.
pub(super) fn late() -> Error {
    Error::at_replicas(sqlx::Error::Io(std::io::ErrorKind::TimedOut.into()))
}

/// Whether the tables are missing, or this user may not use them.
pub(super) fn is_unusable(error: &sqlx::Error) -> bool {
    codes::is_denied(error)
        || matches!(
            codes::classify(error),
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction
        )
}
