//! Which deliveries share an effect's row and key. Each of two deliveries runs once, and may die at any step.
//!
//! The provider acts once for each key. Leases and lost answers are left to the [ledger's model](super::World).

use stateright::{Model, Property};

use super::{CHARGED_ONCE, RECEIPT};

/// A charge is not made for a message that its claim then turns away.
pub const NOT_STALE: &str = "a stale version never calls";

/// How the second delivery differs from the first.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Second {
    /// It has another id, and the same business key.
    SameAction,
    /// Its program has renamed the effect, or added a business key.
    Renamed,
    /// It is the next version of the same aggregate.
    NextVersion,
    /// The effect has `no_ledger`, and this is a letter's replay, which may come after the provider's window.
    ReplayWithoutLedger,
}

/// A part that is removed from the protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mutation {
    /// The row and the key come from the message's id, although there is a business key.
    KeyFromMessage,
    /// The message's other rows are not looked at.
    IgnoresOtherRows,
    /// They are looked at before "started" is committed.
    LooksBeforeStarted,
    /// An effect is allowed with `version`, and the versions share the aggregate's row.
    VersionsShareRow,
    /// An effect is allowed with `version`, and each version has its own row.
    RowForEachVersion,
    /// A letter is replayed to an effect with `no_ledger`.
    ReplaysWithoutLedger,
}

/// The two deliveries, and what is changed in the protocol.
#[derive(Debug, Clone, Copy)]
pub struct World {
    /// How the second differs.
    pub second: Second,
    /// The part that is removed.
    pub mutation: Option<Mutation>,
}

/// Everything in the world at one moment.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub struct State {
    /// How many of its steps each delivery has taken, or `None` once it has ended.
    progress: [Option<usize>; 2],
    is_started: [bool; 2],
    is_remembered: [bool; 2],
    has_charged: [bool; 2],
    has_committed: [bool; 2],
    has_called_in_vain: bool,
}

/// What may happen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// A delivery commits "started", unless a claim turns it away.
    Start(usize),
    /// It reads the message's other rows, and stops if one may have acted.
    Look(usize),
    /// It calls the provider.
    Call(usize),
    /// It commits its claim and its receipt.
    Commit(usize),
    /// The provider's window ends.
    Forget,
}

impl World {
    fn lacks(self, mutation: Mutation) -> bool {
        self.mutation == Some(mutation)
    }

    /// The delivery's row, which is also its key.
    fn row(self, who: usize) -> usize {
        let has_own = self.lacks(Mutation::KeyFromMessage) || self.lacks(Mutation::RowForEachVersion);
        if has_own || self.second == Second::Renamed {
            who
        } else {
            0
        }
    }

    fn steps(self, who: usize) -> Vec<Action> {
        let [start, look, call, commit] =
            [Action::Start, Action::Look, Action::Call, Action::Commit].map(|step| step(who));
        match (self.second, self.mutation) {
            // Both are refused before anything is recorded.
            (Second::NextVersion, None) => vec![],
            (Second::ReplayWithoutLedger, None) if who == 1 => vec![],
            (Second::Renamed, None) => vec![start, look, call, commit],
            (_, Some(Mutation::LooksBeforeStarted)) => vec![look, start, call, commit],
            _ => vec![start, call, commit],
        }
    }

    fn is_turned_away(self, state: &State, who: usize) -> bool {
        state.has_committed[1] || state.has_committed[0] && (who == 0 || self.second != Second::NextVersion)
    }
}

impl Model for World {
    type State = State;
    type Action = Action;

    fn init_states(&self) -> Vec<State> {
        vec![State {
            progress: [Some(0); 2],
            ..State::default()
        }]
    }

    fn actions(&self, state: &State, actions: &mut Vec<Action>) {
        for (who, progress) in state.progress.into_iter().enumerate() {
            actions.extend(progress.and_then(|taken| self.steps(who).get(taken).copied()));
        }
        if self.second == Second::ReplayWithoutLedger {
            actions.push(Action::Forget);
        }
    }

    fn next_state(&self, state: &State, action: Action) -> Option<State> {
        let mut next = *state;
        let (who, goes_on) = match action {
            Action::Start(who) if self.is_turned_away(state, who) => (who, false),
            Action::Start(who) => {
                next.is_started[self.row(who)] = true;
                (who, true)
            }
            Action::Look(who) => (who, !state.is_started[1 - self.row(who)]),
            Action::Call(who) => {
                next.has_charged[who] = !std::mem::replace(&mut next.is_remembered[self.row(who)], true);
                (who, true)
            }
            Action::Commit(who) => {
                next.has_committed[who] = !self.is_turned_away(state, who);
                next.has_called_in_vain |= state.has_charged[who] && !next.has_committed[who];
                (who, false)
            }
            Action::Forget => {
                return Some(State {
                    is_remembered: [false; 2],
                    ..next
                });
            }
        };
        next.progress[who] = if goes_on {
            state.progress[who].map(|taken| taken + 1)
        } else {
            None
        };
        Some(next)
    }

    fn properties(&self) -> Vec<Property<Self>> {
        let always = Property::<Self>::always;
        if self.second == Second::NextVersion {
            return vec![
                always(RECEIPT, |_, s| {
                    (0..2).all(|who| s.has_charged[who] || !s.has_committed[who])
                }),
                always(NOT_STALE, |_, s| !s.has_called_in_vain),
            ];
        }
        vec![
            always(CHARGED_ONCE, |_, s| s.has_charged != [true; 2]),
            Property::sometimes("a receipt", |_, s: &State| s.has_committed.contains(&true)),
        ]
    }
}
