//! What must always hold, and what must be reachable.

use stateright::Property;

use super::state::{Claim, Payload};
use super::{REDELIVERY, ReplayStep, State, Step, World};

/// There is at most one effect.
pub const NEVER_DOUBLED: &str = "never doubled";
/// An acknowledged message has an effect or a letter, or was dropped.
pub const NEVER_LOST: &str = "never lost";
/// Neither a replay nor a late copy undoes a drop.
pub const DROPPED: &str = "a dropped letter never takes effect";
/// A correction that was accepted is the one that takes effect.
pub const LATEST: &str = "a superseded payload is never applied";
/// A message never has both an effect and a letter that would run it.
pub const PROCESSED: &str = "a processed message is never given up";
/// There is such a letter exactly while the claim is given up.
pub const GUARDED: &str = "letter and claim are there together";

pub(super) fn all() -> Vec<Property<World>> {
    let always = Property::<World>::always;
    let sometimes = Property::<World>::sometimes;
    vec![
        always(NEVER_DOUBLED, |_, s| s.effects <= 1),
        always(NEVER_LOST, |_, s| {
            !s.acknowledged || s.effects > 0 || s.letter.is_some() || s.dropped
        }),
        always(DROPPED, |_, s| !s.dropped || s.effects == 0),
        always(LATEST, |_, s| s.applied.is_none_or(|payload| payload == s.latest)),
        always(PROCESSED, |_, s| s.effects == 0 || !s.has_open_letter()),
        always(GUARDED, |_, s| s.has_open_letter() == s.claim_is(Claim::GivenUp)),
        sometimes("a letter is acknowledged", |_, s| s.acknowledged && s.letter.is_some()),
        sometimes("a correction is applied", |_, s| s.applied == Some(Payload::Corrected)),
        sometimes("a discarded claim is pruned", |_, s| s.dropped && s.claim.is_none()),
        sometimes("a replay after the retention window", |world, s| {
            s.replays(ReplayStep::Commit) && s.claim == Some((Claim::GivenUp, world.retention))
        }),
        sometimes("done wins", |_, s| wakes_at(s, Step::Insert) && s.claim_is(Claim::Done)),
        sometimes("a worker wakes during a replay", |_, s| {
            wakes_at(s, Step::Insert) && s.letter_is_held()
        }),
        sometimes("a worker wakes after the pruner", |_, s| {
            wakes_at(s, Step::CheckAge) && s.effects > 0
        }),
        sometimes("a stale token", |_, s| is_fenced(s, ReplayStep::Read)),
        sometimes("a stale revision", |_, s| is_fenced(s, ReplayStep::Lock)),
        sometimes("a letter outlives its claim", |_, s| {
            s.letter.is_some() && s.claim.is_none()
        }),
    ]
}

fn wakes_at(state: &State, step: Step) -> bool {
    state.workers.contains(&Some((step, REDELIVERY)))
}

fn is_fenced(state: &State, step: ReplayStep) -> bool {
    let mut replayers = state.replayers.iter().flatten();
    replayers.any(|replayer| replayer.step == step && !replayer.is_current)
}
