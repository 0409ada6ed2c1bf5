//! The doctor's checks of what is recorded about the handlers: it reports handlers that programs with different
//! namespaces use, and recent changes to handlers.

use std::time::Duration;

use crate::features::declarations::refusal::how_to_accept;
use crate::features::declarations::rules::owners;
use crate::features::declarations::table::Snapshot;
use crate::message::tombstone::time_of;
use crate::util::finding::Finding;

/// How long the doctor reports a change after it was accepted, or after a program last tried to start with it.
const RECENT: Duration = Duration::from_hours(7 * 24);

/// Adds the doctor's findings about the recorded handlers: those that several namespaces use, and recent unsafe
/// changes. A change is a note if someone accepted it, and a warning otherwise.
pub(crate) fn examine(stored: &Snapshot, findings: &mut Vec<Finding>) {
    for (subject, record) in &stored.records {
        findings.extend(
            record
                .owner
                .as_ref()
                .and_then(|owner| owners::contested(subject, owner)),
        );
    }

    let oldest = time_of(stored.now) - RECENT;
    for change in stored.changes.values() {
        if change.accepted.unwrap_or(change.seen) < oldest {
            continue;
        }
        let name = &change.name;
        let description = if change.description.is_empty() {
            "no program has started with it yet"
        } else {
            &change.description
        };
        if let Some(who) = &change.accepted_by {
            let what = format!("{who} has accepted the change `{name}`: {description}");
            findings.push(Finding::note(
                "changes",
                what,
                "there is nothing to do, if that was intended",
            ));
        } else {
            let what =
                format!("a program tried to start with an unsafe change that nobody has accepted: {description}");
            let remedy = format!("undo the change; or {}", how_to_accept(std::slice::from_ref(name)));
            findings.push(Finding::warning("changes", what, remedy));
        }
    }
}
