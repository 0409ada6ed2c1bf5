use idem_model::crashes::Body::{Failing, Innocent, Poison};
use idem_model::crashes::{BOUNDED, INNOCENT, Mutation, NOT_NEGATIVE, OUTAGE, PROCESSED, World};

use crate::{breaks, holds};

const ONE: World = World {
    messages: &[Innocent],
    processes: 1,
    copies: 1,
    kills: 0,
    outages: 0,
    prompt: false,
    mutation: None,
};
const POISON: World = World {
    messages: &[Poison, Innocent],
    ..ONE
};
const OUTAGES: World = World {
    messages: &[Failing, Innocent],
    outages: 5,
    ..ONE
};
const PROMPT: World = World {
    processes: 2,
    outages: 5,
    prompt: true,
    ..ONE
};
const COPIES: World = World {
    processes: 2,
    copies: 2,
    ..ONE
};
const FAILING_COPIES: World = World {
    messages: &[Failing],
    ..COPIES
};

#[test]
fn the_crash_counting_model_holds_its_invariants_in_every_interleaving() {
    let messages = &[Poison, Innocent, Failing];
    holds("poison, innocent and failing", World { messages, ..ONE });
    holds("poison and innocent, two processes", World { processes: 2, ..POISON });
    holds("poison and innocent, one outage", World { outages: 1, ..POISON });
    holds("failing and innocent, five outages", OUTAGES);
    holds("innocent, three kills", World { kills: 3, ..ONE });
}

#[test]
fn removing_any_rule_of_crash_counting_breaks_an_invariant() {
    for (mutation, mut world, promise) in [
        (Mutation::CompanyCounts, POISON, INNOCENT),
        (Mutation::CountBeforeLock, POISON, INNOCENT),
        (Mutation::UnlockBeforeEnd, POISON, INNOCENT),
        (Mutation::CountDecides, ONE, PROCESSED),
        (Mutation::CountAfterBegin, POISON, BOUNDED),
        (Mutation::NoGiveBack, POISON, INNOCENT),
        (Mutation::UnguardedGiveBack, FAILING_COPIES, NOT_NEGATIVE),
        (Mutation::NoLateEnd, PROMPT, OUTAGE),
        (Mutation::NoMemory, OUTAGES, OUTAGE),
        (Mutation::OutageCounts, OUTAGES, OUTAGE),
    ] {
        world.mutation = Some(mutation);
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}

#[test]
fn concurrent_duplicates_in_one_process_can_exceed_the_crash_limit() {
    breaks("two copies in one process", World { copies: 2, ..POISON }, BOUNDED);
}

#[test]
fn another_process_can_mistake_an_unrecorded_outage_for_a_crash() {
    holds("innocent, five outages, two processes, prompt", PROMPT);
    breaks(
        "outages, two processes",
        World {
            prompt: false,
            ..PROMPT
        },
        OUTAGE,
    );
    holds(
        "poison and innocent, one outage, two processes",
        World {
            processes: 2,
            outages: 1,
            ..POISON
        },
    );
}

#[test]
fn another_process_can_mistake_a_running_delivery_for_a_crash() {
    holds("innocent, two copies, two processes", COPIES);
    holds("failing, two copies, two processes", FAILING_COPIES);
    breaks(
        "two copies, two processes, two kills",
        World { kills: 2, ..COPIES },
        INNOCENT,
    );
    breaks(
        "two poison copies, two processes",
        World {
            messages: &[Poison],
            ..COPIES
        },
        BOUNDED,
    );
}

#[test]
fn repeated_kills_or_outages_can_dead_letter_a_healthy_message() {
    breaks("four kills", World { kills: 4, ..ONE }, INNOCENT);
    breaks("two outages beside poison", World { outages: 2, ..POISON }, INNOCENT);
}
