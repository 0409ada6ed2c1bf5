//! The messages of one key keep their order when they share transactions, and lose it without any part of the protocol.

use idem_model::followers::{IN_ORDER, Mutation, SETTLED_IN_ORDER, World};

use crate::{breaks, holds};

#[test]
fn messages_of_one_key_stay_in_order_when_they_share_a_transaction() {
    holds("four messages of one key", World { mutation: None });
}

#[test]
fn removing_any_rule_for_sharing_a_transaction_breaks_a_keys_order() {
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
