//! Removes the counts of attempts that no delivery will need.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::prune::report::Pruned;
use crate::backend::query::Row;
use crate::backend::syntax::Syntax;
use crate::backend::tables::ATTEMPTS;
use crate::error::Error;
use crate::features::attempts::last_error::{self, LARGEST_CHUNK};
use crate::features::pruning::Context;
use crate::message::tombstone::Tombstone;
use crate::protocol::autonomous;

/// A message's count of attempts is deleted after this long without a delivery. The message has then presumably
/// expired, or gone to the broker's own dead-letter queue.
const ABANDONED_AFTER: Duration = Duration::from_hours(30 * 24);

/// Deletes the counts of messages that have a claim or were abandoned. It reads first and then deletes by key, because
/// on MySQL, a DELETE that joins the claims would wait for uncommitted ones.
pub(crate) async fn prune<DB: Backend>(run: &Context<'_, DB>, pruned: &mut Pruned) -> Result<(), Error> {
    if !run.has_table(&ATTEMPTS).await? {
        return Ok(());
    }

    // Page through the table in the order of its key. `unread` is the condition for the rows that are left.
    let mut unread = "1 = 1".to_owned();
    loop {
        let select = CountRow::select(DB::SYNTAX, &unread, run.chunk.min(LARGEST_CHUNK));
        let mut obsolete = Vec::new();
        let rows = autonomous::run_on(run.pool, &select).await?.rows;
        if rows.is_empty() {
            // All counts are done. Now delete the stored errors that have lost their count.
            return last_error::prune(run, pruned).await;
        }
        for row in rows {
            let count = CountRow::read(DB::SYNTAX, &*row).map_err(Error::at_letters)?;
            if count.is_obsolete {
                // This condition matches the row only if no delivery has updated it since it was read.
                obsolete.push(count.unchanged());
            }
            unread = count.later::<DB>();
        }
        if !obsolete.is_empty() {
            let delete = format!("DELETE FROM idem_attempts WHERE {}", obsolete.join(" OR "));
            pruned.attempts += autonomous::run_on(run.pool, &delete).await?.changed;
            run.end_chunk(pruned).await;
        }
    }
}

struct CountRow {
    /// The primary key, as SQL constants.
    key: [String; 3],
    last_at: i64,
    is_obsolete: bool,
}

impl CountRow {
    fn select(sql: &Syntax, condition: &str, limit: u32) -> String {
        format!(
            "SELECT a.consumer, a.message_id, a.version, a.last_at, {} - {}, \
               c.consumer, c.version, CASE WHEN a.version <> '-' THEN c.result END \
             FROM (SELECT * FROM idem_attempts WHERE {condition} ORDER BY consumer, message_id, version LIMIT {limit}) AS a \
             LEFT JOIN processed_messages AS c ON c.consumer = a.consumer AND c.message_id = a.message_id \
             ORDER BY a.consumer, a.message_id, a.version",
            sql.now,
            ABANDONED_AFTER.as_millis(),
        )
    }

    fn read(sql: &Syntax, row: &dyn Row) -> sqlx::Result<Self> {
        let version = row.text(2)?;
        let last_at = row.number(3)?;
        let has_claim = match version.parse().ok() {
            None => row.optional_text(5)?.is_some(),
            version => {
                let tombstones = Tombstone::all(row.text(7)?.as_bytes());
                row.optional_number(6)? >= version || tombstones.iter().any(|tombstone| tombstone.version == version)
            }
        };
        Ok(Self {
            key: [row.text(0)?, row.text(1)?, version].map(|text| sql.literal(&text)),
            last_at,
            is_obsolete: has_claim || last_at < row.number(4)?,
        })
    }

    /// Returns an SQL condition that matches this row only if no delivery has updated it since it was read.
    fn unchanged(&self) -> String {
        let [consumer, key, version] = &self.key;
        let last_at = self.last_at;
        format!("(consumer = {consumer} AND message_id = {key} AND version = {version} AND last_at = {last_at})")
    }

    /// The condition for the rows after this one, in the form for which the database uses its index.
    fn later<DB: Backend>(&self) -> String {
        let [consumer, key, version] = &self.key;
        if DB::PRUNING.indexes_row_comparisons {
            format!("(consumer, message_id, version) > ({consumer}, {key}, {version})")
        } else {
            format!(
                "consumer > {consumer} OR consumer = {consumer} \
                 AND (message_id > {key} OR message_id = {key} AND version > {version})"
            )
        }
    }
}
