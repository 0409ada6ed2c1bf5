//! Keeps the last error of a message that is retried, and the time of its next attempt, where every process can see
//! them.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::letters::ID_HEADER;
use crate::backend::prune::report::Pruned;
use crate::backend::query::Row;
use crate::backend::statement::Values;
use crate::backend::tables::optional::ERRORS_TABLE;
use crate::error::Error;
use crate::features::dead_letters::queries::read_all;
use crate::features::pruning::Context;
use crate::message::key::{Identity, MAX_KEY_BYTES};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::decode::exact_header;
use crate::verdict::group;
use crate::verdict::received::Received;

/// Caps the delay until the next attempt, so that every database can add it to its clock.
const LONGEST_WAIT: Duration = Duration::from_hours(100 * 365 * 24);

/// The most rows in one DELETE. Each row adds a term to the condition, and SQLite limits their number.
pub(crate) const LARGEST_CHUNK: u32 = 250;

/// Stores the message's last error, and that its next attempt is due `after` this delay. Does nothing if the optional
/// table is missing. Only operators read the row, so callers ignore a failure.
pub(crate) async fn write<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    Identity { consumer, key, version }: Identity<'_>,
    received: &Received,
    error: &str,
    after: Duration,
) -> Result<(), Error> {
    let sql = DB::SYNTAX;
    let now = sql.now;
    let id = exact_header(received.headers(), ID_HEADER).filter(|id| id.len() <= MAX_KEY_BYTES);
    let id = sql.literal_or_null(id.and_then(|id| str::from_utf8(id).ok()));
    let version = version.map_or("-".to_owned(), |version| version.to_string());
    let due = format!("{now} + {}", after.min(LONGEST_WAIT).as_millis());
    let mut values = Values::default();
    let error = values.bytes(group::stored(error).as_bytes());
    let upsert = format!(
        "INSERT INTO idem_errors (consumer, message_id, version, received_id, failed_at, due_at, error) \
         VALUES ({}, {}, '{version}', {id}, {now}, {due}, {error}) \
         {} received_id = {id}, failed_at = {now}, due_at = {due}, error = {error}",
        sql.literal(consumer),
        sql.literal(key),
        (sql.or_update)("consumer, message_id, version"),
    );
    autonomous::run_if_possible(guard, &ERRORS_TABLE, values.statement(upsert))
        .await
        .map(drop)
}

/// The SQL condition that joins a row `e` of `idem_errors` to the same message's row `a` of `idem_attempts`.
pub(crate) const OF_COUNT: &str = "e.consumer = a.consumer AND e.message_id = a.message_id AND e.version = a.version";

/// Deletes the stored errors of messages that no longer have a row in `idem_attempts`.
pub(crate) async fn prune<DB: Backend>(run: &Context<'_, DB>, pruned: &Pruned) -> Result<(), Error> {
    let select = format!(
        "SELECT consumer, message_id, version, failed_at FROM idem_errors AS e \
         WHERE NOT EXISTS (SELECT 1 FROM idem_attempts AS a WHERE {OF_COUNT}) LIMIT {}",
        run.chunk.min(LARGEST_CHUNK)
    );

    // Builds a condition that matches the row only if no newer failure has updated it since it was read.
    let unchanged = |row: &dyn Row| {
        let consumer = DB::SYNTAX.literal(&row.text(0)?);
        let key = DB::SYNTAX.literal(&row.text(1)?);
        let version = DB::SYNTAX.literal(&row.text(2)?);
        let at = row.number(3)?;
        Ok(format!(
            "(consumer = {consumer} AND message_id = {key} AND version = {version} AND failed_at = {at})"
        ))
    };

    loop {
        let mut guard = ConnectionGuard::acquire(run.pool).await?;
        let found = autonomous::run_if_possible(&mut guard, &ERRORS_TABLE, &select).await?;
        let rows = read_all(&found.unwrap_or_default(), unchanged)?;
        if rows.is_empty() {
            return Ok(());
        }
        let delete = format!("DELETE FROM idem_errors WHERE {}", rows.join(" OR "));
        let deleted = autonomous::run_if_possible(&mut guard, &ERRORS_TABLE, &delete).await?;
        if deleted.unwrap_or_default().changed == 0 {
            // Stop if nothing could be deleted, so that the loop cannot spin on the same rows.
            return Ok(());
        }
        drop(guard);
        run.end_chunk(pruned).await;
    }
}
