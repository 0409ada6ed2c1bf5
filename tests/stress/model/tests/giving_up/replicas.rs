//! A deploy loses no message in any interleaving, and loses one without any part of the protocol.

use idem_model::replicas::{Mutation, REACHED, World};

use crate::{breaks, holds};

#[test]
fn p20_a_handler_added_in_a_rolling_deploy_gets_every_message() {
    let world = World {
        replicas: 2,
        has_slow_commits: false,
        mutation: None,
    };
    holds("two old replicas", world);
}

#[test]
fn p20_removing_any_rule_of_a_rolling_deploy_breaks_an_invariant() {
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
            has_slow_commits: false,
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, REACHED);
    }
}

/// A report may only skip its write if the process's own row outlasts the lease.
#[test]
fn p20_a_new_handler_gets_every_message_even_when_status_reports_commit_slowly() {
    let world = |mutation| World {
        replicas: 1,
        has_slow_commits: true,
        mutation,
    };
    holds("slow commits", world(None));
    for mutation in [Mutation::IgnoresOwnRow, Mutation::NoMargin, Mutation::OwnRowLast] {
        breaks(&format!("`{mutation:?}`"), world(Some(mutation)), REACHED);
    }
}
