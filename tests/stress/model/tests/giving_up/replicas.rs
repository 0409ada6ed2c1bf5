//! A deploy loses no message in any interleaving, and loses one without any part of the protocol.

use idem_model::replicas::{Mutation, REACHED, World};

use crate::{breaks, holds};

#[test]
fn p20_a_new_handler_gets_every_message() {
    let world = World {
        replicas: 2,
        mutation: None,
    };
    holds("two old replicas", world);
}

#[test]
fn p20_every_part_of_a_deploy_is_needed() {
    for mutation in [
        Mutation::NoLease,
        Mutation::LeaseFromAnswer,
        Mutation::ReplicaReadsFirst,
        Mutation::NewcomerReadsFirst,
        Mutation::NoWait,
        Mutation::EarlyLook,
    ] {
        let world = World {
            replicas: 1,
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, REACHED);
    }
}
