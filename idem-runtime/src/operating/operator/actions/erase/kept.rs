//! Finds the finished messages of an erasure, which say under which other keys their data is stored.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::{has_header, has_id};
use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, EVENT_KEY, from_key};
use crate::features::dead_letters::queries::select;
use crate::features::finished::entry::Finished;
use crate::features::finished::row::hash_of_key;
use crate::features::finished::table::FinishedMessages;

/// The kept messages that an erasure concerns.
#[derive(Default)]
pub(super) struct KeptMessages {
    /// The messages that have one of the keys as their id, their ordering key or a handler's key.
    named: Vec<Finished>,
    /// The digests of the messages that have one of the [`causes`](Self::causes) as their causation id.
    caused: Vec<String>,
    /// The keys that may be ordering keys, which is all of them unless they are one handler's.
    ordering_keys: Vec<String>,
}

/// Builds the SQL condition that the message with this key has caused a kept message.
pub(super) fn is_caused_by(sql: &Syntax, key: &str) -> String {
    has_header(sql, CAUSATION_ID, &sql.literal(&from_key(key)))
}

impl KeptMessages {
    /// Finds the messages. `stored` has the keys in each form in which a handler may have stored them.
    pub(super) async fn find<DB: Backend>(
        pool: &Pool<DB>,
        keys: &[&str],
        stored: &[String],
        consumer: Option<&str>,
    ) -> Result<Self, Error> {
        const DIGESTS: &str = "SELECT digest FROM idem_finished WHERE";
        let sql = DB::SYNTAX;
        let ids = one_of("message_id", stored.iter().map(|key| sql.literal(key)));
        let hashes = one_of("key_hash", keys.iter().map(|key| hash_of_key(key.as_bytes())));
        let query = match consumer {
            Some(handler) => format!("{DIGESTS} {ids} AND handler = {}", sql.literal(handler)),
            None => format!("{DIGESTS} {ids} UNION {DIGESTS} {hashes}"),
        };
        let digests = select(pool, &query, |row| row.text(0)).await?;
        let mut kept = Self {
            named: FinishedMessages::new(pool).read(&digests, 0).await?,
            ..Self::default()
        };
        if consumer.is_none() {
            kept.ordering_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        }

        // No index has the causation id, so this reads the whole table.
        let conditions: Vec<String> = kept.causes(keys).iter().map(|id| is_caused_by(sql, id)).collect();
        let query = format!("{DIGESTS} is_whole = 1 AND {}", any_of(&conditions));
        kept.caused = select(pool, &query, |row| row.text(0)).await?;
        Ok(kept)
    }

    /// Returns the causation ids of the messages' events: the keys, and the ids of the messages that have them.
    pub(super) fn causes<'a>(&'a self, keys: &[&'a str]) -> BTreeSet<&'a str> {
        keys.iter().copied().chain(self.ids()).collect()
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = &String> {
        self.named.iter().map(|message| &message.digest).chain(&self.caused)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.named.iter().map(|message| message.id.as_str());
        ids.filter(|id| !id.is_empty())
    }

    /// Returns each handler's keys for the messages. Another handler may use the same key for something else.
    pub(super) fn keys_by_handler(&self) -> BTreeMap<&str, Vec<String>> {
        let mut keys: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for call in self.named.iter().flat_map(|message| &message.calls) {
            keys.entry(&call.handler).or_default().extend_from_slice(&call.keys);
        }
        keys
    }

    /// Builds SQL conditions for the dead letters and the rows of the inbox that have one of the ordering keys.
    pub(super) fn with_ordering_key(&self, sql: &Syntax) -> impl Iterator<Item = String> {
        let keys = self.ordering_keys.iter();
        keys.map(|key| has_header(sql, EVENT_KEY, &sql.literal(key)))
    }

    /// Builds SQL conditions for the messages' dead letters that have no key.
    pub(super) fn keyless_letters(&self, sql: &Syntax) -> impl Iterator<Item = String> {
        let messages = self.named.iter();
        let messages = messages.filter(|message| message.may_be_dead() && !message.id.is_empty());
        messages.map(|message| has_id(sql, &sql.literal(&message.id)))
    }
}
