//! Deliveries that share one transaction (`coalesce`), and bodies that misuse it.
//!
//! There is one group, and any number of faults. Single deliveries are modelled elsewhere, so a member's run alone and
//! its redelivery are the same single step, and one that fails cleanly is no step at all. A report is acknowledged at
//! once, which is the worst case. A message may still come again after that, which covers a lost acknowledgement.

mod properties;
mod state;
mod steps;

use stateright::{Model, Property};

pub use properties::{ACKNOWLEDGED, CLAIMED, FINISHES, ONCE};
pub use state::State;

/// The size of the world, and its rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The key of each member, in the order of their turns: at most three, each below three.
    pub keys: &'static [usize],
    /// Whether a body that has ended the group's transaction may go on to commit its own write outside of it.
    pub escapes: bool,
    /// Whether this is a group on MariaDB. In its XA transaction no body can send COMMIT, ROLLBACK or BEGIN, and the
    /// only check is after the last turn: whether the server has counted a rollback to a savepoint, or of a statement.
    pub counts: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A COMMIT by hand succeeds.
    NoFence,
    /// The mark is checked only after the last turn.
    NoCheckBetweenTurns,
    /// The check asks only for the transaction's id.
    NoMark,
    /// The first mark serves for all turns.
    NoNewMark,
    /// A turn that has lasted the limit does not void the group.
    LongTurnCounts,
    /// A member that is not fresh reports a duplicate right after the claim.
    EarlyDuplicate,
    /// A member reports its success right after its check.
    EarlySuccess,
    /// The driver rolls back under a frozen body, and leaves it the open connection.
    RollBackUnderFrozen,
    /// The server never ends a session that the driver has left.
    NoIdleTimeout,
    /// The count leaves out rollbacks to a savepoint.
    NoCount,
    /// The count leaves out failed statements.
    NoCountOfFailures,
    /// A write succeeds after a deadlock has ended the XA transaction.
    NoWriteGuard,
}

/// What the body whose turn it is may do next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Deed {
    /// It writes its effect.
    Write,
    /// It swallows a lock timeout in place of its write, which makes its turn a long one.
    Swallow,
    /// It swallows the error of a lock that it may not wait for, in a short turn.
    SwallowAtOnce,
    /// It swallows a deadlock, which has rolled back the XA transaction.
    Deadlock,
    /// It sends COMMIT.
    Commit,
    /// It sends ROLLBACK.
    RollBack,
    /// It sends BEGIN.
    Begin,
    /// It sets a savepoint, and leaves it there.
    Save,
    /// It rolls back to an earlier member's savepoint.
    RollBackToSavepoint,
    /// It returns `Ok`.
    Return,
    /// It returns an error, or panics.
    Fail,
}

/// What may happen next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// The driver begins, claims for all members, and sets the fence and the first mark.
    Claim,
    /// This member's body acts.
    Body(usize, Deed),
    /// The driver checks the mark after this member's turn, and sets a new one.
    Check(usize),
    /// The driver writes the events, lifts the fence, and sends COMMIT.
    Seal,
    /// The server carries out that COMMIT.
    Commit,
    /// The driver learns so, and every member reports.
    Confirm,
    /// The claim's wait runs out, a turn was merely slow, or the server refuses the seal or the COMMIT.
    Void,
    /// The driver stops waiting for a frozen body, which keeps the connection and may thaw.
    GiveUp,
    /// This member's future is dropped.
    Drop(usize),
    /// The process dies, or the answer to COMMIT is lost. Either way nobody reports a success.
    Lose,
    /// The server ends a session that the driver has left.
    EndSession,
    /// This member runs alone, or is redelivered.
    Alone(usize),
    /// The outside worker claims this member's message.
    OutsideClaim(usize),
    /// The outside worker commits, or rolls back.
    OutsideEnd(bool),
}

impl World {
    fn has(&self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        let mut state = State::default();
        state.waiting[..self.keys.len()].fill(true);
        vec![state]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        steps::possible(self, state, actions);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        steps::act(self, &mut next, action)?;
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        properties::all()
    }
}
