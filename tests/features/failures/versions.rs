use idem::failures::Reason::{Done, Early, Failed, GivenUp};

use super::world::*;

#[idempotent(key = "key", consumer = "latest", version = "version", attempts = 2)]
async fn latest(#[tx] tx: &mut Conn, key: &str, version: i64, then: &str) -> anyhow::Result<()> {
    act(tx, &format!("v{version}"), then).await
}

#[idempotent(key = "key", consumer = "gapless", version = "version", gapless, attempts = 2)]
async fn gapless(#[tx] tx: &mut Conn, key: &str, version: i64, then: &str) -> anyhow::Result<()> {
    act(tx, &format!("v{version}"), then).await
}

async fn deliver(world: &World, consumer: &str, deliveries: &[(i64, &str, Reason)]) {
    let mut worker = idem::Worker::new(&world.pool);
    for (index, &(version, then, expected)) in deliveries.iter().enumerate() {
        let received = world.received(&version.to_string()).redelivered(index % 2 == 1);
        let result = match consumer {
            "latest" => latest(received.on(&mut worker), "k", version, then).await,
            _ => gapless(received.on(&mut worker), "k", version, then).await,
        };
        assert_eq!(
            received.verdict(&result).reason(),
            expected,
            "delivery {index}: {result:?}"
        );
    }
}

async fn replay(world: &World) -> [u64; 3] {
    let worker = DeadLetters::worker(&world.pool)
        .on("latest", async |letter| {
            latest(letter.source(), "k", letter.json()?, "succeed").await
        })
        .on("gapless", async |letter| {
            gapless(letter.source(), "k", letter.json()?, "succeed").await
        });
    tally(worker.run_once().await)
}

async fn of_version(world: &World, version: i64) -> Filter {
    let letters = world.list().await.into_iter();
    Filter::all().ids(
        letters
            .filter(|letter| letter.version == Some(version))
            .map(|letter| letter.id),
    )
}

#[tokio::test]
async fn each_version_of_a_key_has_its_own_attempt_count_and_dead_letter() {
    let world = World::new().await;
    let failures = [
        (15, "fail", Failed),
        (25, "fail", Failed),
        (15, "fail", GivenUp),
        (25, "fail", GivenUp),
        (35, "refuse", GivenUp),
    ];
    deliver(&world, "latest", &failures).await;
    assert_eq!(world.prune().await, 0);
    world.letters.discard(&of_version(&world, 35).await).await.unwrap();
    deliver(
        &world,
        "latest",
        &[
            (15, "panic", GivenUp),
            (5, "succeed", Done),
            (35, "panic", GivenUp),
            (20, "succeed", Done),
        ],
    )
    .await;
    assert_eq!(
        (world.mark().await, replay(&world).await),
        (2, [2, 0, 0]),
        "15 is stale by now"
    );
    deliver(&world, "latest", &[(35, "panic", GivenUp), (25, "panic", Done)]).await;
    assert_eq!(world.effects().await, ["v20", "v25", "v5"]);
}

#[tokio::test]
async fn a_version_that_arrives_before_its_predecessor_does_not_use_up_attempts() {
    let world = World::new().await;
    deliver(&world, "gapless", &[(2, "panic", Early); 8]).await;
    assert_eq!(world.counts().await, [(0, 0)]);
}

#[tokio::test]
async fn versions_that_follow_a_dead_lettered_version_wait_until_it_is_replayed() {
    let world = World::new().await;
    let deliveries = [
        (1, "refuse", GivenUp),
        (5, "panic", GivenUp),
        (3, "panic", GivenUp),
        (2, "panic", GivenUp),
        (3, "panic", GivenUp),
    ];
    deliver(&world, "gapless", &deliveries).await;
    let waiting = Filter::all().state(State::Waiting);
    assert_eq!(
        (world.letters.replay(&waiting).await.unwrap(), replay(&world).await),
        (3, [0, 0, 3])
    );
    assert_eq!(world.letters.count(&waiting).await.unwrap(), 3, "they cannot go first");
    world.letters.replay(&of_version(&world, 1).await).await.unwrap();
    assert_eq!(replay(&world).await[..2], [3, 0]);
    // The broker still has version 4.
    deliver(&world, "gapless", &[(4, "succeed", Done), (6, "panic", GivenUp)]).await;
    assert_eq!(replay(&world).await, [2, 0, 0]);
    assert_eq!(world.effects().await, ["v1", "v2", "v3", "v4", "v5", "v6"]);
    assert_eq!(world.rows("processed_messages WHERE result IS NULL").await, 1);
}

/// A version cannot be discarded before its predecessors.
#[tokio::test]
async fn discarding_a_dead_lettered_version_lets_the_following_versions_proceed() {
    let world = World::new().await;
    deliver(
        &world,
        "gapless",
        &[(1, "succeed", Done), (2, "refuse", GivenUp), (3, "panic", GivenUp)],
    )
    .await;
    let early = world.letters.discard(&of_version(&world, 3).await).await.unwrap();
    assert_eq!((early.letters, early.out_of_turn), (0, 1));
    world.letters.discard(&of_version(&world, 2).await).await.unwrap();
    deliver(&world, "gapless", &[(2, "panic", Done)]).await;
    assert_eq!(replay(&world).await, [1, 0, 0]);
    deliver(
        &world,
        "gapless",
        &[(4, "refuse", GivenUp), (6, "panic", GivenUp), (5, "panic", GivenUp)],
    )
    .await;
    assert_eq!(world.letters.discard(&Filter::all()).await.unwrap().letters, 3);
    deliver(&world, "gapless", &[(7, "succeed", Done)]).await;
    assert_eq!(world.effects().await, ["v1", "v3", "v7"]);
}
