//! A key's rows run in the order of becoming due in every interleaving, and break a promise without any part of the protocol.

use idem_model::lanes::{Mutation, ONE_AT_A_TIME, ORDER, Story, WOKEN, World};

use crate::{breaks, holds};

#[test]
fn p19_a_key_keeps_its_order_beside_the_outbox_a_late_commit_and_a_reschedule() {
    for story in [Story::Relayed, Story::LateCommit, Story::Rescheduled] {
        let world = World {
            story,
            faults: 3,
            mutation: None,
        };
        holds(&format!("{world:?}"), world);
    }
}

#[test]
fn p19_removing_any_rule_of_a_lane_breaks_a_promise() {
    for (mutation, story, promise) in [
        (Mutation::OneList, Story::Relayed, ORDER),
        (Mutation::IgnoresOutbox, Story::Relayed, ORDER),
        (Mutation::TrustsSearch, Story::Relayed, ORDER),
        (Mutation::IgnoresCopies, Story::Relayed, ORDER),
        (Mutation::NoSecondLook, Story::Relayed, WOKEN),
        (Mutation::IgnoresRivals, Story::LateCommit, ONE_AT_A_TIME),
        (Mutation::IgnoresNewTime, Story::Rescheduled, ORDER),
    ] {
        let world = World {
            story,
            faults: 1,
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
