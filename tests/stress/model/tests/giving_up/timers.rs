//! Timers keep their places when they join their key, and lose them without any part of the protocol.

use idem_model::timers::{KEEPS_PLACE, Mutation, PAYMENT_FIRST, TIMERS_IN_ORDER, World};

use crate::{breaks, holds};

#[test]
fn timers_keep_their_places_beside_a_backlog_the_outbox_and_a_lock() {
    for has_payment in [false, true] {
        for is_reversed in [false, true] {
            let world = World {
                has_payment,
                is_reversed,
                mutation: None,
            };
            holds(&format!("{world:?}"), world);
        }
    }
}

#[test]
fn removing_any_rule_for_joining_a_lane_lets_a_timer_lose_its_place() {
    for (mutation, promise) in [
        (Mutation::NeedsRoom, KEEPS_PLACE),
        (Mutation::ReadsTimersLast, KEEPS_PLACE),
        (Mutation::IgnoresOutbox, PAYMENT_FIRST),
        (Mutation::ForgetsEventTime, PAYMENT_FIRST),
        (Mutation::SkipsLocked, TIMERS_IN_ORDER),
        (Mutation::HoldsNoKey, KEEPS_PLACE),
    ] {
        let world = World {
            has_payment: promise != KEEPS_PLACE,
            is_reversed: false,
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
