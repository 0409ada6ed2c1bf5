//! Holds the keys of an HTTP request, and builds the SQL statements for its rows.
//!
//! A request whose handler calls an external provider has a *reservation* until it ends: a row in the table of claims
//! that records the fingerprint of the request's content before any call, so that the idempotency key cannot be reused
//! for other content. The reservation's key is the request's key followed by `|`, which no encoded key can be, so
//! earlier releases never read the row, and their pruners remove it. If the provider declines the call, the row stays,
//! and stores the response.

use crate::backend::ledger::{CLIENT, NOT_APPLIED, REPLACED, UNDONE};
use crate::backend::statement::{Statement, Values};
use crate::backend::syntax::Syntax;
use crate::message::fingerprint;
use crate::protocol::request::MessageRequest;

/// A request's keys in their stored form.
pub(crate) struct RequestKeys {
    sql: &'static Syntax,
    pub(crate) consumer: String,
    pub(crate) own: String,
    pub(crate) business: Option<String>,
    /// The table that has the claim of the request's own key.
    table: &'static str,
}

impl RequestKeys {
    /// Returns `None` if the request has only a business key.
    pub(crate) fn new(sql: &'static Syntax, message: &MessageRequest<'_>) -> Option<Self> {
        Some(Self {
            sql,
            consumer: message.consumer.to_owned(),
            own: message.key.as_ref()?.as_str().to_owned(),
            business: message.business_key.as_ref().map(|key| key.as_str().to_owned()),
            table: match message.day {
                Some(_) => "processed_messages_by_day",
                None => "processed_messages",
            },
        })
    }

    /// Returns the part of the request's key that identifies the client. It is empty if the key has only one part.
    pub(crate) fn scope(&self) -> &str {
        scope_of(&self.own)
    }

    /// Returns the key that names the request's *action*: the business key if there is one, and otherwise the request's
    /// own key. Calls to providers are recorded under it.
    pub(crate) fn action(&self) -> &str {
        self.business.as_ref().unwrap_or(&self.own)
    }

    fn row(&self, key: &str) -> String {
        let consumer = self.sql.literal(&self.consumer);
        let key = self.sql.literal(key);
        format!("consumer = {consumer} AND message_id = {key}")
    }

    fn reservation(&self) -> String {
        format!("{}|", self.own)
    }

    /// Builds a query for the action's calls to providers that may have taken effect.
    pub(super) fn open_calls(&self) -> String {
        let row = self.row(self.action());
        format!("SELECT 1 FROM idem_effects WHERE {row} AND state NOT IN ('rejected', 'declined')")
    }

    /// Builds an upsert of the row that reserves the request's key for this content. It writes only if `condition`
    /// holds. If the row exists, the assignments in `update` are applied to it.
    fn insert_reservation(&self, content: &fingerprint::Bytes, answer: &str, condition: &str, update: &str) -> String {
        let sql = self.sql;
        format!(
            "INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint, result) \
             SELECT {}, {}, {}, {}, {answer} {} WHERE {condition} {} {update}",
            sql.literal(&self.consumer),
            sql.literal(&self.reservation()),
            sql.timestamp,
            (sql.bytes)(content),
            sql.no_table,
            (sql.or_update)("consumer, message_id"),
        )
    }

    /// Builds the statement that reserves the request's key for this content. It changes nothing if the key already has
    /// a reservation or a claim.
    #[cfg(feature = "effects")]
    pub(crate) fn reserve(&self, content: &fingerprint::Bytes) -> String {
        let is_new = format!(
            "NOT EXISTS (SELECT 1 FROM {} AS c WHERE {})",
            self.table,
            self.row(&self.own)
        );
        self.insert_reservation(content, "NULL", &is_new, "version = processed_messages.version")
    }

    /// Builds a query for the nonce, and for the fingerprint and the response that the key's reservation row stores.
    /// The response to a declined call is left out if the key also has a claim: a process of an earlier release ignores
    /// the reservation, and may have charged the client since.
    #[cfg(feature = "effects")]
    pub(crate) fn read_reservation(&self, nonce: impl std::fmt::Display) -> String {
        let row = self.row(&self.reservation());
        let claim = format!("SELECT 1 FROM {} AS c WHERE {}", self.table, self.row(&self.own));
        format!(
            "SELECT {nonce}, fingerprint, result FROM processed_messages \
             WHERE {row} AND (result IS NULL OR NOT EXISTS ({claim}))"
        )
    }

    /// Stores the answer to a request that a provider declined. Without a business key, nothing is stored if an earlier
    /// call may have taken effect, because only a retry with this key can still finish that call.
    pub(super) fn decline(&self, content: &fingerprint::Bytes, answer: &str) -> Statement {
        let condition = match self.business {
            Some(_) => "1 = 1".to_owned(),
            None => format!("NOT EXISTS ({})", self.open_calls()),
        };
        let mut values = Values::default();
        let answer = values.text(answer);
        let update = format!("result = coalesce(processed_messages.result, {answer})");
        values.statement(self.insert_reservation(content, &answer, &condition, &update))
    }

    pub(super) fn end_reservation(&self, content: &fingerprint::Bytes) -> String {
        let row = self.row(&self.reservation());
        let content = (self.sql.bytes)(content);
        format!("DELETE FROM processed_messages WHERE {row} AND fingerprint = {content} AND result IS NULL")
    }

    /// Like [`end_reservation`](Self::end_reservation), but keeps the key reserved if a call to a provider may have
    /// taken effect.
    pub(super) fn end_unused_reservation(&self, content: &fingerprint::Bytes) -> String {
        format!(
            "{} AND NOT EXISTS ({})",
            self.end_reservation(content),
            self.open_calls()
        )
    }

    /// Selects the response that is stored with the request's own claim.
    pub(super) fn own_response(&self) -> String {
        format!("SELECT result FROM {} WHERE {}", self.table, self.row(&self.own))
    }

    /// Selects the response that is stored with the business key's claim.
    pub(super) fn action_response(&self) -> String {
        let row = self.row(self.action());
        format!("SELECT result FROM processed_messages WHERE {row}")
    }

    /// Selects the action's calls that may have taken effect and were made for this client, as their fingerprint says.
    pub(super) fn calls_for(&self, client: &str) -> String {
        format!("{} AND fingerprint LIKE '{client} %'", self.open_calls())
    }

    /// Selects the action's calls to providers that may have taken effect, and whose fingerprint names no HTTP client.
    pub(super) fn calls_without_client(&self) -> String {
        format!(
            "{} AND coalesce(fingerprint, '') NOT LIKE '{CLIENT}%'",
            self.open_calls()
        )
    }

    /// Selects this client's keys that store this response. They all start with the client's prefix and a `|`, so they
    /// sort below that prefix followed by `}`, the next character after `|`.
    pub(super) fn keys_with_response(&self, response: &str) -> Statement {
        let sql = self.sql;
        let scope = self.scope();
        let mut values = Values::default();
        let select = format!(
            "SELECT message_id FROM {} WHERE consumer = {} AND message_id > {} AND message_id < {} AND result = {}",
            self.table,
            sql.literal(&self.consumer),
            sql.literal(&format!("{scope}|")),
            sql.literal(&format!("{scope}}}")),
            values.text(response),
        );
        values.statement(select)
    }

    /// Deletes the claim of the request's own key if it stores no response. A request leaves such a claim behind when
    /// another request had already claimed its business key.
    pub(super) fn forget_own(&self) -> String {
        let row = self.row(&self.own);
        format!("DELETE FROM {} WHERE {row} AND result IS NULL", self.table)
    }

    /// Removes the business key's claim if it still has this response.
    pub(super) fn free_action(&self, response: Option<&str>) -> Statement {
        let mut values = Values::default();
        let has_response = match response {
            Some(response) => format!("result = {}", values.text(response)),
            None => "result IS NULL".to_owned(),
        };
        let row = self.row(self.action());
        values.statement(format!("DELETE FROM processed_messages WHERE {row} AND {has_response}"))
    }

    /// Marks the action's finished calls to providers as undone, so that its next request calls the providers with new
    /// idempotency keys. The results of those calls were already applied, and the new state keeps a late response or a
    /// webhook from applying them again.
    pub(super) fn retire_calls(&self) -> String {
        format!(
            "UPDATE idem_effects SET state = 'declined', result = NULL, error = '{UNDONE}', token = token + 1, \
               applied = {NOT_APPLIED}, seen_at = {} WHERE {} AND state = 'done' AND NOT ({REPLACED})",
            self.sql.now,
            self.row(self.action()),
        )
    }
}

/// Returns an encoded key without its last part. The client chose that part, and the rest identifies the client.
pub(super) fn scope_of(key: &str) -> &str {
    let mut end = 0;
    let mut characters = key.char_indices();
    while let Some((at, character)) = characters.next() {
        if character == '\\' {
            characters.next();
        } else if character == '|' {
            end = at;
        }
    }
    key.get(..end).unwrap_or_default()
}
