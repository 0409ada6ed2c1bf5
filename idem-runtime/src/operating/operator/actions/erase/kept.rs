//! Finds the finished messages of an erasure, which say under which other keys their data is stored.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::{has_header, has_id};
use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, EVENT_KEY, from_key};
use crate::features::dead_letters::queries::select;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::features::finished::row::hash_of_key;
use crate::features::finished::table::FinishedMessages;

/// The kept messages that an erasure concerns.
#[derive(Default)]
pub(super) struct KeptMessages {
    /// The messages that have one of the keys as their id, their ordering key or a handler's key, and the events that those have
    /// [caused](Self::causes).
    messages: Vec<Finished>,
    /// The keys that may be ordering keys, which is all of them unless they are one handler's.
    ordering_keys: Vec<String>,
    /// The handlers' keys for those messages under which other messages were processed, each with those messages' handlers.
    shared_keys: BTreeMap<String, BTreeSet<String>>,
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
        let mut digests = select(pool, &query, |row| row.text(0)).await?;
        let mut kept = Self::default();
        if consumer.is_none() {
            kept.ordering_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        }

        // Each round adds the events of the last one's messages.
        let mut searched = BTreeSet::new();
        loop {
            kept.messages
                .extend(FinishedMessages::new(pool).read(&digests, 0).await?);
            kept.find_shared_keys(pool).await?;
            let mut causes = kept.causes(keys);
            causes.retain(|cause| searched.insert((*cause).to_owned()));
            if causes.is_empty() {
                return Ok(kept);
            }

            // No index has the causation id, so this reads the whole table.
            let conditions: Vec<String> = causes.iter().map(|id| is_caused_by(sql, id)).collect();
            let query = format!("{DIGESTS} is_whole = 1 AND {}", any_of(&conditions));
            digests = select(pool, &query, |row| row.text(0)).await?;
            let known: BTreeSet<&String> = kept.digests().collect();
            digests.retain(|digest| !known.contains(digest));
        }
    }

    async fn find_shared_keys<DB: Backend>(&mut self, pool: &Pool<DB>) -> Result<(), Error> {
        let keys = self.calls().flat_map(|call| &call.keys);
        let query = format!(
            "SELECT message_id, handler, digest FROM idem_finished WHERE {} AND outcome = '{}'",
            one_of("message_id", keys.map(|key| DB::SYNTAX.literal(key))),
            CallOutcome::Processed.name()
        );
        let own: BTreeSet<&String> = self.digests().collect();
        let mut shared_keys: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        let rows = select(pool, &query, |row| Ok((row.text(0)?, row.text(1)?, row.text(2)?))).await?;
        for (key, handler, digest) in rows {
            if !own.contains(&digest) {
                shared_keys.entry(key).or_default().insert(handler);
            }
        }
        self.shared_keys = shared_keys;
        Ok(())
    }

    fn calls(&self) -> impl Iterator<Item = &FinishedCall> {
        self.messages.iter().flat_map(|message| &message.calls)
    }

    /// Returns the causation ids of the messages' events: the keys, and the ids of the messages that have them. If a message has
    /// no header `message-id`, its events name the handler's key instead, so those count too unless another message has them.
    pub(super) fn causes<'a>(&'a self, keys: &[&'a str]) -> BTreeSet<&'a str> {
        let handlers_keys = self.calls().flat_map(|call| &call.keys).map(String::as_str);
        let handlers_keys = handlers_keys.filter(|key| !key.is_empty() && !self.shared_keys.contains_key(*key));
        keys.iter().copied().chain(self.ids()).chain(handlers_keys).collect()
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = &String> {
        self.messages.iter().map(|message| &message.digest)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.messages.iter().map(|message| message.id.as_str());
        ids.filter(|id| !id.is_empty())
    }

    /// Returns each handler's keys for the messages. Another handler may use the same key for something else, and the data under
    /// the key of a duplicate belongs to the message that was processed.
    pub(super) fn keys_by_handler(&self) -> BTreeMap<&str, Vec<String>> {
        let mut keys: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for call in self.calls() {
            let is_anothers = |key: &String| {
                let handlers = self.shared_keys.get(key);
                call.outcome == CallOutcome::Skipped && handlers.is_some_and(|all| all.contains(&call.handler))
            };
            let own = call.keys.iter().filter(|key| !is_anothers(key));
            keys.entry(&call.handler).or_default().extend(own.cloned());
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
        let messages = self.messages.iter();
        let messages = messages.filter(|message| message.may_be_dead() && !message.id.is_empty());
        messages.map(|message| has_id(sql, &sql.literal(&message.id)))
    }
}
