use idem_model::outbox::{Budget, IN_ORDER, Mutation, NEVER_LOST, NEVER_STRANDED, World, Writers};

use crate::{breaks, holds};

const LATE: World = World {
    keys: &[0, 0, 1],
    writers: Writers::SerialPerKey,
    attempts: 1,
    goes_on: false,
    budget: Budget {
        refusals: 1,
        lost_answers: 0,
        takeovers: 0,
        commands: 1,
    },
    mutation: None,
};

const UNLOCKED: World = World {
    keys: &[0, 0, 0],
    writers: Writers::Unlocked,
    goes_on: true,
    ..LATE
};

const FROZEN: World = World {
    keys: &[0, 0, 0],
    writers: Writers::OneAtATime,
    budget: Budget {
        takeovers: 1,
        ..LATE.budget
    },
    ..LATE
};

const GOES_ON: World = World {
    goes_on: true,
    budget: Budget {
        commands: 0,
        ..FROZEN.budget
    },
    ..FROZEN
};

const REFUSALS: World = World {
    keys: &[0, 0],
    attempts: 2,
    budget: Budget {
        refusals: 2,
        lost_answers: 1,
        ..FROZEN.budget
    },
    ..FROZEN
};

#[test]
fn the_outbox_holds_its_invariants_with_late_commits_and_frozen_relays() {
    holds("late commits, two keys", LATE);
    holds("late commits, one key without a lock that goes on", UNLOCKED);
    holds("a frozen relay", FROZEN);
    holds("a frozen relay, the key goes on", GOES_ON);
    holds(
        "a frozen relay, two events, two attempts, a lost answer of the database",
        REFUSALS,
    );
}

#[test]
fn removing_any_rule_of_the_outbox_breaks_an_invariant() {
    for (world, mutation, promise) in [
        (LATE, Mutation::PositionBeforeLock, IN_ORDER),
        (LATE, Mutation::CachedPositions, IN_ORDER),
        (LATE, Mutation::NoHorizon, NEVER_STRANDED),
        (LATE, Mutation::FloorAndSweep, IN_ORDER),
        (LATE, Mutation::PipelinedConfirms, IN_ORDER),
        (LATE, Mutation::DeleteUnconfirmed, NEVER_LOST),
        (LATE, Mutation::NoLag, NEVER_STRANDED),
        (LATE, Mutation::DiscardRemovesBlock, NEVER_STRANDED),
        (UNLOCKED, Mutation::LagFromPosition, NEVER_STRANDED),
        (FROZEN, Mutation::UnfencedBlocks, NEVER_STRANDED),
        (FROZEN, Mutation::UnfencedRead, IN_ORDER),
    ] {
        let world = World {
            mutation: Some(mutation),
            ..world
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}
