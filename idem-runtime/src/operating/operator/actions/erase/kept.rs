//! Finds the finished messages of an erasure, which say under which other keys their data is stored.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::{has_header, has_id};
use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, EVENT_KEY, MESSAGE_ID, from_key};
use crate::features::dead_letters::queries::select;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::features::finished::row::hash_of_key;
use crate::features::finished::table::FinishedMessages;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode;

/// The kept messages that an erasure concerns.
#[derive(Default)]
pub(super) struct KeptMessages {
    /// The messages that have one of the keys as their id, their ordering key or a handler's key, and the events that those have
    /// [caused](Self::causes).
    messages: Vec<Finished>,
    /// The keys that may be ordering keys, which is all of them unless they are one handler's.
    ordering_keys: Vec<String>,
    /// The causation ids of the events of the messages that have one of the keys.
    causes: BTreeSet<String>,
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
            messages: FinishedMessages::new(pool).read(&digests, 0).await?,
            ..Self::default()
        };
        if consumer.is_none() {
            kept.ordering_keys = keys.iter().map(|key| (*key).to_owned()).collect();
        }
        kept.causes = kept.ids().map(str::to_owned).collect();
        kept.causes.extend(kept.keys_as_causes(pool).await?);

        // No index has the causation id, so this reads the whole table. The events of those events may concern anybody.
        let conditions: Vec<String> = kept.causes(keys).iter().map(|id| is_caused_by(sql, id)).collect();
        let query = format!("{DIGESTS} is_whole = 1 AND {}", any_of(&conditions));
        let mut caused = select(pool, &query, |row| row.text(0)).await?;
        caused.retain(|digest| !digests.contains(digest));
        kept.messages
            .extend(FinishedMessages::new(pool).read(&caused, 0).await?);
        Ok(kept)
    }

    /// Returns the handlers' keys for the messages that have no header `message-id`, because their events name that key as their
    /// cause. Leaves out a key that another message has too.
    async fn keys_as_causes<DB: Backend>(&self, pool: &Pool<DB>) -> Result<BTreeSet<String>, Error> {
        let sql = DB::SYNTAX;
        let digests = one_of("digest", self.digests().map(|digest| sql.literal(digest)));
        let query = format!("SELECT digest, headers FROM idem_finished WHERE {digests} AND is_whole = 1");
        let mut without_id = BTreeSet::new();
        for (digest, headers) in select(pool, &query, |row| Ok((row.text(0)?, row.optional_bytes(1)?))).await? {
            let (headers, _) = decode_headers(&headers.unwrap_or_default());
            if decode::header(&headers, MESSAGE_ID).is_none() {
                without_id.insert(digest);
            }
        }

        let messages = self.messages.iter();
        let messages = messages.filter(|message| without_id.contains(&message.digest));
        let calls = messages.flat_map(own_calls);
        let mut keys: BTreeSet<String> = calls.flat_map(|call| call.keys.clone()).collect();
        let query = format!(
            "SELECT message_id FROM idem_finished WHERE {} AND NOT ({digests}) AND outcome <> '{}'",
            one_of("message_id", keys.iter().map(|key| sql.literal(key))),
            CallOutcome::Skipped.name()
        );
        for shared in select(pool, &query, |row| row.text(0)).await? {
            keys.remove(&shared);
        }
        Ok(keys)
    }

    /// Returns the causation ids of the messages' events: the keys, and those of the messages that have them.
    pub(super) fn causes<'a>(&'a self, keys: &[&'a str]) -> BTreeSet<&'a str> {
        keys.iter()
            .copied()
            .chain(self.causes.iter().map(String::as_str))
            .collect()
    }

    pub(super) fn digests(&self) -> impl Iterator<Item = &String> {
        self.messages.iter().map(|message| &message.digest)
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = &str> {
        let ids = self.messages.iter().map(|message| message.id.as_str());
        ids.filter(|id| !id.is_empty())
    }

    /// Returns each handler's keys for the messages. Another handler may use the same key for something else.
    pub(super) fn keys_by_handler(&self) -> BTreeMap<&str, Vec<String>> {
        let mut keys: BTreeMap<&str, Vec<String>> = BTreeMap::new();
        for call in self.messages.iter().flat_map(own_calls) {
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
        let messages = self.messages.iter();
        let messages = messages.filter(|message| message.may_be_dead() && !message.id.is_empty());
        messages.map(|message| has_id(sql, &sql.literal(&message.id)))
    }
}

/// Returns the calls whose keys have the message's own data. The key of a duplicate may have another message's.
fn own_calls(message: &Finished) -> impl Iterator<Item = &FinishedCall> {
    let is_own = |call: &&FinishedCall| call.outcome != CallOutcome::Skipped || call.keys == [message.id.as_str()];
    message.calls.iter().filter(is_own)
}
