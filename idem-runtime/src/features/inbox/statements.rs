//! Sends the inbox's statements, and reads their results.
//!
//! Each change is sent together with its COMMIT, so a frozen process holds no lock.

use std::fmt::Display;

use sqlx::{Connection as _, Pool};

use crate::backend::Backend;
use crate::backend::query::{QueryResult, Row};
use crate::backend::script::Script;
use crate::backend::statement::Statement;
use crate::error::Error;
use crate::error::transient::is_conflict;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The most ids or lanes (hashes of keys) in one statement. SQLite allows at most 500 queries in a UNION, and MariaDB
/// scans the table for a long list.
pub(super) const MOST_IDS: usize = 400;

/// A row with more bytes than this is written in a statement of its own, which does not copy it many times. A connection that has
/// carried more gives its buffers back, since it would otherwise keep them for as long as it is open.
pub(super) const LARGE: usize = 256 << 10;

/// Runs the statements in one round trip. Each commits before the next begins, and has to be safe to repeat.
pub(super) async fn run<DB: Backend>(pool: &Pool<DB>, statements: &[String]) -> Result<QueryResult, Error> {
    send(pool, "", statements, 0).await
}

/// Like [`run`], but tells the planner to prefer indexes. The statements must have no join, and return no bytes.
pub(super) async fn run_by_index<DB: Backend>(
    pool: &Pool<DB>,
    statements: &[impl Into<Statement> + Clone + Sync],
) -> Result<QueryResult, Error> {
    send(pool, DB::INBOX.seek, statements, 0).await
}

/// Like [`run_by_index`], for any statements. `bytes` is the result's rough size, or 0 if that is unknown.
pub(super) async fn fetch_by_index<DB: Backend>(
    pool: &Pool<DB>,
    statements: &[String],
    bytes: usize,
) -> Result<QueryResult, Error> {
    send(pool, DB::INBOX.by_index, statements, bytes).await
}

/// Puts `settings` before each statement. If there are no statements, it takes no connection.
async fn send<DB: Backend>(
    pool: &Pool<DB>,
    settings: &str,
    statements: &[impl Into<Statement> + Clone + Sync],
    bytes: usize,
) -> Result<QueryResult, Error> {
    if statements.is_empty() {
        return Ok(QueryResult::default());
    }
    let statements = statements.iter().cloned().map(Into::into);
    let script = Script::each_committed(statements.map(|statement| statement.wrap(|text| format!("{settings}{text}"))));
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let mut conflicts = 0;
    loop {
        match autonomous::send_or(&mut guard, script.clone(), Error::at_inbox).await {
            Err(error) if conflicts < 3 && is_conflict(&error) => conflicts += 1,
            Ok(result) if bytes > LARGE => {
                guard.connection().shrink_buffers();
                return Ok(result);
            }
            result => return result,
        }
    }
}

/// Returns conditions that together name these rows, each short enough for one statement. A query should add
/// `ORDER BY id`, which makes PostgreSQL use the primary key.
pub(super) fn id_lists<DB: Backend>(ids: impl IntoIterator<Item = i64>) -> std::vec::IntoIter<String> {
    let ids = Vec::from_iter(ids);
    let lists: Vec<String> = ids.chunks(MOST_IDS).map(DB::INBOX.has_id).collect();
    lists.into_iter()
}

pub(super) fn read<T>(rows: &[Box<dyn Row>], read: impl Fn(&dyn Row) -> sqlx::Result<T>) -> Result<Vec<T>, Error> {
    let read: sqlx::Result<_> = rows.iter().map(|row| read(&**row)).collect();
    read.map_err(Error::at_inbox)
}

/// The numbers in the first column, without nulls.
pub(super) fn numbers(rows: &[Box<dyn Row>]) -> Result<Vec<i64>, Error> {
    Ok(read(rows, |row| row.optional_number(0))?
        .into_iter()
        .flatten()
        .collect())
}

/// Returns an expression that has its own value for each of these ids, and is `otherwise` for any other row.
pub(super) fn by_id(values: impl IntoIterator<Item = (i64, impl Display)>, otherwise: &str) -> String {
    let cases = values.into_iter().map(|(id, value)| format!("WHEN {id} THEN {value}"));
    let cases: Vec<String> = cases.collect();
    if cases.is_empty() {
        return otherwise.to_owned();
    }
    format!("CASE id {} ELSE {otherwise} END", cases.join(" "))
}
