//! The messages of one key keep their order when they share transactions, and lose it without any part of the protocol.

use idem_model::followers::{IN_ORDER, Mutation, SETTLED_IN_ORDER, World};

use crate::{breaks, holds};

#[test]
fn followers_keep_their_order() {
    holds("four messages of one key", World { mutation: None });
}

#[test]
fn every_rule_for_followers_is_needed() {
    for (mutation, promise) in [
        (Mutation::GathersAnyone, IN_ORDER),
        (Mutation::RunsAloneAnyway, IN_ORDER),
        (Mutation::ExcludesOnlyOne, IN_ORDER),
        (Mutation::UnknownSucceeds, IN_ORDER),
        (Mutation::SettlesAtOnce, SETTLED_IN_ORDER),
    ] {
        let world = World {
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
