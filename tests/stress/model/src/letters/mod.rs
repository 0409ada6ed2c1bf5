//! Giving up, replaying and dropping one message, beside late deliveries and the pruner.
//!
//! Nobody has to take a step before the clock does, so workers and replayers may freeze for any length of time. The
//! one exception is that a delivery reaches its claim within the redelivery window. A claim has the time of its insert.

mod properties;
mod replay;
pub mod several;
pub mod shared;
mod state;
mod worker;

use stateright::{Model, Property};

pub use properties::{DROPPED, GUARDED, LATEST, NEVER_DOUBLED, NEVER_LOST, PROCESSED};
use state::Claim;
pub use state::{ReplayStep, State, Step};

/// The message is published at time zero, and delivered until this time.
pub const REDELIVERY: u8 = 2;

/// The number of failures at which a message is given up.
const ATTEMPTS: u8 = 2;

/// The size of the world, and its rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// How long the pruner keeps a claim.
    pub retention: u8,
    /// Whether a delivery may give up without its body, as it does after too many crashes.
    pub suspects: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The letter is written after the rollback, without a claim.
    LetterWithoutClaim,
    /// The same, but only if no claim is visible.
    ConditionalPut,
    /// An attempt of any age may give up.
    NoAgeCheck,
    /// The age is checked before the claim is inserted.
    AgeCheckFirst,
    /// An attempt without a body may be as old as one with a body.
    ///
    /// It has not held the key before, so an older claim may be committed and pruned while the attempt is still young.
    /// Its age limit is therefore the smaller of `redelivery` and `retain` minus `redelivery`.
    SameAgeLimit,
    /// The pruner removes claims that were given up.
    PruneGivenUp,
    /// Dropping a letter deletes its claim.
    DropDeletesClaim,
    /// A replay locks the letter whatever its revision.
    NoRevisionFence,
    /// The message is acknowledged although it was too late for a letter.
    AcknowledgeTooLate,
}

/// What may happen next. The numbers are those of workers and replayers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A worker receives a copy and tries to claim it.
    Claim(usize),
    /// A worker receives a copy, sees no committed claim, and finds too many crashes.
    Suspect(usize),
    /// A worker takes its next step.
    Go(usize, Step),
    /// The body fails and is rolled back.
    Fail(usize),
    /// A worker dies. Right after a commit, this is also a lost answer or a lost acknowledgement.
    Crash(usize),
    /// The operator marks the letter for replay.
    Mark,
    /// The operator marks the letter and corrects its payload.
    Correct,
    /// The operator drops the letter.
    Drop,
    /// A replayer takes the lease, which may expire at any time.
    Lease(usize),
    /// A replayer takes its next step.
    Replay(usize, ReplayStep),
    /// A replayer dies, or its body fails.
    Kill(usize),
    /// The pruner removes the claim.
    Prune,
    /// Time passes.
    Tick,
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// An attempt without a body has a lower age limit, which is the same as starting at this age.
    fn handicap(self) -> u8 {
        if self.has(Mutation::SameAgeLimit) {
            return 0;
        }
        REDELIVERY - REDELIVERY.min(self.retention.saturating_sub(REDELIVERY))
    }

    fn may_prune(self, state: &State) -> bool {
        let is_due =
            |(claim, age)| age >= self.retention && (claim != Claim::GivenUp || self.has(Mutation::PruneGivenUp));
        !state.key_is_held() && state.claim.is_some_and(is_due)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        worker::possible(*self, state, actions);
        replay::possible(state, actions);
        if self.may_prune(state) {
            actions.push(Action::Prune);
        }
        actions.push(Action::Tick);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        match action {
            Action::Claim(worker) => worker::claim(&mut next, worker),
            Action::Suspect(worker) => next.workers[worker] = Some((worker::giving_up(*self), self.handicap())),
            Action::Go(worker, _) => next.workers[worker] = worker::go_on(*self, &mut next, worker),
            Action::Fail(worker) => next.workers[worker].as_mut()?.0 = Step::Count,
            Action::Crash(worker) => next.workers[worker] = None,
            Action::Mark | Action::Correct => replay::mark(&mut next, action == Action::Correct),
            Action::Drop => replay::drop_letter(*self, &mut next),
            Action::Lease(replayer) => replay::lease(&mut next, replayer),
            Action::Replay(replayer, _) => next.replayers[replayer] = replay::go_on(*self, &mut next, replayer),
            Action::Kill(replayer) => next.replayers[replayer] = None,
            Action::Prune => next.claim = None,
            Action::Tick => next.tick(self.retention),
        }
        if !next.key_is_held() {
            next.held_for = 0;
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
