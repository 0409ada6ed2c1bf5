//! What is stored about one consumer's handlers, and about one change to a handler that needs an operator's acceptance.
//!
//! A record is stored as JSON, so rename no field, and give each new one a default.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::features::declarations::declaration::{Address, Declaration};
use crate::registry::recorded::RecordedWindows;

/// The consumer name under which the outbox's record is stored. That record holds an owner, and what concerns no single handler. The name
/// cannot collide, because no real consumer's name is empty.
pub(crate) const OUTBOX: &str = "";

/// Everything that is recorded about one consumer: its owner, its current and earlier declarations, and its retention
/// periods.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ConsumerRecord {
    /// The namespace that owns the handler. `None` until a program routes messages to it.
    pub(crate) owner: Option<Owner>,
    pub(crate) entries: Vec<RecordEntry>,
    /// The retention periods that are in force. They are stored in columns of their own, not in the JSON.
    #[serde(skip)]
    pub(crate) windows: RecordedWindows,
    /// Shorter retention periods that a program has declared, and that nobody has accepted yet.
    pub(crate) shortening: Option<Shortening>,
    /// The last accepted shortening of the retention periods, with the periods that were in force before it.
    pub(crate) shortened: Option<Shortening>,
    /// The routes that the handler has lost.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) lost_routes: Vec<LostRoute>,
    /// Whether a worker contains the handler without routing to it, and so may call it from another one.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_inside_worker: bool,
    /// In the outbox's record, the senders whose webhooks each inbox gets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) senders: Vec<InboxSenders>,
    /// In the outbox's record, the workers that have just started, and may not have reported yet.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) starts: Vec<Start>,
}

impl ConsumerRecord {
    /// Whether workers run the handler, and so prune its claims.
    pub(crate) fn is_of_workers(&self) -> bool {
        self.is_inside_worker || self.entries.iter().any(|entry| entry.declaration.route.is_some())
    }

    /// Returns since when the handler has been running with other declarations in place of this one, if it has.
    pub(super) fn end_of(&self, entry: &RecordEntry) -> Option<i64> {
        let is_later = |other: &&RecordEntry| {
            other.last_start > entry.last_start
                && other.namespace == entry.namespace
                && other.tenant == entry.tenant
                && other.declaration.address() == entry.declaration.address()
        };
        let later = self.entries.iter().filter(is_later);
        later.map(|other| other.started_at).chain(entry.ended_at).min()
    }
}

/// The names of the senders whose webhooks one inbox gets. An unnamed one has the empty name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct InboxSenders {
    pub(crate) namespace: String,
    pub(super) inbox: String,
    /// Those of the last program that has started with any.
    pub(super) current: BTreeSet<String>,
    pub(super) former: BTreeSet<String>,
}

/// The start of a worker.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Start {
    pub(super) process: i64,
    /// In milliseconds since 1970.
    pub(super) at: i64,
    pub(super) role: Role,
}

/// What a worker does with the handlers that its executable contains.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Role {
    /// The name of its program. Releases before 0.2.0 have stored none.
    pub(super) program: Option<String>,
    /// Each routed handler's `consumer`, with each of its sources.
    pub(super) routed: BTreeSet<(String, Address)>,
    pub(super) unrouted: BTreeSet<String>,
}

/// A pattern that no longer leads to a handler, although messages may have been waiting for it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct LostRoute {
    pub(super) address: Address,
    pub(super) pattern: String,
    /// Messages that were sent, or were due, until this time have counted on the route. In milliseconds since 1970.
    pub(super) until: i64,
    /// If `until` lies ahead because of delayed messages, the highest id of a row that has counted on the route.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) last_row: Option<i64>,
}

/// The namespace that a handler or the outbox belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Owner {
    /// The namespace.
    pub namespace: String,
    /// Whether other namespaces are refused. If the database was in use before it had records, the first namespace to
    /// start may not be the right one, so others only get a warning until `idem adopt` names the owner.
    pub is_confirmed: bool,
    /// The other namespaces that started with this handler or outbox while the owner was not confirmed.
    pub others: BTreeSet<String>,
}

impl Owner {
    pub(crate) fn confirmed(namespace: &str) -> Self {
        Self {
            namespace: namespace.to_owned(),
            is_confirmed: true,
            others: BTreeSet::new(),
        }
    }
}

/// A declaration with which a program started, and when and where it ran.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RecordEntry {
    pub(crate) namespace: String,
    pub(crate) tenant: Option<String>,
    pub(crate) declaration: Declaration,
    pub(crate) status: EntryStatus,
    /// The tables' revision counter at the first start with this declaration. Each start raises that counter, so it
    /// orders the starts.
    pub(super) first_start: i64,
    /// The tables' revision counter at the last start with this declaration. Entries with the same number were started
    /// together, by one program.
    pub(super) last_start: i64,
    /// The time of the last start, in milliseconds since 1970.
    pub(super) started_at: i64,
    /// When another declaration took over from this one. Older records lack it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) ended_at: Option<i64>,
    /// The ids of the processes that started with this declaration, and may still be running.
    pub(super) processes: Vec<i64>,
    /// The version of the program that last started with this declaration, if it has named one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) version: Option<String>,
    /// A hash of the body that formatting does not change. Older records lack it, and the fields below.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) shape: Option<String>,
    /// The names of the webhooks' senders that have written to the route's inbox. An unnamed one has the empty name.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) senders: Option<BTreeSet<String>>,
    /// The namespace that this entry was adopted from, until a program starts with it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) adopted_from: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum EntryStatus {
    /// No other declaration has taken this one's place, or a process still runs it.
    #[default]
    Current,
    /// A newer declaration took this one's place, through a harmless change.
    Superseded,
    /// A newer declaration took this one's place, through an unsafe change that someone accepted.
    Replaced,
}

/// A change that shortens retention periods. Until it is accepted, `windows` holds the new, shorter periods.
/// Afterwards, it holds the old ones.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortening {
    /// The name of the change.
    pub(crate) change: String,
    pub(crate) windows: RecordedWindows,
}

/// An unsafe change to a handler, which either waits for acceptance or was accepted.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// The name to pass to `accept` or `idem accept`, such as `billing:3f9a1c2e7b40`.
    pub name: String,
    /// What changed, and what can follow from that. Empty if the change was accepted before any program had it.
    pub description: String,
    /// When a program last tried to start with the change. If none has, when the change was accepted.
    pub seen: SystemTime,
    /// When the change was accepted, if it was.
    pub accepted: Option<SystemTime>,
    /// Who accepted the change: an operator, or the program itself.
    pub accepted_by: Option<String>,
}

/// Who has accepted a change, if a program's own code has.
pub(super) const THE_PROGRAM: &str = "the program";
