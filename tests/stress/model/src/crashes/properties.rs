//! What must always hold, and what must be reachable.

use stateright::{Model, Property};

use super::state::{Broker, Message, Run};
use super::{Body, LIMIT, State, Step, World};

/// A message whose body would succeed is never given up.
pub const INNOCENT: &str = "no innocent in the letters";
/// A message never has both an effect and a letter.
pub const PROCESSED: &str = "a processed message is never given up";
/// Only real failures are counted, and unless a process dies, nothing else leads to a letter.
pub const OUTAGE: &str = "an outage burns no attempt";
/// Poison kills twice in company, then alone up to the limit. Each outage may restart all but the first of these.
pub const BOUNDED: &str = "poison costs a bounded number of crashes";
/// No more is given back than was counted.
pub const NOT_NEGATIVE: &str = "the count is never negative";

pub(super) fn all(world: &World) -> Vec<Property<World>> {
    let always = Property::<World>::always;
    let sometimes = Property::<World>::sometimes;
    let mut all = vec![
        always(INNOCENT, |world, s| !any_of(world, s, Body::Innocent, |m| m.given_up)),
        always(PROCESSED, |_, s| !any(s, |m| m.done && m.given_up)),
        always(OUTAGE, |_, s| {
            let nobody_died = s.deaths == 0 && s.kills == 0;
            !any(s, |m| {
                m.row.failures > m.errors || nobody_died && m.given_up && m.errors < LIMIT
            })
        }),
        always(BOUNDED, |_, s| {
            s.deaths <= 2 + LIMIT + s.outages.cast_signed() * (1 + LIMIT)
        }),
        always(NOT_NEGATIVE, |_, s| !any(s, |m| m.row.crashes < 0)),
        always("never lost", |_, s| {
            !any(s, |m| m.broker == Broker::Acknowledged && !m.is_claimed())
        }),
        always("never stuck", |world, s| {
            let mut actions = Vec::new();
            world.actions(s, &mut actions);
            is_settled(s) || !actions.is_empty()
        }),
        sometimes("everything is acknowledged", |_, s| is_settled(s)),
        sometimes("a redelivery meets a claim", |_, s| {
            any(s, |m| m.is_claimed() && m.is_at(Step::Announce))
        }),
    ];
    if world.outages > 0 && !world.prompt {
        all.push(sometimes("a process knows its token", |_, s| {
            any(s, |m| {
                matches!(m.row.run, Some(Run::Remembered(_))) && m.is_at(Step::Body)
            })
        }));
    }
    if world.messages.contains(&Body::Failing) {
        all.push(sometimes("failures end in a letter", |world, s| {
            any_of(world, s, Body::Failing, |m| m.given_up)
        }));
    }
    if world.messages.contains(&Body::Poison) {
        all.extend([
            sometimes("poison ends in a letter at full cost", |_, s| {
                is_settled(s) && s.deaths == 2 + LIMIT
            }),
            sometimes("a suspect gives back", |_, s| {
                s.deliveries().any(|d| d.is_suspect && d.step == Step::GiveBack)
            }),
            sometimes("a suspect succeeds", |_, s| any(s, |m| m.done && m.row.crashes > 0)),
        ]);
    }
    all
}

fn is_settled(state: &State) -> bool {
    !any(state, |message| message.broker != Broker::Acknowledged)
}

fn any(state: &State, test: impl Fn(&Message) -> bool) -> bool {
    state.messages.iter().any(test)
}

fn any_of(world: &World, state: &State, wanted: Body, test: impl Fn(&Message) -> bool) -> bool {
    let mut messages = world.messages.iter().zip(&state.messages);
    messages.any(|(body, message)| *body == wanted && test(message))
}
