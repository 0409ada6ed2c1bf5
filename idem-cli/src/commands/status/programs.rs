//! Shows the programs that are absent, or whose workers have different routes.

use std::fmt::{self, Write as _};

use idem::internal::{ProgramStatus, RouteSet, WorkerRoute};
use serde_json::{Value, json};

use crate::text::{self, Align};

pub(super) fn write(out: &mut String, programs: &[ProgramStatus<'_>]) -> fmt::Result {
    if programs.iter().all(ProgramStatus::is_plain) {
        return Ok(());
    }
    let mut table = text::Table::new(&[
        ("service", Align::Left),
        ("program", Align::Left),
        ("workers", Align::Left),
        ("routes, those that differ first", Align::Left),
    ]);
    for program in programs.iter().filter(|program| !program.is_plain()) {
        for set in &program.route_sets {
            table.row([
                text::shown(program.service),
                text::shown(program.name.unwrap_or("-")),
                workers(set),
                text::shown(&routes(set)),
            ]);
        }
    }
    table.clip_last_column();
    write!(out, "\n{table}")
}

fn workers(set: &RouteSet<'_>) -> String {
    if set.running > 0 {
        return format!("{} running", set.running);
    }
    format!(
        "{}, seen {} ago",
        set.state(),
        text::age(set.silence.as_secs().cast_signed())
    )
}

/// Lists the routes, and names their source wherever it changes.
fn routes(set: &RouteSet<'_>) -> String {
    let mut sources = Vec::new();
    for routes in set.routes.chunk_by(|one, other| one.source == other.source) {
        let described: Vec<String> = routes
            .iter()
            .map(|route| format!("{} -> {}", route.pattern, route.handler))
            .collect();
        sources.extend(
            routes
                .first()
                .map(|route| format!("{}: {}", route.source, described.join(", "))),
        );
    }
    sources.join("; ")
}

pub(super) fn to_json(program: &ProgramStatus<'_>) -> Value {
    json!({
        "service": program.service,
        "program": program.name,
        "route_sets": program.route_sets.iter().map(set_to_json).collect::<Vec<_>>(),
    })
}

fn set_to_json(set: &RouteSet<'_>) -> Value {
    json!({
        "state": set.state(),
        "processes": set.running,
        "silent_seconds": set.silence.as_secs(),
        "routes": set.routes.iter().map(route_to_json).collect::<Vec<_>>(),
    })
}

fn route_to_json(route: &WorkerRoute<'_>) -> Value {
    json!({ "consumer": route.source, "pattern": route.pattern, "handler": route.handler })
}
