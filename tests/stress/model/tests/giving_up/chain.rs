//! A claim behind another delivery's COMMIT keeps the promises, and breaks one without any part of its protocol.

use idem_model::chain::{ATOMIC, INDEPENDENT, Mutation, OK_IS_COMMITTED, World};

use crate::{breaks, holds};

#[test]
fn both_messages_stay_atomic_when_a_claim_is_sent_behind_a_commit() {
    holds("a chained claim", World { mutation: None });
}

#[test]
fn removing_any_rule_for_chained_claims_breaks_a_promise() {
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
