//! A claim behind another delivery's COMMIT keeps the promises, and breaks one without any part of its protocol.

use idem_model::chain::{ATOMIC, INDEPENDENT, Mutation, OK_IS_COMMITTED, World};

use crate::{breaks, holds};

#[test]
fn pipelining_a_commit_with_the_next_claim_keeps_both_messages_atomic() {
    holds("a chained claim", World { mutation: None });
}

#[test]
fn removing_any_rule_for_pipelined_claims_breaks_an_invariant() {
    for (mutation, promise) in [
        (Mutation::AnyErrorFailsFirst, INDEPENDENT),
        (Mutation::UnclaimedIsDuplicate, OK_IS_COMMITTED),
        (Mutation::AdoptsAnyClaim, ATOMIC),
        (Mutation::NoRollbackBeforeUse, ATOMIC),
        (Mutation::KeepsOrphan, ATOMIC),
    ] {
        let world = World {
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
