use std::time::Duration;

use crate::database::dialect::Dialect;
use crate::database::portable::run::{ask, ask_with};
use crate::protocol::letter::claim::LockedClaim;
use crate::protocol::letter::headers::Headers;
use crate::protocol::letter::progress::Progress;

/// A letter's row, locked until the transaction ends.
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
    /// The letter, if it still meets this condition.
    pub(crate) async fn find<DB: Dialect>(
        conn: &mut DB::Connection,
        id: i64,
        condition: &str,
    ) -> sqlx::Result<Option<Self>> {
        let select = format!(
            "SELECT consumer, message_id, business_key, version, is_gapless, state, rate, crashes, {} - first_at, headers \
             FROM idem_dead_letters WHERE id = {id} AND ({condition}) {}",
            DB::KIND.now(),
            DB::KIND.for_update()
        );
        let Some(row) = ask(DB::which(conn), select).await?.rows.pop() else {
            return Ok(None);
        };
        let mut keys: Vec<String> = [row.optional_text(1)?, row.optional_text(2)?]
            .into_iter()
            .flatten()
            .collect();
        keys.sort();
        let (headers, progress) = Progress::decode(&row.optional_bytes(9)?.unwrap_or_default());
        Ok(Some(Self {
            id,
            consumer: row.text(0)?,
            keys,
            business_key: row.optional_text(2)?,
            version: row.optional_number(3)?,
            is_gapless: row.number(4)? != 0,
            is_archived: row.text(5)? == "archived",
            is_replaying: row.text(5)? == "replay" && row.number(7)? > 0,
            age: Duration::from_millis(row.number(8)?.max(0).unsigned_abs()),
            progress,
            headers,
            rate: row.optional_number(6)?,
        }))
    }

    /// Headers may hold personal data, so they are sent as a parameter.
    pub(crate) async fn save_progress<DB: Dialect>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let (first, second) = (DB::KIND.parameter(1), DB::KIND.parameter(2));
        let update = format!("UPDATE idem_dead_letters SET headers = {first} WHERE id = {second}");
        let stored = self.progress.encode(&self.headers);
        let values = [stored.as_slice()];
        ask_with(DB::which(conn), update, Some((&values, self.id)))
            .await
            .map(drop)
    }

    pub(crate) async fn delete<DB: Dialect>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let delete = format!("DELETE FROM idem_dead_letters WHERE id = {}", self.id);
        ask(DB::which(conn), delete).await.map(drop)
    }

    pub(crate) async fn archive<DB: Dialect>(&self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        let id = self.id;
        let update =
            format!("UPDATE idem_dead_letters SET state = 'archived', revision = revision + 1 WHERE id = {id}");
        ask(DB::which(conn), update).await.map(drop)
    }

    /// Marks the letter of the next version for replay, if it only waits for this one. The new revision keeps a worker
    /// that has just found it too early from sending it back to wait.
    pub(crate) async fn wake_successor<DB: Dialect>(
        &self,
        conn: &mut DB::Connection,
        claim: &LockedClaim,
    ) -> sqlx::Result<()> {
        let versions = claim.tombstones.iter().filter_map(|tombstone| tombstone.version);
        let next = versions.filter(|version| Some(*version) > self.version).min();
        let (Some(next), [key], true) = (next, self.keys.as_slice(), self.is_gapless) else {
            return Ok(());
        };
        let update = format!(
            "UPDATE idem_dead_letters SET state = 'replay', revision = revision + 1, crashes = 0, rate = {} \
             WHERE consumer = {} AND message_id = {} AND version = {next} AND state IN ('waiting', 'replay')",
            self.rate.map_or_else(|| "rate".to_owned(), |rate| rate.to_string()),
            DB::KIND.text(&self.consumer),
            DB::KIND.text(key),
        );
        ask(DB::which(conn), update).await.map(drop)
    }
}
