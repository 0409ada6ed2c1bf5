//! Locks, reads and changes the row of a dead letter and the rows of its message's claims. Those claims carry
//! *tombstones*, markers that say that the message was dead-lettered or discarded.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::letters::{MARK, span};
use crate::backend::statement::Values;
use crate::backend::syntax::{Syntax, or_null};
use crate::message::fingerprint::Digest;
use crate::message::tombstone::Tombstone;
use crate::protocol::letter::progress::{Headers, Progress};
use crate::util::sort::sort_by;

/// The row of a dead letter, locked until the transaction ends.
pub(crate) struct LockedLetter {
    id: i64,
    pub(crate) consumer: String,
    /// The keys of its claims, in the order of locking.
    pub(crate) keys: Vec<String>,
    pub(crate) business_key: Option<String>,
    pub(crate) version: Option<i64>,
    pub(crate) is_gapless: bool,
    pub(crate) is_archived: bool,
    /// Whether a replay has started and not ended.
    pub(crate) is_replaying: bool,
    /// The time since its first failure.
    pub(crate) age: Duration,
    pub(crate) progress: Progress,
    headers: Headers,
    rate: Option<i64>,
}

impl LockedLetter {
    /// Locks and returns the dead letter with this id, if it still meets the condition.
    pub(crate) async fn find<DB: Backend>(
        conn: &mut DB::Connection,
        id: i64,
        condition: &str,
    ) -> sqlx::Result<Option<Self>> {
        let select = format!(
            "SELECT consumer, message_id, business_key, version, is_gapless, state, rate, crashes, {} - first_at, headers \
             FROM idem_dead_letters WHERE id = {id} AND ({condition}) {}",
            DB::SYNTAX.now,
            DB::SYNTAX.for_update
        );
        let Some(row) = DB::query(conn, select).await?.rows.pop() else {
            return Ok(None);
        };

        // Sort the keys, so that everyone locks their claims in the same order.
        let business_key = row.optional_text(2)?;
        let mut keys: Vec<String> = row.optional_text(1)?.into_iter().chain(business_key.clone()).collect();
        sort_by(&mut keys, Ord::cmp);

        // The column `headers` also stores how far earlier replays got.
        let (headers, progress) = Progress::decode(&row.optional_bytes(9)?.unwrap_or_default());
        Ok(Some(Self {
            id,
            consumer: row.text(0)?,
            keys,
            business_key,
            version: row.optional_number(3)?,
            is_gapless: row.number(4)? != 0,
            is_archived: row.text(5)? == "archived",
            // `crashes` is raised when a replay starts, and reset when it ends.
            is_replaying: row.text(5)? == "replay" && row.number(7)? > 0,
            age: span(row.number(8)?),
            progress,
            headers,
            rate: row.optional_number(6)?,
        }))
    }

    pub(crate) async fn save_progress<DB: Backend>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        fill::<DB>(conn, self.id, "headers", &self.progress.encode(&self.headers)).await
    }

    /// Under `gapless`, marks the dead letter of the key's next version for replay, if it was only waiting for this
    /// one. The UPDATE also raises that dead letter's revision, so that a replay which has just found it to be too
    /// early cannot set it back to `waiting`.
    pub(crate) async fn wake_successor<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        claim: &LockedClaim,
    ) -> sqlx::Result<()> {
        // Find the lowest later version that has a tombstone, the marker of a dead letter, in the key's claim.
        let versions = claim.tombstones.iter().filter_map(|tombstone| tombstone.version);
        let next = versions.filter(|version| Some(*version) > self.version).min();
        if !self.is_gapless {
            return Ok(());
        }

        // A message with a version has exactly one key.
        let (Some(next), [key]) = (next, self.keys.as_slice()) else {
            return Ok(());
        };

        // The next dead letter inherits this one's limit on the rate of replays, if there is one.
        let update = format!(
            "UPDATE idem_dead_letters SET {MARK}, rate = {} \
             WHERE consumer = {} AND message_id = {} AND version = {next} AND state IN ('waiting', 'replay')",
            self.rate.map_or_else(|| "rate".to_owned(), |rate| rate.to_string()),
            DB::SYNTAX.literal(&self.consumer),
            DB::SYNTAX.literal(key),
        );
        DB::query(conn, update).await.map(drop)
    }
}

/// Sets a column of a dead letter that holds users' data, which is kept out of the statement's text.
pub(crate) async fn fill<DB: Backend>(
    conn: &mut DB::Connection,
    id: i64,
    column: &str,
    value: &[u8],
) -> sqlx::Result<()> {
    let mut values = Values::default();
    let value = values.bytes(value);
    let update = format!("UPDATE idem_dead_letters SET {column} = {value} WHERE id = {id}");
    DB::query(conn, values.statement(update)).await.map(drop)
}

/// A placeholder in the column `result` that identifies a row which this transaction inserted. It is never committed.
const NEW: &str = "!";

/// A claim's row, locked until the transaction ends.
pub(crate) struct LockedClaim {
    condition: String,
    pub(crate) is_new: bool,
    pub(crate) version: Option<i64>,
    pub(crate) tombstones: Vec<Tombstone>,
}

impl LockedClaim {
    pub(crate) async fn find<DB: Backend>(
        conn: &mut DB::Connection,
        consumer: &str,
        key: &str,
    ) -> sqlx::Result<Option<Self>> {
        let condition = claim_row(DB::SYNTAX, consumer, key);
        let lock = DB::SYNTAX.for_update;
        let select = format!("SELECT version, result FROM processed_messages WHERE {condition} {lock}");
        let Some(row) = DB::query(conn, select).await?.rows.pop() else {
            return Ok(None);
        };
        let result = row.text(1)?;
        Ok(Some(Self {
            condition,
            is_new: result == NEW,
            version: row.optional_number(0)?,
            tombstones: Tombstone::all(result.as_bytes()),
        }))
    }

    /// Inserts the claim's row unless it exists, and locks it. This waits for any delivery that holds the claim
    /// uncommitted. If the row is new, the caller must save it or roll back.
    pub(crate) async fn insert<DB: Backend>(
        conn: &mut DB::Connection,
        consumer: &str,
        key: &str,
        fingerprint: Option<Digest>,
    ) -> sqlx::Result<Self> {
        let sql = DB::SYNTAX;
        let insert = format!(
            "INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint, result) \
             VALUES ({}, {}, {}, {}, '{NEW}') \
             {} version = processed_messages.version",
            sql.literal(consumer),
            sql.literal(key),
            sql.timestamp,
            or_null(fingerprint.map(|digest| (sql.bytes)(&digest.bytes))),
            (sql.or_update)("consumer, message_id"),
        );
        DB::query(conn, insert).await?;
        let found = Self::find::<DB>(conn, consumer, key).await?;
        found.ok_or(sqlx::Error::RowNotFound)
    }

    /// Whether this claim has the tombstone of a dead letter with this version that was not discarded. A claim may have
    /// several, because dead letters may share a business key or a version.
    pub(crate) fn has_letter(&self, version: Option<i64>) -> bool {
        let mut tombstones = self.tombstones.iter();
        tombstones.any(|tombstone| tombstone.version == version && !tombstone.is_discarded)
    }

    /// Removes and returns the tombstone of one dead letter with this version, unless all such dead letters were
    /// discarded.
    pub(crate) fn take(&mut self, version: Option<i64>) -> Option<Tombstone> {
        let is_wanted = |tombstone: &Tombstone| tombstone.version == version && !tombstone.is_discarded;
        let index = self.tombstones.iter().position(is_wanted)?;
        Some(self.tombstones.remove(index))
    }

    /// Writes the changes, and sets `processed_at` to now, which restarts the claim's retention period. Tombstones of
    /// versions up to the stored version are left out, because the stored version alone now stops those messages.
    pub(crate) async fn save<DB: Backend>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let is_needed = |tombstone: &&Tombstone| tombstone.version.is_none() || tombstone.version > self.version;
        let needed = self.tombstones.iter().filter(is_needed);
        let result: String = needed.map(ToString::to_string).collect();
        let update = format!(
            "UPDATE processed_messages SET version = {}, result = {}, processed_at = {} WHERE {}",
            or_null(self.version),
            DB::SYNTAX.literal_or_null(if result.is_empty() { None } else { Some(result.as_str()) }),
            DB::SYNTAX.timestamp,
            self.condition,
        );
        DB::query(conn, update).await.map(drop)
    }

    /// Deletes a row that this transaction has locked or inserted.
    pub(crate) async fn remove<DB: Backend>(conn: &mut DB::Connection, consumer: &str, key: &str) -> sqlx::Result<()> {
        let row = claim_row(DB::SYNTAX, consumer, key);
        let delete = format!("DELETE FROM processed_messages WHERE {row}");
        DB::query(conn, delete).await.map(drop)
    }
}

/// The condition for a claim's row.
pub(crate) fn claim_row(sql: &Syntax, consumer: &str, key: &str) -> String {
    format!(
        "consumer = {} AND message_id = {}",
        sql.literal(consumer),
        sql.literal(key)
    )
}
