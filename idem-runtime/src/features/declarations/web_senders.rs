//! Finds a sender that a web process without routes has renamed. The rule for routes (`rules/senders.rs`) cannot see that, so each
//! start records its inboxes' senders.

use std::collections::BTreeSet;

use crate::features::declarations::facts::Facts;
use crate::features::declarations::hazard::change_name;
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{InboxSenders, OUTBOX};
use crate::features::declarations::rules::ids::KEEP_THE_SENDER;
use crate::features::declarations::table::Snapshot;
use crate::util::finding::Finding;

/// A new sender in the place of one whose messages a handler has claims for.
pub(super) struct Rename {
    /// The name under which the change is accepted.
    pub(super) change: String,
    pub(super) description: String,
}

impl Rename {
    pub(super) fn error(&self) -> Finding {
        Finding::error("declaration", &self.description, KEEP_THE_SENDER)
    }
}

/// Records the program's senders in `next`, and returns the renames among them.
pub(super) fn record(program: &Program, facts: &Facts, next: &mut Snapshot) -> Vec<Rename> {
    let has_routes = program.routes.iter().flatten().next().is_some();
    let mut renames = Vec::new();
    for (inbox, own) in program.senders.iter().filter(|(_, own)| !own.is_empty()) {
        let routes = routes_with_claims(program, inbox, facts, next);
        let known = entry(program, inbox, next);

        let gone = &known.current - own;
        let arrived = &(own - &known.current) - &known.former;

        // Routes that name their sender do not get its messages under another name.
        let is_unnamed = gone.contains("") || arrived.contains("");
        let may_repeat = |pattern: &String| is_unnamed || pattern.starts_with(['*', '#', '>']);
        if !has_routes && !gone.is_empty() && !arrived.is_empty() && routes.iter().any(may_repeat) {
            renames.push(Rename {
                change: change_name(inbox, ["senders"].into_iter().chain(own.iter().map(String::as_str))),
                description: format!(
                    "the inbox `{inbox}` gets webhooks from {} and no longer from {}. If that is a sender under another name, a message \
                     that is delivered again could get another key, and take effect twice",
                    list(&arrived),
                    list(&gone)
                ),
            });
        }
        known.former.extend(gone);
        known.current.clone_from(own);
    }
    renames
}

fn list(senders: &BTreeSet<String>) -> String {
    let describe = |name: &String| match name.as_str() {
        "" => "an unnamed sender".to_owned(),
        name => format!("`{name}`"),
    };
    senders.iter().map(describe).collect::<Vec<_>>().join(", ")
}

/// Returns the record of an inbox's senders, and adds it first if it is new.
fn entry<'s>(program: &Program, inbox: &str, stored: &'s mut Snapshot) -> &'s mut InboxSenders {
    let all = &mut stored.records.entry(OUTBOX.to_owned()).or_default().senders;
    let is_its = |known: &InboxSenders| known.namespace == program.namespace && known.inbox == inbox;
    let index = all.iter().position(is_its).unwrap_or_else(|| {
        all.push(InboxSenders {
            namespace: program.namespace.clone(),
            inbox: inbox.to_owned(),
            ..InboxSenders::default()
        });
        all.len() - 1
    });
    &mut all[index]
}

/// Returns the patterns by which handlers that have claims get this inbox's messages.
fn routes_with_claims(program: &Program, inbox: &str, facts: &Facts, stored: &Snapshot) -> BTreeSet<String> {
    let records = facts
        .with_claims
        .iter()
        .filter_map(|consumer| stored.records.get(consumer));
    let entries = records.flat_map(|record| &record.entries);
    let routes = entries
        .filter(|entry| entry.belongs_to(program))
        .filter_map(|entry| entry.declaration.route.as_ref())
        .filter(|route| route.address.is_inbox() && route.address.name == inbox);
    routes.flat_map(|route| route.patterns.clone()).collect()
}
