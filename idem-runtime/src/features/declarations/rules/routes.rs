//! Finds changes to a handler's routes: one type in place of another, and a further source of its messages.

use std::collections::BTreeSet;

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::{Address, Declaration};
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::message::pattern::split_sender;
use crate::util::finding::Finding;

const SHARE_A_KEY: &str = "first deploy a `business_key` that both types share, such as the invoice's id, and then change the \
    route; if nothing is ever sent under both types, accept the change";

const KEEP_SOURCES_APART: &str = "if both sources can report the same event, give the handler a `business_key`, name \
    the webhook, or give each `Consumer` its own routes with `Service::consume`";

/// Finds the handlers that get one type in place of another. A sender may send both types for one event, each with its
/// own id. The old version would then handle one, and the new version the other.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>, findings: &mut Vec<Finding>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let Some(address) = new.declaration.address() else {
            continue;
        };
        findings.extend(further_sources(comparison, new, address));

        // The change has already been made if a program runs, or has last run, with these routes.
        let mut own = comparison.recorded_for(new.consumer);
        let has_same_route = |old: &OldDeclaration<'_>| {
            old.declaration.address() == Some(address) && old.declaration.patterns() == new.declaration.patterns()
        };
        if !has_key_of_message(&new.declaration, address) || own.any(|old| old.is_current() && has_same_route(&old)) {
            continue;
        }

        for old in comparison.recorded.iter().copied() {
            let Some((lost, gained)) = exchange(comparison, old, new, address) else {
                continue;
            };
            let what = format!(
                "the handler `{}` gets `{gained}` in place of `{lost}`; if one thing is sent under both types, the old \
                 version and the new one would each apply it",
                new.consumer
            );
            let mut waiting = comparison.facts.waiting_types(address);
            if !comparison.is_live(old) && !waiting.any(|(kind, _)| (comparison.program.overlap)(gained, kind)) {
                let what =
                    format!("{what}. That happens if one message arrived before this deploy, and the other after it");
                findings.push(Finding::warning(
                    "declaration",
                    what,
                    "check whether an event was sent under both types, and give the handler a `business_key`",
                ));
                continue;
            }
            let mut own = comparison.recorded_for(new.consumer);
            hazards.push(Hazard {
                change: change_name(new.consumer, ["route", lost, gained]),
                what,
                remedy: SHARE_A_KEY,
                old,
                new: new.declaration.to_string(),
                earlier: own.find(|earlier| earlier.is_replaced() && has_same_route(earlier)),
                kind: HazardKind::Reroutes { consumer: new.consumer },
            });
        }
    }
    hazards
}

/// Whether two messages about one thing have different keys. That is so for a key with the message's id, which a
/// webhook's payload repeats in its field `id`.
fn has_key_of_message(declaration: &Declaration, address: &Address) -> bool {
    let keys = &declaration.keys;
    let mut parts = keys.key.split(['(', ')', ',', ' ']);
    let is_payloads_id = |part: &str| part == "Json.id" || part.starts_with("Json[\"id\"]");
    let is_id = |part: &str| part.contains("MessageId") || address.is_inbox() && is_payloads_id(part);
    keys.business_key.is_none() && keys.version.is_none() && parts.any(is_id)
}

/// If `old` is the previous version of `new` and has processed messages, returns a pattern that only it had, and one that
/// only `new` has.
fn exchange<'a, 'n>(
    comparison: &Comparison<'a>,
    old: OldDeclaration<'a>,
    new: &'n NewDeclaration,
    address: &Address,
) -> Option<(&'a str, &'n str)> {
    let is_renamed = !comparison.links(old.consumer)
        && (old.declaration.is_same_function(&new.declaration) || old.declaration.body == new.declaration.body);
    let at_address = |other: &&OldDeclaration<'_>| other.declaration.address() == Some(address);
    let latest = comparison
        .recorded
        .iter()
        .filter(at_address)
        .map(|other| other.entry.last_start)
        .max();
    let is_previous = (old.consumer == new.consumer || is_renamed)
        && old.declaration.address() == Some(address)
        && old.is_current()
        && (comparison.is_live(old) || Some(old.entry.last_start) == latest);
    if !is_previous || !comparison.facts.with_claims.contains(old.consumer) {
        return None;
    }

    // Several functions may share a consumer, so compare all that each version has.
    let before = comparison.recorded_for(old.consumer);
    let before = before.filter(|other| other.entry.last_start == old.entry.last_start);
    let is_lost = |pattern: &&String| {
        let mut functions = comparison.declared_for(new.consumer);
        !functions.any(|function| comparison.takes(function, pattern))
    };
    let is_gained = |pattern: &&String| !before.clone().any(|other| comparison.takes(other.declaration, pattern));
    for lost in old.declaration.patterns().iter().filter(is_lost) {
        let mut gained = new.declaration.patterns().iter().filter(is_gained);
        // Patterns that differ only in their sender are left to the rule about senders.
        if let Some(gained) = gained.find(|gained| split_sender(gained).1 != split_sender(lost).1) {
            return Some((lost, gained));
        }
    }
    None
}

/// Warns if the handler gets its messages from a further `Consumer`, or from a further webhook that none of its patterns
/// names.
fn further_sources(comparison: &Comparison<'_>, new: &NewDeclaration, address: &Address) -> Option<Finding> {
    let consumer = new.consumer;
    let mut patterns: Vec<&str> = new.declaration.patterns().iter().map(String::as_str).collect();
    let source = if comparison.knows(consumer, address) {
        let own = comparison.recorded_for(consumer);
        let recorded: Vec<&BTreeSet<String>> = own.filter_map(|old| old.entry.senders.as_ref()).collect();
        let is_new = |sender: &String| !recorded.is_empty() && !recorded.iter().any(|known| known.contains(sender));
        let sender = comparison.program.senders_at(address).into_iter().find(is_new)?;
        if sender.is_empty() {
            patterns.retain(|pattern| split_sender(pattern).0.is_empty());
            "a webhook without a name".to_owned()
        } else {
            patterns.retain(|pattern| pattern.starts_with(['*', '#', '>']));
            format!("the webhook `{sender}`")
        }
    } else {
        // A handler that has only moved keeps none of its recorded addresses.
        let mut kept = comparison.declared_for(consumer).filter_map(Declaration::address);
        kept.find(|kept| comparison.knows(consumer, kept))?;
        format!("`{}` ({})", address.name, address.queue)
    };
    if patterns.is_empty() {
        return None;
    }
    let what = format!(
        "the handler `{consumer}` now also gets `{}` from {source}. An event that arrives from two sources takes \
         effect twice",
        patterns.join("`, `")
    );
    Some(Finding::warning("declaration", what, KEEP_SOURCES_APART))
}
