//! The inbox keeps its promises in every interleaving, and breaks one without any of its parts.

use idem_model::inbox::{KEPT, Mutation, ORDER, WOKEN, World};
use stateright::{Checker as _, HasDiscoveries, Model as _};

#[test]
fn p19_messages_waiting_in_the_inbox_take_effect_once_and_in_order() {
    for (messages, faults) in [(2, 3), (3, 2)] {
        let world = World {
            messages,
            faults,
            mutation: None,
        };
        world.checker().spawn_bfs().join().assert_properties();
    }
}

#[test]
fn p19_removing_any_rule_of_the_inbox_breaks_an_invariant() {
    for (mutation, promise) in [
        (Mutation::AcknowledgeFirst, KEPT),
        (Mutation::OwnRowsOnly, ORDER),
        (Mutation::TakeFollowers, ORDER),
        (Mutation::NoSecondLook, WOKEN),
        (Mutation::PruneRegardless, ORDER),
    ] {
        let world = World {
            messages: 2,
            faults: 2,
            mutation: Some(mutation),
        };
        let checker = world.checker().finish_when(HasDiscoveries::AnyOf([promise].into()));
        assert!(checker.spawn_bfs().join().discovery(promise).is_some(), "{mutation:?}");
    }
}
