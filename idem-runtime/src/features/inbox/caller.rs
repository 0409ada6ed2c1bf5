//! The message whose handler uses a [`Queue`](crate::inbox::Queue), and the record of what it cancels.
//!
//! A rerun repeats a handler's sends, and would bring back a deadline that a later message has cancelled. So in a service that keeps
//! finished messages, each cancellation adds a row to `idem_finished`, in the handler's transaction. It does so even if there was
//! nothing to cancel, because a bad release may have failed to send the deadline.
//!
//! A rerun neither sends nor cancels an id that a later message has cancelled.

use std::sync::Arc;
use std::time::Duration;

use sha2::{Digest as _, Sha256};

use crate::backend::Backend;
use crate::backend::syntax::or_null;
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::event::draft::Event;
use crate::event::headers::{CAUSATION_ID, from_key};
use crate::features::inbox::row::{NewRow, hash_of_key, shown};
use crate::features::inbox::wait::LONGEST;
use crate::message::key::MAX_KEY_BYTES;

/// The `outcome` of a cancellation's row. Its `message_id`, `message_type` and `key_hash` are those of the cancelled message, and
/// its `payload` is the id of the message that has cancelled it. It has no type if nothing was removed. Its `sent_at` is when that
/// message first ran, which differs from `kept_at` after a rerun.
pub(crate) const CANCELLED: &str = "cancelled";

/// The layout of that row.
const VERSION: u32 = 1;

/// The message whose handler has got the inbox as a parameter.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The message's id.
    pub message_id: Arc<str>,
    /// For how long its service keeps finished messages, if it does.
    pub keeps_for: Option<Duration>,
    /// If the call is a rerun, when the handler first ran for the message, in milliseconds since 1970.
    pub first_run_at: Option<i64>,
}

/// What a cancellation has to know about the message that it removes.
#[derive(Default)]
pub(super) struct Removed {
    topic: String,
    key_hash: Option<i64>,
}

/// What a rerun has to know about the recorded cancellations of one id.
#[derive(Default)]
pub(super) struct Cancellations {
    /// Whether this message has removed the id in an earlier run.
    pub(super) has_removed: bool,
    /// The digest of the first cancellation by a later message.
    pub(super) later: Option<String>,
}

impl Removed {
    /// Reads the first of the inbox's rows that meet the condition.
    pub(super) async fn read<DB: Backend>(conn: &mut DB::Connection, condition: &str) -> sqlx::Result<Option<Self>> {
        let select = format!("SELECT topic, ordering_key FROM idem_inbox WHERE {condition} LIMIT 1");
        let Some(row) = DB::query(conn, select).await?.rows.pop() else {
            return Ok(None);
        };
        Ok(Some(Self {
            topic: row.text(0)?,
            key_hash: row.optional_text(1)?.map(|key| hash_of_key(key.as_bytes())),
        }))
    }
}

impl Caller {
    /// Names the message as the cause of a job, by which an erasure finds that job.
    pub(super) fn cause(&self, job: &mut Event) {
        if let Ok(draft) = &mut job.0 {
            draft.or_header(CAUSATION_ID, Some(&from_key(&self.message_id)));
        }
    }

    /// In a rerun, reads the cancellations of this id. Any other call ignores them.
    pub(super) async fn cancellations<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        queue: &str,
        id: &str,
    ) -> sqlx::Result<Cancellations> {
        let Some(first_run_at) = self.first_run_at else {
            return Ok(Cancellations::default());
        };
        let rows = format!("FROM idem_finished WHERE {}", are_cancellations::<DB>(queue, id));
        let own = self.digest(queue, id);
        let select = format!(
            "SELECT (SELECT count(message_type) {rows} AND digest = '{own}'), \
               (SELECT digest {rows} AND digest <> '{own}' AND sent_at > {first_run_at} ORDER BY sent_at LIMIT 1)"
        );
        let row = DB::query(conn, select).await?.rows.pop();
        let row = row.ok_or(sqlx::Error::RowNotFound)?;
        Ok(Cancellations {
            has_removed: row.number(0)? > 0,
            later: row.optional_text(1)?,
        })
    }

    /// Records that the message has cancelled this id, which had the `removed` message if any.
    pub(super) async fn record_cancellation<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        queue: &str,
        id: &str,
        removed: Option<Removed>,
    ) -> sqlx::Result<()> {
        let Some(time) = self.keeps_for else { return Ok(()) };
        // A rerun that finds nothing to remove must not take the place of the message that has really cancelled the id.
        if self.first_run_at.is_some() && removed.is_none() {
            return Ok(());
        }
        let sql = DB::SYNTAX;
        let now = sql.now;
        let expires_at = format!("{now} + {}", time.min(LONGEST).as_millis());
        let first_run_at = self
            .first_run_at
            .map_or_else(|| now.to_owned(), |time| time.to_string());
        let topic = sql.literal_or_null(removed.as_ref().map(|removed| &*removed.topic));
        let key_hash = or_null(removed.and_then(|removed| removed.key_hash));
        let insert = format!(
            "INSERT INTO idem_finished (message_id, handler, digest, outcome, version, kept_at, expires_at, source, message_type, \
               key_hash, payload, sent_at) \
             VALUES ({}, '', '{}', '{CANCELLED}', {VERSION}, {now}, {expires_at}, {}, {topic}, {key_hash}, {}, {first_run_at}) \
             {} kept_at = {now}, expires_at = {expires_at}, message_type = coalesce({topic}, idem_finished.message_type), \
               key_hash = coalesce({key_hash}, idem_finished.key_hash), sent_at = {first_run_at}",
            sql.literal(&shown(id, MAX_KEY_BYTES)),
            self.digest(queue, id),
            sql.literal(queue),
            (sql.bytes)(self.message_id.as_bytes()),
            (sql.or_update)(FINISHED_TABLE.key)
        );
        DB::query(conn, insert).await.map(drop)
    }

    /// In a rerun, leaves out each delayed message whose id a later message has cancelled.
    pub(super) async fn without_cancelled<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        queue: &str,
        rows: Vec<NewRow>,
    ) -> sqlx::Result<Vec<NewRow>> {
        if self.first_run_at.is_none() {
            return Ok(rows);
        }
        let mut wanted = Vec::new();
        for row in rows {
            if row.not_before().is_some()
                && let Some(later) = self.cancellations::<DB>(conn, queue, &row.id).await?.later
            {
                note_removal::<DB>(conn, queue, &row, &later).await?;
            } else {
                wanted.push(row);
            }
        }
        Ok(wanted)
    }

    /// Identifies the record that this message has cancelled this id.
    fn digest(&self, queue: &str, id: &str) -> String {
        let digest = Sha256::digest(format!("{queue}\0{id}\0{}", self.message_id));
        hex::encode(&digest[..16])
    }
}

/// Notes that the cancellation with this digest has stopped the row, so that it returns `true` if its message is rerun too. If the id
/// has been delivered, that cancellation was too late, and stays so.
async fn note_removal<DB: Backend>(
    conn: &mut DB::Connection,
    queue: &str,
    row: &NewRow,
    digest: &str,
) -> sqlx::Result<()> {
    let sql = DB::SYNTAX;
    let id = sql.literal(&row.id);
    let delivered = format!("SELECT 1 FROM idem_finished WHERE message_id = {id} AND is_whole IS NOT NULL LIMIT 1");
    if !DB::query(conn, delivered).await?.rows.is_empty() {
        return Ok(());
    }
    let update = format!(
        "UPDATE idem_finished SET message_type = {} WHERE {} AND digest = {}",
        sql.literal(&row.topic),
        are_cancellations::<DB>(queue, &row.id),
        sql.literal(digest)
    );
    DB::query(conn, update).await.map(drop)
}

/// Builds the SQL condition for the rows that record a cancellation of this id.
fn are_cancellations<DB: Backend>(queue: &str, id: &str) -> String {
    format!(
        "message_id = {} AND handler = '' AND coalesce(outcome, '') = '{CANCELLED}' AND source = {}",
        DB::SYNTAX.literal(&shown(id, MAX_KEY_BYTES)),
        DB::SYNTAX.literal(queue)
    )
}
