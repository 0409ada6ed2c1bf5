//! Finds what needs an operator's attention in the handlers' settings that the database has recorded.

use std::collections::BTreeSet;
use std::time::Duration;

use idem::declarations::Records;

use crate::summary::concern::Concern;

/// For how long the overview warns after a service refused to start because of an unsafe change. Such a program keeps
/// restarting, so if it has not tried for this long, the change was abandoned.
const RECENT: Duration = Duration::from_hours(1);

/// Returns what needs an operator's attention in the handlers' recorded settings: namespaces that compete for a handler
/// or the outbox, and changes that nobody has accepted.
pub(super) fn concerns(records: &Records) -> Vec<Concern> {
    let mut concerns = Vec::new();

    // An owner's `others` are the namespaces that have also started with its handler or outbox.
    let owners = records.handlers.iter().filter_map(|handler| handler.owner.as_ref());
    let mut namespaces = BTreeSet::new();
    for owner in owners.chain(&records.outbox).filter(|owner| !owner.others.is_empty()) {
        namespaces.insert(owner.namespace.as_str());
        namespaces.extend(owner.others.iter().map(String::as_str));
    }

    if !namespaces.is_empty() {
        let what = format!(
            "The namespaces `{}` share handlers or the outbox, so messages may be lost",
            Vec::from_iter(namespaces).join("`, `")
        );
        let next_step = "Name the owner with `idem adopt`, and give the others their own schema or database.";
        concerns.push(Concern::new("contested_owner", what, next_step));
    }

    // A service that refuses to start keeps trying, so a change that was not seen recently has been abandoned.
    for change in &records.changes {
        if change.accepted.is_none() && change.seen.elapsed().unwrap_or_default() < RECENT {
            let what = format!(
                "A program tried to start with the unsafe change `{}`, which nobody has accepted",
                change.name
            );
            let next_step = format!("Undo the change, or run `idem accept {}`.", change.name);
            concerns
                .push(Concern::new("unaccepted_change", what, &next_step).because(Some(change.description.clone())));
        }
    }
    concerns
}
