use idem_model::letters::several::{self, NEVER_HALF_DONE};
use idem_model::letters::{
    DROPPED, GUARDED, LATEST, Mutation, NEVER_DOUBLED, NEVER_LOST, PROCESSED, REDELIVERY, World, shared,
};

use crate::{breaks, holds};

const FAILURES: World = World {
    retention: REDELIVERY + 1,
    suspects: false,
    mutation: None,
};

#[test]
fn dead_letters_hold_their_invariants_in_every_interleaving() {
    holds("given up after failures, retention just over the window", FAILURES);
}

#[test]
fn removing_any_rule_of_dead_letters_breaks_an_invariant() {
    for (mutation, promise) in [
        (Mutation::LetterWithoutClaim, NEVER_DOUBLED),
        (Mutation::ConditionalPut, NEVER_DOUBLED),
        (Mutation::NoAgeCheck, NEVER_DOUBLED),
        (Mutation::AgeCheckFirst, NEVER_DOUBLED),
        (Mutation::PruneGivenUp, GUARDED),
        (Mutation::DropDeletesClaim, DROPPED),
        (Mutation::NoRevisionFence, LATEST),
        (Mutation::AcknowledgeTooLate, NEVER_LOST),
    ] {
        let world = World {
            mutation: Some(mutation),
            ..FAILURES
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}

#[test]
fn dead_lettering_without_running_the_handler_is_safe_only_with_a_stricter_age_limit() {
    let mut world = World {
        suspects: true,
        mutation: Some(Mutation::SameAgeLimit),
        ..FAILURES
    };
    for promise in [PROCESSED, NEVER_DOUBLED] {
        breaks("`SameAgeLimit`", world, promise);
    }
    world.mutation = None;
    holds("also given up without a body, retention just over the window", world);
    world.retention = 2 * REDELIVERY;
    holds("also given up without a body, retention of two windows", world);
}

#[test]
fn a_multi_handler_replay_is_safe_only_if_it_checks_the_dead_letters_progress_and_age() {
    use several::Mutation::{FirstHandlerRemoves, NoLetterAge, NoProgress};
    let world = |swallows, mutation| several::World { swallows, mutation };
    holds("two handlers", world(false, None));
    holds("two handlers, `GivenUp` swallowed", world(true, None));
    for (mutation, promise) in [
        (FirstHandlerRemoves, NEVER_HALF_DONE),
        (NoProgress, NEVER_DOUBLED),
        (NoLetterAge, NEVER_DOUBLED),
    ] {
        breaks(&format!("`{mutation:?}`"), world(false, Some(mutation)), promise);
    }
}

/// This needs a tombstone for each of them.
#[test]
fn two_dead_letters_with_one_business_key_are_neither_lost_nor_applied_twice() {
    use shared::Mutation::{FirstDropDiscards, ReplayWithoutClaim, SecondNotKept};
    holds("two messages for one action", shared::World { mutation: None });
    for (mutation, promise) in [
        (SecondNotKept, NEVER_LOST),
        (FirstDropDiscards, GUARDED),
        (ReplayWithoutClaim, NEVER_DOUBLED),
    ] {
        let world = shared::World {
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
