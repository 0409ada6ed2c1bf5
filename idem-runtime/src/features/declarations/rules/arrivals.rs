//! Finds a new handler that may have taken over another's work: a rename, or a split.
//!
//! The new handler has no claims for the messages that the old one has processed, so it would process their
//! redeliveries again. And in a rolling deploy, each process passes its messages on to the handlers that only the other
//! version has, so both handlers would process every message.

use std::collections::BTreeSet;
use std::time::Duration;

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::facts::LONGEST_REDELIVERY;
use crate::features::declarations::hazard::{Hazard, HazardKind, change_name};
use crate::features::declarations::program::NewDeclaration;
use crate::message::tombstone::time_of;
use crate::registry::recorded::decode;
use crate::registry::retain::Retain;
use crate::util::finding::Finding;

const KEEP_THE_CONSUMER: &str = "if the new handler replaces the old one, give it the old `consumer` and key. If the \
    two are unrelated, accept the change. Do that too for a second program that is meant to run beside the first, \
    and give it a name of its own with `Service::program`";

const SAFE_SPLIT: &str = "to move work out of a handler, let that handler publish an event, and do the work in a handler for \
    that event";

pub(super) const SPLIT_OR_ACCEPT: &str = "to move work out of a handler, let that handler publish an event, and do the work in a handler \
    for that event; if no work has moved, accept the change";

/// Finds the unsafe changes (hazards) in which a new handler replaces another handler, or takes over part of its work.
/// For a handler that is merely added beside others, it pushes a warning to `findings`.
pub(crate) fn hazards<'a>(comparison: &Comparison<'a>, findings: &mut Vec<Finding>) -> Vec<Hazard<'a>> {
    let mut hazards = Vec::new();
    for new in comparison.to_compare() {
        // The neighbours are the recorded handlers whose messages `new` now receives too. `new` may replace one that
        // has gone (`replacements`), or take over work from one whose body has changed (`splits`).
        let others = comparison.recorded.iter().copied();
        let neighbours: Vec<OldDeclaration<'a>> =
            others.filter(|old| is_new_neighbour(comparison, *old, new)).collect();
        let mut found = replacements(comparison, new, &neighbours);
        let predates_record = predates_record(comparison, new);
        if predates_record {
            // The handler looks new but already has claims: either it ran before declarations were stored, or someone
            // moved the old handler's claims to it. So do not refuse it as a replacement, and drop the hazards (unsafe
            // changes) that would. Keep those that put nothing at risk: they pass, and delete the old handler's stored
            // declaration, so that it cannot come back unchecked.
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

/// Whether the handler was in use before its declaration was stored. That is so if it has claims although no
/// declaration of it is stored, or if it has a route now and was only stored without one.
fn predates_record(comparison: &Comparison<'_>, new: &NewDeclaration) -> bool {
    let mut own = comparison.recorded_for(new.consumer);
    let is_recorded = own.any(|old| old.is_routed() || new.declaration.route.is_none());
    !is_recorded && comparison.facts.with_claims.contains(new.consumer)
}

/// Whether `old`, a recorded handler, belongs to another consumer, and the starting program's handler `new` now starts
/// to receive the same messages as `old`.
fn is_new_neighbour(comparison: &Comparison<'_>, old: OldDeclaration<'_>, new: &NewDeclaration) -> bool {
    if old.consumer == new.consumer || old.is_replaced() || has_ended_long_ago(comparison, old) {
        return false;
    }

    // `own` holds what earlier starts recorded for the new handler's consumer.
    let own: Vec<OldDeclaration<'_>> = comparison.recorded_for(new.consumer).collect();
    if new.declaration.route.is_none() {
        // Without a route, its messages are unknown. So if it was never recorded, guess from its path, its body and its
        // message type (`look_alike`).
        let is_known = |own: &OldDeclaration<'_>| own.is_routed() || comparison.succeeds(&new.declaration, *own);
        return !own.iter().any(is_known) && comparison.look_alike(old, &new.declaration);
    }

    // Treat a handler as new if it was removed earlier and returns with a different body, because that body may contain
    // any work.
    let comes_back_edited = old.declaration.address() == new.declaration.address()
        && own
            .iter()
            .all(|own| own.entry.last_start < old.entry.last_start && own.declaration.body != new.declaration.body);

    // Also treat the handler as new if a running process has the old handler without it. The new handler's stored
    // declaration may come only from a canary deploy.
    let lacks_it = |process: &i64| !own.iter().any(|own| own.entry.processes.contains(process));

    // `links` says whether the starting program still contains the old handler.
    let runs_without_it = comparison.links(old.consumer) && comparison.live_processes(old).iter().any(lacks_it);

    // Look for a pattern of message types on each side such that the two overlap. Apart from the two cases above, the
    // overlap is only new if no recorded route of the new handler received both.
    let already_received_both = |one: &str, other: &str| {
        own.iter()
            .any(|own| comparison.takes(own.declaration, one) && comparison.takes(own.declaration, other))
    };
    new.declaration.patterns().iter().any(|ours| {
        old.declaration.patterns().iter().any(|theirs| {
            (comparison.program.overlap)(ours, theirs)
                && (comes_back_edited || runs_without_it || !already_received_both(ours, theirs))
        })
    })
}

/// Whether the handler has gone on with other declarations for so long that no message from the time of `old` can come
/// again. Its claims say nothing about that, because it still processes other types.
fn has_ended_long_ago(comparison: &Comparison<'_>, old: OldDeclaration<'_>) -> bool {
    let Some(record) = comparison.stored.records.get(old.consumer) else {
        return false;
    };
    let retain = match record.windows.retain.map(decode) {
        Some(Retain::For(time)) => time,
        _ => Duration::ZERO,
    };
    let window = retain.max(Duration::from_mins(LONGEST_REDELIVERY.into()));
    let age = |end| time_of(comparison.now).duration_since(time_of(end)).unwrap_or_default();
    record.end_of(old.entry).is_some_and(|end| age(end) > window) && !has_left_work(comparison, old)
}

/// Whether `old` still runs, or its handler has work that can come again at any time.
fn has_left_work(comparison: &Comparison<'_>, old: OldDeclaration<'_>) -> bool {
    comparison.is_live(old)
        || comparison.facts.with_effects.contains(old.consumer)
        || comparison.facts.with_waiting_work.contains(old.consumer)
        || old.declaration.keys.business_key.is_some()
}

/// Returns an unsafe change (hazard) for each of the `neighbours`, the handlers that received the same messages as
/// `new`, that the program no longer has. `new` may be that handler under another name.
fn replacements<'a>(
    comparison: &Comparison<'a>,
    new: &NewDeclaration,
    neighbours: &[OldDeclaration<'a>],
) -> Vec<Hazard<'a>> {
    let gone = neighbours
        .iter()
        .filter(|old| has_gone(comparison, **old, new) && !is_history(comparison, **old));
    let hazard = |old: &OldDeclaration<'a>| {
        let what = format!(
            "{}, and `{}` no longer gets the same messages; if one replaces the other, messages would take effect twice, \
             and those that wait for the old one would be lost",
            news(comparison, new, *old),
            old.consumer
        );
        arrival(comparison, new, *old, what, KEEP_THE_CONSUMER)
    };
    gone.map(hazard).collect()
}

/// Says how `new` has come to get the messages of its neighbour `old`.
fn news(comparison: &Comparison<'_>, new: &NewDeclaration, old: OldDeclaration<'_>) -> String {
    let consumer = new.consumer;
    let mut patterns = new.declaration.patterns().iter();
    let shared = patterns.find(|pattern| comparison.takes(old.declaration, pattern));
    let has_run = comparison.recorded_for(consumer).any(|own| own.is_routed());
    match shared {
        Some(pattern) if has_run => format!("the handler `{consumer}` now gets `{pattern}`"),
        _ => format!("the handler `{consumer}` is new"),
    }
}

/// Whether `old` was dropped in an earlier deploy, and has nothing left but claims whose messages cannot come again. A
/// business key can come again at any time.
fn is_history(comparison: &Comparison<'_>, old: OldDeclaration<'_>) -> bool {
    let own = comparison.recorded_for(old.consumer).filter(OldDeclaration::is_routed);
    let last_start = own.clone().map(|own| own.entry.last_start).max();
    let has_started_since = |other: &OldDeclaration<'_>| {
        other.declaration.address() == old.declaration.address() && Some(other.entry.last_start) > last_start
    };
    comparison.facts.with_old_claims_only.contains(old.consumer)
        && !has_left_work(comparison, old)
        && !own.clone().any(|own| comparison.is_live(own))
        && comparison.recorded.iter().any(has_started_since)
}

/// Whether the starting program has dropped the recorded handler `old`, which received the same messages as its new
/// handler `new`. If so, `new` may be `old` under another name, and would process its messages again.
///
/// The records also have the handlers of other programs, and of other *roles*: the same binary, started with other
/// routes. Such a handler was never this program's, so it does not count as gone.
fn has_gone(comparison: &Comparison<'_>, old: OldDeclaration<'_>, new: &NewDeclaration) -> bool {
    // It has not gone if the program still routes some of those message types to it.
    let mut functions = comparison.declared_for(old.consumer);
    if functions.any(|function| comparison.share_a_type(function, &new.declaration)) {
        return false;
    }

    // Check whether it got its messages through a `Consumer` with the same name or queue as one of this program's.
    let had_our_name_or_queue = old.declaration.address().is_some_and(|address| {
        let mut ours = comparison.program.addresses().into_iter();
        ours.any(|ours| ours.resembles(address))
    });

    // If the binary does not contain the old handler at all, it has gone, provided that it was this program's. The name
    // or queue suggests that, and so does being in the same crate as the new handler.
    if !comparison.links(old.consumer) {
        return had_our_name_or_queue || old.declaration.crate_name() == new.declaration.crate_name();
    }

    // The binary contains the old handler, but does not route these messages to it. Either the route was removed, or it
    // belongs to another role. The latter is possible if the new handler is already recorded, because that role may
    // have started first and recorded it without a route.
    let may_be_other_role = comparison.recorded_for(new.consumer).next().is_some();

    // The old handler was in this role if it last started together with a handler that this program routes. Handlers
    // that started together have the same `last_start`.
    let is_routed_here = |consumer| {
        comparison
            .declared_for(consumer)
            .any(|function| function.route.is_some())
    };
    let was_in_this_role = comparison.recorded.iter().any(|other| {
        other.is_routed() && other.entry.last_start == old.entry.last_start && is_routed_here(other.consumer)
    });

    had_our_name_or_queue && (was_in_this_role || !may_be_other_role)
}

/// Returns an unsafe change (hazard) for each of the `neighbours`, the handlers that receive the same messages as
/// `new`, whose body changed when `new` was added. Work may have moved from that body to `new`, and would be done
/// twice.
fn splits<'a>(comparison: &Comparison<'a>, new: &NewDeclaration, neighbours: &[OldDeclaration<'a>]) -> Vec<Hazard<'a>> {
    let consumers: BTreeSet<&str> = neighbours.iter().map(|old| old.consumer).collect();
    let mut hazards = Vec::new();
    for consumer in consumers {
        let candidates: Vec<OldDeclaration<'a>> = neighbours
            .iter()
            .copied()
            .filter(|old| old.consumer == consumer)
            .collect();

        // Compare with the versions of this neighbour that are running, or that ran last before `new` existed.
        for old in last_run(comparison, new, &candidates) {
            if comparison.is_edited(old, &new.declaration) {
                let what = format!(
                    "{}, and {}, which gets the same messages, has changed; if work has moved between them, it would be \
                     done twice",
                    news(comparison, new, old),
                    old.body()
                );
                let mut hazard = arrival(comparison, new, old, what, SPLIT_OR_ACCEPT);
                // If `new` already ran beside the neighbour's present body, this start is a rollback, which is allowed.
                hazard.earlier = has_run_beside(comparison, new, consumer);
                hazards.push(hazard);
            }
        }
    }
    hazards
}

/// Selects the declarations to compare with from one consumer's `candidates`: those that are running, or that ran last
/// before the new handler existed.
fn last_run<'a>(
    comparison: &Comparison<'a>,
    new: &NewDeclaration,
    candidates: &[OldDeclaration<'a>],
) -> Vec<OldDeclaration<'a>> {
    // Starts are numbered in order. Of the candidates that existed before this start, returns those that ran last.
    let last_before = |start: i64| -> Vec<OldDeclaration<'a>> {
        let older = candidates.iter().copied().filter(|old| old.entry.first_start < start);
        let last = older.clone().map(|old| old.entry.last_start).max();
        older.filter(|old| Some(old.entry.last_start) == last).collect()
    };

    let mut found: Vec<OldDeclaration<'a>> = candidates
        .iter()
        .copied()
        .filter(|old| comparison.is_live(*old))
        .collect();

    // Also compare with the version that ran before any program contained the new handler. Another role of the new
    // version (the same binary with other routes) may have started first and stored the edited bodies, which would hide
    // the edit. If this program routes the neighbour itself, a flag has only turned the new handler on.
    let own = comparison.recorded_for(new.consumer);
    let is_routed_here = |old: &OldDeclaration<'_>| comparison.program.owned().contains(old.consumer);
    if !own.clone().any(|own| own.is_routed())
        && !candidates.iter().any(is_routed_here)
        && let Some(linked_since) = own.map(|own| own.entry.first_start).min()
    {
        found.extend(last_before(linked_since));
    }

    // Otherwise fall back on those that ran last of all.
    if found.is_empty() {
        found = last_before(i64::MAX);
    }
    found
}

/// Returns the new handler's entry if it already ran together with the program's present version of `consumer`. The
/// start is then a rollback, not a split.
fn has_run_beside<'a>(comparison: &Comparison<'a>, new: &NewDeclaration, consumer: &str) -> Option<OldDeclaration<'a>> {
    let own = comparison.entry_for(new.consumer, &new.declaration)?;
    let has_run_together = |function| {
        comparison.entry_for(consumer, function).is_some_and(|other| {
            other.entry.first_start <= own.entry.last_start && own.entry.first_start <= other.entry.last_start
        })
    };
    if comparison.declared_for(consumer).all(has_run_together) {
        Some(own)
    } else {
        None
    }
}

/// Builds the warning for a new handler that receives the same messages as an existing handler.
fn addition(comparison: &Comparison<'_>, new: &NewDeclaration, neighbours: &[OldDeclaration<'_>]) -> Option<Finding> {
    new.declaration.route.as_ref()?;
    let old = neighbours
        .iter()
        .find(|old| old.is_current() && comparison.links(old.consumer))?;
    let has_run = comparison.recorded_for(new.consumer).any(|own| own.is_routed());
    let age = if has_run { "from now on, the " } else { "the new " };
    let what = format!(
        "{age}handler `{}` gets the same messages as `{}`. If both do the same work, it is done twice",
        new.consumer, old.consumer
    );
    Some(Finding::warning("declaration", what, SAFE_SPLIT))
}

/// Builds the unsafe change (hazard) that adding the handler `new` causes. The change's name depends only on the
/// starting program, so the user accepts all hazards of that addition at once.
pub(super) fn arrival<'a>(
    comparison: &Comparison<'_>,
    new: &NewDeclaration,
    old: OldDeclaration<'a>,
    what: String,
    remedy: &'static str,
) -> Hazard<'a> {
    let patterns = new.declaration.patterns().iter().map(String::as_str);
    let effects = new.declaration.effects.iter().map(|effect| effect.name.as_str());
    let parts = ["arrival"].into_iter().chain(patterns).chain([""]).chain(effects);
    Hazard {
        change: change_name(new.consumer, parts.chain([""]).chain(comparison.shapes_beside(new))),
        what,
        remedy,
        old,
        new: new.declaration.to_string(),
        earlier: None,
        kind: HazardKind::Replaces,
    }
}
