//! Finds a `Consumer` whose failed messages are about to wait in another place: in the inbox instead of at the broker, or the
//! other way round.

use crate::features::declarations::facts::{Facts, Reader};
use crate::features::declarations::program::{Program, Source};
use crate::util::finding::{Finding, Severity};

/// A change that refuses the start. It cannot be accepted, because its remedy is always possible.
pub(crate) struct Move {
    pub(crate) finding: Finding,
    /// Whether the refusal would remain if all running processes ended.
    pub(crate) is_lasting: bool,
}

pub(crate) fn moves(program: &Program, facts: &Facts) -> Vec<Move> {
    let mut found = Vec::new();
    for source in &program.sources {
        // A `Consumer` that moves to a new queue keeps its name.
        let has_its_name = |reader: &&Reader| {
            reader.address.service == source.address.service && reader.address.name == source.address.name
        };
        let mut readers: Vec<&Reader> = facts.fleet.readers.iter().filter(has_its_name).collect();
        if readers.iter().any(|reader| reader.address == source.address) {
            readers.retain(|reader| reader.address == source.address);
        }
        let (alike, unlike): (Vec<_>, Vec<_>) = readers
            .into_iter()
            .partition(|reader| reader.has_inbox == source.has_inbox);
        let Some(latest) = unlike.iter().min_by_key(|reader| reader.silence) else {
            continue;
        };
        let is_restart = alike.iter().any(|reader| reader.is_restarting_beside(latest));
        if !source.has_inbox {
            found.extend(to_broker(source, program, facts, is_restart));
        } else if !is_restart {
            found.extend(to_inbox(source, latest));
        }
    }
    found
}

fn to_inbox(source: &Source, latest: &Reader) -> Option<Move> {
    if !source.is_ordered || (source.has_chosen && !latest.is_running) {
        return None;
    }
    let what = format!(
        "the failed messages of `{}` have waited at its broker, and would now wait in the inbox. Replicas that do not know of that \
         would let the later messages of a key overtake them",
        source.address.name
    );
    let remedy = if source.has_chosen {
        "stop all replicas before you start this version. For a rolling deploy, call `.wait_at_broker()` on the `Consumer` instead"
    } else {
        "choose one of these on the `Consumer`. `.wait_in_inbox(Waiting::new())` also retries unmarked errors, but you have to stop \
         all replicas before you start that version. `.wait_at_broker()` changes nothing, and allows a rolling deploy"
    };
    Some(Move {
        finding: Finding::error("declaration", what, remedy),
        is_lasting: !source.has_chosen,
    })
}

/// A restart during a deploy only gets a warning. It cannot be told from a rollback, which leaves the messages behind.
fn to_broker(source: &Source, program: &Program, facts: &Facts, is_restart: bool) -> Option<Move> {
    let mut routes = program.routes.iter().flatten();
    let (handler, _) = routes
        .find(|(handler, route)| route.address == source.address && facts.with_copies.contains(handler.consumer))?;
    let what = format!(
        "messages of `{}` wait in the inbox for the handler `{}`, and would never be delivered with `wait_at_broker()`",
        source.address.name, handler.consumer
    );
    let remedy = "keep the version with the inbox running until `idem inbox status` shows that they are gone, and then deploy this one";
    let mut finding = Finding::error("declaration", what, remedy);
    if is_restart {
        finding.severity = Severity::Warning;
    }
    Some(Move {
        finding,
        is_lasting: !is_restart,
    })
}
