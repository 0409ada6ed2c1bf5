//! Effects beside the attribute's other arguments.

use futures_util::FutureExt as _;
use idem::DeadLetters;
use idem::failures::Reason;

use super::world::*;

#[tokio::test]
async fn an_external_call_can_use_the_result_of_the_handlers_previous_call() {
    struct Shop(World);

    impl Shop {
        #[idempotent(key = id, consumer = "billing", allow_shared_consumer, pool = self.0.pool, retries = 2)]
        async fn order(
            &self,
            #[effect(via = ONCE, call = self.0.bank.charge(key, 5))] first: usize,
            tx: &mut sqlx::Transaction<'_, Db>,
            id: String,
            #[effect(via = ONCE, request = first + id.len(), call = self.0.bank.charge(key, u32::try_from(*request)?))]
            second: usize,
        ) -> sqlx::Result<usize> {
            receipt(tx, first * 10 + second, SUCCEED).await
        }
    }
    let shop = Shop(World::new(Once).await);
    let task = tokio::spawn(async move {
        shop.0.bank.then(Step::DelayAnswer);
        shop.0.bank.go_on.notify_one();
        shop.0.bank.then(Step::Reject);
        assert_eq!(end(shop.order("m1".into()).await), Rejected);
        assert_eq!(end(shop.order("m1".into()).await), Charged(12));
        shop.0
            .bank
            .calls()
            .iter()
            .map(|(_, amount)| *amount)
            .collect::<Vec<_>>()
    });
    assert_eq!(task.await.unwrap(), [5, 3, 3]);
}

#[tokio::test]
async fn a_transaction_retry_does_not_repeat_the_external_call() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, retries = 2, allow_pool)]
    async fn bill(
        tx: &mut idem::Tx<'_, Db>,
        id: &str,
        world: &World,
        #[effect(via = "ONCE", call = "world.bank.charge(key, 5)")] charge: usize,
    ) -> sqlx::Result<usize> {
        if tx.attempt() < 3 {
            // One database's conflict serves for all.
            let other = idem_tests::Fixture::<sqlx::Postgres>::new().await;
            sqlx::raw_sql("DO $$ BEGIN RAISE deadlock_detected; END $$")
                .execute(&other.pool(1).await)
                .await?;
        }
        receipt(tx, charge, SUCCEED).await
    }
    let world = World::new(Once).await;
    assert_eq!(
        (end(bill(&world.pool, "m1", &world).await), world.tally().await),
        (Charged(1), [1; 4])
    );
}

/// A message with that key and different content is refused.
#[tokio::test]
async fn p13_messages_with_the_same_business_key_call_the_provider_once() {
    #[idempotent(
        key = "id",
        business_key = "id.len()",
        consumer = "billing", allow_shared_consumer,
        replay,
        fingerprint = "amount"
    )]
    async fn bill(
        #[tx] tx: &mut Conn,
        id: &str,
        amount: u32,
        bank: &Bank,
        #[effect(via = "ONCE", call = "bank.charge(key, amount)")] charge: usize,
    ) -> sqlx::Result<usize> {
        receipt(tx, charge, SUCCEED).await
    }
    let world = World::new(Once).await;
    let deliver = |id, amount| Box::pin(bill(&world.pool, id, amount, &world.bank));
    let mismatches = async || matches!(Error::find(&deliver("m1", 6).await.unwrap_err()), Some(Error::Mismatch));
    let first = world.hold(Step::DelayRequest, deliver("m1", 5)).await;
    assert!(mismatches().await);
    let (second, first) = tokio::join!(
        deliver("m2", 5),
        tokio::time::sleep(Duration::from_millis(50)).then(|()| first)
    );
    assert_eq!(
        (end(first), end(second)),
        (Charged(1), Charged(1)),
        "the second waits for the lease"
    );
    assert!(mismatches().await);
    assert_eq!(deliver("m3", 5).await.unwrap(), Outcome::Replayed(1));
    assert_eq!(deliver("m3", 5).await.unwrap(), Outcome::Replayed(1));
    world
        .run("DELETE FROM idem_effects; DELETE FROM processed_messages WHERE message_id = '|2'")
        .await;
    assert_eq!(
        (end(deliver("m3", 5).await), world.tally().await),
        (Duplicate, [1; 4]),
        "its own key was kept"
    );
}

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer, attempts = 2)]
async fn counted(
    #[tx] tx: &mut Conn,
    id: &str,
    bank: &Bank,
    #[effect(via = "ONCE", call = "bank.charge(key, 5)")] charge: usize,
) -> sqlx::Result<usize> {
    receipt(tx, charge, SUCCEED).await
}

async fn attempt(world: &World) -> Reason {
    let received = Received::new("m1").policy(&idem::Policy::new());
    received
        .verdict(&Box::pin(counted(received.on(&world.pool), "m1", &world.bank)).await)
        .reason()
}

async fn replay(world: &World, id: &str) -> u64 {
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        counted(letter.source(), id, &world.bank).await
    });
    worker.run_once().await.unwrap().done
}

#[tokio::test]
async fn resolving_a_call_with_an_unknown_outcome_marks_its_dead_letter_for_replay() {
    let world = World::new(Once).await;
    world.bank.then(Step::LoseAnswer);
    assert_eq!(
        (attempt(&world).await, attempt(&world).await),
        (Reason::GivenUp, Reason::GivenUp)
    );
    assert_eq!(
        Ledger::new(&world.pool).settle(&world.key(), &1).await.unwrap(),
        Settled::Now
    );
    assert_eq!((replay(&world, "m1").await, world.tally().await), (1, [1; 4]));
}

#[tokio::test]
async fn a_call_that_succeeds_late_marks_its_messages_dead_letter_for_replay() {
    let world = World::new(Once).await;
    let first = world.hold(Step::DelayAnswer, attempt(&world)).await;
    world.pass(LEASE).await;
    assert_eq!((attempt(&world).await, first.await), (Reason::GivenUp, Reason::GivenUp));
    assert_eq!((replay(&world, "m1").await, world.tally().await), (1, [1; 4]));
}

/// A replay of the dead letter then calls the provider only for that message.
#[tokio::test]
async fn a_call_that_keeps_being_rejected_uses_up_the_messages_attempts() {
    let world = World::new(Once).await;
    for expected in [Reason::Failed, Reason::GivenUp, Reason::GivenUp] {
        if world.bank.calls().len() < 2 {
            world.bank.then(Step::Reject);
        }
        assert_eq!(attempt(&world).await, expected);
    }
    for (id, expected) in [("m2", (0, [2, 1, 0, 0])), ("m1", (1, [3, 1, 1, 1]))] {
        DeadLetters::new(&world.pool)
            .replay(&idem::failures::Filter::all())
            .await
            .unwrap();
        assert_eq!((replay(&world, id).await, world.tally().await), expected);
    }
}

/// A replay of its dead letter is refused.
#[tokio::test]
async fn an_external_call_marked_no_ledger_reuses_its_idempotency_key_on_redelivery() {
    #[idempotent(key = "id", consumer = "cheap", redelivery = "12h", retain = "2d")]
    async fn bill(
        #[tx] tx: &mut Conn,
        id: &str,
        bank: &Bank,
        then: &str,
        #[effect(via = "KEYED", call = "bank.charge(key, 5)", no_ledger)] charge: usize,
    ) -> sqlx::Result<usize> {
        receipt(tx, charge, then).await
    }
    let world = World::new(Keyed).await;
    world.run("DROP TABLE idem_effects").await;
    for (then, expected) in [(FAIL, Other), (SUCCEED, Charged(1)), (SUCCEED, Duplicate)] {
        assert_eq!(end(bill(&world.pool, "m1", &world.bank, then).await), expected);
    }
    let letters = DeadLetters::new(&world.pool);
    letters
        .put(Delivery::of("cheap", "m2"), &Received::new(""), "late")
        .await
        .unwrap();
    letters.replay(&idem::failures::Filter::all()).await.unwrap();
    let worker = DeadLetters::worker(&world.pool).on("cheap", async |letter| {
        bill(letter.source(), "m2", &world.bank, SUCCEED).await
    });
    assert_eq!(
        (worker.run_once().await.unwrap().failed, world.tally().await),
        (1, [2, 1, 1, 1])
    );
}

/// An effect cannot be combined with a version either.
#[tokio::test]
async fn the_provider_is_not_called_for_an_expired_or_duplicate_message() {
    let world = World::new(Once).await;
    let bank = &world.bank;
    let now = std::time::SystemTime::now();
    let run = async |delivery: Delivery<'_>| {
        let effect = Effect::new(
            "charge",
            ONCE,
            &(),
            |call| async move { bank.charge(&call.key, 5).await },
        );
        delivery.effect(&world.pool, effect).await
    };
    assert!(matches!(
        run(Delivery::of("billing", "m1").version(1)).await,
        Err(Error::Combination(_))
    ));
    if let Some(pool) = (&world.pool as &dyn std::any::Any).downcast_ref::<sqlx::PgPool>() {
        idem::retention::Days::new(pool).create().await.unwrap();
        assert!(matches!(
            run(Delivery::of("billing", "m1").time(now - 999 * DAY)).await,
            Err(Error::Expired { .. })
        ));
        let today = Delivery::of("billing", "m2").time(now);
        assert_eq!(run(today.clone()).await.unwrap(), Some(1));
        let _ = today
            .clone()
            .once(&world.pool, async |_: &mut Conn| anyhow::Ok(()))
            .await
            .unwrap();
        assert_eq!(run(today).await.unwrap(), None);
    }
}

#[tokio::test]
async fn p13_a_replay_starts_no_further_external_call_after_its_dead_letter_is_deleted() {
    #[idempotent(key = "id", consumer = "billing", allow_shared_consumer, in_flight = "fail")]
    async fn bill(
        #[tx] tx: &mut Conn,
        id: &str,
        bank: &Bank,
        #[effect(via = "ONCE", call = "bank.charge(key, 5)")] _fee: usize,
        #[effect(via = "ONCE", call = "bank.charge(key, 5)")] charge: usize,
    ) -> sqlx::Result<usize> {
        receipt(tx, charge, SUCCEED).await
    }
    let world = World::new(Once).await;
    let letters = DeadLetters::new(&world.pool);
    letters
        .put(Delivery::of("billing", "m1"), &Received::new(""), "late")
        .await
        .unwrap();
    letters.replay(&idem::failures::Filter::all()).await.unwrap();
    let worker =
        DeadLetters::worker(&world.pool).on("billing", async |letter| bill(letter.source(), "m1", &world.bank).await);
    let frozen = world.hold(Step::DelayAnswer, worker.run_once()).await;
    world
        .run("DELETE FROM idem_dead_letters; DELETE FROM processed_messages")
        .await;
    assert_eq!((frozen.await.unwrap().done, world.bank.charges()), (0, 1));
}
