//! Decides which of the kept messages that a typed key matches are meant.
//!
//! One text can be an order's number, and also another customer's ordering key. Nothing in the tables says which the operator
//! means, so they have to pick if the matches have different ordering keys.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::features::dead_letters::queries::consumers_in;
use crate::features::finished::entry::Finished;
use crate::features::finished::table::FinishedMessages;
use crate::features::inbox::row::hash_of_key;
use crate::operating::operator::actions::erase::bound::{among, select};
use crate::operating::operator::actions::outcome::{Objection, ObjectionKind, listed};
use crate::operating::operator::forms::{spellings, stored_forms};
use crate::util::finding::counted;

/// Which of the kept messages that match a key are to be erased.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Matches {
    /// All of them, provided that they have the same ordering key.
    Unambiguous,
    /// All of them.
    All,
    /// Those with one of these ordering keys. `None` stands for the messages without one.
    WithOrderingKeys(Vec<Option<String>>),
}

impl Matches {
    fn include(&self, ordering_key: Option<&String>) -> bool {
        let Self::WithOrderingKeys(picked) = self else {
            return true;
        };
        match ordering_key {
            Some(key) => picked.iter().flatten().any(|pick| spellings(pick).contains(key)),
            None => picked.contains(&None),
        }
    }
}

/// The messages with one ordering key that a key matches.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct KeyMatch {
    /// Their ordering key. `None` if they have none, or are not kept.
    pub ordering_key: Option<String>,
    /// How they match, as in "`8` is the id of 1 message with the ordering key `ann`". Backticks mark code.
    pub description: String,
}

/// What the typed keys stand for, once the operator has picked among their matches.
#[derive(Default)]
pub(super) struct Meaning {
    /// The typed keys that are taken as ids and handlers' keys.
    pub(super) ids: Vec<String>,
    /// The typed keys that are taken as ordering keys.
    pub(super) ordering_keys: Vec<String>,
    pub(super) messages: Vec<Finished>,
}

/// The kept messages and the claims that the typed keys match.
#[derive(Default)]
pub(super) struct Found {
    messages: Vec<Finished>,
    /// The stored forms of the typed keys that have a claim.
    claimed: BTreeSet<String>,
    consumer: Option<String>,
}

/// The matches of one typed key that have the same ordering key.
#[derive(Default)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "a key can match in any combination of these ways"
)]
struct Group {
    /// Their indexes among the messages that were found.
    messages: Vec<usize>,
    is_ordering_key: bool,
    is_id: bool,
    is_handlers_key: bool,
    /// Whether the key has a claim, although no kept message has it as its id or a handler's key.
    has_other_claim: bool,
}

/// The forms in which a key may be stored. An HTTP request's reservation (`key|`) may hold the response to a declined call.
pub(super) fn forms_with_data(typed: &str) -> Vec<String> {
    let mut forms = stored_forms(typed);
    forms.extend(spellings(typed).iter().map(|key| format!("{key}|")));
    forms
}

/// Returns the hashes under which the messages with this typed ordering key are kept.
pub(super) fn hashes(typed: &str) -> Vec<i64> {
    spellings(typed).iter().map(|key| hash_of_key(key.as_bytes())).collect()
}

impl Found {
    /// Finds the matches among the keys of one consumer, or among all ids and keys. The table of finished messages has to exist.
    pub(super) async fn find<DB: Backend>(
        pool: &Pool<DB>,
        keys: &[&str],
        consumer: Option<&str>,
    ) -> Result<Self, Error> {
        const DIGESTS: &str = "SELECT digest FROM idem_finished WHERE";
        let sql = DB::SYNTAX;
        let ids = among("message_id", keys.iter().flat_map(|key| forms_with_data(key)));
        let hashes = one_of("key_hash", keys.iter().flat_map(|key| hashes(key)));
        let query = match consumer {
            Some(handler) => format!("{DIGESTS} {ids} AND handler = {}", sql.literal(handler)),
            None => format!("{DIGESTS} {ids} UNION {DIGESTS} {hashes}"),
        };
        let digests = select(pool, &query, |row| row.text(0)).await?;
        let mut found = Self {
            messages: FinishedMessages::new(pool).read(&digests, 0).await?,
            claimed: BTreeSet::new(),
            consumer: consumer.map(str::to_owned),
        };
        if consumer.is_none() && !found.messages.is_empty() {
            let consumers = consumers_in(pool, "processed_messages").await?;
            let consumers = one_of("consumer", consumers.iter().map(|name| sql.literal(name)));
            let query = format!("SELECT message_id FROM processed_messages WHERE {consumers} AND {ids}");
            found.claimed.extend(select(pool, &query, |row| row.text(0)).await?);
        }
        Ok(found)
    }

    /// Groups the matches of a typed key by their ordering keys.
    fn groups(&self, typed: &str) -> BTreeMap<Option<String>, Group> {
        let forms = forms_with_data(typed);
        let hashes = hashes(typed);
        let is_for_all = self.consumer.is_none();
        let mut groups: BTreeMap<Option<String>, Group> = BTreeMap::new();
        for (index, message) in self.messages.iter().enumerate() {
            let has_ordering_key = message.key_hash.is_some_and(|hash| hashes.contains(&hash));
            let is_ordering_key = is_for_all && has_ordering_key;
            let is_id = is_for_all && forms.contains(&message.id);
            let calls = message.calls.iter();
            let calls = calls.filter(|call| self.consumer.as_ref().is_none_or(|name| *name == call.handler));
            let is_handlers_key = calls.flat_map(|call| &call.keys).any(|key| forms.contains(key));
            if !(is_ordering_key || is_id || is_handlers_key) {
                continue;
            }

            let ordering_key = match &message.key {
                _ if has_ordering_key => Some(typed.to_owned()),
                Some(key) if !key.is_empty() => Some(String::from_utf8_lossy(key).into_owned()),
                _ => None,
            };
            let group = groups.entry(ordering_key).or_default();
            group.messages.push(index);
            group.is_ordering_key |= is_ordering_key;
            group.is_id |= is_id;
            group.is_handlers_key |= is_handlers_key;
        }

        let is_only_ordering_key = !groups.is_empty() && !groups.values().any(Group::is_by_id_or_key);
        if is_only_ordering_key && forms.iter().any(|form| self.claimed.contains(form)) {
            groups.entry(None).or_default().has_other_claim = true;
        }
        groups
    }

    /// Describes how a typed key matches, once for each ordering key.
    pub(super) fn describe(&self, typed: &str) -> Vec<KeyMatch> {
        let describe = |(ordering_key, group): (Option<String>, Group)| KeyMatch {
            description: format!("`{typed}` is {}", group.describe(ordering_key.as_deref())),
            ordering_key,
        };
        self.groups(typed).into_iter().map(describe).collect()
    }

    /// Applies the operator's choice. It objects if a key needs a choice, or if the choice leaves none of its matches.
    pub(super) fn pick(self, keys: &[&str], matches: &Matches) -> Result<Meaning, Objection> {
        let mut meaning = Meaning::default();
        let mut picked = BTreeSet::new();
        let mut doubts = Vec::new();
        for &key in keys {
            let groups = self.groups(key).into_iter();
            let (included, excluded): (Vec<_>, Vec<_>) = groups.partition(|(own, _)| matches.include(own.as_ref()));
            let is_ambiguous = *matches == Matches::Unambiguous && included.len() > 1;
            if is_ambiguous || (included.is_empty() && !excluded.is_empty()) {
                doubts.extend(self.describe(key).into_iter().map(|one| one.description));
            }
            if !excluded.iter().any(|(_, group)| group.is_by_id_or_key()) {
                meaning.ids.push(key.to_owned());
            }
            if !excluded.iter().any(|(_, group)| group.is_ordering_key) {
                meaning.ordering_keys.push(key.to_owned());
            }
            picked.extend(included.into_iter().flat_map(|(_, group)| group.messages));
        }
        if !doubts.is_empty() {
            let what = format!("it is not clear whose data is meant: {}", listed(&doubts));
            return Err(ObjectionKind::Doubtful.because(what, "pick the matches to erase by their ordering keys"));
        }

        for (index, message) in self.messages.into_iter().enumerate() {
            if picked.contains(&index) {
                meaning.messages.push(message);
            }
        }
        Ok(meaning)
    }
}

impl Group {
    fn is_by_id_or_key(&self) -> bool {
        self.is_id || self.is_handlers_key || self.has_other_claim
    }

    fn describe(&self, ordering_key: Option<&str>) -> String {
        let messages = counted(self.messages.len() as u64, "message");
        if self.has_other_claim {
            return "the key of a claim whose message is not kept, and has no known ordering key".to_owned();
        }
        if self.is_ordering_key {
            return format!("the ordering key of {messages}");
        }
        let what = if self.is_id { "the id" } else { "a handler's key" };
        match ordering_key {
            Some(key) => format!("{what} of {messages} with the ordering key `{key}`"),
            None => format!("{what} of {messages} without an ordering key"),
        }
    }
}
