//! Finished messages as operators see them.

use std::collections::BTreeMap;
use std::time::SystemTime;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::error::Error;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::row::{RERUN, VERSION};
use crate::features::finished::table::FinishedMessages;
use crate::features::inbox::caller::CANCELLED;
use crate::features::inbox::row::hash_of_key;
use crate::message::tombstone::time_of;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::sort::sort_by_key;

/// A message that a service has kept with `keep_finished`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Finished {
    /// A hash that identifies the message, even among others with the same id.
    pub digest: String,
    /// The name of the inbox or the consumer that it has come from.
    pub source: String,
    /// Its id, which is empty if it could not be read.
    pub id: String,
    /// Its type. If routes can match it under several, they are separated by commas.
    pub message_type: String,
    /// Its ordering key.
    pub key: Option<Vec<u8>>,
    /// When it was sent, or when it was kept if its sender's clock claims a later time.
    pub sent_at: SystemTime,
    /// When it was first kept, by the database's clock.
    pub kept_at: SystemTime,
    /// Whether its payload is an operator's correction of a dead letter. Nobody has sent that, so `sent_at` is when it was kept.
    pub is_corrected: bool,
    /// Whether its service has ignored it, and so kept it without its headers and payload.
    pub is_ignored: bool,
    /// The size of its headers and payload. `None` if it was ignored, or if those were too large to keep or have been erased.
    pub bytes: Option<u64>,
    /// Its payload, up to [`PAYLOAD_BYTES`](Self::PAYLOAD_BYTES).
    pub payload_start: Vec<u8>,
    /// The calls of its handlers, in the order in which they were kept.
    pub calls: Vec<FinishedCall>,
    pub(crate) key_hash: Option<i64>,
}

impl Finished {
    /// How much of a payload is read.
    pub const PAYLOAD_BYTES: usize = 4096;

    /// Whether the message may have a dead letter. One that no handler was called for was ignored or could not be read.
    pub(crate) fn may_be_dead(&self) -> bool {
        self.calls.is_empty() || self.calls.iter().any(|call| call.outcome == CallOutcome::Dead)
    }
}

/// How one handler has finished with a message. Each rerun that has processed it is a call of its own. Of other calls with the same
/// outcome, only one is kept.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct FinishedCall {
    /// The handler's `consumer`.
    pub handler: String,
    /// How the call has ended.
    pub outcome: CallOutcome,
    /// When it was kept, by the database's clock.
    pub at: SystemTime,
    /// The keys of its claims in their stored form, in which a business key starts with `|`.
    pub keys: Vec<String>,
    /// When an operator last queued the message for this handler again.
    pub rerun_at: Option<SystemTime>,
    /// The release that has made the call: the service's version, and a hash of its program. `None` if idem 0.1.9 has kept it.
    pub release: Option<String>,
    /// The outcome as it is stored, which tells reruns apart.
    stored_outcome: String,
    pub(crate) arrival: i64,
    pub(crate) has_ledger: bool,
}

impl<DB: Backend> FinishedMessages<DB> {
    /// Returns the digests of the newest `limit` messages that have one of these ordering keys, ids or claims. Returns
    /// `None` if the table is missing, or the user may not read it.
    pub(crate) async fn find(
        &self,
        keys: &[String],
        ids: &[String],
        limit: usize,
    ) -> Result<Option<Vec<String>>, Error> {
        let ids = one_of("message_id", ids.iter().map(|id| DB::SYNTAX.literal(id)));
        let mut selects = vec![format!(
            "SELECT digest, kept_at FROM idem_finished WHERE {ids} AND outcome <> '{CANCELLED}'"
        )];
        for key in keys {
            selects.push(format!(
                "SELECT * FROM (SELECT digest, kept_at FROM idem_finished WHERE key_hash = {} AND outcome = '' \
                 ORDER BY kept_at DESC LIMIT {limit}) AS by_key",
                hash_of_key(key.as_bytes())
            ));
        }
        let select = format!(
            "SELECT digest FROM ({}) AS found GROUP BY digest ORDER BY max(kept_at) DESC LIMIT {limit}",
            selects.join(" UNION ALL ")
        );
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let Some(found) = autonomous::run_if_possible(&mut guard, &FINISHED_TABLE, select).await? else {
            return Ok(None);
        };
        let digests: sqlx::Result<_> = found.rows.iter().map(|row| row.text(0)).collect();
        digests.map(Some).map_err(Error::at_finished)
    }

    /// Reads the messages with these digests, each with this many bytes of its payload.
    pub(crate) async fn read(&self, digests: &[String], payload_bytes: usize) -> Result<Vec<Finished>, Error> {
        let select = format!(
            "SELECT digest, outcome, message_id, kept_at, source, message_type, key_hash, ordering_key, sent_at, \
               CASE WHEN is_whole = 1 THEN length(headers) + length(payload) END, substr(payload, 1, {payload_bytes}), \
               handler, rerun_at, arrival, has_ledger, is_whole \
             FROM idem_finished WHERE {} AND version = {VERSION}",
            one_of("digest", digests.iter().map(|digest| DB::SYNTAX.literal(digest)))
        );
        let rows = autonomous::run_on_or(&self.pool, select, Error::at_finished)
            .await?
            .rows;
        assemble(&rows).map_err(Error::at_finished)
    }
}

/// Joins each message's row with those of its handlers.
fn assemble(rows: &[Box<dyn Row>]) -> sqlx::Result<Vec<Finished>> {
    let mut messages = BTreeMap::new();
    for row in rows {
        if row.text(1)?.is_empty() {
            messages.insert(row.text(0)?, read_message(&**row)?);
        }
    }
    for row in rows {
        if let Some(outcome) = read_outcome(&row.text(1)?)
            && let Some(message) = messages.get_mut(&row.text(0)?)
        {
            add_claim(&mut message.calls, outcome, &**row)?;
        }
    }

    let mut messages: Vec<Finished> = messages.into_values().collect();
    for message in &mut messages {
        sort_by_key(&mut message.calls, |call| call.at);
    }
    Ok(messages)
}

/// Returns `None` for a row that is no call.
fn read_outcome(stored: &str) -> Option<CallOutcome> {
    if stored.starts_with(RERUN) {
        return Some(CallOutcome::Processed);
    }
    let mut outcomes = [CallOutcome::Processed, CallOutcome::Skipped, CallOutcome::Dead].into_iter();
    outcomes.find(|outcome| outcome.name() == stored)
}

fn read_message(row: &dyn Row) -> sqlx::Result<Finished> {
    let key = row.optional_bytes(7)?.unwrap_or_default();
    let kept_at = row.number(3)?;
    let sent_at = row.optional_number(8)?;
    Ok(Finished {
        digest: row.text(0)?,
        source: row.text(4)?,
        id: row.text(2)?,
        message_type: row.text(5)?,
        key: row.optional_number(6)?.and(Some(key)),
        sent_at: time_of(sent_at.map_or(kept_at, |time| time.min(kept_at))),
        kept_at: time_of(kept_at),
        is_corrected: sent_at.is_none(),
        is_ignored: row.optional_number(15)?.is_none(),
        bytes: row.optional_number(9)?.map(i64::unsigned_abs),
        payload_start: row.optional_bytes(10)?.unwrap_or_default(),
        calls: Vec::new(),
        key_hash: row.optional_number(6)?,
    })
}

/// Adds a handler's row to its call.
fn add_claim(calls: &mut Vec<FinishedCall>, outcome: CallOutcome, row: &dyn Row) -> sqlx::Result<()> {
    let handler = row.text(11)?;
    let stored_outcome = row.text(1)?;
    let key = Some(row.text(2)?).filter(|key| !key.is_empty());
    match calls
        .iter_mut()
        .find(|call| call.handler == handler && call.stored_outcome == stored_outcome)
    {
        Some(call) => call.keys.extend(key),
        None => calls.push(FinishedCall {
            handler,
            outcome,
            at: time_of(row.number(3)?),
            keys: Vec::from_iter(key),
            rerun_at: row.optional_number(12)?.map(time_of),
            release: row.optional_text(4)?,
            stored_outcome,
            arrival: row.number(13)?,
            has_ledger: row.number(14)? != 0,
        }),
    }
    Ok(())
}
