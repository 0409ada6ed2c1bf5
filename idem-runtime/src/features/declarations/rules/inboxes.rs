//! Finds a `Consumer` whose failed messages are about to wait in another place: in the inbox instead of at the broker, or the
//! other way round.

use crate::features::declarations::facts::{Facts, Reader};
use crate::features::declarations::program::{Program, Source};
use crate::util::finding::Finding;

/// A change that refuses the start. It cannot be accepted, because its remedy is always possible.
pub(crate) struct Move {
    pub(crate) error: Finding,
    /// Whether the refusal would remain if all running processes ended.
    pub(crate) is_lasting: bool,
}

pub(crate) fn moves(program: &Program, facts: &Facts) -> Vec<Move> {
    let mut found = Vec::new();
    for source in &program.sources {
        let readers = facts
            .fleet
            .readers
            .iter()
            .filter(|reader| reader.address == source.address);
        let (alike, unlike): (Vec<_>, Vec<_>) = readers.partition(|reader| reader.has_inbox == source.has_inbox);
        let Some(latest) = unlike.iter().min_by_key(|reader| reader.silence) else {
            continue;
        };
        if alike.iter().any(|reader| reader.is_restarting_beside(latest)) {
            continue;
        }
        found.extend(if source.has_inbox {
            to_inbox(source, latest)
        } else {
            to_broker(source, program, facts)
        });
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
        error: Finding::error("declaration", what, remedy),
        is_lasting: !source.has_chosen,
    })
}

fn to_broker(source: &Source, program: &Program, facts: &Facts) -> Option<Move> {
    let mut routes = program.routes.iter().flatten();
    let (handler, _) = routes
        .find(|(handler, route)| route.address == source.address && facts.with_copies.contains(handler.consumer))?;
    let what = format!(
        "messages of `{}` wait in the inbox for the handler `{}`, and would never be delivered with `wait_at_broker()`",
        source.address.name, handler.consumer
    );
    let remedy = "keep the version with the inbox running until `idem inbox status` shows that they are gone, and then deploy this one";
    Some(Move {
        error: Finding::error("declaration", what, remedy),
        is_lasting: true,
    })
}
