//! What a worker does with a delivery.

use super::state::{Claim, Payload};
use super::{ATTEMPTS, Action, Mutation, REDELIVERY, State, Step, World};

pub(super) fn possible(world: World, state: &State, actions: &mut Vec<Action>) {
    for (worker, busy) in state.workers.iter().enumerate() {
        if let Some((step, _)) = *busy {
            let waits = step == Step::Insert && state.key_is_held();
            if !waits {
                actions.push(Action::Go(worker, step));
            }
            if step == Step::Commit {
                actions.push(Action::Fail(worker));
            }
            actions.push(Action::Crash(worker));
        } else if state.message_age <= REDELIVERY {
            if !state.key_is_held() {
                actions.push(Action::Claim(worker));
            }
            if world.suspects && state.claim.is_none() {
                actions.push(Action::Suspect(worker));
            }
        }
    }
}

pub(super) fn claim(state: &mut State, worker: usize) {
    let step = if state.claim.is_some() {
        Step::Acknowledge
    } else {
        Step::Commit
    };
    state.workers[worker] = Some((step, 0));
}

/// The first step of giving up.
pub(super) fn giving_up(world: World) -> Step {
    match world.mutation {
        Some(Mutation::LetterWithoutClaim | Mutation::ConditionalPut) => Step::Put,
        Some(Mutation::AgeCheckFirst) => Step::CheckAgeEarly,
        _ => Step::Insert,
    }
}

/// Takes a step and returns the next, unless the delivery is over.
pub(super) fn go_on(world: World, state: &mut State, worker: usize) -> Option<(Step, u8)> {
    let (step, age) = state.workers[worker]?;
    let next = match step {
        Step::Commit => {
            state.apply(Payload::Original);
            Step::Acknowledge
        }
        Step::Count => {
            state.failures = ATTEMPTS.min(state.failures + 1);
            if state.failures != ATTEMPTS {
                return None;
            }
            giving_up(world)
        }
        Step::Put => {
            if state.claim.is_none() || world.has(Mutation::LetterWithoutClaim) {
                state.letter.get_or_insert_default();
            }
            Step::Acknowledge
        }
        Step::Insert if state.claim.is_some() => Step::Acknowledge,
        Step::Insert if world.has(Mutation::NoAgeCheck) || world.has(Mutation::AgeCheckFirst) => Step::CommitLetter,
        Step::Insert => Step::CheckAge,
        Step::CheckAge | Step::CheckAgeEarly if age >= REDELIVERY => {
            if !world.has(Mutation::AcknowledgeTooLate) {
                return None;
            }
            Step::Acknowledge
        }
        Step::CheckAgeEarly => Step::Insert,
        Step::CheckAge => Step::CommitLetter,
        Step::CommitLetter => {
            state.claim = Some((Claim::GivenUp, state.held_for));
            state.letter.get_or_insert_default();
            state.failures = 0;
            Step::Acknowledge
        }
        Step::Acknowledge => {
            state.acknowledged = true;
            return None;
        }
    };
    Some((next, age))
}
