//! Detects from a handler's patterns that a webhook's sender was named, renamed or left without a name.
//!
//! The name precedes both the types and the ids of the sender's messages. So a route that changes from `invoice.paid`
//! to `stripe:invoice.paid` gets the same messages under other ids.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::declaration::Route;
use crate::message::pattern::split_sender;

/// A pattern, split at the colon after a sender's name. The name is empty if there is none.
struct ScopedPattern<'a> {
    sender: &'a str,
    types: &'a str,
}

fn patterns(route: &Route) -> impl Iterator<Item = ScopedPattern<'_>> {
    route.patterns.iter().map(|pattern| {
        let (sender, types) = split_sender(pattern);
        ScopedPattern { sender, types }
    })
}

pub(crate) fn names(route: &Route) -> BTreeSet<&str> {
    patterns(route).map(|pattern| pattern.sender).collect()
}

/// Whether a sender seems to be renamed: `after` receives message types from a new sender, and `old` received the
/// same types from a sender that had no name or is gone. A sender that loses its name also counts as renamed. Adding
/// a sender beside other named senders does not.
pub(super) fn is_renamed(comparison: &Comparison<'_>, old: OldDeclaration<'_>, after: &Route) -> bool {
    let Some(before) = &old.declaration.route else {
        return false;
    };
    // Only webhooks have senders, and they arrive through the inbox.
    if !after.address.is_inbox() {
        return false;
    }
    // If the webhooks themselves are known to be unchanged, the program has only corrected a route.
    let senders = comparison.program.senders_at(&after.address);
    if !senders.is_empty() && old.entry.senders.as_ref() == Some(&senders) {
        return false;
    }

    let overlap = comparison.program.overlap;
    let mut old_names = names(before);
    old_names.extend(inherited_senders(comparison, old, before));
    let new_names = names(after);
    // A route such as `#` is also recorded as `stripe:#`, but only by a process that has that webhook. So a worker without
    // webhooks has not lost this sender.
    let is_implied = |old: &ScopedPattern<'_>| {
        let is_also_unnamed = before.patterns.iter().any(|pattern| pattern == old.types);
        !old.sender.is_empty() && old.types.starts_with(['*', '#', '>']) && is_also_unnamed
    };
    for old in patterns(before) {
        if senders.is_empty() && is_implied(&old) {
            continue;
        }
        let is_gone = !new_names.contains(old.sender);
        for new in patterns(after).filter(|new| overlap(old.types, new.types)) {
            let is_new = !old_names.contains(new.sender);
            // A pattern without a sender's name matches the messages of any sender. So an old one counts as a sender
            // that may have left, and a new one as a sender that may have arrived.
            let may_have_left = is_gone || old.sender.is_empty();
            let may_have_arrived = is_new || new.sender.is_empty();
            // At least one of the two names must really have changed.
            if (is_gone || is_new) && may_have_left && may_have_arrived {
                return true;
            }
        }
    }
    false
}

/// Returns the senders whose messages a route such as `#` has got in a worker without webhooks. That worker could not record
/// them, so they are the last ones that another process has recorded for the inbox. A web process without routes records none,
/// and only has them in its report.
fn inherited_senders<'a>(comparison: &Comparison<'a>, old: OldDeclaration<'_>, route: &Route) -> Vec<&'a str> {
    let has_no_webhooks = old.entry.senders.as_ref().is_some_and(BTreeSet::is_empty);
    let has_wildcard = route
        .patterns
        .iter()
        .any(|pattern| pattern.starts_with(['*', '#', '>']));
    if !has_no_webhooks || !has_wildcard {
        return Vec::new();
    }

    let in_force = comparison.recorded.iter().filter(|other| !other.is_replaced());
    let recorded = in_force
        .filter(|other| other.declaration.address() == Some(&route.address))
        .filter_map(|other| Some((other, other.entry.senders.as_ref()?)))
        .filter(|(_, senders)| !senders.is_empty());
    // Prefer the handler's own entries, since no rename was checked against another's. An entry also keeps the senders of its
    // earlier starts, so of one start's entries, the smallest set is the most exact.
    let latest = recorded.max_by_key(|(other, senders)| {
        let is_own = other.consumer == old.consumer;
        (is_own, other.entry.last_start, Reverse(senders.len()))
    });

    let inbox = (route.address.service.clone(), route.address.name.clone());
    let reported = comparison.facts.fleet.senders.get(&inbox);
    let senders = latest.map(|(_, senders)| senders).or(reported);
    senders.into_iter().flatten().map(String::as_str).collect()
}
