//! Ensures that each handler, and the outbox, is used under only one namespace, the name that identifies a program. The
//! first namespace to use one becomes its owner.

use crate::features::declarations::facts::Facts;
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{OUTBOX, Owner};
use crate::features::declarations::table::Snapshot;
use crate::util::finding::Finding;

/// Makes the program's namespace the owner of each of its handlers that has no owner yet, and of the outbox if it
/// relays. Adds an error for each that has another confirmed owner, and a warning if that owner is not confirmed.
pub(crate) fn claim(program: &Program, stored: &mut Snapshot, facts: &Facts, findings: &mut Vec<Finding>) {
    let mut subjects = program.owned();
    if program.relays {
        subjects.insert(OUTBOX);
    }
    let is_first_record = stored.revision == 0;
    let namespace = &program.namespace;
    for subject in subjects {
        // Check for signs that some program used it without being recorded: claims, or a process that recorded no
        // declarations. The outbox has no claims, so any claim from before the first record counts for it.
        let is_in_use = if subject == OUTBOX {
            facts.fleet.has_undeclared || is_first_record && facts.has_any_claim
        } else {
            let mut undeclared = facts.fleet.undeclared.iter();
            facts.with_claims.contains(subject) || undeclared.any(|(consumer, _)| consumer == subject)
        };
        let record = stored.records.entry(subject.to_owned()).or_default();
        // If the handler or the outbox has no owner yet, make this namespace its owner. Leave that unconfirmed if it
        // was in use before owners were stored, because the first namespace to start may not be its real user.
        let owner = record.owner.get_or_insert_with(|| Owner {
            is_confirmed: !is_in_use,
            ..Owner::confirmed(namespace)
        });
        if owner.namespace != *namespace {
            if owner.is_confirmed {
                findings.push(stranger(subject, &owner.namespace, namespace));
                continue;
            }
            // The owner is not confirmed, so only note this namespace. `contested` then warns about it.
            owner.others.insert(namespace.clone());
        }
        findings.extend(contested(subject, owner));
    }
}

/// Builds the error for a program that uses a handler or an outbox of another namespace.
fn stranger(subject: &str, owner: &str, namespace: &str) -> Finding {
    let what = format!(
        "{} belongs to the namespace `{owner}`, but this program's namespace is `{namespace}`. If both run, {}",
        name(subject),
        consequence(subject)
    );
    let remedy = format!(
        "if these are two services, give each its own schema or database, {}. If this database is a copy, or the \
         namespace was renamed, run `idem adopt {namespace} --from {owner}`",
        if subject == OUTBOX {
            "or run the relay in only one of them"
        } else {
            "or give each handler its own `consumer`"
        }
    );
    Finding::error("owner", what, remedy)
}

/// Returns a warning if several namespaces use `subject`, a handler or the outbox, and nobody has confirmed its owner.
pub(crate) fn contested(subject: &str, owner: &Owner) -> Option<Finding> {
    if owner.others.is_empty() {
        return None;
    }
    let others: Vec<&str> = owner.others.iter().map(String::as_str).collect();
    let what = format!(
        "MESSAGES MAY BE LOST: the namespaces `{}` and `{}` share {}; {}",
        owner.namespace,
        others.join("`, `"),
        name(subject),
        consequence(subject)
    );
    let remedy = if subject == OUTBOX {
        "choose one namespace as the owner, and give the others their own schema or database, or `relay_elsewhere()`. \
         Then name the owner with `idem adopt NAMESPACE`"
    } else {
        "name the owner with `idem adopt NAMESPACE`, and give the others their own schema or database"
    };
    Some(Finding::warning("owner", what, remedy))
}

fn name(subject: &str) -> String {
    if subject == OUTBOX {
        "the outbox".to_owned()
    } else {
        format!("the handler `{subject}`")
    }
}

fn consequence(subject: &str) -> &'static str {
    if subject == OUTBOX {
        "each relay takes the other's events, and sends them to its own broker"
    } else {
        "each skips the messages that the other has processed as duplicates, and repeats the other's waiting work"
    }
}
