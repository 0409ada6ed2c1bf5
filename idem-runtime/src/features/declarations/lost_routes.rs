//! Remembers the routes that handlers have lost, so that no wildcard ignores a message that was waiting for one.

use std::collections::BTreeSet;
use std::time::SystemTime;

use crate::features::declarations::declaration::Address;
use crate::features::declarations::facts::{Facts, Fleet, WaitingType};
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{LostRoute, RecordEntry};
use crate::features::declarations::table::Snapshot;
use crate::message::tombstone::time_of;
use crate::util::finding::Finding;
use crate::util::sort::sort_by_key;

/// The most lost routes that a consumer's record keeps.
const MOST_ROUTES: usize = 50;

/// By how many milliseconds a delayed message may seem to be later than it was due, because a process's clock differs.
const CLOCK_MARGIN: i64 = 3_600_000;

/// A pattern that used to lead to a handler.
#[derive(Debug, Clone)]
pub struct FormerRoute {
    /// The name of the `Consumer`.
    pub source: String,
    /// The `consumer` of the handler.
    pub handler: String,
    /// The pattern.
    pub pattern: String,
    /// Messages that were sent, or were due, until this time have counted on the route.
    pub until: SystemTime,
    /// If this is set, only the inbox's rows up to this id have.
    pub last_row: Option<i64>,
}

/// A recorded pattern of a handler, which that handler does not have in the starting program.
struct Loss<'s> {
    consumer: &'s str,
    entry: &'s RecordEntry,
    address: &'s Address,
    pattern: &'s str,
    /// Whether a process still runs with the pattern.
    is_live: bool,
}

/// Finds the patterns that the handlers of the program's `Consumer`s have had, and do not have now.
fn losses<'s>(program: &Program, stored: &'s Snapshot, fleet: &Fleet) -> Vec<Loss<'s>> {
    let addresses = program.addresses();
    let mut losses = Vec::new();
    for (consumer, record) in &stored.records {
        for entry in record.entries.iter().filter(|entry| entry.belongs_to(program)) {
            let Some(address) = entry.declaration.address().filter(|own| addresses.contains(own)) else {
                continue;
            };
            for pattern in entry.declaration.patterns() {
                if !routes_at(program, address).any(|route| route == (consumer.as_str(), pattern.as_str())) {
                    losses.push(Loss {
                        consumer,
                        entry,
                        address,
                        pattern,
                        is_live: !fleet.live(entry, stored.now).is_empty(),
                    });
                }
            }
        }
    }
    losses
}

impl Loss<'_> {
    /// Whether no handler has the pattern any more, and the record does not say all about that yet.
    fn has_to_be_recorded(&self, program: &Program, stored: &Snapshot) -> bool {
        // An older record does not say which rows were delayed.
        let is_complete = |lost: &LostRoute| lost.last_row.is_some() || lost.until <= stored.now;
        let records = stored.records.get(self.consumer).into_iter();
        let mut recorded = records.flat_map(|record| &record.lost_routes);
        let is_recorded = recorded.any(|lost| self.is(lost) && is_complete(lost));
        !has_pattern(program, self.address, self.pattern) && (self.is_live || !is_recorded)
    }

    /// Whether the previous version has the pattern, so that this deploy takes it away.
    fn is_of_this_deploy(&self, program: &Program, stored: &Snapshot) -> bool {
        self.is_live || self.later_entries(stored).all(|entry| !entry.belongs_to(program))
    }

    fn is(&self, lost: &LostRoute) -> bool {
        lost.address == *self.address && lost.pattern == self.pattern
    }

    /// The declarations at the same address with which a program has started since.
    fn later_entries<'s>(&self, stored: &'s Snapshot) -> impl Iterator<Item = &'s RecordEntry> {
        let entries = stored.records.values().flat_map(|record| &record.entries);
        entries.filter(|entry| {
            entry.declaration.address() == Some(self.address) && entry.last_start > self.entry.last_start
        })
    }

    /// The types that wait in the inbox, and match the pattern.
    fn waiting<'f>(&self, program: &Program, facts: &'f Facts) -> impl Iterator<Item = (&'f str, WaitingType)> {
        let waiting = facts.waiting_types(self.address);
        waiting.filter(|(kind, _)| (program.overlap)(self.pattern, kind))
    }
}

/// Returns the names of the inboxes in which a handler loses a route with this start.
pub(super) fn inboxes<'s>(program: &Program, stored: &'s Snapshot, fleet: &Fleet) -> BTreeSet<&'s str> {
    let mut losses = losses(program, stored, fleet);
    losses.retain(|loss| loss.has_to_be_recorded(program, stored) || loss.is_of_this_deploy(program, stored));
    let inboxes = losses.iter().filter(|loss| loss.address.is_inbox());
    inboxes.map(|loss| loss.address.name.as_str()).collect()
}

/// Warns of the messages that wait in an inbox for a route which this start takes away.
pub(super) fn warnings(program: &Program, stored: &Snapshot, facts: &Facts) -> Vec<Finding> {
    let mut findings = Vec::new();
    for loss in losses(program, stored, &facts.fleet) {
        let Loss { consumer, pattern, .. } = loss;
        let is_routed = program.owned().contains(consumer);
        // A running handler that this binary has without a route belongs to another role of the program.
        let is_other_role = loss.is_live && !is_routed && program.handlers.iter().any(|own| own.consumer == consumer);
        if is_other_role || !loss.is_of_this_deploy(program, stored) || program.ignored.contains(pattern) {
            continue;
        }

        let is_stranded = |(kind, waiting): &(&str, WaitingType)| {
            // If the whole handler has gone, any other that gets the type may be its successor.
            let mut routes = routes_at(program, loss.address).filter(|(own, _)| *own == consumer || !is_routed);
            let is_taken = routes.any(|(_, own)| (program.overlap)(own, kind)) || program.ignored.contains(*kind);
            // The old version still gets the messages that are due.
            !is_taken && (waiting.due > stored.now || !loss.is_live)
        };
        if let Some((kind, _)) = loss.waiting(program, facts).find(is_stranded) {
            let what = format!(
                "messages of the type `{}` wait in the inbox `{}`, but will not reach the handler `{consumer}`, \
                 because its route `{pattern}` was removed",
                kind.escape_debug(),
                loss.address.name
            );
            let remedy = "keep the route until those messages are due, or drop them with `idem inbox drop`";
            findings.push(Finding::warning("declaration", what, remedy));
        }
    }
    findings
}

/// Adds the program's losses to the records in `next`, and removes the routes that have returned. `before` has the
/// records as they were before this start.
pub(super) fn record(program: &Program, before: &Snapshot, facts: &Facts, next: &mut Snapshot) {
    for loss in losses(program, before, &facts.fleet) {
        if !loss.has_to_be_recorded(program, before) {
            continue;
        }
        let routes = &mut next.records.entry(loss.consumer.to_owned()).or_default().lost_routes;
        let known = routes.iter().position(|lost| loss.is(lost));
        let known = known.map_or_default(|index| routes.remove(index));
        let until = until(&loss, program, before, facts).max(known.until);

        // Later messages may be due before the last delayed one, so only their ids tell them apart.
        let mut last_row = None;
        if until > before.now {
            let rows = loss.waiting(program, facts).map(|(_, waiting)| waiting.last_row);
            last_row = Some(rows.chain(known.last_row).max().unwrap_or_default());
        }
        routes.push(LostRoute {
            address: loss.address.clone(),
            pattern: loss.pattern.to_owned(),
            until,
            last_row,
        });
    }
    for record in next.records.values_mut() {
        let routes = &mut record.lost_routes;
        routes.retain(|lost| !has_pattern(program, &lost.address, &lost.pattern));
        sort_by_key(routes, |lost| std::cmp::Reverse(lost.until));
        routes.truncate(MOST_ROUTES);
    }
}

/// Returns the recorded lost routes of the program's `Consumer`s.
pub(super) fn of_program(program: &Program, stored: &Snapshot) -> Vec<FormerRoute> {
    let addresses = program.addresses();
    let mut routes = Vec::new();
    for (consumer, record) in &stored.records {
        for lost in record
            .lost_routes
            .iter()
            .filter(|lost| addresses.contains(&lost.address))
        {
            routes.push(FormerRoute {
                source: lost.address.name.clone(),
                handler: consumer.clone(),
                pattern: lost.pattern.clone(),
                until: time_of(lost.until),
                last_row: lost.last_row,
            });
        }
    }
    routes
}

/// Returns until when messages have counted on a lost route: until a program without it started, or until the last
/// delayed message of that type is due.
fn until(loss: &Loss<'_>, program: &Program, stored: &Snapshot, facts: &Facts) -> i64 {
    let last_due = loss.waiting(program, facts).map(|(_, waiting)| waiting.due).max();
    if let Some(due) = last_due.filter(|due| *due > stored.now) {
        return due.saturating_add(CLOCK_MARGIN);
    }
    if loss.is_live {
        return stored.now;
    }
    let later = loss.later_entries(stored).map(|entry| entry.started_at);
    later.min().unwrap_or(stored.now)
}

fn has_pattern(program: &Program, address: &Address, pattern: &str) -> bool {
    routes_at(program, address).any(|(_, own)| own == pattern)
}

/// Lists the program's patterns at this address, each after its handler's consumer.
fn routes_at<'p>(program: &'p Program, address: &'p Address) -> impl Iterator<Item = (&'p str, &'p str)> {
    let routes = program.routes.iter().flatten();
    routes
        .filter(move |(_, route)| route.address == *address)
        .flat_map(|(handler, route)| {
            route
                .patterns
                .iter()
                .map(|pattern| (handler.consumer, pattern.as_str()))
        })
}
