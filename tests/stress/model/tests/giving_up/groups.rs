//! Deliveries that share a transaction keep their promises, and need every safeguard for that.

use idem_model::groups::{ACKNOWLEDGED, CLAIMED, FINISHES, Mutation, ONCE, World};

use crate::{breaks, holds};

const TWO: World = World {
    keys: &[0, 1],
    escapes: false,
    counts: false,
    mutation: None,
};
const EQUAL: World = World { keys: &[0, 0], ..TWO };
const COUNTED: World = World { counts: true, ..TWO };

#[test]
fn shared_transactions_hold_their_invariants_in_every_interleaving() {
    for keys in [&[0, 1][..], &[0, 0], &[0, 1, 2], &[0, 0, 1], &[0, 1, 0], &[0, 1, 1]] {
        holds(&format!("keys {keys:?}"), World { keys, ..TWO });
    }
    for keys in [&[0, 1, 2], &[0, 1, 0]] {
        holds(&format!("keys {keys:?}, counted"), World { keys, ..COUNTED });
    }
}

#[test]
fn removing_any_rule_of_shared_transactions_breaks_an_invariant() {
    for (mutation, mut world, promise) in [
        (Mutation::NoFence, TWO, CLAIMED),
        (Mutation::NoCheckBetweenTurns, TWO, ONCE),
        (Mutation::NoMark, TWO, CLAIMED),
        (Mutation::NoNewMark, TWO, CLAIMED),
        (Mutation::LongTurnCounts, TWO, CLAIMED),
        (Mutation::EarlyDuplicate, EQUAL, ACKNOWLEDGED),
        (Mutation::EarlySuccess, TWO, ACKNOWLEDGED),
        (Mutation::RollBackUnderFrozen, TWO, ONCE),
        (Mutation::NoIdleTimeout, TWO, FINISHES),
        (Mutation::NoCount, COUNTED, CLAIMED),
        (Mutation::NoCountOfFailures, COUNTED, CLAIMED),
        (Mutation::NoWriteGuard, COUNTED, ONCE),
    ] {
        world.mutation = Some(mutation);
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}

#[test]
fn a_handler_that_writes_after_ending_the_shared_transaction_can_apply_twice() {
    breaks("a body escapes", World { escapes: true, ..TWO }, ONCE);
}
