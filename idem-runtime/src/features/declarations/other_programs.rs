//! Finds the other programs that still have a route which an unsafe change removes.
//!
//! Workers store messages for another program until it is dismissed. If that program is really an old version under another name, a
//! rollback to it applies all of those messages again.

use std::collections::BTreeSet;

use crate::features::declarations::comparison::{Comparison, OldDeclaration};
use crate::features::declarations::facts::Worker;

/// Returns the paragraph that the refusal of a change to `old` needs, if any other program still has its route.
pub(super) fn advice(comparison: &Comparison<'_>, old: OldDeclaration<'_>) -> Option<String> {
    let own_name = comparison.program.name.as_ref()?;
    let mut names = BTreeSet::new();
    for worker in &comparison.facts.fleet.workers {
        if let Some(name) = &worker.role.program
            && name != own_name
            && is_owed_a_removed_route(comparison, worker, old)
        {
            names.insert(name);
        }
    }
    if names.is_empty() {
        return None;
    }

    let handler = old.consumer;
    let quoted: Vec<String> = names.iter().map(|name| format!("`{name}`")).collect();
    let mut sentences = vec![format!(
        "`{handler}` still gets those messages in {}. A worker with another name counts as another program, so this one would store \
         every message for it, and a rollback would apply them all again. If you are replacing the old handler or route, do this \
         before you accept the change",
        quoted.join(" and ")
    )];
    for name in names {
        sentences.push(format!(
            "If a rollback would run `{name}`, make this program a version of it with `.program({name:?})`"
        ));
    }
    sentences.push(format!(
        "Stop any other program that has the old handler. Then dismiss its stopped workers, if there are any, with \
         `idem dismiss --handler {handler}`"
    ));
    Some(sentences.join(". "))
}

/// Whether the starting program would store messages for this worker, because of a route of `old` that it lacks itself.
fn is_owed_a_removed_route(comparison: &Comparison<'_>, worker: &Worker, old: OldDeclaration<'_>) -> bool {
    let is_removed = |pattern: &String| {
        let mut functions = comparison.declared_for(old.consumer);
        old.declaration.patterns().contains(pattern) && !functions.any(|new| new.patterns().contains(pattern))
    };
    let mut routes = worker.owed_routes.iter();
    routes.any(|route| route.consumer == old.consumer && comparison.runs(&route.address) && is_removed(&route.pattern))
}
