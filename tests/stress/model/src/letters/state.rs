use super::REDELIVERY;

/// The whole state at one moment. Ages stop growing once they no longer matter, so time needs no end.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    pub(super) message_age: u8,
    pub(super) acknowledged: bool,
    /// The committed claim and its age.
    pub(super) claim: Option<(Claim, u8)>,
    /// The age of the uncommitted claim, if there is one.
    pub(super) held_for: u8,
    pub(super) failures: u8,
    pub(super) letter: Option<Letter>,
    /// Each worker's next step, and the age of its attempt.
    pub(super) workers: [Option<(Step, u8)>; 2],
    pub(super) replayers: [Option<Replayer>; 2],
    pub(super) effects: u8,
    /// The payload that the operator wants.
    pub(super) latest: Payload,
    /// The payload of the last effect.
    pub(super) applied: Option<Payload>,
    pub(super) dropped: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Claim {
    Done,
    GivenUp,
    Discarded,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) enum Payload {
    #[default]
    Original,
    Corrected,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Letter {
    pub(super) marked: bool,
    /// Whether its progress says that the handler is done.
    pub(super) is_passed: bool,
    pub(super) payload: Payload,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Replayer {
    pub(super) step: ReplayStep,
    /// Whether the fence of its next step still matches: first the lease's token, then the letter's revision. Neither
    /// is ever reused, so their values do not matter.
    pub(super) is_current: bool,
    pub(super) payload: Payload,
}

/// A step of a worker.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Step {
    /// Commits the effect with the claim.
    Commit,
    /// Counts a failure, in a separate commit.
    Count,
    /// Checks the attempt's age without holding the key. Not part of the protocol.
    CheckAgeEarly,
    /// Writes the letter without a claim. Not part of the protocol.
    Put,
    /// Inserts the claim as given up, in a new transaction.
    Insert,
    /// Checks the attempt's age.
    CheckAge,
    /// Inserts the letter, deletes the count and commits.
    CommitLetter,
    /// Acknowledges the message.
    Acknowledge,
}

/// A step of a replayer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ReplayStep {
    /// Raises the revision and reads the payload, in a commit that the token fences.
    Read,
    /// Begins a transaction and locks the letter, if its revision matches.
    Lock,
    /// Replaces the claim that was given up with a fresh one.
    Claim,
    /// Commits all this with the effect and the letter's progress.
    Commit,
    /// Deletes the letter in a commit of its own, if its revision matches.
    Remove,
}

impl State {
    /// Whether an open transaction has inserted the claim.
    pub(super) fn key_is_held(&self) -> bool {
        let holds = |(step, _): &(Step, u8)| matches!(step, Step::Commit | Step::CheckAge | Step::CommitLetter);
        self.workers.iter().flatten().any(holds) || self.replays(ReplayStep::Commit)
    }

    /// Whether an open transaction has locked the letter.
    pub(super) fn letter_is_held(&self) -> bool {
        self.replays(ReplayStep::Claim) || self.replays(ReplayStep::Commit)
    }

    /// Whether there is a letter whose handler has yet to run.
    pub(super) fn has_open_letter(&self) -> bool {
        self.letter.is_some_and(|letter| !letter.is_passed)
    }

    pub(super) fn replays(&self, step: ReplayStep) -> bool {
        self.replayers.iter().flatten().any(|replayer| replayer.step == step)
    }

    pub(super) fn claim_is(&self, wanted: Claim) -> bool {
        self.claim.is_some_and(|(claim, _)| claim == wanted)
    }

    pub(super) fn apply(&mut self, payload: Payload) {
        self.claim = Some((Claim::Done, self.held_for));
        self.effects = (self.effects + 1).min(2);
        self.applied = Some(payload);
    }

    pub(super) fn tick(&mut self, retention: u8) {
        let grow = |age: &mut u8, limit: u8| *age = limit.min(*age + 1);
        grow(&mut self.message_age, REDELIVERY + 1);
        grow(&mut self.held_for, retention);
        if let Some((_, age)) = &mut self.claim {
            grow(age, retention);
        }
        for (_, age) in self.workers.iter_mut().flatten() {
            grow(age, REDELIVERY);
        }
    }
}
