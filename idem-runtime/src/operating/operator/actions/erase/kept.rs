//! Finds the finished messages of an erasure, which say under which other keys their data is stored.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::{ID_HEADER, has_header};
use crate::backend::syntax::{Syntax, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, EVENT_KEY, MESSAGE_ID, from_key};
use crate::features::dead_letters::queries::{consumers_in, select};
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::features::finished::row::hash_of_key;
use crate::features::finished::table::FinishedMessages;
use crate::message::tombstone::PINNED;
use crate::operating::operator::actions::erase::headers::has_header_among;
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
        let is_caused = has_header_among(sql, CAUSATION_ID, kept.causes(keys).into_iter().map(from_key));
        let query = format!("{DIGESTS} is_whole = 1 AND {is_caused}");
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
        if keys.is_empty() {
            return Ok(keys);
        }

        let has_key = one_of("message_id", keys.iter().map(|key| sql.literal(key)));
        let query = format!(
            "SELECT message_id FROM idem_finished WHERE {has_key} AND NOT ({digests}) AND outcome <> '{}'",
            CallOutcome::Skipped.name()
        );
        let mut shared = select(pool, &query, |row| row.text(0)).await?;
        shared.extend(self.claimed_by_others(pool, &has_key).await?);
        for key in shared {
            keys.remove(&key);
        }
        Ok(keys)
    }

    /// Returns the keys that meet the condition, and whose claims also stand for messages that may not have been kept: another
    /// handler's, or an aggregate's other versions.
    async fn claimed_by_others<DB: Backend>(&self, pool: &Pool<DB>, has_key: &str) -> Result<Vec<String>, Error> {
        let consumers = consumers_in(pool, "processed_messages").await?;
        let query = format!(
            "SELECT consumer, message_id, CASE WHEN version <> {PINNED} THEN 1 ELSE 0 END \
             FROM processed_messages WHERE {} AND {has_key}",
            one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name)))
        );
        let claims = select(pool, &query, |row| {
            Ok((row.text(0)?, row.text(1)?, row.number(2)? == 1))
        })
        .await?;

        let mut own = BTreeSet::new();
        for call in self.calls() {
            own.extend(call.keys.iter().map(|key| (&call.handler, key)));
        }
        let mut keys = Vec::new();
        for (consumer, key, has_version) in &claims {
            if *has_version || !own.contains(&(consumer, key)) {
                keys.push(key.clone());
            }
        }
        Ok(keys)
    }

    fn calls(&self) -> impl Iterator<Item = &FinishedCall> {
        self.messages.iter().flat_map(|message| &message.calls)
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

    /// Builds the SQL condition for the messages' dead letters. It goes by their ids, because other messages may share a
    /// handler's key, as the versions of an aggregate do.
    pub(super) fn letters(&self, sql: &Syntax) -> String {
        let has_id = has_header_among(sql, ID_HEADER, self.ids());
        format!("(message_id IS NULL OR {}) AND {has_id}", self.has_handler(sql))
    }

    /// Builds the same condition for their last errors.
    pub(super) fn errors(&self, sql: &Syntax) -> String {
        let has_id = one_of("received_id", self.ids().map(|id| sql.literal(id)));
        format!("{} AND {has_id}", self.has_handler(sql))
    }

    fn has_handler(&self, sql: &Syntax) -> String {
        let handlers: BTreeSet<&str> = self.calls().map(|call| call.handler.as_str()).collect();
        one_of("consumer", handlers.iter().map(|name| sql.literal(name)))
    }
}

/// Returns the calls whose keys have the message's own data. The key of a duplicate may have another message's.
fn own_calls(message: &Finished) -> impl Iterator<Item = &FinishedCall> {
    let is_own = |call: &&FinishedCall| call.outcome != CallOutcome::Skipped || call.keys == [message.id.as_str()];
    message.calls.iter().filter(is_own)
}
