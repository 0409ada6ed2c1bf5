//! The traps of Redis Streams.

mod faults;

use std::time::Duration;

use idem::doctor::Severity::{Error, Warning};
use idem::failures::MAX_LETTER_BYTES;
use idem_consume_tests::{Act, Kind};
use redis::streams::{StreamInfoConsumersReply, StreamPendingCountReply};
use tokio::task::block_in_place;

use crate::leases::{assert_findings, of_one_key};
use crate::stage::{Broker, Redis, Sent, World, effects, ids, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_one_key_stay_in_order_across_two_consumer_processes() {
    let mut world = World::new(Kind::Redis).await;
    (world.setup.is_ordered, world.setup.window) = (true, 4);
    let mut first = world.worker().await;
    let messages = of_one_key();
    world.publish(&messages).await;
    first.until_health("unsettled: 4,").await;
    let mut second = world.worker().await;
    second.tell("go").await;
    tokio::time::sleep(Duration::from_secs(1)).await;
    first.tell("go").await;
    world.until_counts(messages.len(), 0).await;
    second.stop().await;
    world.finish(&mut first, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_trimmed_pending_entry_is_reported_as_lost_only_if_its_consumer_died() {
    let mut world = World::new(Kind::Redis).await.crowded();
    (world.setup.limit, world.setup.window) = (1, 2);
    let redis = redis(&world);
    let name = &world.setup.name;
    let mut first = world.worker().await;
    let kept = [sent("slow", Act::WaitInside), sent("flaky", Act::Flaky)];
    world.publish(&kept[..1]).await;
    first.until_said("inside ", 1).await;
    world.publish(&kept[1..]).await;
    first.until_health("unsettled: 2,").await;
    redis.ask::<()>("XTRIM", (name, "MAXLEN", 0));
    first.tell("go").await;
    world.finish(&mut first, &kept, 0).await;

    let mut second = world.worker().await;
    world.publish(&[sent("lost", Act::WaitInside)]).await;
    second.until_said("inside ", 1).await;
    redis.ask::<()>("XTRIM", (name, "MAXLEN", 0));
    // It renews its claims meanwhile.
    tokio::time::sleep(world.setup.session / 2).await;
    second.kill().await;
    let third = world.worker().await;
    until("a report", async || {
        let mut healths = third.said("health ").into_iter().chain(second.said("health "));
        healths.any(|health| health.contains("were trimmed or deleted"))
    })
    .await;
    assert_eq!(world.backlog().await, 0);
}

/// Of the group's empty members, only idem's own are removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_does_not_take_back_an_entry_claimed_by_another_program() {
    let mut world = World::new(Kind::Redis).await.hasty();
    world.setup.window = 1;
    let redis = redis(&world);
    let name = &world.setup.name;
    let mut worker = world.worker().await;
    let pending = || {
        redis
            .ask::<StreamPendingCountReply>("XPENDING", (name, "billing", "-", "+", 1))
            .ids
    };
    let messages = [sent("slow", Act::WaitInside)];
    world.publish(&messages).await;
    worker.until_said("inside ", 1).await;
    redis.ask::<()>("XCLAIM", (name, "billing", "stranger", 0, &pending()[0].id));
    tokio::time::sleep(world.setup.session).await;
    assert_eq!(pending()[0].consumer, "stranger");
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;

    redis.ask::<()>("XGROUP", ("CREATECONSUMER", name, "billing", "idem-consume-old"));
    world.declare().await;
    let left: StreamInfoConsumersReply = redis.ask("XINFO", ("CONSUMERS", name, "billing"));
    let is_left = |name| left.consumers.iter().any(|consumer| consumer.name == name);
    assert!(is_left("stranger") && !is_left("idem-consume-old"), "{left:?}");
}

/// A message with a long retry delay waits in the process without being redelivered.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_dead_letter_goes_to_the_dead_letter_stream() {
    let mut world = World::new(Kind::Redis).await;
    // A claim that ran out on a busy machine would deliver the entry again, so a renewal has four seconds to spare.
    world.setup.session = Duration::from_secs(6);
    let mut worker = world.worker().await;
    let huge = Sent {
        payload: vec![b'x'; MAX_LETTER_BYTES + 1],
        ..sent("huge", Act::Pay)
    };
    world.publish(&[huge.clone(), sent("later", Act::Tomorrow)]).await;
    worker.until_said("failed later", 1).await;
    until("the letter", async || world.backlog().await == 1).await;
    tokio::time::sleep(world.setup.session * 5 / 4).await;
    assert_eq!(worker.said("start later").len(), 1);
    worker.stop().await;
    assert!(world.copies().await[0].0 == huge.payload);
}

/// It starts at the first entry of the stream.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_processes_every_entry_despite_a_server_restart() {
    let mut world = World::new(Kind::Redis).await.hasty();
    let messages = many("m", 100, Act::WaitInside);
    world.publish(&messages).await;
    let mut worker = world.worker().await;
    worker.until_said("inside ", 4).await;
    let Broker::Redis(redis) = &mut world.broker else {
        panic!()
    };
    block_in_place(|| redis.server.kill());
    worker.until_health("is_connected: false").await;
    worker.tell("go").await;
    worker.until_health("lost_acknowledgements: 4,").await;
    block_in_place(|| redis.server.run());
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_trimmed_stream_and_server_settings_that_lose_entries() {
    let world = World::new(Kind::Redis).await;
    let redis = redis(&world);
    let name = &world.setup.name;
    let daily = || world.setup.redis().trimmed_after(Duration::from_hours(24));
    world.declare().await;
    assert_findings(world.setup.redis(), &[(Error, "forever")]).await;
    let messages = many("m", 10, Act::Pay);
    world.publish(&messages).await;
    assert_findings(daily(), &[]).await;

    redis.ask::<()>("XTRIM", (name, "MAXLEN", 7));
    assert_findings(daily(), &[(Error, "3 entries were trimmed")]).await;
    world.finish(&mut world.worker().await, &messages[3..], 0).await;
    assert_findings(daily(), &[]).await;
    assert_findings(world.setup.redis(), &[(Error, "forever"), (Error, "drops a message")]).await;

    let careless = (
        "maxmemory",
        "1gb",
        "maxmemory-policy",
        "allkeys-lru",
        "appendonly",
        "no",
    );
    redis.ask::<()>("CONFIG", ("SET", careless));
    assert_findings(daily(), &[(Error, "allkeys-lru"), (Warning, "append-only")]).await;
}

fn redis(world: &World) -> &Redis {
    let Broker::Redis(redis) = &world.broker else {
        panic!("not on Redis")
    };
    redis
}
