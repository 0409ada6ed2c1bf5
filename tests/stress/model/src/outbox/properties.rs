//! What must always hold, and what must be reachable.

use stateright::Property;

use super::state::{Event, Row};
use super::{State, World, Writers};

/// An event is deleted only after the broker has stored it, or by the operator.
pub const NEVER_LOST: &str = "never lost";
/// An event that is in turn is in the owner's memory, or one of its next reads finds it, without the help of a sweep.
pub const NEVER_STRANDED: &str = "never stranded";
/// The first arrivals of a key's events are in the order of their commits, apart from those that the key went on without.
pub const IN_ORDER: &str = "first arrivals are in order";

pub(super) fn all(world: World) -> Vec<Property<World>> {
    let always = Property::<World>::always;
    let sometimes = Property::<World>::sometimes;
    let mut all = vec![
        always(NEVER_LOST, |_, s| {
            !any(s, |event| event.row == Row::Deleted && !event.has_arrived)
        }),
        always(NEVER_STRANDED, |_, s| {
            !(0..s.events.len()).any(|index| is_stranded(s, index))
        }),
        always(IN_ORDER, |_, s| !s.is_inverted),
        sometimes("all is sent in spite of every refusal", |_, s| {
            s.budget.refusals == 0 && !any(s, |event| event.row != Row::Deleted || event.block.is_some())
        }),
        sometimes("a block is left of an event that is gone", |_, s| {
            any(s, |event| event.row == Row::Deleted && event.block.is_some())
        }),
        sometimes("dead and sent", |_, s| {
            any(s, |event| is_dead(event) && event.has_arrived)
        }),
    ];
    if world.writers != Writers::OneAtATime {
        all.push(sometimes(
            "a lower position commits after a higher one is sent",
            |_, s| {
                let is_overtaken = |late: &Event| any(s, |event| event.has_arrived && event.position > late.position);
                any(s, |event| {
                    event.row == Row::Uncommitted && event.position > 0 && is_overtaken(event)
                })
            },
        ));
    }
    if world.budget.takeovers > 0 {
        all.push(sometimes("a stale relay deletes the owner's dead letter", |_, s| {
            any(s, |event| is_dead(event) && event.row == Row::Deleted)
        }));
    }
    all
}

fn any(state: &State, condition: impl Fn(&Event) -> bool) -> bool {
    state.events.iter().any(condition)
}

fn is_dead(event: &Event) -> bool {
    event.block.is_some_and(|block| block.is_dead)
}

fn is_stranded(state: &State, index: usize) -> bool {
    let event = &state.events[index];
    state.relays[0].as_ref().is_some_and(|owner| {
        // These move the key's cursor back when they are recorded.
        let mut pending = owner.blocked.iter().chain(owner.ended.iter().map(|(queued, _)| queued));
        let goes_back =
            owner.is_stopped(event.key) || pending.any(|queued| queued.key == event.key && queued.block.is_some());
        let cursor = owner.lagging[event.key].unwrap_or(owner.front);
        state.is_in_turn(event) && !owner.knows(index) && !goes_back && event.position <= cursor
    })
}
