//! Follows the kept messages of an erasure to the other keys of their data, and to the events and jobs that they have caused.

use std::collections::{BTreeMap, BTreeSet, HashSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::ID_HEADER;
use crate::backend::query::Row;
use crate::backend::syntax::{Syntax, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, MESSAGE_ID, from_key};
use crate::features::dead_letters::queries::consumers_in;
use crate::features::finished::call::CallOutcome;
use crate::features::finished::entry::{Finished, FinishedCall};
use crate::features::finished::table::FinishedMessages;
use crate::message::tombstone::PINNED;
use crate::operating::operator::actions::erase::bound::{among, select};
use crate::operating::operator::actions::erase::headers::has_header_among;
use crate::operating::operator::forms::spellings;
use crate::protocol::letter::progress::decode_headers;
use crate::util::decode;

/// The most messages or causes in one statement, which takes a limited number of parameters.
pub(super) const BATCH: usize = 1000;

/// The kept messages that an erasure concerns.
#[derive(Default)]
pub(super) struct KeptMessages {
    /// The messages that the typed keys match, and the events and jobs that those have caused.
    messages: Vec<Finished>,
    /// The causation ids of those events and jobs.
    pub(super) causes: Vec<String>,
}

/// Builds the SQL condition that a message has one of these causation ids.
pub(super) fn is_caused_by(sql: &Syntax, causes: &[String]) -> String {
    has_header_among(sql, CAUSATION_ID, causes.iter().map(|cause| from_key(cause)))
}

impl KeptMessages {
    /// For a database without kept messages, in which only the typed ids are known as causes.
    pub(super) fn none(ids: Vec<String>) -> Self {
        Self {
            messages: Vec::new(),
            causes: ids,
        }
    }

    /// Adds the events and jobs that these messages, or those with these ids, have caused.
    pub(super) async fn with_consequences<DB: Backend>(
        pool: &Pool<DB>,
        messages: Vec<Finished>,
        ids: Vec<String>,
    ) -> Result<Self, Error> {
        let mut kept = Self {
            messages,
            causes: Vec::new(),
        };
        let mut causes = BTreeSet::from_iter(ids);
        causes.extend(kept.ids().map(str::to_owned));
        for id in kept.shared_ids(pool, &causes).await? {
            causes.remove(&id);
        }
        causes.extend(kept.keys_as_causes(pool).await?);
        kept.causes.extend(causes);

        // No index has the causation id, so this reads the whole table. What those events cause in turn may concern anybody.
        let mut later = BTreeSet::new();
        for causes in kept.causes.chunks(BATCH) {
            let is_caused = is_caused_by(DB::SYNTAX, causes);
            let query = format!("SELECT digest FROM idem_finished WHERE is_whole = 1 AND {is_caused}");
            later.extend(select(pool, &query, |row| row.text(0)).await?);
        }
        for digest in kept.digests() {
            later.remove(digest);
        }
        let later = FinishedMessages::new(pool).read(&Vec::from_iter(later), 0).await?;
        kept.messages.extend(later);
        Ok(kept)
    }

    /// Splits off the next [`BATCH`] of messages and of causes, or returns `None` if there are no more.
    pub(super) fn next_batch(&mut self) -> Option<Self> {
        if self.messages.is_empty() && self.causes.is_empty() {
            return None;
        }
        Some(Self {
            messages: self.messages.split_off(self.messages.len().saturating_sub(BATCH)),
            causes: self.causes.split_off(self.causes.len().saturating_sub(BATCH)),
        })
    }

    /// Returns those of the ids that a kept message with another ordering key has too. Nothing tells whose events and jobs name such an
    /// id as their cause, so they are only named as left.
    async fn shared_ids<DB: Backend>(&self, pool: &Pool<DB>, ids: &BTreeSet<String>) -> Result<Vec<String>, Error> {
        let own: BTreeSet<&String> = self.digests().collect();
        let ids: Vec<String> = ids.iter().cloned().collect();
        let mut shared = Vec::new();
        for some in ids.chunks(BATCH) {
            let query = format!(
                "SELECT message_id, key_hash, digest FROM idem_finished WHERE {} AND is_whole = 1",
                among("message_id", some)
            );
            let read = |row: &dyn Row| Ok(((row.text(0)?, row.optional_number(1)?), row.text(2)?));
            let messages = select(pool, &query, read).await?;
            let erased = messages.iter().filter(|(_, digest)| own.contains(digest));
            let erased: HashSet<_> = erased.map(|(id_and_key, _)| id_and_key).collect();
            let others = messages.iter().filter(|(id_and_key, _)| !erased.contains(id_and_key));
            shared.extend(others.map(|((id, _), _)| id.clone()));
        }
        Ok(shared)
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
        let all: Vec<String> = keys.iter().cloned().collect();
        for some in all.chunks(BATCH) {
            let has_key = among("message_id", some);
            let query = format!(
                "SELECT message_id FROM idem_finished WHERE {has_key} AND NOT ({digests}) AND outcome <> '{}'",
                CallOutcome::Skipped.name()
            );
            let mut shared = select(pool, &query, |row| row.text(0)).await?;
            shared.extend(self.claimed_by_others(pool, &has_key).await?);
            for key in shared {
                keys.remove(&key);
            }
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

    /// Builds the SQL condition for the messages' dead letters. It goes by their ids, because other messages may share a
    /// handler's key, as the versions of an aggregate do.
    pub(super) fn letters(&self, sql: &Syntax) -> String {
        let has_id = has_header_among(sql, ID_HEADER, self.ids());
        format!("(message_id IS NULL OR {}) AND {has_id}", self.has_handler(sql))
    }

    /// Builds the same condition for their last errors.
    pub(super) fn errors(&self, sql: &Syntax) -> String {
        format!("{} AND {}", self.has_handler(sql), among("received_id", self.ids()))
    }

    fn has_handler(&self, sql: &Syntax) -> String {
        let handlers: BTreeSet<&str> = self.calls().map(|call| call.handler.as_str()).collect();
        one_of("consumer", handlers.iter().map(|name| sql.literal(name)))
    }
}

/// Returns the calls whose keys have the message's own data. The key of a duplicate may have another message's.
fn own_calls(message: &Finished) -> impl Iterator<Item = &FinishedCall> {
    let ids = spellings(&message.id);
    let is_own = move |call: &&FinishedCall| {
        call.outcome != CallOutcome::Skipped || matches!(&call.keys[..], [key] if ids.contains(key))
    };
    message.calls.iter().filter(is_own)
}
