use idem_model::effects::identity::{self, NOT_STALE, Second};
use idem_model::effects::reading::{self, Case, FRESH, NOT_HIDDEN, REPORTED};
use idem_model::effects::{
    Action, CERTAIN, CHARGED_ONCE, Change, DUPLICATE, Find, Mutation, ONE_REQUEST, Outcome, RECEIPT, SAME_PAYLOAD,
    SUCCESS_KEPT, World,
};
use stateright::Model;

use crate::{breaks, holds};

const KEYED: World = World {
    is_keyed: true,
    lease: 1,
    calls: 3,
    find: Find::Absent,
    change: None,
    mutation: None,
};
const KEYED_FIND: World = World {
    find: Find::Lags,
    ..KEYED
};
const FIND_ADDED: World = World {
    change: Some(Change::Find),
    ..KEYED_FIND
};
const CORRECTED: World = World {
    change: Some(Change::Payload),
    ..KEYED
};
const REFUNDED: World = World {
    change: Some(Change::Refund),
    ..KEYED
};
const ONCE: World = World {
    is_keyed: false,
    lease: 2,
    ..KEYED
};
const ONCE_SETTLES: World = World {
    find: Find::Settles,
    ..ONCE
};

#[test]
fn external_calls_hold_their_invariants_for_every_kind_of_provider() {
    holds("once", ONCE);
    holds(
        "once, `find`",
        World {
            find: Find::Lags,
            ..ONCE
        },
    );
    holds("once, `find`, settle time", ONCE_SETTLES);
    holds("keyed", KEYED);
    holds("keyed, `find`", KEYED_FIND);
}

#[test]
fn external_calls_hold_their_invariants_after_a_deploy_a_correction_or_a_refund() {
    holds("keyed, `find` added or removed", FIND_ADDED);
    holds("keyed, payload corrected", CORRECTED);
    holds("keyed, charge refunded", REFUNDED);
}

const FOUR_CALLS: World = World {
    find: Find::Settles,
    calls: 4,
    ..KEYED
};

#[test]
fn a_retry_with_a_new_idempotency_key_after_the_old_one_expires_charges_once() {
    holds("keyed, `find`, settle time, four calls", FOUR_CALLS);
}

/// The checker found this run, but the search takes too long to repeat.
#[test]
fn reusing_a_key_after_the_providers_key_expiry_can_charge_twice() {
    use Action::{Answer, Arrive, Decide, Die, Forget, Release, Send, Start, Take, Tick};
    use Outcome::{Charge, Decline};
    let world = World {
        mutation: Some(Mutation::OldKeyAfterWindow),
        ..FOUR_CALLS
    };
    let call: &[Action] = &[Start(0), Decide(0), Take(0), Send(0)];
    let run = [
        &[Start(0), Send(1), Answer(1, Decline), Tick, Tick, Tick],
        call,
        &[Tick, Die(0)],
        call,
        &[Answer(0, Decline), Release(1)],
        call,
        &[Answer(0, Charge), Forget(0), Arrive(3, Charge)],
    ];
    let end = run
        .concat()
        .into_iter()
        .try_fold(world.init_states()[0], |state, action| {
            let mut steps = world.next_steps(&state).into_iter();
            steps.find_map(|(possible, next)| (possible == action).then_some(next))
        });
    let is_kept = world.property(CHARGED_ONCE).condition;
    assert_eq!(end.map(|state| is_kept(&world, &state)), Some(false));
}

#[test]
fn removing_any_rule_of_external_calls_breaks_an_invariant() {
    for (mutation, mut world, promise) in [
        (Mutation::NoFence, KEYED, CHARGED_ONCE),
        (Mutation::StartedUncommitted, KEYED, CHARGED_ONCE),
        (Mutation::StartedUncommitted, ONCE, CHARGED_ONCE),
        (Mutation::CallBeforeStarted, ONCE, CHARGED_ONCE),
        (Mutation::TransactionBeforeCall, KEYED, RECEIPT),
        (Mutation::NewKeyAfterRejection, KEYED, CHARGED_ONCE),
        (Mutation::RejectionClearsDoubt, KEYED, CHARGED_ONCE),
        (Mutation::NoCompareAndSet, ONCE, CHARGED_ONCE),
        (Mutation::NoSettleTime, ONCE_SETTLES, CHARGED_ONCE),
        (Mutation::OneLook, KEYED, CHARGED_ONCE),
        (Mutation::OneLook, ONCE_SETTLES, CHARGED_ONCE),
        (Mutation::NoMargin, KEYED, CHARGED_ONCE),
        (Mutation::NoClaimCheck, KEYED, DUPLICATE),
        (Mutation::NoRepeat, KEYED, CERTAIN),
        (Mutation::SlowOperator, KEYED, CHARGED_ONCE),
        (Mutation::FencedSuccess, ONCE, SUCCESS_KEPT),
        (Mutation::FindMustAnswer, KEYED_FIND, CERTAIN),
        (Mutation::BelievesAnyFind, FIND_ADDED, CHARGED_ONCE),
        (Mutation::MarksFirstRequest, FIND_ADDED, CHARGED_ONCE),
        (Mutation::IgnoresCorrection, CORRECTED, SAME_PAYLOAD),
        (Mutation::OldKeyForNewRequest, CORRECTED, ONE_REQUEST),
        (Mutation::RevivesUndone, REFUNDED, RECEIPT),
        (Mutation::SuccessOfAnyKey, REFUNDED, RECEIPT),
    ] {
        world.mutation = Some(mutation);
        let provider = if world.is_keyed { "keyed" } else { "once" };
        breaks(&format!("`{mutation:?}`, {provider}"), world, promise);
    }
}

#[test]
fn one_business_action_never_calls_the_provider_with_two_idempotency_keys() {
    use identity::Mutation::{
        IgnoresOtherRows, KeyFromMessage, LooksBeforeStarted, ReplaysWithoutLedger, RowForEachVersion, VersionsShareRow,
    };
    for second in [Second::SameAction, Second::Renamed, Second::ReplayWithoutLedger] {
        holds(&format!("`{second:?}`"), identity::World { second, mutation: None });
    }
    for (mutation, second, promise) in [
        (KeyFromMessage, Second::SameAction, CHARGED_ONCE),
        (IgnoresOtherRows, Second::Renamed, CHARGED_ONCE),
        (LooksBeforeStarted, Second::Renamed, CHARGED_ONCE),
        (VersionsShareRow, Second::NextVersion, RECEIPT),
        (RowForEachVersion, Second::NextVersion, NOT_STALE),
        (ReplaysWithoutLedger, Second::ReplayWithoutLedger, CHARGED_ONCE),
    ] {
        let world = identity::World {
            second,
            mutation: Some(mutation),
        };
        breaks(&format!("`{mutation:?}`"), world, promise);
    }
}

#[test]
fn a_read_hook_that_skips_an_external_call_never_hides_an_earlier_call() {
    for case in [Case::Plain, Case::ByDay, Case::WrongOperator] {
        holds(&format!("`{case:?}`"), reading::World { case, mutation: None });
    }
}

#[test]
fn removing_any_rule_for_skipped_external_calls_breaks_an_invariant() {
    use reading::Mutation;
    for (mutation, case, promise) in [
        (Mutation::ReadsAfterCall, Case::Plain, NOT_HIDDEN),
        (Mutation::RepeatsNewRequest, Case::Plain, ONE_REQUEST),
        (Mutation::KeepsRejectedRequest, Case::Plain, FRESH),
        (Mutation::KeepsSkip, Case::Plain, FRESH),
        (Mutation::NoFence, Case::Plain, NOT_HIDDEN),
        (Mutation::FenceWithoutLock, Case::Plain, NOT_HIDDEN),
        (Mutation::NoSecondClaim, Case::ByDay, NOT_HIDDEN),
        (Mutation::SkipKeepsKey, Case::WrongOperator, REPORTED),
    ] {
        let name = format!("`{mutation:?}`");
        let mutation = Some(mutation);
        breaks(&name, reading::World { case, mutation }, promise);
    }
}
