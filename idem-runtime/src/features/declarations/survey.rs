//! Reads what is recorded about the handlers, in a form that operators can be shown.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::SystemTime;

use sqlx::Pool;

use crate::backend::Backend;
use crate::error::Error;
use crate::features::declarations::record::{Change, ConsumerRecord, EntryStatus, OUTBOX, Owner, RecordEntry};
use crate::features::declarations::rules::senders;
use crate::features::declarations::table::Snapshot;
use crate::message::tombstone::time_of;
use crate::protocol::connection::ConnectionGuard;
use crate::registry::recorded::decode;
use crate::registry::retain::Retain;
use crate::util::sort::sort_by_key;

/// What the programs on one database have declared, and the changes to that.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Records {
    /// Each consumer that has a record, by name.
    pub handlers: Vec<Summary>,
    /// The namespace that relays the outbox.
    pub outbox: Option<Owner>,
    /// The accepted changes, and those that have waited for acceptance in the last week, the newest first.
    pub changes: Vec<Change>,
    /// The names of the webhooks' senders that programs have had. Such a name precedes the stored id of each message.
    pub senders: BTreeSet<String>,
}

/// The record of one consumer.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Summary {
    /// The `consumer` of the handler's attribute.
    pub consumer: String,
    /// The namespace that owns the handler. `None` if services only link the handler, and none routes messages to it.
    pub owner: Option<Owner>,
    /// The `retain` that is in force.
    pub retain: Option<Retain>,
    /// The current declarations as text: one for each function and `Consumer`, and more during a deploy.
    pub declarations: Vec<String>,
    /// When a program with this handler last started.
    pub last_start: SystemTime,
    /// Whether a current declaration has an effect with `no_ledger`.
    pub has_effect_without_ledger: bool,
}

impl Records {
    /// Reads the records. The result is empty if their [tables](crate::sql::DECLARATION_TABLES) are missing, or the
    /// user may not read them.
    ///
    /// # Errors
    ///
    /// [`Error::Database`] if the database fails.
    pub async fn read<DB: Backend>(pool: &Pool<DB>) -> Result<Self, Error> {
        let stored = Snapshot::read(&mut ConnectionGuard::acquire(pool).await?).await?;
        let mut stored = stored.unwrap_or_default();
        let outbox = stored.records.remove(OUTBOX).and_then(|record| record.owner);
        let mut changes: Vec<Change> = stored.changes.into_values().collect();
        sort_by_key(&mut changes, |change| Reverse(change.accepted.unwrap_or(change.seen)));
        let entries = stored.records.values().flat_map(|record| &record.entries);
        let senders = entries.flat_map(senders_of).filter(|name| !name.is_empty()).collect();
        let summaries = stored
            .records
            .into_iter()
            .filter_map(|(consumer, record)| Summary::new(consumer, record));
        Ok(Self {
            handlers: summaries.collect(),
            outbox,
            changes,
            senders,
        })
    }

    /// Returns the ids under which a webhook with this id of its sender's may be stored, such as `stripe:evt_1` for
    /// `evt_1`. The default names of senders are always included.
    #[must_use]
    pub fn stored_ids(&self, id: &str) -> Vec<String> {
        let mut names = BTreeSet::from(["custom", "github", "standard", "stripe"]);
        names.extend(self.senders.iter().map(String::as_str));
        names.into_iter().map(|name| format!("{name}:{id}")).collect()
    }
}

/// The senders of an entry's inbox: those that it has recorded, and those that its patterns name.
fn senders_of(entry: &RecordEntry) -> impl Iterator<Item = String> {
    let route = entry.declaration.route.iter().filter(|route| route.address.is_inbox());
    let named = route.flat_map(senders::names).map(str::to_owned);
    entry.senders.iter().flatten().cloned().chain(named)
}

impl Summary {
    /// Summarises a consumer's current declarations. Returns `None` if it has none, because accepted changes replaced
    /// them all.
    fn new(consumer: String, record: ConsumerRecord) -> Option<Self> {
        let current = record
            .entries
            .iter()
            .filter(|entry| entry.status == EntryStatus::Current);
        let mut declarations = Vec::new();
        for entry in current.clone() {
            // Hide an entry without a route if the same function also has an entry with one. Such pairs arise when one
            // binary runs in several roles, because a role stores the functions that it does not route without a route.
            let function = &entry.declaration.function;
            let mut routed = current.clone().filter(|other| other.declaration.route.is_some());
            let is_repeat =
                entry.declaration.route.is_none() && routed.any(|other| other.declaration.function == *function);
            let text = entry.declaration.to_string();
            if !is_repeat && !declarations.contains(&text) {
                declarations.push(text);
            }
        }
        let mut effects = current.clone().flat_map(|entry| &entry.declaration.effects);
        Some(Self {
            consumer,
            has_effect_without_ledger: effects.any(|effect| !effect.has_ledger),
            last_start: time_of(current.map(|entry| entry.started_at).max()?),
            owner: record.owner,
            retain: record.windows.retain.map(decode),
            declarations,
        })
    }
}
