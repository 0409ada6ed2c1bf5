//! What the operator and the replayers do with a letter.

use super::state::{Claim, Letter, Payload, Replayer};
use super::{Action, Mutation, ReplayStep, State, World};

pub(super) fn possible(state: &State, actions: &mut Vec<Action>) {
    if state.letter.is_some() && !state.letter_is_held() {
        actions.extend([Action::Mark, Action::Correct, Action::Drop]);
    }
    for (number, replayer) in state.replayers.iter().enumerate() {
        if let Some(Replayer { step, .. }) = *replayer {
            let waits = match step {
                ReplayStep::Read | ReplayStep::Lock | ReplayStep::Remove => state.letter_is_held(),
                ReplayStep::Claim => state.key_is_held(),
                ReplayStep::Commit => false,
            };
            if !waits {
                actions.push(Action::Replay(number, step));
            }
            actions.push(Action::Kill(number));
        } else if state.letter.is_some_and(|letter| letter.marked) {
            actions.push(Action::Lease(number));
        }
    }
}

pub(super) fn mark(state: &mut State, corrects: bool) {
    let is_passed = !state.has_open_letter();
    // A correction comes too late for a handler that is done.
    if corrects && !is_passed {
        state.latest = Payload::Corrected;
    }
    state.letter = Some(Letter {
        marked: true,
        is_passed,
        payload: state.latest,
    });
    raise_revision(state);
}

pub(super) fn drop_letter(world: World, state: &mut State) {
    state.dropped |= state.has_open_letter();
    state.letter = None;
    if state.claim_is(Claim::GivenUp) {
        state.claim = if world.has(Mutation::DropDeletesClaim) {
            None
        } else {
            Some((Claim::Discarded, 0))
        };
    }
}

pub(super) fn lease(state: &mut State, number: usize) {
    fence_off(state, ReplayStep::Read);
    state.replayers[number] = Some(Replayer {
        step: ReplayStep::Read,
        is_current: true,
        payload: Payload::Original,
    });
}

fn raise_revision(state: &mut State) {
    fence_off(state, ReplayStep::Lock);
    fence_off(state, ReplayStep::Remove);
}

/// Raises the token or the revision that guards this step.
fn fence_off(state: &mut State, step: ReplayStep) {
    for replayer in state.replayers.iter_mut().flatten() {
        replayer.is_current &= replayer.step != step;
    }
}

/// Takes a step and returns the replayer, unless its replay is over.
pub(super) fn go_on(world: World, state: &mut State, number: usize) -> Option<Replayer> {
    let mut replayer = state.replayers[number]?;
    let letter = state.letter?;
    replayer.step = match replayer.step {
        ReplayStep::Read if replayer.is_current => {
            raise_revision(state);
            replayer.payload = letter.payload;
            ReplayStep::Lock
        }
        ReplayStep::Lock if replayer.is_current || world.has(Mutation::NoRevisionFence) => ReplayStep::Claim,
        ReplayStep::Read | ReplayStep::Lock => return None,
        ReplayStep::Claim if !letter.is_passed && (state.claim.is_none() || state.claim_is(Claim::GivenUp)) => {
            ReplayStep::Commit
        }
        ReplayStep::Claim | ReplayStep::Commit => {
            if replayer.step == ReplayStep::Commit {
                state.apply(replayer.payload);
            }
            // A duplicate whose claim was pruned gets a new one.
            state.claim.get_or_insert((Claim::Done, 0));
            state.letter = Some(Letter {
                is_passed: true,
                ..letter
            });
            ReplayStep::Remove
        }
        ReplayStep::Remove => {
            if replayer.is_current {
                state.letter = None;
            }
            return None;
        }
    };
    Some(replayer)
}
