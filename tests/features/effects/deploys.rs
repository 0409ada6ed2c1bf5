//! What a deploy can change between two attempts of one call, as the documentation of `Effect` lists it.

use idem::effects::{Failed, Found};
use serde::{Deserialize, Serialize};

use super::world::*;

/// Handlers of one consumer, as successive programs declare them.
macro_rules! programs {
    ($($name:ident($($arguments:tt)*) { $($parameters:tt)* })*) => {$(
        #[idempotent($($arguments)*, consumer = "billing", allow_shared_consumer, in_flight = "fail")]
        async fn $name(#[tx] tx: &mut Conn, $($parameters)*) -> sqlx::Result<usize> {
            receipt(tx, 1, SUCCEED).await
        }
    )*};
}

/// What `find` answers, whatever the bank has done.
#[derive(Clone, Copy)]
enum Search {
    Absent,
    SeesNothing,
    Forbidden,
}

impl World {
    async fn call(&self, provider: Provider, search: Search) -> End {
        let bank = &self.bank;
        let effect = Effect::new(
            "charge",
            provider,
            &5,
            |call| async move { bank.charge(&call.key, 5).await },
        );
        let effect = match search {
            Search::Absent => effect,
            Search::SeesNothing => effect.find(async |_| anyhow::Ok(Found::NotSeen)),
            Search::Forbidden => effect.find(async |_| Err(Failed::rejected("403"))),
        };
        let charge = Delivery::of("billing", "m1").effect(&self.pool, effect).await;
        end(charge
            .map(|charge| Outcome::Processed(charge.unwrap()))
            .map_err(Into::into))
    }

    async fn lose_answer(&self, provider: Provider, search: Search) {
        self.bank.then(Step::LoseAnswer);
        self.call(provider, search).await;
    }
}

#[tokio::test]
async fn p13_a_call_not_found_at_the_provider_is_retried_only_if_every_attempt_had_a_find_hook() {
    use Search::{Absent, SeesNothing};
    for (provider, searches, expected) in [
        (KEYED, &[Absent][..], (TooOld, 1)),
        (KEYED, &[Absent, SeesNothing], (TooOld, 1)),
        (KEYED, &[SeesNothing, Absent], (TooOld, 1)),
        (KEYED, &[SeesNothing, Absent, SeesNothing], (TooOld, 1)),
        (ONCE.settles_within(LEASE), &[Absent], (Uncertain, 1)),
        // Here the search is wrong, which idem cannot know.
        (KEYED, &[SeesNothing, SeesNothing], (Charged(2), 2)),
    ] {
        let world = World::new(Keyed).await;
        for search in searches {
            world.lose_answer(provider, *search).await;
        }
        world.pass(DAY).await;
        assert_eq!(
            (world.call(provider, SeesNothing).await, world.bank.charges()),
            expected
        );
    }
}

#[tokio::test]
async fn p17_a_call_sent_by_an_earlier_release_is_not_retried_when_the_provider_cannot_find_it() {
    // An earlier release starts the token at 0, and adds 1 each time it takes the lease or gives it back.
    for token in ["0", "1", "token + 2"] {
        let world = World::new(Keyed).await;
        world.lose_answer(KEYED, Search::SeesNothing).await;
        world.run(&format!("UPDATE idem_effects SET token = {token}")).await;
        world.pass(DAY).await;
        assert_eq!(world.call(KEYED, Search::SeesNothing).await, TooOld);
    }
}

#[tokio::test]
async fn a_call_not_found_at_the_provider_is_retried_if_attempts_predating_its_find_hook_were_rejected() {
    let world = World::new(Keyed).await;
    assert_eq!(world.deliver_after(Step::Reject).await, Rejected);
    drop(
        world
            .hold(Step::DelayRequest, world.call(KEYED, Search::SeesNothing))
            .await,
    );
    world.pass(DAY).await;
    assert_eq!(world.call(KEYED, Search::SeesNothing).await, Charged(1));
}

#[tokio::test]
async fn a_call_is_retried_despite_a_failing_find_hook_while_its_idempotency_key_is_valid() {
    for (provider, time, expected) in [
        (KEYED, LEASE, (Charged(1), [2, 1, 1, 0])),
        (KEYED, DAY, (Unknown, [1, 1, 1, 0])),
        (ONCE.settles_within(LEASE), DAY, (Unknown, [1, 1, 1, 0])),
    ] {
        let world = World::new(Keyed).await;
        world.lose_answer(provider, Search::Forbidden).await;
        world.pass(time).await;
        assert_eq!(
            (world.call(provider, Search::Forbidden).await, world.tally().await),
            expected
        );
    }
}

/// The status in the ledger agrees.
#[tokio::test]
async fn p13_when_a_deploy_changes_the_idempotency_key_lifetime_unanswered_calls_use_the_shorter_one() {
    let hour = Provider::keyed(Duration::from_hours(1));
    for (before, after, expected) in [
        (KEYED, hour, (TooOld, "too_old")),
        (hour, KEYED, (TooOld, "too_old")),
        (KEYED, KEYED.margin(Duration::from_hours(23)), (TooOld, "too_old")),
        (KEYED, ONCE, (Uncertain, "too_old")),
        (ONCE, KEYED, (Uncertain, "uncertain")),
    ] {
        let world = World::new(Keyed).await;
        world.lose_answer(before, Search::Absent).await;
        world.pass(Duration::from_hours(2)).await;
        let ended = world.call(after, Search::Absent).await;
        assert_eq!((ended, &*world.status_of(world.key()).await), expected);
    }
}

#[tokio::test]
async fn p13_configuring_a_shorter_lease_does_not_cut_short_a_running_calls_lease() {
    let world = World::new(Keyed).await;
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    world.pass(LEASE / 2).await;
    let effect = Effect::new("charge", KEYED.lease(LEASE / 4).timeout(LEASE / 4), &5, async |_| {
        anyhow::Ok(1)
    });
    let delivery = Delivery::of("billing", "m1").in_flight(idem::InFlight::Fail);
    assert!(matches!(
        delivery.effect(&world.pool, effect).await,
        Err(Error::InFlight(_))
    ));
}

#[tokio::test]
async fn a_changed_request_gets_a_new_idempotency_key_only_if_the_earlier_call_was_rejected() {
    for (first, amount, keys, sent) in [
        (Step::Reject, 5, 1, 5),
        (Step::Reject, 6, 2, 6),
        (Step::LoseAnswer, 6, 1, 5),
    ] {
        let world = World::new(Keyed).await;
        world.deliver_after(first).await;
        assert_eq!(world.deliver_with(&world.pool, amount, SUCCEED).await, Charged(1));
        assert_eq!((world.tally().await, world.amounts()), ([2, keys, 1, 1], vec![5, sent]));
    }
}

#[tokio::test]
async fn p13_a_stored_request_is_not_resent_if_its_new_rust_type_would_lose_values() {
    #[derive(Serialize, Deserialize, Default)]
    struct Old {
        cents: u32,
    }
    #[derive(Serialize, Deserialize, Default)]
    #[serde(default)]
    struct Renamed {
        amount: u32,
    }
    #[derive(Serialize, Deserialize, Default)]
    #[serde(default)]
    struct Extended {
        note: String,
        #[serde(alias = "cents")]
        amount: u32,
    }

    async fn send<R: idem::message::Replay + Send>(
        world: &World,
        request: R,
        amount: fn(R) -> u32,
    ) -> sqlx::Result<Option<usize>> {
        let effect = Effect::new("charge", KEYED, &request, |call| async move {
            world.bank.charge(&call.key, amount(call.request)).await
        });
        Ok(Delivery::of("billing", "m1").effect(&world.pool, effect).await?)
    }
    let world = World::new(Keyed).await;
    world.bank.then(Step::LoseAnswer);
    send(&world, Old { cents: 5 }, |old| old.cents).await.unwrap_err();
    let words = [
        "stored request",
        "accept",
        &format!("idem effects settle {}", world.key()),
    ];
    assert_refused(send(&world, Renamed::default(), |new| new.amount).await, &words);
    assert_refused(send(&world, 6, |amount| amount).await, &words);
    assert_refused(send(&world, (), |()| 6).await, &words);
    assert_eq!(
        send(&world, Extended::default(), |new| new.amount).await.unwrap(),
        Some(1)
    );
    assert_eq!(world.amounts(), [5, 5]);
}

#[tokio::test]
async fn a_retry_includes_serde_skipped_fields_unless_the_request_has_changed() {
    #[derive(Serialize, Deserialize)]
    struct Skipping(u8, #[serde(skip)] u32);
    programs! {
        send(key = id) { id: &str, bank: &Bank, order: &Skipping, #[effect(via = KEYED, request = order, call = bank.charge(key, u32::from(request.0) + request.1))] _charge: usize }
    }
    let world = World::new(Keyed).await;
    for _ in 0..2 {
        world.bank.then(Step::LoseAnswer);
        assert_eq!(
            end(send(&world.pool, "m1", &world.bank, &Skipping(1, 50)).await),
            Unknown
        );
    }
    // A request that has changed is not mixed with the stored one.
    assert_eq!(
        end(send(&world.pool, "m1", &world.bank, &Skipping(2, 50)).await),
        Charged(1)
    );
    assert_eq!(world.amounts(), [51, 51, 1]);
}

/// This is the remedy if `find` consumes the value that `request` borrows.
#[tokio::test]
async fn p17_a_handler_that_builds_its_provider_request_with_clone_still_compiles() {
    programs! {
        send(key = id) {
            id: &str, bank: &Bank, note: String, shared: &std::sync::Mutex<String>,
            #[effect(via = KEYED, request = note.clone(), call = bank.charge(key, request.parse()?), find = { drop(note); bank.find(key) })] _first: usize,
            #[effect(via = KEYED, request = shared.lock().unwrap().clone(), call = bank.charge(key, request.parse()?))] _second: usize
        }
    }
    let world = World::new(Keyed).await;
    let shared = "6".to_owned().into();
    let sent = futures_util::FutureExt::boxed(send(&world.pool, "m1", &world.bank, "5".to_owned(), &shared));
    assert_eq!(end(sent.await), Charged(1));
    assert_eq!(world.amounts(), [5, 6]);
}

programs! {
    debits(key = id) { id: &str, bank: &Bank, #[effect(via = KEYED, call = bank.charge(key, 5))] _debit: usize }
    renamed(key = id) { id: &str, bank: &Bank, #[effect(via = KEYED, call = bank.charge(key, 5))] _payment: usize }
    with_business_key(key = id, business_key = id.len()) { id: &str, bank: &Bank, #[effect(via = KEYED, call = bank.charge(key, 5))] _debit: usize }
    with_fee_first(key = id) {
        id: &str,
        bank: &Bank,
        #[effect(via = KEYED, call = bank.charge(key, 1))] _fee: usize,
        #[effect(via = KEYED, request = 5, call = bank.charge(key, *request))] _charge: usize
    }
}

#[tokio::test]
async fn p13_a_message_fails_if_a_deploy_changed_its_unfinished_calls_name_or_business_key() {
    for is_done in [false, true] {
        let world = World::new(Keyed).await;
        world.bank.then(Step::LoseAnswer);
        debits(&world.pool, "m1", &world.bank).await.unwrap_err();
        if is_done {
            assert_eq!(
                Ledger::new(&world.pool).settle(&world.key(), &1).await.unwrap(),
                Settled::Now
            );
        }
        let key = world.key().to_string();
        for _ in 0..2 {
            assert_refused(
                renamed(&world.pool, "m1", &world.bank).await,
                &["name = \"debit\"", &key],
            );
            assert_refused(
                with_business_key(&world.pool, "m1", &world.bank).await,
                &["business_key", &key],
            );
        }
        assert_eq!(
            (end(debits(&world.pool, "m1", &world.bank).await), world.bank.charges()),
            (Charged(1), 1)
        );
    }
}

#[tokio::test]
async fn a_renamed_external_call_runs_once_the_old_call_is_marked_as_undone() {
    let world = World::new(Keyed).await;
    assert_eq!(end(debits(&world.pool, "m1", &world.bank).await), Charged(1));
    // The pruner notes that the message is done, and then its claim is forgotten.
    idem::Pruner::new(&world.pool).run_once().await.unwrap();
    world.run("DELETE FROM processed_messages").await;
    world.pass(LEASE).await;
    assert_refused(renamed(&world.pool, "m1", &world.bank).await, &["--undone"]);
    assert_eq!(
        Ledger::new(&world.pool).settle_undone(&world.key()).await.unwrap(),
        Settled::Now
    );
    assert_eq!(end(renamed(&world.pool, "m1", &world.bank).await), Charged(1));
}

#[tokio::test]
async fn p13_a_renamed_external_call_stays_refused_after_a_crash_left_it_recorded_as_started() {
    let world = World::new(Keyed).await;
    world.bank.then(Step::LoseAnswer);
    debits(&world.pool, "m1", &world.bank).await.unwrap_err();
    renamed(&world.pool, "m1", &world.bank).await.unwrap_err();
    world
        .run("UPDATE idem_effects SET state = 'started', error = NULL WHERE effect = 'payment'")
        .await;
    assert_refused(renamed(&world.pool, "m1", &world.bank).await, &["name = \"debit\""]);
}

/// An unfinished call of a removed effect blocks new calls, but a stored result is still used.
#[tokio::test]
async fn adding_or_reordering_external_calls_does_not_repeat_a_charge() {
    let world = World::new(Keyed).await;
    world.deliver_after(Step::LoseAnswer).await;
    world.bank.then(Step::Answer);
    world.bank.then(Step::LoseAnswer);
    assert_eq!(end(with_fee_first(&world.pool, "m1", &world.bank).await), Unknown);
    assert_eq!(world.deliver().await, Uncertain);
    assert_eq!(
        Ledger::new(&world.pool).settle(&world.key(), &1).await.unwrap(),
        Settled::Now
    );
    assert_eq!(world.deliver().await, Charged(1));
    assert_eq!((world.amounts(), world.bank.charges()), (vec![5, 1, 5], 2));
}

#[tokio::test]
async fn a_call_made_through_the_delivery_api_does_not_block_the_handlers_differently_named_call() {
    let world = World::new(Keyed).await;
    let effect = Effect::new("reservation", KEYED, &(), async |_| anyhow::Ok(()));
    Delivery::of("billing", "m1").effect(&world.pool, effect).await.unwrap();
    assert_eq!(world.deliver().await, Charged(1));
}

#[tokio::test]
async fn p13_a_retried_call_uses_its_stored_idempotency_key_after_the_namespace_changes() {
    let world = World::new(Keyed).await;
    let other = "6K25C3A447HTKAM1RZNWDJ5T4Q";
    drop(world.hold(Step::DelayRequest, world.deliver()).await);
    world
        .run(&format!("UPDATE idem_effects SET effect_key = '{other}'"))
        .await;
    world.pass(LEASE).await;
    assert_eq!(
        (world.deliver().await, world.bank.calls()[1].0),
        (Charged(1), other.parse().unwrap())
    );
}

#[tokio::test]
async fn p13_an_unanswered_call_is_retried_with_its_stored_key_after_the_handler_switches_to_no_ledger() {
    #[idempotent(key = "id", consumer = "switch", redelivery = "12h", retain = "2d")]
    async fn cheap(
        #[tx] tx: &mut Conn,
        id: &str,
        bank: &Bank,
        #[effect(via = KEYED, call = bank.charge(key, 5), no_ledger)] charge: usize,
    ) -> sqlx::Result<usize> {
        receipt(tx, charge, SUCCEED).await
    }
    let world = World::new(Keyed).await;
    let bank = &world.bank;
    for step in [Step::Decline, Step::LoseAnswer] {
        bank.then(step);
        let effect = Effect::new(
            "charge",
            KEYED,
            &(),
            |call| async move { bank.charge(&call.key, 5).await },
        );
        Delivery::of("switch", "m1")
            .effect(&world.pool, effect)
            .await
            .unwrap_err();
    }
    assert_eq!(
        (end(cheap(&world.pool, "m1", bank).await), world.tally().await),
        (Charged(1), [3, 2, 1, 1])
    );
    assert_eq!(end(cheap(&world.pool, "m2", bank).await), Charged(2));
    assert_eq!(world.status_of(bank.calls()[3].0).await, "absent");
}
