//! The delayed messages that handlers have cancelled, as operators see them.

use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::dead_letters::queries::select;
use crate::features::finished::table::FinishedMessages;
use crate::features::inbox::caller::CANCELLED;
use crate::features::inbox::row::hash_of_key;
use crate::message::tombstone::time_of;

/// A delayed message that a handler has cancelled, in a service with `keep_finished`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Cancellation {
    /// When it was cancelled, by the database's clock.
    pub at: SystemTime,
    /// Its id.
    pub id: String,
    /// Its type.
    pub message_type: String,
    /// The id of the message whose handler has cancelled it.
    pub by: String,
}

impl<DB: Backend> FinishedMessages<DB> {
    /// Returns the newest `limit` cancellations of messages with one of these ordering keys, or with this id.
    pub(crate) async fn cancellations(
        &self,
        keys: &[String],
        id: &str,
        limit: u32,
    ) -> Result<Vec<Cancellation>, Error> {
        let rows = format!(
            "SELECT kept_at, message_id, message_type, payload FROM idem_finished \
             WHERE outcome = '{CANCELLED}' AND message_type IS NOT NULL"
        );
        let query = format!(
            "{rows} AND message_id = {} UNION {rows} AND {} ORDER BY 1 DESC LIMIT {limit}",
            DB::SYNTAX.literal(id),
            one_of("key_hash", keys.iter().map(|key| hash_of_key(key.as_bytes())))
        );
        select(&self.pool, &query, |row| {
            Ok(Cancellation {
                at: time_of(row.number(0)?),
                id: row.text(1)?,
                message_type: row.text(2)?,
                by: String::from_utf8_lossy(&row.optional_bytes(3)?.unwrap_or_default()).into_owned(),
            })
        })
        .await
    }
}
