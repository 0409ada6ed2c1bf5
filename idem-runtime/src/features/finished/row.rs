//! A finished message, and the rows that it is written as.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use sha2::{Digest as _, Sha256};

use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::{Syntax, milliseconds};
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::features::finished::call::{CallOutcome, EndedCall};
use crate::features::finished::note::RerunNote;
use crate::features::inbox::row::{NewRow, SENT_AT, hash_of_key, shown};
use crate::features::inbox::wait::LONGEST;
use crate::message::key::MAX_KEY_BYTES;
use crate::protocol::letter::progress::{Headers, encode_headers};
use crate::util::decode::exact_header;

/// The layout of the rows that this release writes and reads.
pub(crate) const VERSION: u32 = 1;

/// The most rows in one INSERT. SQLite takes 32,766 parameters.
const MOST_ROWS: usize = 1000;

/// How the `outcome` of a rerun's call begins if it has processed the message. The time of the rerun follows, so that each has a
/// row of its own.
pub(crate) const RERUN: &str = "rerun ";

/// A message that is about to be kept.
#[derive(Debug, Clone)]
pub struct NewMessage {
    /// The name of the inbox or the consumer that it has come from.
    pub source: String,
    /// Its id, which is empty if it cannot be read.
    pub id: String,
    /// Its type.
    pub message_type: String,
    /// Its ordering key.
    pub key: Option<Vec<u8>>,
    /// Whether no handler wants it. Its headers and its payload are then left out.
    pub is_ignored: bool,
    /// Its headers.
    pub headers: Headers,
    /// Its payload.
    pub payload: Vec<u8>,
    /// When it was sent or, if it was delayed, became due. `None` if an operator has corrected its payload, which nobody has sent.
    pub sent: Option<SystemTime>,
    /// When it arrived, as the time since 1970 by a clock that never goes back.
    pub arrival: Duration,
    /// The calls that have ended.
    pub calls: Vec<EndedCall>,
}

/// The primary key of a row.
#[derive(Default, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct RowKey {
    message_id: String,
    handler: &'static str,
    digest: String,
    outcome: String,
}

/// The other columns of a row, which [`FINISHED_TABLE`] describes. A message's own row and a call's row each leave some empty.
#[derive(Default)]
struct Row {
    source: Option<String>,
    message_type: Option<String>,
    sent_at: Option<u128>,
    key_hash: Option<i64>,
    is_whole: Option<bool>,
    ordering_key: Vec<u8>,
    headers: Vec<u8>,
    payload: Vec<u8>,
    arrival: Option<u128>,
    has_ledger: Option<bool>,
}

impl Row {
    /// The columns that have a parameter, in the order of [`into_values`](Self::into_values).
    const COLUMNS: &str = "message_id, handler, digest, outcome, source, message_type, sent_at, key_hash, is_whole, \
        ordering_key, headers, payload, arrival, has_ledger";

    fn into_values(self, key: &RowKey) -> Vec<Value> {
        vec![
            Value::key(&*key.message_id),
            Value::key(key.handler),
            Value::key(&*key.digest),
            Value::key(&*key.outcome),
            Value::key(self.source.as_deref()),
            Value::key(self.message_type.as_deref()),
            self.sent_at.map_or(Value::Number(None), Value::number),
            Value::Number(self.key_hash),
            Value::Number(self.is_whole.map(i64::from)),
            Value::Bytes(self.ordering_key),
            Value::Bytes(self.headers),
            Value::Bytes(self.payload),
            self.arrival.map_or(Value::Number(None), Value::number),
            Value::Number(self.has_ledger.map(i64::from)),
        ]
    }
}

impl NewMessage {
    /// The size of the message's key, headers and payload.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len());
        self.key.as_ref().map_or(0, Vec::len) + headers.sum::<usize>() + self.payload.len()
    }

    /// Returns the statements that keep these messages for this time. Rows that exist get a new time of expiry. If a message has been
    /// processed again, because its claim was removed, that call takes the place of the earlier one.
    pub(super) fn inserts(sql: &Syntax, messages: Vec<Self>, time: Duration, release: &str) -> Vec<Statement> {
        // A statement may not write a row twice. The order keeps two processes from deadlocking on the same rows.
        let mut rows = BTreeMap::new();
        for message in messages {
            message.add_rows(&mut rows, release);
        }

        let now = sql.now;
        let expires_at = format!("{now} + {}", time.min(LONGEST).as_millis());
        let into = format!("idem_finished ({}, version, kept_at, expires_at)", Row::COLUMNS);
        let columns = |_, row: &[String]| format!("{}, {VERSION}, {now}, {expires_at}", row.join(", "));
        let if_processed = format!("CASE WHEN idem_finished.outcome = '{}'", CallOutcome::Processed.name());
        let or_update = format!(
            "{} expires_at = {expires_at}, kept_at = {if_processed} THEN {now} ELSE idem_finished.kept_at END, \
             source = {if_processed} THEN {} ELSE idem_finished.source END",
            (sql.or_update)(FINISHED_TABLE.key),
            sql.literal(release)
        );
        let mut rows = rows.into_iter().map(|(key, row)| row.into_values(&key)).peekable();
        let mut statements = Vec::new();
        while rows.peek().is_some() {
            let insert = (sql.insert)(&into, rows.by_ref().take(MOST_ROWS).collect(), &columns);
            statements.push(insert.wrap(|insert| format!("{insert} {or_update}")));
        }
        statements
    }

    fn add_rows(mut self, rows: &mut BTreeMap<RowKey, Row>, release: &str) {
        let sent_at = self.sent_at();
        if self.is_ignored {
            self.headers.clear();
            self.payload.clear();
        }
        let digest = self.digest();
        for call in &self.calls {
            let outcome = match RerunNote::read(&self.headers, call.handler.consumer) {
                Some(note) if call.outcome == CallOutcome::Processed => format!("{RERUN}{}", note.queued_at),
                _ => call.outcome.name().to_owned(),
            };
            let none = [String::new()];
            let keys = if call.keys.is_empty() { &none[..] } else { &call.keys };
            for key in keys {
                let key = RowKey {
                    message_id: key.clone(),
                    handler: call.handler.consumer,
                    digest: digest.clone(),
                    outcome: outcome.clone(),
                };
                rows.insert(key, self.call_row(call, release));
            }
        }
        self.headers.retain(|(name, _)| name != RerunNote::HEADER);
        let key = RowKey {
            message_id: shown(&self.id, MAX_KEY_BYTES),
            digest,
            ..RowKey::default()
        };
        rows.insert(key, self.into_own_row(sent_at));
    }

    /// The headers are left out, because they may differ between the deliveries of one message.
    fn digest(&self) -> String {
        let key = self.key.as_deref().unwrap_or_default();
        let names = [&self.source, &self.id, &self.message_type].map(String::as_bytes);
        let mut digest = Sha256::new();
        for part in names.into_iter().chain([key, &self.payload]) {
            digest.update((part.len() as u64).to_le_bytes());
            digest.update(part);
        }
        // If another version of the service processes an ignored message, it has to add a row with the content.
        if self.is_ignored {
            digest.update("ignored");
        }
        hex::encode(&digest.finalize()[..16])
    }

    fn sent_at(&self) -> Option<u128> {
        let due = milliseconds(self.sent?);
        let header = exact_header(&self.headers, SENT_AT).and_then(|time| str::from_utf8(time).ok()?.parse().ok());
        Some(header.unwrap_or(due))
    }

    fn into_own_row(self, sent_at: Option<u128>) -> Row {
        let is_whole = self.bytes() <= NewRow::MAX_BYTES;
        let mut row = Row {
            source: Some(self.source),
            message_type: Some(shown(&self.message_type, 255)),
            sent_at,
            key_hash: self.key.as_deref().map(hash_of_key),
            is_whole: if self.is_ignored { None } else { Some(is_whole) },
            ..Row::default()
        };
        if is_whole {
            row.ordering_key = self.key.unwrap_or_default();
            row.headers = encode_headers(&self.headers);
            row.payload = self.payload;
        }
        row
    }

    fn call_row(&self, call: &EndedCall, release: &str) -> Row {
        Row {
            source: Some(release.to_owned()),
            arrival: Some(self.arrival.as_nanos()),
            has_ledger: Some(call.handler.effect_facts.iter().all(|effect| effect.has_ledger)),
            ..Row::default()
        }
    }
}
