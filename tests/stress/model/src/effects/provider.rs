//! The provider, which behaves as Stripe v1 does if it knows keys.

use super::{Action, DELAY, Find, LAG, State, USABLE, World};

/// What the provider does with a request, unless it has stored an answer under the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// It charges.
    Charge,
    /// It refuses without looking at the key, and stores nothing.
    Reject,
    /// It stores a refusal.
    Decline,
    /// It stores a 500.
    Fail,
    /// It charges, and stores a 500.
    ChargeAndFail,
}

impl Outcome {
    pub(super) const ALL: [Self; 5] = [
        Self::Charge,
        Self::Reject,
        Self::Decline,
        Self::Fail,
        Self::ChargeAndFail,
    ];
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub(super) struct Key {
    pub(super) stored: Option<Outcome>,
    pub(super) kept_for: u8,
    /// If there is a charge, how long until `find` sees it.
    pub(super) hidden_for: Option<u8>,
    pub(super) is_cancelled: bool,
    /// Whether the request that charged came from a delivery with the change.
    pub(super) is_changed: bool,
}

pub(super) fn possible(state: &State, actions: &mut Vec<Action>) {
    for (which, request) in state.network.iter().enumerate() {
        if request.is_some() {
            actions.extend(Outcome::ALL.map(|outcome| Action::Arrive(which, outcome)));
        }
    }
    for (which, key) in state.keys.iter().enumerate() {
        if key.stored.is_some() && key.kept_for == 0 {
            actions.push(Action::Forget(which));
        }
    }
}

impl State {
    pub(super) fn arrive(&mut self, world: World, key: u8, is_changed: bool, outcome: Outcome) -> Outcome {
        let key = &mut self.keys[usize::from(key)];
        if outcome == Outcome::Reject {
            return outcome;
        }
        if key.is_cancelled {
            return Outcome::Decline;
        }
        if let Some(stored) = key.stored {
            return stored;
        }
        if world.is_keyed {
            (key.stored, key.kept_for) = (Some(outcome), USABLE + DELAY);
        }
        if matches!(outcome, Outcome::Charge | Outcome::ChargeAndFail) {
            key.hidden_for
                .get_or_insert(if world.find == Find::Absent { 0 } else { LAG });
            key.is_changed = is_changed;
            self.charges += 1;
        }
        outcome
    }
}
