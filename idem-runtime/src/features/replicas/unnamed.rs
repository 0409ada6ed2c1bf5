//! Migrates the rows of 0.1.9 and earlier releases, which name no program.
//!
//! A program's first worker writes its name into the rows of its earlier versions. Any other row counts as another program's,
//! whose messages are stored.

use crate::backend::syntax::{Syntax, one_of};
use crate::features::replicas::report::{Consumer, Process, Route, stored_routes};

/// Returns the statements that `own` sends before its first report.
pub(super) fn statements(sql: &Syntax, own: &Process, all: &[Process]) -> Vec<String> {
    let mut statements = Vec::new();
    let replaced = replaced(all);
    if !replaced.is_empty() {
        statements.push(format!("DELETE FROM idem_processes WHERE {}", one_of("id", replaced)));
    }

    let mut rows = earlier_versions(own, all);
    while let Some(consumers) = rows.first().map(|row| &row.consumers) {
        let alike = rows.extract_if(.., |row| row.consumers == *consumers);
        statements.push(format!(
            "UPDATE idem_processes SET routes = {} WHERE {}",
            sql.literal(&stored_routes(consumers, own.program.as_deref())),
            one_of("id", alike.map(|row| row.id))
        ));
    }
    statements
}

/// Returns the rows that get the name of `own`. Only its program's first start takes any, because a row that appears later is
/// more likely from a program that has not been upgraded.
pub(super) fn earlier_versions<'p>(own: &Process, all: &'p [Process]) -> Vec<&'p Process> {
    let (old, new): (Vec<_>, Vec<_>) = all.iter().partition(|row| row.report.program.is_none());
    if own.program.is_none()
        || new
            .iter()
            .any(|row| row.program == own.program && row.is_version_of(own))
    {
        return Vec::new();
    }

    let mut found = Vec::new();
    for row in old.into_iter().filter(|row| row.shares_a_source_with(own)) {
        let mut handlers = row.handlers();
        let may_be_other_role =
            row.presence.is_live() && handlers.any(|handler| own.report.unrouted.contains(&handler.consumer));
        // A named worker with one of its handlers has left this row alone, and may have had evidence that is gone now.
        let was_left = new
            .iter()
            .any(|named| named.shares_a_source_with(row) && named.shares_a_handler_with(row));
        let is_related = row.program.is_none() && !may_be_other_role && !was_left && were_one_program(row, own, all);
        if is_related || row.consumers == own.consumers {
            found.push(row);
        }
    }
    found
}

/// Returns the ids of the unnamed rows that a later version has replaced. Without names, they would be owed messages again.
pub(super) fn replaced(all: &[Process]) -> Vec<i64> {
    let unnamed = || all.iter().filter(|row| row.program.is_none());
    let replaces = |other: &Process, row: &Process| {
        // To a third program, the routes of both are foreign.
        let witnesses = unnamed().filter(|one| one.consumers == row.consumers || one.consumers == other.consumers);
        other.follows(row) && other.consumers != row.consumers && were_one_program(row, other, witnesses)
    };
    let is_replaced = |row: &&Process| unnamed().any(|other| replaces(other, row));
    unnamed().filter(is_replaced).map(|row| row.id).collect()
}

/// Whether 0.1.9 took both for one program: they share a handler, and none of the witnesses has seen a route of only one of them in
/// another program.
fn were_one_program<'p>(one: &Process, other: &Process, witnesses: impl IntoIterator<Item = &'p Process>) -> bool {
    let mut foreign = witnesses
        .into_iter()
        .flat_map(|row| &row.report.evidence.foreign_routes);
    one.shares_a_source_with(other)
        && one.shares_a_handler_with(other)
        && foreign.all(|route| has_route(&one.consumers, route) == has_route(&other.consumers, route))
}

fn has_route(consumers: &[Consumer], route: &Route) -> bool {
    let mut handlers = consumers.iter().flat_map(|consumer| &consumer.handlers);
    handlers.any(|handler| {
        let has_pattern = |pattern| handler.patterns.contains(pattern);
        handler.consumer == route.handler && route.pattern.as_ref().is_none_or(has_pattern)
    })
}
