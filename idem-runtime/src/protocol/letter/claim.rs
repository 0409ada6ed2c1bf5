//! Reads and writes the tombstones of a claim.

use crate::database::dialect::Dialect;
use crate::database::portable::or_null;
use crate::database::portable::run::ask;
use crate::database::which::Kind;
use crate::message::fingerprint::Digest;
use crate::message::tombstone::Tombstone;

/// The `result` of a row that this transaction has just inserted. It is never committed.
const NEW: &str = "!";

/// A claim's row, locked until the transaction ends.
pub(crate) struct LockedClaim {
    condition: String,
    pub(crate) is_new: bool,
    pub(crate) version: Option<i64>,
    pub(crate) tombstones: Vec<Tombstone>,
}

impl LockedClaim {
    pub(crate) async fn find<DB: Dialect>(
        conn: &mut DB::Connection,
        consumer: &str,
        key: &str,
    ) -> sqlx::Result<Option<Self>> {
        let sql = DB::KIND;
        let condition = row(sql, consumer, key);
        let select = format!(
            "SELECT version, result FROM processed_messages WHERE {condition} {}",
            sql.for_update()
        );
        let Some(row) = ask(DB::which(conn), select).await?.rows.pop() else {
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

    /// Inserts the row unless it exists, and so waits for a delivery in flight. Save a new row, or roll back.
    pub(crate) async fn insert<DB: Dialect>(
        conn: &mut DB::Connection,
        consumer: &str,
        key: &str,
        fingerprint: Option<Digest>,
    ) -> sqlx::Result<Self> {
        let sql = DB::KIND;
        let insert = format!(
            "INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint, result) \
             VALUES ({}, {}, {}, {}, '{NEW}') \
             {} version = processed_messages.version",
            sql.text(consumer),
            sql.text(key),
            sql.timestamp(),
            or_null(fingerprint.map(|digest| sql.bytes(&digest.bytes))),
            sql.or_update("consumer, message_id"),
        );
        ask(DB::which(conn), insert).await?;
        Self::find::<DB>(conn, consumer, key)
            .await?
            .ok_or(sqlx::Error::RowNotFound)
    }

    /// Whether a letter with this version has a tombstone here. Several may share a business key or a version.
    pub(crate) fn has_letter(&self, version: Option<i64>) -> bool {
        let mut tombstones = self.tombstones.iter();
        tombstones.any(|tombstone| tombstone.version == version && !tombstone.is_discarded)
    }

    /// Removes and returns the tombstone of a letter with this version.
    pub(crate) fn take(&mut self, version: Option<i64>) -> Option<Tombstone> {
        let is_it = |tombstone: &Tombstone| tombstone.version == version && !tombstone.is_discarded;
        let index = self.tombstones.iter().position(is_it)?;
        Some(self.tombstones.remove(index))
    }

    /// Writes the changes, and starts the claim's retention window again. A version that has been passed no longer
    /// needs its tombstone.
    pub(crate) async fn save<DB: Dialect>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let is_needed = |tombstone: &&Tombstone| tombstone.version.is_none() || tombstone.version > self.version;
        let result: String = self
            .tombstones
            .iter()
            .filter(is_needed)
            .map(ToString::to_string)
            .collect();
        let update = format!(
            "UPDATE processed_messages SET version = {}, result = {}, processed_at = {} WHERE {}",
            or_null(self.version),
            DB::KIND.text_or_null((!result.is_empty()).then_some(&result)),
            DB::KIND.timestamp(),
            self.condition,
        );
        ask(DB::which(conn), update).await.map(drop)
    }

    /// Deletes a row that this transaction has locked or inserted.
    pub(crate) async fn remove<DB: Dialect>(conn: &mut DB::Connection, consumer: &str, key: &str) -> sqlx::Result<()> {
        let delete = format!("DELETE FROM processed_messages WHERE {}", row(DB::KIND, consumer, key));
        ask(DB::which(conn), delete).await.map(drop)
    }
}

/// The condition for a claim's row.
pub(crate) fn row(sql: Kind, consumer: &str, key: &str) -> String {
    format!("consumer = {} AND message_id = {}", sql.text(consumer), sql.text(key))
}
