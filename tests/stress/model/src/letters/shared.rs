//! Two messages that ask for one action, and so share the claim of its business key.
//!
//! Transactions are single steps here. A worker may die or freeze between meeting a tombstone, or failing, and giving up.

use stateright::{Model, Property};

use super::{GUARDED, NEVER_DOUBLED, NEVER_LOST};

/// The protocol's rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// A message takes another one's tombstone for its own.
    SecondNotKept,
    /// Dropping any letter discards the action's claim.
    FirstDropDiscards,
    /// A letter is replayed although the action's claim is gone.
    ReplayWithoutClaim,
}

/// The whole state at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    action: Option<Claim>,
    messages: [Message; 2],
    effects: u8,
    /// Whether the broker has stopped delivering, so claims may be pruned.
    is_old: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Claim {
    Done,
    /// By this many letters.
    GivenUp(u8),
    Discarded,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
struct Message {
    /// The claim of its own key, which is given up exactly while it has a letter.
    claim: Option<Claim>,
    is_giving_up: bool,
    acknowledged: bool,
}

/// What may happen next. The numbers are those of messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A copy arrives, and its body succeeds if it runs.
    Deliver(usize),
    /// A body fails for the last time.
    Fail(usize),
    /// A worker writes the letter, unless the claims have decided otherwise.
    GiveUp(usize),
    /// A worker dies before that.
    Crash(usize),
    /// A letter is replayed.
    Replay(usize),
    /// A letter is dropped.
    Drop(usize),
    /// The windows end, and the pruner removes the action's claim if it may.
    Prune,
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (number, message) in state.messages.iter().enumerate() {
            if !state.is_old {
                actions.push(Action::Deliver(number));
                if state.action.is_none() {
                    actions.push(Action::Fail(number));
                }
            }
            if message.is_giving_up {
                actions.push(Action::Crash(number));
                // Later, the worker is too late.
                if !state.is_old {
                    actions.push(Action::GiveUp(number));
                }
            }
            if message.has_letter() {
                actions.extend([Action::Replay(number), Action::Drop(number)]);
            }
        }
        actions.push(Action::Prune);
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let letters = state.tombstones();
        match action {
            Action::Deliver(number) => match (state.messages[number].claim, state.action) {
                (Some(_), _) => next.messages[number].acknowledged = true,
                (None, None | Some(Claim::Done)) => next.complete(number),
                (None, _) if self.has(Mutation::SecondNotKept) => next.messages[number].acknowledged = true,
                (None, _) => next.messages[number].is_giving_up = true,
            },
            Action::Fail(number) => next.messages[number].is_giving_up = true,
            Action::GiveUp(number) => {
                let message = &mut next.messages[number];
                message.is_giving_up = false;
                if message.claim.is_none() && state.action != Some(Claim::Done) {
                    (message.claim, next.action) = (Some(Claim::GivenUp(1)), Some(Claim::GivenUp(letters + 1)));
                }
            }
            Action::Crash(number) => next.messages[number].is_giving_up = false,
            Action::Replay(number) => match state.action {
                None if !self.has(Mutation::ReplayWithoutClaim) => {}
                Some(Claim::Discarded) => {}
                _ => next.complete(number),
            },
            Action::Drop(number) => {
                next.messages[number].claim = Some(Claim::Discarded);
                next.action = match letters {
                    0 => state.action,
                    2.. if !self.has(Mutation::FirstDropDiscards) => Some(Claim::GivenUp(letters - 1)),
                    _ => Some(Claim::Discarded),
                };
            }
            Action::Prune => {
                next.is_old = true;
                next.action = if letters > 0 { state.action } else { None };
            }
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        let sometimes = Property::<Self>::sometimes;
        vec![
            always(NEVER_DOUBLED, |_, s| s.effects <= 1),
            always(NEVER_LOST, |_, s| {
                s.messages
                    .iter()
                    .all(|message| !message.acknowledged || message.claim.is_some())
            }),
            always(GUARDED, |_, s| {
                let letters = s.messages.iter().filter(|message| message.has_letter()).count();
                s.effects > 0 || letters == usize::from(s.tombstones())
            }),
            sometimes(
                "the second message does the action after the first was dropped",
                |_, s| s.messages[0].claim == Some(Claim::Discarded) && s.effects == 1,
            ),
        ]
    }
}

impl Message {
    fn has_letter(self) -> bool {
        matches!(self.claim, Some(Claim::GivenUp(_)))
    }
}

impl State {
    fn tombstones(&self) -> u8 {
        match self.action {
            Some(Claim::GivenUp(letters)) => letters,
            _ => 0,
        }
    }

    /// Runs the body unless the action is done.
    fn complete(&mut self, number: usize) {
        self.effects += u8::from(self.action != Some(Claim::Done));
        (self.action, self.messages[number].claim) = (Some(Claim::Done), Some(Claim::Done));
    }
}
