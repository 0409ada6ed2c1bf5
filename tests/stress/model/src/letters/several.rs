//! One message for a closure that calls two handlers, either of which may give it up.
//!
//! Transactions are single steps here, because the parent module checks their insides. Runs of the closure may die or
//! freeze between any two steps. Deliveries end before any claim is pruned, as the windows require; replays never do.

use stateright::{Model, Property};

use super::NEVER_DOUBLED;

/// Once the message is acknowledged, each handler has run or a letter is left, unless one was dropped.
pub const NEVER_HALF_DONE: &str = "never left half done";

/// The closure's behaviour, and the protocol's rules.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// Whether a delivery goes on to the second handler after the first was given up.
    pub swallows: bool,
    /// The part that is removed from the protocol.
    pub mutation: Option<Mutation>,
}

/// The part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The letter's own handler removes it, and later errors are lost.
    FirstHandlerRemoves,
    /// A letter does not remember which handlers are done.
    NoProgress,
    /// A later handler runs whatever the letter's age.
    NoLetterAge,
}

/// The whole state at one moment. Arrays of two are indexed by handler.
#[derive(Debug, Clone, Default, PartialEq, Eq, Hash)]
pub struct State {
    claims: [Option<Claim>; 2],
    letters: [Option<Letter>; 2],
    effects: [u8; 2],
    runs: [Option<Run>; 3],
    acknowledged: bool,
    dropped: bool,
    /// Whether the retention window is over.
    is_old: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
enum Claim {
    Done,
    GivenUp,
    Discarded,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Letter {
    done: [bool; 2],
}

/// A run of the closure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
struct Run {
    /// The next handler, or 2 when the closure has returned.
    next: usize,
    /// In a replay, the letter.
    letter: Option<usize>,
    /// In a delivery, the handlers that it has seen to be done.
    seen: [bool; 2],
}

/// What may happen next. The first number is that of a run, or else of a handler.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A copy arrives from the broker.
    Deliver(usize),
    /// A replayer starts on this handler's letter, which raises its revision.
    Replay(usize, usize),
    /// A run calls its next handler, whose body succeeds if it runs; or the run ends.
    Go(usize),
    /// A delivery's body fails for the last time.
    GiveUp(usize),
    /// A run dies, or its body fails.
    Stop(usize),
    /// The operator drops a letter, or it expires.
    Drop(usize),
    /// The retention window ends.
    Age,
    /// The pruner removes a claim.
    Prune(usize),
}

impl World {
    fn has(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    fn deliver(self, state: &mut State, mut run: Run, fails: bool) -> Option<Run> {
        let Some(claim) = state.claims.get_mut(run.next) else {
            state.acknowledged = true;
            return None;
        };
        if claim.is_none() && fails {
            *claim = Some(Claim::GivenUp);
            state.letters[run.next] = Some(Letter { done: run.seen });
        } else if claim.is_none() {
            *claim = Some(Claim::Done);
            state.effects[run.next] += 1;
        }
        run.seen[run.next] = *claim == Some(Claim::Done);
        run.next = if run.seen[run.next] || self.swallows {
            run.next + 1
        } else {
            2
        };
        Some(run)
    }

    fn replay(self, state: &mut State, mut run: Run, own: usize) -> Option<Run> {
        let handler = run.next;
        let letter = state.letters[own].as_mut()?;
        let Some(claim) = state.claims.get_mut(handler) else {
            state.letters[own] = None;
            return None;
        };
        if handler == own && !letter.done[own] {
            claim.take_if(|claim| *claim == Claim::GivenUp)?;
        }
        match *claim {
            Some(Claim::GivenUp | Claim::Discarded) => return None,
            Some(Claim::Done) => {}
            None if letter.done[handler] && !self.has(Mutation::NoProgress) => {}
            None if handler < own => return None,
            None if handler > own && state.is_old && !self.has(Mutation::NoLetterAge) => return None,
            None => state.effects[handler] += 1,
        }
        (*claim, letter.done[handler]) = (Some(Claim::Done), true);
        if handler == own && self.has(Mutation::FirstHandlerRemoves) {
            state.letters[own] = None;
        }
        run.next += 1;
        Some(run)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State::default()]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        let letters = || (0..2).filter(|handler| state.letters[*handler].is_some());
        for (number, run) in state.runs.iter().enumerate() {
            if let Some(run) = run {
                actions.extend([Action::Go(number), Action::Stop(number)]);
                if run.letter.is_none() {
                    actions.push(Action::GiveUp(number));
                }
            } else {
                if !state.is_old {
                    actions.push(Action::Deliver(number));
                }
                actions.extend(letters().map(|letter| Action::Replay(number, letter)));
            }
        }
        actions.extend(letters().map(Action::Drop));
        if state.runs.iter().flatten().all(|run| run.letter.is_some()) {
            actions.push(Action::Age);
        }
        let is_due = |handler: &usize| state.is_old && state.claims[*handler] != Some(Claim::GivenUp);
        actions.extend((0..2).filter(is_due).map(Action::Prune));
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = state.clone();
        let start = |letter| Run {
            next: 0,
            letter,
            seen: [false; 2],
        };
        match action {
            Action::Deliver(number) => next.runs[number] = Some(start(None)),
            Action::Replay(number, letter) => {
                // The revision stops an earlier replay at its next step, which is the same as stopping it now.
                for run in &mut next.runs {
                    run.take_if(|run| run.letter == Some(letter));
                }
                next.runs[number] = Some(start(Some(letter)));
            }
            Action::Go(number) | Action::GiveUp(number) => {
                let run = state.runs[number]?;
                next.runs[number] = match run.letter {
                    Some(own) => self.replay(&mut next, run, own),
                    None => self.deliver(&mut next, run, action == Action::GiveUp(number)),
                };
            }
            Action::Stop(number) => next.runs[number] = None,
            Action::Drop(handler) => {
                (next.letters[handler], next.dropped) = (None, true);
                if next.claims[handler] == Some(Claim::GivenUp) {
                    next.claims[handler] = Some(Claim::Discarded);
                }
            }
            Action::Age => next.is_old = true,
            Action::Prune(handler) => next.claims[handler] = None,
        }
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        let sometimes = Property::<Self>::sometimes;
        vec![
            always(NEVER_DOUBLED, |_, s| s.effects.iter().all(|effects| *effects <= 1)),
            always(NEVER_HALF_DONE, |_, s| {
                !s.acknowledged || s.dropped || !s.effects.contains(&0) || s.letters != [None; 2]
            }),
            sometimes("a letter outlives its handler's claim", |_, s| {
                s.letters[0].is_some() && s.claims[0].is_none()
            }),
            sometimes("a replay passes a handler whose claim was pruned", |_, s| {
                s.claims == [None, Some(Claim::Done)] && s.letters[1].is_some() && s.effects == [1, 1]
            }),
        ]
    }
}
