//! `attempts` beside the other arguments and sources.

use super::world::*;

#[tokio::test]
async fn messages_with_the_same_business_key_share_their_attempts() {
    #[idempotent(
        key = "id",
        business_key = "order",
        consumer = "charge", allow_shared_consumer,
        attempts = 2,
        replay,
        fingerprint = "amount",
        retries = 2,
        isolation = "serializable"
    )]
    async fn charge(
        tx: &mut sqlx::Transaction<'_, Db>,
        id: &str,
        order: u32,
        amount: u32,
        then: &str,
    ) -> anyhow::Result<u32> {
        act(tx, id, then).await.map(|()| amount)
    }
    let world = World::new().await;
    let deliver = async |id, amount| {
        let received = world.received(id);
        let result = charge(received.on(idem::Unprepared(&world.pool)), id, 7, amount, "fail").await;
        (received.verdict(&result).reason(), result.ok())
    };
    for (id, expected) in [("m1", Reason::Failed), ("m2", Reason::GivenUp), ("m3", Reason::GivenUp)] {
        assert_eq!(deliver(id, 5).await, (expected, None));
    }
    let keys: Vec<_> = world
        .list()
        .await
        .into_iter()
        .map(|letter| letter.business_key.unwrap())
        .collect();
    assert_eq!(keys, ["7", "7"], "the broker still has m1");
    assert_eq!(
        deliver("m2", 6).await,
        (Reason::Permanent, None),
        "the letter does not hold this content"
    );
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).on("charge", async |letter| {
        charge(letter.source(), text(&letter), 7, 5, "succeed").await
    });
    assert_eq!(tally(worker.run_once().await), [2, 0, 0]);
    assert_eq!(deliver("m1", 5).await, (Reason::Done, Some(Outcome::Replayed(5))));
    assert_eq!(deliver("m2", 6).await, (Reason::Permanent, None));
    assert_eq!(world.effects().await, ["m2"]);
}

#[derive(Debug, thiserror::Error)]
enum Hidden {
    #[error(transparent)]
    Delivery(#[from] Error),
    #[error("no stock for {0:?}")]
    NoStock(Option<String>),
}

struct Stock(sqlx::Pool<Db>);

impl Stock {
    #[idempotent(
        key = "id",
        consumer = "stock",
        attempts = 2,
        pool = "self.0.clone()",
        received = "received",
        keep_type
    )]
    async fn reserve(
        &self,
        tx: &mut idem::Tx<'_, Db>,
        received: &Received,
        id: &str,
        has_stock: bool,
    ) -> Result<(), Hidden> {
        let correlation = tx.received().and_then(Received::correlation_id);
        if has_stock {
            Ok(())
        } else {
            Err(Hidden::NoStock(correlation.map(str::to_owned)))
        }
    }
}

#[tokio::test]
async fn a_handler_with_its_own_pool_and_error_type_can_be_dead_lettered_and_replayed() {
    let world = World::new().await;
    let stock = Stock(world.pool.clone());
    let received = world.received("m1").correlation("c-1");
    let result = stock.reserve(&received, "m1", false).await;
    assert_eq!(
        received.verdict(&result),
        Verdict::Acknowledge {
            reason: Reason::GivenUp
        }
    );
    assert_eq!(world.only_letter().await.error, "no stock for Some(\"c-1\")");
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).on("stock", async |letter| stock.reserve(&letter, "m1", true).await);
    assert_eq!(tally(worker.run_once().await), [1, 0, 0]);
}

#[tokio::test]
async fn a_message_dead_lettered_by_one_handler_is_still_retried_if_another_handler_fails() {
    let world = World::new().await;
    let received = world.received("m1");
    bill(received.on(&world.pool), "m1", "refuse").await.unwrap_err();
    let other = idem::once(&world.pool, "mail", "m1", async |tx: &mut Conn| {
        act(tx, "m1", "fail").await
    })
    .await;
    assert_eq!(received.verdict(&other).reason(), Reason::Failed);
}

/// The batch handler can also replay a dead letter.
#[tokio::test]
async fn each_message_in_a_batch_is_acknowledged_retried_or_dead_lettered_individually() {
    #[idempotent(key = "message.0", consumer = "batch", each = "message in messages")]
    async fn many(#[tx] tx: &mut Conn, messages: Vec<(&str, &str)>) -> anyhow::Result<()> {
        for (id, then) in messages {
            act(tx, id, then).await?;
        }
        Ok(())
    }
    let world = World::new().await;
    let messages = vec![("m1", "succeed"), ("m2", "fail"), ("m3", "refuse")];
    let results = idem::batch(messages.clone(), |messages| many(&world.pool, messages)).await;
    let verdicts = messages
        .iter()
        .zip(&results)
        .map(|((id, _), result)| world.received(id).verdict(result).reason());
    assert_eq!(
        verdicts.collect::<Vec<_>>(),
        [Reason::Done, Reason::Failed, Reason::Permanent]
    );
    world
        .letters
        .put(Delivery::of("batch", "m3"), &world.received("m3"), "refused")
        .await
        .unwrap();
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).on("batch", async |letter| {
        many(letter.source(), vec![(text(&letter), "succeed")]).await
    });
    assert_eq!(tally(worker.run_once().await), [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1", "m3"]);
}

#[tokio::test]
async fn p10_p11_dead_lettering_and_replay_work_on_a_single_connection_in_a_spawned_task() {
    let world = World::new().await;
    let pool = world.fixture.pool(1).await;
    let received = world.received("m1").redelivered(true);
    let task = tokio::spawn(async move {
        let memory = idem::Memory::new(&pool, 10, Duration::from_mins(1));
        let mut worker = memory.worker();
        bill(received.on(&mut worker), "m1", "fail").await.unwrap_err();
        let by_hand = Delivery::of("billing", "m1").attempt(2, received.on(&mut worker), async |tx: &mut Conn| {
            act(tx, "m1", "fail").await
        });
        assert_eq!(received.verdict(&by_hand.await).reason(), Reason::GivenUp);
        assert!(
            bill(received.on(&mut worker), "m2", "succeed")
                .await
                .unwrap()
                .is_processed()
        );
        drop(worker);
        let letters = DeadLetters::new(&pool);
        letters
            .put(Delivery::of("billing", "m3"), &received, &Error::Mismatch)
            .await
            .unwrap();
        letters.discard(&Filter::all().key("m3")).await.unwrap();
        letters.replay(&Filter::all()).await.unwrap();
        let worker = DeadLetters::worker(&pool).on("billing", async |letter| {
            bill(letter.on(&memory), "m1", "succeed").await
        });
        tally(worker.run_once().await)
    });
    assert_eq!(task.await.unwrap(), [1, 0, 0]);
    assert_eq!(world.effects().await, ["m1", "m2"]);
}
