//! Several messages that ask for one action, or carry one version: each is kept, and only one takes effect.

use idem::effects::{Failed, Provider};

use super::world::*;

#[idempotent(
    key = "id",
    business_key = "order",
    consumer = "charge", allow_shared_consumer,
    attempts = 3,
    fingerprint = "amount"
)]
async fn charge(#[tx] tx: &mut Conn, id: &str, order: u32, amount: u32, then: &str) -> anyhow::Result<()> {
    act(tx, id, then).await
}

async fn deliver(world: &World, id: &str, amount: u32, then: &str) -> Reason {
    let received = world.received(&format!("[{id:?}, {amount}]"));
    let result = Box::pin(charge(received.on(&world.pool), id, 7, amount, then)).await;
    received.verdict(&result).reason()
}

async fn replay(world: &World, id: &str) -> [u64; 3] {
    assert_eq!(world.letters.replay(&Filter::all().key(id)).await.unwrap(), 1);
    let worker = DeadLetters::worker(&world.pool).on("charge", async |letter| {
        let (id, amount) = letter.json()?;
        charge(letter.source(), id, 7, amount, "succeed").await
    });
    tally(worker.run_once().await)
}

async fn drop_letter(world: &World, filter: Filter) {
    assert_eq!(world.letters.discard(&filter).await.unwrap().letters, 1);
}

async fn keys(world: &World) -> Vec<String> {
    world.list().await.into_iter().filter_map(|letter| letter.key).collect()
}

#[tokio::test]
async fn p15_a_second_message_with_a_dead_lettered_business_key_is_dead_lettered_separately() {
    for [first, second] in [["m1", "m2"], ["m2", "m1"]] {
        let world = World::new().await;
        for (id, then) in [("m1", "refuse"), ("m2", "panic"), ("m2", "panic"), ("m1", "panic")] {
            assert_eq!(deliver(&world, id, 5, then).await, Reason::GivenUp);
        }
        assert_eq!(keys(&world).await, ["m1", "m2"]);
        assert_eq!(replay(&world, first).await, [1, 0, 0]);
        let findings = format!("{:?}", idem::doctor(&world.pool).await.unwrap());
        assert!(!findings.contains("letter-claim"), "{findings}");
        assert_eq!(replay(&world, second).await, [1, 0, 0]);
        assert_eq!(deliver(&world, second, 5, "panic").await, Reason::Done);
        assert_eq!(world.effects().await, [first]);
    }
}

#[tokio::test]
async fn p2_replay_does_not_apply_a_business_key_twice_even_after_its_claim_was_pruned() {
    let world = World::new().await;
    deliver(&world, "m1", 5, "refuse").await;
    deliver(&world, "m2", 5, "panic").await;
    replay(&world, "m2").await;
    world
        .run("DELETE FROM processed_messages WHERE message_id = '|7'")
        .await;
    assert_eq!(replay(&world, "m1").await, [0, 1, 0]);
    assert_eq!(world.effects().await, ["m2"]);
}

#[tokio::test]
async fn discarding_a_dead_letter_leaves_others_with_the_same_business_key_replayable() {
    let world = World::new().await;
    deliver(&world, "m1", 5, "refuse").await;
    drop_letter(&world, Filter::all()).await;
    for id in ["m2", "m3", "m1", "m3"] {
        assert_eq!(deliver(&world, id, 5, "panic").await, Reason::GivenUp);
    }
    assert_eq!(keys(&world).await, ["m2", "m3"]);
    drop_letter(&world, Filter::all().key("m2")).await;
    assert_eq!((world.prune().await, replay(&world, "m3").await), (2, [1, 0, 0]));
    assert_eq!(world.effects().await, ["m3"]);
}

#[tokio::test]
async fn two_messages_with_one_business_key_and_different_content_get_separate_dead_letters() {
    let world = World::new().await;
    deliver(&world, "m1", 5, "refuse").await;
    for _ in 0..2 {
        assert_eq!(deliver(&world, "m2", 6, "panic").await, Reason::GivenUp);
    }
    assert_eq!(replay(&world, "m2").await, [1, 0, 0]);
    assert_eq!(replay(&world, "m1").await, [0, 1, 0]);
    assert!(world.only_letter().await.error.contains("different content"));
    assert_eq!(world.effects().await, ["m2"]);
}

/// Without `attempts`, its verdict is `DeadLetter`.
#[tokio::test]
async fn a_message_whose_business_key_is_dead_lettered_is_not_skipped_as_a_duplicate() {
    let world = World::new().await;
    deliver(&world, "m1", 5, "refuse").await;
    let received = world.received("m2");
    let second = || Delivery::with_business_key("charge", "m2", 7);
    let body = async |tx: &mut Conn| act(tx, "m2", "panic").await;
    let result = second().once(&world.pool, body).await;
    assert!(
        matches!(received.verdict(&result), Verdict::DeadLetter { .. }),
        "{result:?}"
    );
    let put = async || world.letters.put(second(), &received, "behind").await.unwrap();
    assert!(matches!(
        [put().await, put().await],
        [Put::Stored(_), Put::AlreadyGivenUp]
    ));
}

#[tokio::test]
async fn replaying_a_dead_letter_without_a_key_skips_its_message_if_already_processed() {
    let world = World::new().await;
    deliver(&world, "m1", 5, "succeed").await;
    let received = world.received("[\"m1\", 5]").header("idem-id", "m1");
    for actions in [1, 0] {
        world.letters.put_without_key("charge", &received, "no").await.unwrap();
        assert_eq!(replay(&world, "m1").await, [1, 0, 0]);
        assert_eq!(world.rows("processed_messages WHERE message_id = '|7'").await, actions);
        world
            .run("DELETE FROM processed_messages WHERE message_id = '|7'")
            .await;
    }
    assert_eq!(world.effects().await, ["m1"]);
}

#[tokio::test]
async fn messages_without_an_id_are_told_apart_from_redeliveries_by_their_payload() {
    let deliveries: [fn() -> Delivery<'static>; 3] = [
        || Delivery::of("charge", "k").version(1),
        || Delivery::of("charge", "k").version(1).gapless_from(1),
        || Delivery::with_business_key("charge", None::<u32>, 7),
    ];
    for delivery in deliveries {
        let world = World::new().await;
        let handle = async |received: &Received| {
            let card = text(received).to_owned();
            let then = if card == "bad" { "refuse" } else { "succeed" };
            let body = async |tx: &mut Conn| act(tx, &card, then).await;
            Box::pin(delivery().attempt(3, received.on(&world.pool), body)).await
        };
        for card in ["bad", "old", "new", "odd", "new", "bad"] {
            let received = world.received(card);
            assert_eq!(received.verdict(&handle(&received).await).reason(), Reason::GivenUp);
        }
        let letters = world.list().await;
        assert_eq!(letters.len(), 4);
        drop_letter(&world, Filter::all().ids([letters[1].id])).await;
        let worker = DeadLetters::worker(&world.pool).on("charge", async |letter| handle(&letter).await);
        assert_eq!((world.mark().await, tally(worker.run_once().await)), (3, [2, 1, 0]));
        assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [1, 0, 0]));
        assert_eq!(world.effects().await, ["new"]);
    }
}

#[tokio::test]
async fn p13_when_a_declined_and_a_valid_card_for_one_order_are_replayed_only_one_is_charged() {
    fn authorise(card: &str) -> std::future::Ready<Result<String, Failed>> {
        let answer = if card == "good" {
            Ok(card.to_owned())
        } else {
            Err(Failed::declined("no funds"))
        };
        std::future::ready(answer)
    }
    #[idempotent(key = "card", business_key = "order", consumer = "cards", attempts = 1)]
    async fn pay(
        #[tx] tx: &mut Conn,
        (card, order): (&str, u32),
        #[effect(via = "Provider::once()", request = "card.to_owned()", call = "authorise(request)")] paid: String,
    ) -> anyhow::Result<()> {
        act(tx, &paid, "succeed").await
    }
    assert!(idem::effects::set_namespace("test"));
    let world = World::new().await;
    for card in ["bad", "good", "good", "bad"] {
        let received = world.received(card);
        let result = Box::pin(pay(received.on(&world.pool), (card, 7))).await;
        assert_eq!(received.verdict(&result).reason(), Reason::GivenUp);
    }
    assert_eq!(keys(&world).await, ["bad", "good"]);
    let worker = DeadLetters::worker(&world.pool).on("cards", async |letter| {
        Box::pin(pay(letter.source(), (text(&letter), 7))).await
    });
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (2, [1, 1, 0]));
    assert_eq!((world.mark().await, tally(worker.run_once().await)), (1, [1, 0, 0]));
    assert_eq!(world.effects().await, ["good"]);
}
