//! Finds a worker that looks like another role beside one with the same program's name. The two would count as versions of one
//! program, so each would lose its messages while it is stopped.

use std::collections::BTreeSet;

use crate::features::declarations::facts::{Fleet, TIME_TO_REPORT, Worker};
use crate::features::declarations::hazard::change_name;
use crate::features::declarations::program::Program;
use crate::features::declarations::record::{OUTBOX, Role, Start};
use crate::features::declarations::table::Snapshot;
use crate::util::finding::Finding;

/// The starting worker, and another one of its name that may have another role.
pub(crate) struct Clash {
    /// The name under which the user accepts it. It is the same whichever of the two starts.
    pub(crate) change: String,
    pub(crate) description: String,
    /// The handlers that only the other worker routes.
    pub(crate) lacking: BTreeSet<String>,
    /// Whether the start is refused unless the change is accepted.
    pub(crate) is_unsafe: bool,
    pub(crate) is_running: bool,
    remedy: String,
}

impl Clash {
    pub(crate) fn error(&self) -> Finding {
        Finding::error("declaration", &self.description, &self.remedy)
    }
}

/// Compares the program with the workers of its name, and notes in `stored` that it is starting. A worker that starts at the
/// same time so finds it, although it has not reported yet.
pub(crate) fn clashes(program: &Program, fleet: &Fleet, stored: &mut Snapshot) -> Vec<Clash> {
    let Some(own) = program.role().filter(|_| fleet.is_known) else {
        return Vec::new();
    };
    let now = stored.now;
    let starts = &mut stored.records.entry(OUTBOX.to_owned()).or_default().starts;
    starts.retain(|start| now - start.at < TIME_TO_REPORT && !fleet.has_reported(start.process));
    let mut workers = fleet.workers.clone();
    workers.extend(starts.iter().map(|start| Worker {
        role: start.role.clone(),
        is_running: true,
        owed_routes: Vec::new(),
    }));
    starts.extend(program.process.map(|process| Start {
        process,
        at: now,
        role: own.clone(),
    }));

    let has_run_as = |name: Option<&String>| {
        let mut roles = workers.iter().map(|worker| &worker.role);
        roles.any(|role| role.program.as_ref() == name && role.routed == own.routed)
    };
    let is_restart = has_run_as(own.program.as_ref());
    // An earlier release has told its roles apart even if they never ran together.
    let is_upgrade = has_run_as(None);

    let mut clashes = Vec::new();
    for other in workers.iter().filter(|other| other.role.program == own.program) {
        let is_unsafe = !is_restart && (other.is_running || is_upgrade);
        let foreign = is_upgrade.then_some(&fleet.foreign_handlers);
        clashes.extend(compare(&own, other, foreign, is_unsafe).into_iter().flatten());
    }
    clashes
}

/// Returns a clash for each sign that the two are different roles. `foreign` has the handlers that an earlier release has seen in
/// a second program.
fn compare(own: &Role, other: &Worker, foreign: Option<&BTreeSet<String>>, is_unsafe: bool) -> Option<Vec<Clash>> {
    let program = own.program.as_ref()?;
    let ours = own.handlers_beside(&other.role);
    let theirs = other.role.handlers_beside(own);
    let own_name = format!("{program}-{}", ours.difference(&theirs).chain(&ours).next()?);
    let other_name = format!("{program}-{}", theirs.difference(&ours).chain(&theirs).next()?);

    // Each handler is accepted by itself, so that a rollback can skip versions.
    let mut signs = Vec::new();
    if ours.is_disjoint(&theirs) {
        signs.push((&ours | &theirs, "they share no handler".to_owned()));
    } else {
        for handler in ours.symmetric_difference(&theirs) {
            let sign = if own.unrouted.contains(handler) || other.role.unrouted.contains(handler) {
                format!("both contain `{handler}`, but only one has a route to it")
            } else if foreign.is_some_and(|foreign| foreign.contains(handler)) {
                format!("before the upgrade, `{handler}` belonged to a second program")
            } else {
                continue;
            };
            signs.push((BTreeSet::from([handler.clone()]), sign));
        }
    }

    let mut clashes = Vec::new();
    for (handlers, sign) in signs {
        let parts = ["roles"].into_iter().chain(handlers.iter().map(String::as_str));
        clashes.push(Clash {
            change: change_name(handlers.first()?, parts),
            description: format!(
                "this worker (with {}) and another (with {}) read one source as the program `{program}`, and look like two roles: {sign}. \
                 They would count as versions of one program, so each would lose its messages while it is stopped",
                list(&ours),
                list(&theirs)
            ),
            remedy: format!(
                "if both are meant to stay, give each role its own name: call `.program({own_name:?})` on this one's `Service`, and \
                 `.program({other_name:?})` on the other's. If you have rewritten a handler, or switched a route on or off, accept the \
                 change. Messages are then not kept for the old handler"
            ),
            lacking: &theirs - &ours,
            is_unsafe,
            is_running: other.is_running,
        });
    }
    Some(clashes)
}

impl Role {
    /// The handlers that it routes on the sources that it shares with the other.
    fn handlers_beside(&self, other: &Self) -> BTreeSet<String> {
        let mut handlers = BTreeSet::new();
        for (handler, address) in &self.routed {
            if other.routed.iter().any(|(_, theirs)| theirs == address) {
                handlers.insert(handler.clone());
            }
        }
        handlers
    }
}

fn list(handlers: &BTreeSet<String>) -> String {
    let names: Vec<&str> = handlers.iter().map(String::as_str).collect();
    format!("`{}`", names.join("`, `"))
}
