//! Finds a new handler that may have taken over another's work: a rename, or a split.
//!
//! The new consumer has no claim for what the old one has done. And in a rolling deploy, the replicas hand each message
//! over to the handlers that only the other version has, so both would do the work.

use std::collections::BTreeSet;

use crate::declarations::comparison::{Comparison, Recorded};
use crate::declarations::hazard::{Hazard, Kind, change_name};
use crate::declarations::program::Declared;
use crate::finding::Finding;

const KEEP_THE_CONSUMER: &str = "if the new handler replaces the old one, give it the old `consumer` and key; if the two are \
    unrelated, accept the change";

const SAFE_SPLIT: &str = "to move work out of a handler, let that handler publish an event, and do the work in a handler for \
    that event";

pub(super) const SPLIT_OR_ACCEPT: &str = "to move work out of a handler, let that handler publish an event, and do the work in a handler \
    for that event; if no work has moved, accept the change";

/// The hazards, and a warning for each handler that merely joins others.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>, findings: &mut Vec<Finding>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        let others = comparison.recorded.iter().copied();
        let neighbours: Vec<Recorded<'a>> = others.filter(|old| is_new_neighbour(comparison, *old, new)).collect();
        let mut found = replacements(comparison, new, &neighbours);
        let predates_record = predates_record(comparison, new);
        if predates_record {
            // Either the handler has run all along, or somebody has moved the old one's claims to it. A hazard without a
            // stake then only makes the record forget the old handler, so that it cannot come back unchecked.
            found.retain(|hazard| hazard.stake(comparison).is_none());
        }
        found.extend(splits(comparison, new, &neighbours));
        if found.is_empty() && !predates_record {
            findings.extend(addition(comparison, new, &neighbours));
        }
        hazards.append(&mut found);
    }
    hazards
}

/// Whether the consumer has claims, although no record has it in this form.
fn predates_record(comparison: &Comparison<'_>, new: &Declared) -> bool {
    let mut own = comparison.recorded_for(new.consumer);
    let is_recorded = own.any(|old| old.is_routed() || new.declaration.route.is_none());
    !is_recorded && comparison.facts.with_claims.contains(new.consumer)
}

/// Whether `old` is another consumer's declaration whose messages `new` gets, and has not so far.
fn is_new_neighbour(comparison: &Comparison<'_>, old: Recorded<'_>, new: &Declared) -> bool {
    if old.consumer == new.consumer || old.is_replaced() {
        return false;
    }
    let own: Vec<Recorded<'_>> = comparison.recorded_for(new.consumer).collect();
    if new.declaration.route.is_none() {
        let is_known = |own: &Recorded<'_>| own.is_routed() || comparison.succeeds(&new.declaration, *own);
        return !own.iter().any(is_known) && comparison.look_alike(old, &new.declaration);
    }
    // A handler that was removed, and comes back with another body, may bring any work with it.
    let comes_back_edited = old.declaration.address() == new.declaration.address()
        && own
            .iter()
            .all(|own| own.entry.last_start < old.entry.last_start && own.declaration.body != new.declaration.body);
    // A canary may have recorded the handler, although the replicas that are running have never had it.
    let lacks_it = |process: &i64| !own.iter().any(|own| own.entry.processes.contains(process));
    let runs_without_it = comparison.links(old.consumer) && comparison.live_processes(old).iter().any(lacks_it);
    let has_had = |one: &str, other: &str| {
        own.iter()
            .any(|own| comparison.takes(own.declaration, one) && comparison.takes(own.declaration, other))
    };
    new.declaration.patterns().iter().any(|ours| {
        old.declaration.patterns().iter().any(|theirs| {
            (comparison.program.overlap)(ours, theirs)
                && (comes_back_edited || runs_without_it || !has_had(ours, theirs))
        })
    })
}

fn replacements<'a>(comparison: &Comparison<'a>, new: &Declared, neighbours: &[Recorded<'a>]) -> Vec<Hazard<'a>> {
    let gone = neighbours.iter().filter(|old| has_gone(comparison, **old, new));
    let hazard = |old: &Recorded<'a>| {
        let what = format!(
            "the handler `{}` is new, and `{}` no longer gets the same messages; if one replaces the other, messages would \
             take effect twice, and those that wait for the old one would be lost",
            new.consumer, old.consumer
        );
        arrival(new, *old, what, KEEP_THE_CONSUMER)
    };
    gone.map(hazard).collect()
}

/// Whether this program once had the old handler for these messages, and no longer has. The handler may instead be another
/// program's, or another role's.
fn has_gone(comparison: &Comparison<'_>, old: Recorded<'_>, new: &Declared) -> bool {
    let mut functions = comparison.declared_for(old.consumer);
    if functions.any(|function| comparison.share_a_type(function, &new.declaration)) {
        return false;
    }
    let is_our_consumer = old.declaration.address().is_some_and(|address| {
        let mut ours = comparison.program.addresses().into_iter();
        ours.any(|ours| ours.resembles(address))
    });
    if !comparison.links(old.consumer) {
        return is_our_consumer || old.declaration.crate_name() == new.declaration.crate_name();
    }
    // Roles share a binary, so the role that has started first has recorded the new handler, without a route.
    let may_be_other_role = comparison.recorded_for(new.consumer).next().is_some();
    let is_routed_here = |consumer| {
        comparison
            .declared_for(consumer)
            .any(|function| function.route.is_some())
    };
    let was_in_this_role = comparison.recorded.iter().any(|other| {
        other.is_routed() && other.entry.last_start == old.entry.last_start && is_routed_here(other.consumer)
    });
    is_our_consumer && (was_in_this_role || !may_be_other_role)
}

fn splits<'a>(comparison: &Comparison<'a>, new: &Declared, neighbours: &[Recorded<'a>]) -> Vec<Hazard<'a>> {
    let consumers: BTreeSet<&str> = neighbours.iter().map(|old| old.consumer).collect();
    let mut hazards = Vec::new();
    for consumer in consumers {
        let candidates: Vec<Recorded<'a>> = neighbours
            .iter()
            .copied()
            .filter(|old| old.consumer == consumer)
            .collect();
        for old in last_run(comparison, new, &candidates) {
            if comparison.is_edited(old, &new.declaration) {
                let what = format!(
                    "the handler `{}` is new, and the body of `{consumer}`, which gets the same messages, has changed; if \
                     work has moved between them, it would be done twice",
                    new.consumer
                );
                let mut hazard = arrival(new, old, what, SPLIT_OR_ACCEPT);
                hazard.earlier = has_run_beside(comparison, new, consumer);
                hazards.push(hazard);
            }
        }
    }
    hazards
}

/// Those of one consumer's declarations that are running, or ran last before the new handler existed.
fn last_run<'a>(comparison: &Comparison<'a>, new: &Declared, candidates: &[Recorded<'a>]) -> Vec<Recorded<'a>> {
    let last_before = |start: i64| -> Vec<Recorded<'a>> {
        let older = candidates.iter().copied().filter(|old| old.entry.first_start < start);
        let last = older.clone().map(|old| old.entry.last_start).max();
        older.filter(|old| Some(old.entry.last_start) == last).collect()
    };
    let mut found: Vec<Recorded<'a>> = candidates
        .iter()
        .copied()
        .filter(|old| comparison.is_live(*old))
        .collect();
    // Another role of the new version may have started first, and recorded the new bodies.
    let own = comparison.recorded_for(new.consumer);
    if !own.clone().any(|own| own.is_routed())
        && let Some(linked_since) = own.map(|own| own.entry.first_start).min()
    {
        found.extend(last_before(linked_since));
    }
    if found.is_empty() {
        found = last_before(i64::MAX);
    }
    found
}

/// The new handler's entry, if it has run before beside the other consumer as the program now has that.
fn has_run_beside<'a>(comparison: &Comparison<'a>, new: &Declared, consumer: &str) -> Option<Recorded<'a>> {
    let own = comparison.entry_for(new.consumer, &new.declaration)?;
    let has_run_together = |function| {
        comparison.entry_for(consumer, function).is_some_and(|other| {
            other.entry.first_start <= own.entry.last_start && own.entry.first_start <= other.entry.last_start
        })
    };
    comparison.declared_for(consumer).all(has_run_together).then_some(own)
}

fn addition(comparison: &Comparison<'_>, new: &Declared, neighbours: &[Recorded<'_>]) -> Option<Finding> {
    new.declaration.route.as_ref()?;
    let old = neighbours
        .iter()
        .find(|old| old.is_current() && comparison.links(old.consumer))?;
    let what = format!(
        "the new handler `{}` gets the same messages as `{}`; any work that both do is done twice",
        new.consumer, old.consumer
    );
    Some(Finding::warning("declaration", what, SAFE_SPLIT))
}

/// All hazards of one handler's arrival have one name, so that a single line accepts it.
pub(super) fn arrival<'a>(new: &Declared, old: Recorded<'a>, what: String, remedy: &'static str) -> Hazard<'a> {
    let patterns = new.declaration.patterns().iter().map(String::as_str);
    let effects = new.declaration.effects.iter().map(|effect| effect.name.as_str());
    let parts = ["arrival"].into_iter().chain(patterns).chain([""]).chain(effects);
    Hazard {
        change: change_name(new.consumer, parts),
        what,
        remedy,
        old,
        new: new.declaration.to_string(),
        earlier: None,
        kind: Kind::Replaces,
    }
}
