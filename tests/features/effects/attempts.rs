//! With `attempts`, a failing effect neither blocks its message forever nor dead-letters it wrongly.

use std::panic::AssertUnwindSafe;

use futures_util::FutureExt as _;
use idem::effects::Found;
use idem::failures::Reason;
use sqlx::Executor as _;

use super::world::*;

const SETTLING: Provider = ONCE.settles_within(DAY);

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 2)]
async fn bill(
    #[tx] tx: &mut Conn,
    id: &str,
    (bank, amount): (&Bank, f64),
    #[effect(
        via = "SETTLING",
        request = "amount",
        call = "bank.charge(key, request.is_finite().into())",
        find = "bank.find(key)"
    )]
    charge: usize,
) -> sqlx::Result<usize> {
    receipt(tx, charge, SUCCEED).await
}

/// `None` after a panic.
async fn redeliver(world: &World, id: &str, amount: f64) -> Option<Reason> {
    let received = Received::new(id).redelivered(true).policy(&idem::Policy::new());
    let delivery = AssertUnwindSafe(Box::pin(bill(received.on(&world.pool), id, (&world.bank, amount))));
    Some(received.verdict(&delivery.catch_unwind().await.ok()?).reason())
}

/// A duplicate of a processed message is still skipped.
#[tokio::test]
async fn p15_a_message_whose_provider_request_cannot_be_stored_is_dead_lettered() {
    let world = World::new(OnceWithFind).await;
    for _ in 0..2 {
        assert_eq!(redeliver(&world, "m1", f64::NAN).await, Some(Reason::GivenUp));
    }
    redeliver(&world, "m2", 1.0).await;
    let copy = Box::pin(bill(Received::new("").on(&world.pool), "m2", (&world.bank, f64::NAN)));
    assert_eq!(end(copy.await), Duplicate);
}

/// The deliveries in between, which wait for `find`, do not reset the count.
#[tokio::test]
async fn p15_a_message_whose_external_call_keeps_crashing_is_dead_lettered() {
    let world = World::new(OnceWithFind).await;
    // One crash in company, and two alone.
    for crash in 1..=3 {
        world.bank.then(Step::Panic);
        assert_eq!(redeliver(&world, "m1", 1.0).await, None);
        world.pass(LEASE).await;
        let expected = if crash < 3 { Reason::InFlight } else { Reason::GivenUp };
        assert_eq!(redeliver(&world, "m1", 1.0).await, Some(expected));
        world.pass(DAY).await;
    }
}

/// The first renewal is due a third of the lease after the lease was asked for, not after it was granted.
#[tokio::test]
async fn time_spent_waiting_to_acquire_a_lease_counts_towards_its_first_renewal() {
    const THIRD: Duration = Duration::from_mins(1);
    const LOCKED: Duration = Duration::from_millis(600);
    let world = World::new(Once).await;
    let is_locked = tokio::sync::Notify::new();
    let delivery = Delivery::of("billing", "m1");
    let other = &world.fixture.pool(1).await;
    world.deliver_after(Step::LoseAnswer).await;
    // With `find`, taking the lease raises the token to 2^32.
    let renewed = "SELECT 1 FROM idem_effects WHERE token > 4294967296";
    let effect = Effect::new("charge", ONCE.lease(THIRD * 3), &5, |_| async move {
        // A paused clock stands still while a blocking task runs. That task's own limit ends a wait in vain.
        let (_running, ends) = std::sync::mpsc::channel::<()>();
        tokio::task::spawn_blocking(move || ends.recv_timeout(Duration::from_mins(1)));
        tokio::time::pause();
        tokio::time::advance(THIRD.saturating_sub(LOCKED / 6)).await;
        let now = tokio::time::Instant::now();
        while other.fetch_optional(renewed).await?.is_none() {}
        assert_eq!(now.elapsed(), Duration::ZERO, "the renewal came later");
        tokio::time::resume();
        anyhow::Ok(1)
    });
    // From `find` on, the row is locked, so taking the lease has to wait.
    let effect = effect.find(|_| async {
        world.bank.is_delayed.notify_one();
        is_locked.notified().await;
        anyhow::Ok(Found::Never)
    });
    let lock = async {
        world.bank.is_delayed.notified().await;
        let mut transaction = other.begin().await.unwrap();
        transaction.execute("UPDATE idem_effects SET age = 1").await.unwrap();
        is_locked.notify_one();
        // The delivery is polled on this task, so it asks for the lease before the sleep starts.
        tokio::task::yield_now().await;
        tokio::time::sleep(LOCKED).await;
        transaction.commit().await.unwrap();
    };
    let (result, ()) = tokio::join!(delivery.effect(&world.pool, effect), lock);
    assert_eq!(result.unwrap(), Some(1));
}
