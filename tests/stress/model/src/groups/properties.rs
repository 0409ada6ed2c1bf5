//! What must always hold, and what must be reachable.

use stateright::{Model, Property};

use super::state::{Driver, Row};
use super::{Action, State, World};

/// No key has two effects, or two events.
pub const ONCE: &str = "no effect twice";
/// An acknowledged message has exactly its effect and its event.
pub const ACKNOWLEDGED: &str = "what is acknowledged is done";
/// A committed claim has its effect and its event.
pub const CLAIMED: &str = "a claim has its effect";
/// From every state all messages can get acknowledged, even if no body in the group ever moves again.
pub const FINISHES: &str = "everything can finish";

/// More steps than it takes to end the group and to deliver each message alone.
const ENOUGH: usize = 16;

pub(super) fn all() -> Vec<Property<World>> {
    let always = Property::<World>::always;
    let sometimes = Property::<World>::sometimes;
    vec![
        always(ONCE, |_, s| {
            s.committed.iter().all(|row| row.effects <= 1 && row.events <= 1)
        }),
        always(ACKNOWLEDGED, |world, s| {
            let mut messages = world.keys.iter().zip(s.acknowledged);
            messages.all(|(&key, is_acknowledged)| !is_acknowledged || is_done(s.committed[key]))
        }),
        always(CLAIMED, |_, s| {
            s.committed.iter().all(|row| !row.is_claimed || is_done(*row))
        }),
        always(FINISHES, |world, s| {
            std::iter::successors(Some(*s), |s| advance(world, s))
                .take(ENOUGH)
                .any(|s| !s.acknowledged[..world.keys.len()].contains(&false))
        }),
        sometimes("the group commits for everybody", |world, s| {
            let is_whole = !s.waiting[..world.keys.len()].contains(&false) && !s.acknowledged.contains(&true);
            is_whole && s.driver == Driver::Committing && s.transaction.is_none()
        }),
        sometimes("the claim meets a key in flight", |_, s| {
            s.driver == Driver::Claim && s.outside.is_some()
        }),
        sometimes("a body has outlived the driver", |_, s| {
            s.driver == Driver::Gone && s.body.is_some()
        }),
        sometimes("a COMMIT has outlived the driver", |_, s| {
            s.driver == Driver::Gone && s.transaction.is_some_and(|open| open.is_sealed)
        }),
    ]
}

fn is_done(row: Row) -> bool {
    row.is_claimed && row.effects == 1 && row.events == 1
}

/// Takes the first step that needs neither a body nor a crash. Deliveries are retried without a bound, so some paths
/// never end, and the checker's `eventually` is not reliable on such cycles.
fn advance(world: &World, state: &State) -> Option<State> {
    let mut actions = Vec::new();
    world.actions(state, &mut actions);
    let action = actions.into_iter().find(|action| match action {
        Action::Body(..) | Action::Drop(_) | Action::Lose | Action::OutsideClaim(_) => false,
        Action::Alone(member) => !state.acknowledged[*member],
        _ => true,
    })?;
    world.next_state(state, action)
}
