//! Finds a handler that is routed through another `Consumer` than before, because that `Consumer` was renamed or
//! belongs to a second program.

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::Address;
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::util::finding::Finding;

const DRAIN_FIRST: &str = "keep the old name and queue until nothing is paused and the inbox is empty. If you accept \
    the change, the pauses are carried over, but the waiting messages only if the name stays";

const OWN_CONSUMER: &str = "give each program's handler its own `consumer`, or each program its own schema; if both are the \
    same handler, accept the change";

/// Finds the unsafe changes (hazards) in which a handler's address, the name and queue of its `Consumer`, differs from
/// a recorded one. For a difference that may be harmless, it pushes a warning to `findings`.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>, findings: &mut Vec<Finding>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let Some(address) = new.declaration.address() else {
            continue;
        };
        for old in comparison.recorded.iter().copied().filter(|old| !old.is_replaced()) {
            let Some(old_address) = old.declaration.address() else {
                continue;
            };
            let mut own = comparison.program.addresses().into_iter();
            if own.any(|own| follows_namespace(comparison, old, own)) {
                continue;
            }
            // Only compare with an address that this program does not run, and that has the same name or queue
            // (`resembles`) or had the same handler.
            let is_related = old_address.resembles(address) || old.consumer == new.consumer;
            if comparison.runs(old_address) || !is_related {
                continue;
            }

            let has_own_queue = old_address.queue != address.queue || !old_address.resembles(address);
            let is_other_crate = old.declaration.crate_name() != new.declaration.crate_name();
            if !is_newcomer(comparison, address, old_address) {
                // The program's address was used before, so this may be a rollback. Only warn if the other address has
                // a pause or waiting messages.
                findings.extend(left_behind(comparison, old_address, address));
            } else if old.consumer == new.consumer && has_own_queue && is_other_crate {
                // Another crate uses this consumer name on another queue, so two programs would share their claims.
                hazards.push(second_program(new, address, old));
            } else if let Some(waiting) = waiting_at(comparison, old_address, address) {
                // The `Consumer` was renamed, and would leave a pause or waiting messages behind.
                hazards.push(Hazard {
                    change: name("rename", address),
                    what: format!(
                        "the consumer `{}` on `{}` is new, and `{}` on `{}` has gone; {waiting}",
                        address.name, address.queue, old_address.name, old_address.queue
                    ),
                    remedy: DRAIN_FIRST,
                    old,
                    new: new.declaration.to_string(),
                    earlier: None,
                    kind: HazardKind::Renames,
                });
            }
        }
    }
    hazards
}

/// Returns the old and the new address of each renamed `Consumer`, whose pauses have to be copied. They are copied, not
/// moved, so that old replicas stay paused.
pub(crate) fn pauses_to_carry(comparison: &Comparison<'_>, hazard: &Hazard<'_>) -> Vec<(Address, Address)> {
    let Some(before) = hazard.old.declaration.address() else {
        return Vec::new();
    };
    let addresses = comparison.program.addresses().into_iter();
    let renamed = addresses.filter(|address| name("rename", address) == hazard.change);
    renamed.map(|address| (before.clone(), address.clone())).collect()
}

/// Finds the adopted declarations whose `Consumer` has a new name only because it is named after the namespace. Returns
/// each with its new address. The original's messages stay behind under the old name, as a copy of a database needs.
pub(crate) fn adopted<'a>(
    comparison: &Comparison<'a>,
    findings: &mut Vec<Finding>,
) -> Vec<(OldDeclaration<'a>, &'a Address)> {
    let mut found = Vec::new();
    for old in comparison.recorded.iter().copied().filter(|old| !old.is_replaced()) {
        let mut addresses = comparison.program.addresses().into_iter();
        let after = addresses.find(|address| follows_namespace(comparison, old, address));
        let Some((before, after)) = old.declaration.address().zip(after) else {
            continue;
        };
        if comparison.facts.with_inbox_rows.contains(&before.name) {
            let what = format!(
                "the messages that were waiting in the inbox for `{}` before the adoption (`idem adopt`) will not be \
                 delivered",
                before.name
            );
            let remedy = "if this database is a copy, drop them with `idem inbox drop`. If you only renamed the \
                namespace, keep the old names with `Service::inbox` and `broker_with`";
            findings.push(Finding::warning("declaration", what, remedy));
        }
        found.push((old, after));
    }
    found
}

/// Whether `old` was adopted, and `address` is its `Consumer` with the new namespace in place of the old one in its name.
fn follows_namespace(comparison: &Comparison<'_>, old: OldDeclaration<'_>, address: &Address) -> bool {
    let Some((before, namespace)) = old.declaration.address().zip(old.entry.adopted_from.as_deref()) else {
        return false;
    };
    let suffix = before.name.strip_prefix(namespace);
    let is_derived = suffix.is_some_and(|suffix| suffix.is_empty() || suffix.starts_with('-'));
    is_derived && suffix == address.name.strip_prefix(&comparison.program.namespace) && !comparison.runs(before)
}

/// Whether `address` is new. It also counts as new if it is a rename of `before`, was first used after `before`, and
/// has no running process, as after a canary deploy that ended.
fn is_newcomer(comparison: &Comparison<'_>, address: &Address, before: &Address) -> bool {
    let entries_at = |address| {
        let recorded = comparison.recorded.iter();
        recorded.filter(move |old| old.declaration.address() == Some(address))
    };
    let first_start = |address| entries_at(address).map(|old| old.entry.first_start).min();
    if first_start(address).is_none() {
        return true;
    }
    let is_renamed = before.name != address.name && before.resembles(address);
    is_renamed && first_start(before) < first_start(address) && !entries_at(address).any(|old| comparison.is_live(*old))
}

/// Describes the pause or the inbox messages that would be left behind at `before` if the `Consumer` moved to
/// `address`.
fn waiting_at(comparison: &Comparison<'_>, before: &Address, address: &Address) -> Option<&'static str> {
    // Compare only the name and the queue, not the whole address. An address also contains the tenant's name, which
    // makes no difference to the rows in the inbox.
    let is_same_inbox = before.name == address.name && before.queue == address.queue;
    if is_paused(comparison, before) && !is_paused(comparison, address) {
        Some("it is paused, and that pause would stop holding")
    } else if comparison.facts.with_inbox_rows.contains(&before.name) && !is_same_inbox {
        Some("it has messages in the inbox, which would be overtaken or never delivered")
    } else {
        None
    }
}

fn is_paused(comparison: &Comparison<'_>, address: &Address) -> bool {
    comparison.facts.fleet.paused.contains(address)
}

/// Returns a warning if the address `other` has a pause or inbox messages that this program's address `own` does not
/// see.
///
/// This is no error, because `own` was used before: the start may be a rollback, or another role that reads another
/// queue.
fn left_behind(comparison: &Comparison<'_>, other: &Address, own: &Address) -> Option<Finding> {
    let is_running = |old: &OldDeclaration<'_>| old.declaration.address() == Some(other) && comparison.is_live(*old);
    let has_stranded_rows = other.name != own.name
        && comparison.facts.with_inbox_rows.contains(&other.name)
        && !comparison.recorded.iter().any(is_running);
    let has_lost_pause = is_paused(comparison, other) && !is_paused(comparison, own);
    if !has_stranded_rows && !has_lost_pause {
        return None;
    }
    let what = format!(
        "the source `{}` on `{}` is paused or has waiting messages. This program's source `{}` on `{}` does not see \
         that pause or those messages",
        other.name, other.queue, own.name, own.queue
    );
    let remedy = "if the new source replaces the old one, pause the new one too, and keep the old one running until \
        its inbox is empty";
    Some(Finding::warning("declaration", what, remedy))
}

/// Builds the unsafe change (hazard) for a handler whose consumer name another program in the same namespace already
/// uses.
fn second_program<'a>(new: &NewDeclaration, address: &Address, old: OldDeclaration<'a>) -> Hazard<'a> {
    Hazard {
        change: name("share", address),
        what: format!(
            "another program in this namespace has a handler `{}` too, so each would skip as a duplicate what the other has \
             processed",
            new.consumer
        ),
        remedy: OWN_CONSUMER,
        old,
        new: new.declaration.to_string(),
        earlier: None,
        kind: HazardKind::Joins,
    }
}

fn name(kind: &str, address: &Address) -> String {
    change_name(&address.name, [kind, &address.queue])
}
