//! What is stored about one consumer, and about one change.
//!
//! A record is stored as JSON, so rename no field, and give each new one a default.

use std::collections::BTreeSet;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::declarations::declaration::Declaration;
use crate::registry::recorded::RecordedWindows;

/// The name under which the outbox has its record, which holds only an owner. No consumer's name is empty.
pub(crate) const OUTBOX: &str = "";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Record {
    /// `None` until a program routes the handler.
    pub(crate) owner: Option<Owner>,
    pub(crate) entries: Vec<Entry>,
    /// The windows that are in force. They have columns of their own.
    #[serde(skip)]
    pub(crate) windows: RecordedWindows,
    /// Shorter windows that a program has declared, and that nobody has accepted yet.
    pub(crate) shortening: Option<Shortening>,
    /// The last accepted shortening, with the windows that it has replaced.
    pub(crate) shortened: Option<Shortening>,
}

/// The namespace that a handler or the outbox belongs to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Owner {
    /// The namespace.
    pub namespace: String,
    /// Whether other namespaces are refused. If the database was in use before it had records, the first namespace to start
    /// may not be the right one, so others only get a warning until `idem adopt` names the owner.
    pub is_confirmed: bool,
    /// The other namespaces that have started despite that warning.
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

/// A declaration with which a program has started.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Entry {
    pub(crate) namespace: String,
    pub(crate) tenant: Option<String>,
    pub(crate) declaration: Declaration,
    pub(crate) status: Status,
    /// The revision of the first start with this declaration.
    pub(super) first_start: i64,
    /// The revision of the last one. Entries with the same number were started together, by one program.
    pub(super) last_start: i64,
    /// When that was, in milliseconds since 1970.
    pub(super) started_at: i64,
    /// The processes that have started with it, and may still be running.
    pub(super) processes: Vec<i64>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Status {
    /// Nothing has taken its place, or a process still runs it.
    #[default]
    Current,
    /// A harmless change has followed it.
    Superseded,
    /// An accepted change has followed it.
    Replaced,
}

/// A change that shortens windows, and one side of it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Shortening {
    /// The name of the change.
    pub(crate) change: String,
    pub(crate) windows: RecordedWindows,
}

/// A change that needs acceptance, or has it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change {
    /// What `accept` and `idem accept` take, such as `billing:3f9a1c2e7b40`.
    pub name: String,
    /// What has changed, and what can follow from that. Empty if the change was accepted before any program had it.
    pub description: String,
    /// When a program has last tried to start with it, or else when it was accepted.
    pub seen: SystemTime,
    /// When it was accepted.
    pub accepted: Option<SystemTime>,
    /// Who has accepted it: an operator, or the program itself.
    pub accepted_by: Option<String>,
}
