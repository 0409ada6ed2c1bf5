//! Reports the dead letters that wait for an operator or for a replayer.

use idem::failures::Backlog;
use idem::replicas::Replicas;

use crate::summary::concern::Concern;
use crate::text::{MOST_COUNTED, at_least, count};

pub(crate) const START_A_REPLAYER: &str = "A replayer picks up marked dead letters within seconds. If they stay \
    marked, start your service, or run `DeadLetters::worker` for their consumer name.";

/// Adds up counts that stop at [`MOST_COUNTED`], and says whether any of them has reached that limit.
fn total(counts: impl Iterator<Item = u64> + Clone) -> (u64, bool) {
    let may_be_more = counts.clone().any(|count| count == u64::from(MOST_COUNTED));
    (counts.sum(), may_be_more)
}

/// Returns a concern for the dead letters that are not marked for replay, including those that wait for an earlier version.
pub(super) fn dead(backlogs: &[Backlog]) -> Option<Concern> {
    let owners = backlogs.iter().filter(|backlog| backlog.dead + backlog.waiting > 0);
    let owners = match &owners.collect::<Vec<_>>()[..] {
        [] => return None,
        [only] => format!("`{}`", only.consumer),
        several => count(several.len() as u64, "handler"),
    };
    let (dead, may_be_more) = total(backlogs.iter().flat_map(|backlog| [backlog.dead, backlog.waiting]));
    let what = format!("{} in {owners}", at_least(dead, may_be_more, "dead letter"));
    let next_step = "Fix the cause or correct the payload, and then replay.";
    let concern = Concern::new("letters", what, next_step).counting(dead, may_be_more);
    let has_marked = backlogs.iter().any(|backlog| backlog.marked > 0);
    let page = if has_marked { "/letters?unmarked=1" } else { "/letters" };
    Some(concern.shown_by("idem dead groups", page, "Review dead letters"))
}

/// Whether any letter is marked for replay whose handler is not paused.
pub(crate) fn need_replayer(backlogs: &[Backlog], replicas: &Replicas) -> bool {
    let mut marked = backlogs.iter().filter(|backlog| backlog.marked > 0);
    marked.any(|backlog| !replicas.is_paused_everywhere(&backlog.consumer))
}

/// Returns a concern for the letters that are marked for replay, unless they all wait for a pause, which has its own.
pub(super) fn marked(backlogs: &[Backlog], has_replayer: bool, replicas: &Replicas) -> Option<Concern> {
    if !need_replayer(backlogs, replicas) {
        return None;
    }
    let (marked, may_be_more) = total(backlogs.iter().map(|backlog| backlog.marked));
    let what = format!("{} marked for replay", at_least(marked, may_be_more, "dead letter"));

    // An active replayer may serve another consumer, or be stuck on one dead letter.
    let (kind, what) = if has_replayer {
        ("marked_letters", what)
    } else {
        ("no_replayer", format!("{what}, but no replayer has started on any yet"))
    };
    let concern = Concern::new(kind, what, START_A_REPLAYER).counting(marked, may_be_more);
    Some(concern.shown_by(
        "idem dead groups --state replay",
        "/letters?state=replay",
        "See dead letters",
    ))
}
