//! Settling in any order, and under keys that were replaced.

use idem::Pruner;
use idem::effects::Filter;
use idem::retention::Windows;

use super::world::*;

impl World {
    async fn refund(&self) {
        self.pass(LEASE).await;
        assert_eq!(
            Ledger::new(&self.pool).settle_undone(&self.key()).await.unwrap(),
            Settled::Now
        );
    }

    /// How many rows of the ledger leave once all windows are over.
    async fn prune_all(&self) -> u64 {
        self.pass(9 * DAY).await;
        self.run("UPDATE processed_messages SET processed_at = '2001-01-01 00:00:00'")
            .await;
        let pruner = Pruner::new(&self.pool).windows(Windows::new().default_window(7 * DAY));
        pruner.run_once().await.unwrap().effects
    }
}

#[tokio::test]
async fn p13_a_call_marked_as_undone_cannot_be_marked_as_done_again() {
    // The second is how every release has recorded it.
    for by_hand in [
        None,
        Some("UPDATE idem_effects SET state = 'declined', result = NULL, error = 'it was undone'"),
    ] {
        let world = World::new(Keyed).await;
        world.deliver_with(&world.pool, 5, FAIL).await;
        let ledger = Ledger::new(&world.pool);
        let key = world.key();
        match by_hand {
            Some(update) => world.run(update).await,
            None => world.refund().await,
        }
        assert_eq!(ledger.settle(&key, &1).await.unwrap(), Settled::AlreadyDone);
        assert_eq!(ledger.settle_not_done(&key).await.unwrap(), Settled::Now);
        assert_eq!(ledger.replace(&key, &1).await.unwrap(), Settled::AlreadyDone);
        assert_eq!(world.status_of(key).await, "not_done");
        assert_eq!(world.deliver_after(Step::LoseAnswer).await, Unknown);
        assert_eq!(ledger.settle(&key, &1).await.unwrap(), Settled::AlreadyDone);
        assert_eq!((world.deliver().await, world.tally().await), (Charged(2), [3, 2, 2, 1]));
    }
}

#[tokio::test]
async fn p13_a_late_provider_response_does_not_mark_an_undone_call_as_done() {
    for is_called_again in [false, true] {
        let world = World::new(Keyed).await;
        let late = world.hold(Step::DelayAnswer, world.deliver()).await;
        world.pass(LEASE).await;
        world.deliver_with(&world.pool, 5, FAIL).await;
        world.refund().await;
        if is_called_again {
            assert_eq!(world.deliver_after(Step::Reject).await, Rejected);
        }
        assert_eq!((late.await, world.deliver().await), (Unknown, Charged(2)));
    }
}

#[tokio::test]
async fn an_operator_can_mark_a_call_as_done_after_marking_it_as_not_done() {
    let world = World::new(Once).await;
    world.deliver_with(&world.pool, 5, FAIL).await;
    world.refund().await;
    drop(world.hold(Step::DelayAnswer, world.deliver()).await);
    world.pass(LEASE).await;
    let ledger = Ledger::new(&world.pool);
    let key = world.bank.calls()[1].0;
    assert_eq!(ledger.settle_not_done(&key).await.unwrap(), Settled::Now);
    assert_eq!(ledger.settle(&key, &2).await.unwrap(), Settled::Now);
    assert_eq!((world.deliver().await, world.bank.charges()), (Charged(2), 2));
}

#[tokio::test]
async fn a_calls_earlier_idempotency_keys_stay_in_the_ledger_until_the_call_is_pruned() {
    let world = World::new(Keyed).await;
    for step in [Step::Decline, Step::Decline, Step::LoseAnswer] {
        world.deliver_after(step).await;
    }
    let ledger = Ledger::new(&world.pool);
    let first = ledger.show(&world.key()).await.unwrap().expect("the first key");
    assert_eq!(
        (
            first.key,
            &*first.effect,
            &*first.status.to_string(),
            &*first.request,
            first.error.as_deref()
        ),
        (world.key(), "charge", "replaced", "5", Some("402"))
    );
    let replaced = Filter::all().status(first.status);
    let both = ledger.list(&replaced, 9).await.unwrap();
    assert_eq!((both.len(), ledger.count(&Filter::all()).await.unwrap()), (2, 1));
    assert_eq!(ledger.list(&replaced.after(&both[0]), 9).await.unwrap(), both[1..]);
    assert_eq!(ledger.settle_not_done(&first.key).await.unwrap(), Settled::NoSuchKey);
    assert_eq!(world.prune_all().await, 0);
    assert_eq!(ledger.settle(&world.bank.calls()[2].0, &1).await.unwrap(), Settled::Now);
    assert_eq!((world.deliver().await, world.prune_all().await), (Charged(1), 3));
}

#[tokio::test]
async fn p13_a_charge_confirmed_under_a_calls_earlier_idempotency_key_is_not_pruned_until_refunded() {
    for is_processed in [false, true] {
        let world = World::new(Keyed).await;
        world.deliver_after(Step::LoseAnswer).await;
        let ledger = Ledger::new(&world.pool);
        let key = world.key();
        assert_eq!(ledger.settle_not_done(&key).await.unwrap(), Settled::Now);
        world
            .deliver_after(if is_processed { Step::Answer } else { Step::Reject })
            .await;
        Pruner::new(&world.pool).run_once().await.unwrap();

        assert_eq!(ledger.settle(&key, &1).await.unwrap(), Settled::Now);
        if !is_processed {
            assert_refused(
                keyed(&world.pool, "m1", (&world.bank, 5, SUCCEED)).await,
                &["earlier key", &key.to_string()],
            );
        }
        assert_eq!((world.prune_all().await, &*world.status_of(key).await), (1, "stranded"));
        assert_eq!(ledger.list(&Filter::all(), 9).await.unwrap()[0].key, key);
        world.refund().await;
        assert_eq!((world.prune_all().await, world.bank.calls().len()), (1, 2));
    }
}
