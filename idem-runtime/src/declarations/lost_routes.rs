//! Remembers the routes that handlers have lost, so that no wildcard ignores a message that was waiting for one.

use std::collections::BTreeSet;
use std::time::SystemTime;

use crate::declarations::declaration::Address;
use crate::declarations::facts::{Facts, Fleet};
use crate::declarations::program::Program;
use crate::declarations::record::{LostRoute, RecordEntry};
use crate::declarations::table::Snapshot;
use crate::message::tombstone::time_of;

/// The most lost routes that a consumer's record keeps.
const MOST_ROUTES: usize = 50;

/// For how many milliseconds old replicas are assumed to go on sending delayed messages.
const LONGEST_DEPLOY: i64 = 3_600_000;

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
}

/// A recorded pattern that the starting program does not have.
struct Loss<'s> {
    consumer: &'s str,
    entry: &'s RecordEntry,
    address: &'s Address,
    pattern: &'s str,
}

/// Finds the patterns that the program's `Consumer`s have lost, unless that is recorded already and no process has them.
fn new_losses<'s>(program: &Program, stored: &'s Snapshot, fleet: &Fleet) -> Vec<Loss<'s>> {
    let addresses = program.addresses();
    let mut losses = Vec::new();
    for (consumer, record) in &stored.records {
        for entry in record.entries.iter().filter(|entry| entry.belongs_to(program)) {
            let Some(address) = entry
                .declaration
                .address()
                .filter(|address| addresses.contains(address))
            else {
                continue;
            };
            let is_live = !fleet.live(entry, stored.now).is_empty();
            for pattern in entry.declaration.patterns() {
                let mut recorded = record.lost_routes.iter();
                let is_recorded = recorded.any(|lost| lost.address == *address && lost.pattern == *pattern);
                if !has_pattern(program, address, pattern) && (is_live || !is_recorded) {
                    losses.push(Loss {
                        consumer,
                        entry,
                        address,
                        pattern,
                    });
                }
            }
        }
    }
    losses
}

/// Returns the names of the inboxes that lose a route with this start.
pub(super) fn inboxes<'s>(program: &Program, stored: &'s Snapshot, fleet: &Fleet) -> BTreeSet<&'s str> {
    let addresses = new_losses(program, stored, fleet).into_iter().map(|loss| loss.address);
    let inboxes = addresses.filter(|address| address.is_inbox());
    inboxes.map(|address| address.name.as_str()).collect()
}

/// Adds the program's losses to the records in `next`, and removes the routes that have returned. `before` has the
/// records as they were before this start.
pub(super) fn record(program: &Program, before: &Snapshot, facts: &Facts, next: &mut Snapshot) {
    for loss in new_losses(program, before, &facts.fleet) {
        let until = until(&loss, program, before, facts);
        let routes = &mut next.records.entry(loss.consumer.to_owned()).or_default().lost_routes;
        let is_same = |lost: &&mut LostRoute| lost.address == *loss.address && lost.pattern == loss.pattern;
        match routes.iter_mut().find(is_same) {
            Some(lost) => lost.until = lost.until.max(until),
            None => routes.push(LostRoute {
                address: loss.address.clone(),
                pattern: loss.pattern.to_owned(),
                until,
            }),
        }
    }
    for record in next.records.values_mut() {
        let routes = &mut record.lost_routes;
        routes.retain(|lost| !has_pattern(program, &lost.address, &lost.pattern));
        routes.sort_by_key(|lost| std::cmp::Reverse(lost.until));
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
            });
        }
    }
    routes
}

/// Returns until when messages have counted on a lost route: until a program without it started, or until the last
/// delayed message of that type is due.
fn until(loss: &Loss<'_>, program: &Program, stored: &Snapshot, facts: &Facts) -> i64 {
    let waiting = facts.waiting_types(loss.address);
    let matching = waiting.filter(|(kind, _)| (program.overlap)(loss.pattern, kind));
    if let Some(due) = matching.map(|(_, due)| due).max().filter(|due| *due > stored.now) {
        return due.saturating_add(LONGEST_DEPLOY);
    }
    if !facts.fleet.live(loss.entry, stored.now).is_empty() {
        return stored.now;
    }
    let entries = stored.records.values().flat_map(|record| &record.entries);
    let later = entries
        .filter(|entry| entry.declaration.address() == Some(loss.address) && entry.last_start > loss.entry.last_start);
    later.map(|entry| entry.started_at).min().unwrap_or(stored.now)
}

fn has_pattern(program: &Program, address: &Address, pattern: &str) -> bool {
    let mut routes = program.routes.iter().flatten();
    routes.any(|(_, route)| route.address == *address && route.patterns.iter().any(|own| own == pattern))
}
