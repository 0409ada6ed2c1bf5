//! The part of `idem status` that shows the handlers' settings as the database has recorded them, and the changes to
//! those.

use std::fmt::{self, Write as _};

use idem::Backend;
use idem::declarations::{Change, Owner, Records, Summary};
use serde::{Serialize, Serializer};
use serde_json::{Value, json};

use crate::database::Database;
use crate::terminal;
use crate::text::{self, Align};

/// How many changes the text lists. The JSON has all.
const NEWEST_CHANGES: usize = 5;

/// How much of a declaration the text shows, which is usually its function and its key. The JSON has all of it.
const DECLARATION_WIDTH: usize = 60;

pub(super) struct DeclarationSection(Records);

impl DeclarationSection {
    /// Reads the handlers' declarations (their keys, effects and routes) as services have stored them. Ignores a
    /// failure, which the section "needs attention" reports.
    pub(super) async fn read<DB: Backend>(database: &Database<DB>) -> Self {
        Self(Records::read(&database.pool).await.unwrap_or_default())
    }

    /// Writes what the database has recorded about the handlers: their settings, the namespace that relays the outbox,
    /// and the newest changes. Parts without entries are left out.
    pub(super) fn write(&self, out: &mut String) -> fmt::Result {
        let Records {
            handlers,
            outbox,
            changes,
            ..
        } = &self.0;
        if !handlers.is_empty() {
            write!(out, "\n{}", handlers_table(handlers))?;
        }
        if let Some(owner) = outbox {
            writeln!(out, "the outbox is relayed by {}", owner_text(owner))?;
        }
        if !changes.is_empty() {
            write!(out, "\n{}", changes_table(changes))?;
        }
        if changes.len() > NEWEST_CHANGES {
            writeln!(out, "and {} more, which --json shows", changes.len() - NEWEST_CHANGES)?;
        }
        Ok(())
    }
}

fn handlers_table(handlers: &[Summary]) -> text::Table {
    let mut table = text::Table::new(&[
        ("handler", Align::Left),
        ("owner", Align::Left),
        ("retain", Align::Right),
        ("declaration", Align::Left),
    ]);
    for handler in handlers {
        table.row([
            text::shown(&handler.consumer),
            handler.owner.as_ref().map_or_default(owner_text),
            handler.retain.map_or_default(|retain| retain.to_string()),
            terminal::clip(&text::shown(&handler.declarations.join("; ")), DECLARATION_WIDTH),
        ]);
    }

    table.clip_last_column();
    table
}

fn owner_text(owner: &Owner) -> String {
    let doubt = if owner.is_confirmed { "" } else { " (not confirmed)" };
    format!("{}{doubt}", text::shown(&owner.namespace))
}

fn changes_table(changes: &[Change]) -> text::Table {
    let mut table = text::Table::new(&[
        ("change", Align::Left),
        ("accepted by", Align::Left),
        ("when", Align::Left),
        ("what", Align::Left),
    ]);
    for change in changes.iter().take(NEWEST_CHANGES) {
        table.row([
            text::shown(&change.name),
            text::shown(change.accepted_by.as_deref().unwrap_or("nobody")),
            text::time(&text::rfc3339(change.accepted.unwrap_or(change.seen))),
            text::shown(&change.description),
        ]);
    }

    table.clip_last_column();
    table
}

impl Serialize for DeclarationSection {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_map([
            ("declarations", self.0.handlers.iter().map(handler).collect()),
            ("outbox_owner", json!(self.0.outbox.as_ref().map(owner))),
            ("changes", self.0.changes.iter().map(change).collect()),
        ])
    }
}

fn handler(handler: &Summary) -> Value {
    json!({
        "consumer": handler.consumer,
        "owner": handler.owner.as_ref().map(owner),
        "retain": handler.retain.map(|retain| retain.to_string()),
        "declarations": handler.declarations,
        "last_start": text::rfc3339(handler.last_start),
    })
}

fn owner(owner: &Owner) -> Value {
    json!({ "namespace": owner.namespace, "is_confirmed": owner.is_confirmed, "others": owner.others })
}

fn change(change: &Change) -> Value {
    json!({
        "name": change.name,
        "description": change.description,
        "seen": text::rfc3339(change.seen),
        "accepted": change.accepted.map(text::rfc3339),
        "accepted_by": change.accepted_by,
    })
}
