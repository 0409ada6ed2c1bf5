//! What each answer of a provider permits.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;

use super::world::*;

/// A call that was merely rejected keeps its key.
#[tokio::test]
async fn a_declined_call_is_retried_with_a_new_idempotency_key() {
    for column in [Keyed, Once] {
        let world = World::new(column).await;
        assert_eq!(world.deliver_after(Step::Reject).await, Rejected);
        world.pass(9 * DAY).await;
        assert_eq!(
            (world.deliver_after(Step::Decline).await, world.tally().await),
            (Rejected, [2, 1, 0, 0])
        );
        assert_eq!(
            (world.deliver_with(&world.pool, 6, SUCCEED).await, world.tally().await),
            (Charged(1), [3, 2, 1, 1])
        );
        assert_eq!(world.bank.calls()[2].1, 6, "nothing can act on the old request");
    }
}

#[tokio::test]
async fn p13_an_unanswered_retry_stays_recorded_when_the_original_calls_rejection_arrives_late() {
    let world = World::new(Keyed).await;
    let delivery = Delivery::of("billing", "m1");
    let bank = &world.bank;
    let slow = Effect::<usize>::new("charge", KEYED, &5, |_| async {
        bank.is_delayed.notify_one();
        bank.go_on.notified().await;
        Err(idem::effects::Failed::rejected("429"))
    });
    let first = world.hold(Step::LoseAnswer, delivery.effect(&world.pool, slow)).await;
    world.pass(LEASE).await;
    assert_eq!(world.deliver().await, Unknown);
    first.await.unwrap_err();
    world.pass(DAY).await;
    assert_eq!(world.deliver().await, TooOld, "the second call is not forgotten");
}

#[tokio::test]
async fn p13_only_one_of_several_concurrent_retries_calls_the_provider() {
    let mut world = World::new(Once).await;
    world.pool = world.fixture.pool(4).await;
    world.deliver_after(Step::Reject).await;
    futures_util::future::join_all((0..8).map(|_| world.deliver())).await;
    world.deliver().await;
    assert_eq!(world.tally().await, [2, 1, 1, 1]);
}

#[tokio::test]
async fn a_call_with_an_unknown_outcome_is_retried_only_once_the_provider_confirms_it_failed() {
    let mut world = World::new(Keyed).await;
    assert_eq!(
        (world.deliver_after(Step::Spoil).await, world.deliver().await),
        (Uncertain, Uncertain)
    );
    world.column = KeyedWithFind;
    assert_eq!(world.deliver().await, Uncertain, "not seen proves nothing");
    world.bank.cancels = true;
    assert_eq!((world.deliver().await, world.tally().await), (Charged(1), [2, 2, 1, 1]));
}

#[tokio::test]
async fn p13_a_call_unknown_to_the_provider_is_retried_only_once_it_can_no_longer_take_effect() {
    const SETTLE: Duration = Duration::from_hours(3);
    for (provider, keys) in [
        (ONCE.settles_within(SETTLE), 1),
        (Provider::keyed(LEASE).lease(LEASE), 2),
    ] {
        let world = World::new(OnceWithFind).await;
        let delivery = Delivery::of("billing", "m1");
        let bank = &world.bank;
        let run = || {
            let effect = Effect::new("charge", provider, &5, |call| async move {
                bank.charge(&call.key, call.request).await
            });
            delivery.effect(
                &world.pool,
                effect.find(|call| async move { bank.find(&call.key).await }),
            )
        };
        drop(world.hold(Step::DelayRequest, run()).await);
        world.pass(SETTLE).await;
        let verdict = Received::new("").verdict(&run().await.map(drop));
        assert!(
            matches!(verdict, idem::Verdict::Redeliver { after, .. } if (LEASE / 2..=LEASE).contains(&after)),
            "{verdict:?}"
        );
        world.pass(LEASE).await;
        assert_eq!((run().await.unwrap(), world.tally().await), (Some(1), [2, keys, 1, 0]));
    }
}

#[tokio::test]
async fn p13_a_clock_that_steps_back_does_not_extend_the_time_for_retrying_a_call() {
    let world = World::new(Keyed).await;
    world.deliver_after(Step::LoseAnswer).await;
    world.pass(Duration::from_hours(20)).await;
    assert_eq!(world.deliver_after(Step::LoseAnswer).await, Unknown);
    world
        .run("UPDATE idem_effects SET seen_at = seen_at + 36000000, ends_at = ends_at + 36000000")
        .await;
    assert_eq!(world.deliver_after(Step::LoseAnswer).await, Unknown);
    world.pass(Duration::from_hours(4)).await;
    assert_eq!(world.deliver().await, TooOld);
}

#[tokio::test]
async fn a_call_that_panicked_is_not_retried_until_an_operator_resolves_it() {
    let world = World::new(Once).await;
    let ledger = Ledger::new(&world.pool);
    AssertUnwindSafe(world.deliver_after(Step::Panic))
        .catch_unwind()
        .await
        .unwrap_err();
    assert_eq!(ledger.settle_not_done(&world.key()).await.unwrap(), Settled::InFlight);
    world.pass(LEASE).await;
    assert_eq!(world.deliver().await, Uncertain);
    assert_eq!(ledger.settle_not_done(&world.key()).await.unwrap(), Settled::Now);
    assert_eq!(world.deliver().await, Charged(1));
    assert_eq!(world.status_of(world.key()).await, "replaced");
    assert_eq!(
        ledger.settle_not_done(&world.bank.calls()[1].0).await.unwrap(),
        Settled::AlreadyDone
    );
}

#[tokio::test]
async fn a_result_recorded_by_a_webhook_wins_over_the_providers_later_response() {
    let world = World::new(Once).await;
    let first = world.hold(Step::DelayAnswer, world.deliver()).await;
    for (result, settled) in [(7, Settled::Now), (8, Settled::AlreadyDone)] {
        assert_eq!(
            Ledger::new(&world.pool).settle(&world.key(), &result).await.unwrap(),
            settled
        );
    }
    assert_eq!(first.await, Charged(7));
}

#[tokio::test]
async fn a_call_whose_result_cannot_be_stored_is_not_repeated() {
    let world = World::new(Once).await;
    let ledger = Ledger::new(&world.pool);
    let bank = &world.bank;
    for (id, value, why) in [
        ("m1", vec![0.5; 20_000], "over the limit"),
        ("m2", vec![f64::NAN], "cannot be read"),
    ] {
        let delivery = Delivery::of("billing", id);
        let value = &value;
        let run = || {
            let call =
                |call: idem::effects::Call<()>| async move { bank.charge(&call.key, 5).await.map(|_| value.clone()) };
            delivery.effect(&world.pool, Effect::new("charge", KEYED, &(), call))
        };
        run().await.unwrap_err();
        let Err(Error::EffectResult { key, reason, .. }) = run().await else {
            panic!()
        };
        assert!(reason.contains(why), "{reason}");
        let key: EffectKey = key.parse().unwrap();
        assert_eq!(ledger.settle(&key, &true).await.unwrap(), Settled::Now);
        assert!(matches!(run().await, Err(Error::EffectResult { .. })));
        assert_eq!(ledger.replace(&key, &[1.5]).await.unwrap(), Settled::Now);
        assert_eq!(run().await.unwrap(), Some(vec![1.5]));
    }
    assert_eq!(bank.charges(), 2);
}

#[tokio::test]
async fn the_error_of_an_uncertain_effect_ends_with_its_cause_also_in_a_redelivery() {
    let world = World::new(Once).await;
    for _ in 0..2 {
        let call = async |_| Err::<u32, _>(anyhow::anyhow!("the bank answered 502"));
        let effect = Effect::new("charge", ONCE, &(), call);
        let error = Delivery::of("billing", "m1").effect(&world.pool, effect).await.unwrap_err();
        assert!(matches!(error, Error::EffectUncertain { .. }), "{error:?}");
        assert!(error.to_string().ends_with(": the bank answered 502"), "{error}");
    }
}

#[tokio::test]
async fn a_long_call_keeps_renewing_its_lease_until_it_finishes_or_times_out() {
    let world = World::new(Once).await;
    let run = async |id, provider| {
        let effect = Effect::new("charge", provider, &(), async |_| {
            tokio::time::sleep(Duration::from_millis(6100)).await;
            anyhow::Ok(1)
        });
        Delivery::of("billing", id).effect(&world.pool, effect).await
    };
    // A renewal has two thirds of the lease to succeed, which must be enough on a busy machine.
    let (long, cut) = tokio::join!(
        run("m1", ONCE.lease(Duration::from_secs(6))),
        run("m2", ONCE.timeout(Duration::from_secs(2)))
    );
    assert_eq!(long.unwrap(), Some(1));
    assert!(matches!(cut, Err(Error::EffectUncertain { .. })), "{cut:?}");
}

#[tokio::test]
async fn p13_an_unanswered_call_is_not_retried_just_because_a_later_deploy_declares_its_provider_idempotent() {
    let mut world = World::new(Once).await;
    world.deliver_after(Step::LoseAnswer).await;
    world.column = Keyed;
    assert_eq!((world.deliver().await, world.bank.charges()), (Uncertain, 1));
}
