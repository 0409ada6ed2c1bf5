//! A finished message, and the rows that it is written as.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use sha2::{Digest as _, Sha256};

use crate::backend::statement::{Statement, Value};
use crate::backend::syntax::{Syntax, milliseconds};
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::event::id::key_hash;
use crate::features::finished::call::{CallOutcome, EndedCall};
use crate::features::inbox::row::{NewRow, shown};
use crate::features::inbox::wait::LONGEST;
use crate::message::key::MAX_KEY_BYTES;
use crate::protocol::letter::progress::{Headers, encode_headers};

/// The layout of the rows that this release writes and reads.
pub(crate) const VERSION: u32 = 1;

/// The most rows in one INSERT. SQLite takes 32,766 parameters.
const MOST_ROWS: usize = 1000;

/// The columns that have a parameter, in the order of [`NewMessage::own_row`].
const COLUMNS: &str = "message_id, handler, digest, outcome, source, message_type, sent_at, key_hash, is_whole, \
    ordering_key, headers, payload, arrival, has_ledger";

/// Returns the hash under which messages with this ordering key are found.
pub(crate) fn hash_of_key(key: &[u8]) -> i64 {
    key_hash(&key.escape_ascii().to_string())
}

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
    /// Its headers.
    pub headers: Headers,
    /// Its payload.
    pub payload: Vec<u8>,
    /// When it was sent.
    pub sent: SystemTime,
    /// When it arrived, as the time since 1970 by a clock that never goes back.
    pub arrival: Duration,
    /// The calls that have ended.
    pub calls: Vec<EndedCall>,
}

/// A row's primary key, with the outcome of a call in place of its name.
type RowKey = (String, &'static str, String, Option<CallOutcome>);

impl NewMessage {
    /// The size of the message's key, headers and payload.
    #[must_use]
    pub fn bytes(&self) -> usize {
        let headers = self.headers.iter().map(|(name, value)| name.len() + value.len());
        self.key.as_ref().map_or(0, Vec::len) + headers.sum::<usize>() + self.payload.len()
    }

    /// Returns the statements that keep these messages for this time. Rows that exist only get a new time of expiry.
    pub(super) fn inserts(sql: &Syntax, messages: Vec<Self>, time: Duration) -> Vec<Statement> {
        // A statement may not write a row twice. The order keeps two processes from deadlocking on the same rows.
        let mut rows = BTreeMap::new();
        for message in messages {
            message.add_rows(&mut rows);
        }

        let now = sql.now;
        let expires_at = format!("{now} + {}", time.min(LONGEST).as_millis());
        let into = format!("idem_finished ({COLUMNS}, version, kept_at, expires_at)");
        let columns = |_, row: &[String]| format!("{}, {VERSION}, {now}, {expires_at}", row.join(", "));
        let or_update = format!("{} expires_at = {expires_at}", (sql.or_update)(FINISHED_TABLE.key));
        let mut rows = rows.into_values().peekable();
        let mut statements = Vec::new();
        while rows.peek().is_some() {
            let insert = (sql.insert)(&into, rows.by_ref().take(MOST_ROWS).collect(), &columns);
            statements.push(insert.wrap(|insert| format!("{insert} {or_update}")));
        }
        statements
    }

    fn add_rows(self, rows: &mut BTreeMap<RowKey, Vec<Value>>) {
        let digest = self.digest();
        for call in &self.calls {
            let none = [String::new()];
            let keys = if call.keys.is_empty() { &none[..] } else { &call.keys };
            for key in keys {
                let row_key = (key.clone(), call.handler.consumer, digest.clone(), Some(call.outcome));
                rows.insert(row_key, self.call_row(&digest, call, key));
            }
        }
        let id = shown(&self.id, MAX_KEY_BYTES);
        let row = self.own_row(&id, &digest);
        rows.insert((id, "", digest, None), row);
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
        hex::encode(&digest.finalize()[..16])
    }

    fn own_row(self, id: &str, digest: &str) -> Vec<Value> {
        let is_whole = self.bytes() <= NewRow::MAX_BYTES;
        let content = |bytes| Value::Bytes(if is_whole { bytes } else { Vec::new() });
        vec![
            Value::key(id),
            Value::key(""),
            Value::key(digest),
            Value::key(""),
            Value::key(&*self.source),
            Value::key(&*shown(&self.message_type, 255)),
            Value::number(milliseconds(self.sent)),
            Value::Number(self.key.as_deref().map(hash_of_key)),
            Value::number(is_whole),
            content(self.key.unwrap_or_default()),
            content(encode_headers(&self.headers)),
            content(self.payload),
            Value::Number(None),
            Value::Number(None),
        ]
    }

    fn call_row(&self, digest: &str, call: &EndedCall, key: &str) -> Vec<Value> {
        vec![
            Value::key(key),
            Value::key(call.handler.consumer),
            Value::key(digest),
            Value::key(call.outcome.name()),
            Value::Key(None),
            Value::Key(None),
            Value::Number(None),
            Value::Number(None),
            Value::Number(None),
            Value::Bytes(Vec::new()),
            Value::Bytes(Vec::new()),
            Value::Bytes(Vec::new()),
            Value::number(self.arrival.as_nanos()),
            Value::number(call.handler.effect_facts.iter().all(|effect| effect.has_ledger)),
        ]
    }
}
