//! Entries that Redis drops without a word, and a server that refuses commands.

use std::time::Duration;

use idem::outbox::{Filter, Publisher as _};
use idem::{Event, Outbox};
use idem_consume_tests::{Act, Kind};
use redis::Value;
use redis::streams::StreamRangeReply;

use super::redis;
use crate::leases::assert_findings;
use crate::stage::{World, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_ack_does_not_acknowledge_a_message_in_a_recreated_stream() {
    let mut world = World::new(Kind::Redis).await;
    (world.setup.window, world.setup.session) = (1, Duration::from_hours(24));
    let redis = redis(&world);
    let name = &world.setup.name;
    let mut first = world.worker().await;
    let add = |id, act| redis.ask::<()>("XADD", (name, "1-1", "id", id, "payload", sent(id, act).payload));
    add("old", Act::WaitAfter);
    first.until_said("done old", 1).await;
    redis.ask::<()>("DEL", name);
    let second = world.worker().await;
    add("new", Act::WaitBefore);
    second.until_said("start new", 1).await;

    first.tell("stop").await;
    first.stop().await;
    assert_eq!(world.backlog().await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_stream_deleted_while_it_is_consumed_is_reported_as_a_loss() {
    let world = World::new(Kind::Redis).await;
    let mut worker = world.worker().await;
    let messages = many("m", 2, Act::Pay);
    world.publish(&messages[..1]).await;
    world.until_counts(1, 0).await;
    redis(&world).ask::<()>("DEL", &world.setup.name);
    worker.until_health("was deleted").await;
    world.publish(&messages[1..]).await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_removed_before_they_are_read_are_reported_as_lost_once() {
    let world = World::new(Kind::Redis).await;
    let redis = redis(&world);
    let name = &world.setup.name;
    let messages = many("m", 10, Act::Pay);
    world.declare().await;
    world.publish(&messages[..5]).await;
    redis.ask::<()>("XTRIM", (name, "MAXLEN", 2));
    let mut worker = world.worker().await;
    worker.until_health("3 entries were trimmed").await;
    world.finish(&mut worker, &messages[3..5], 0).await;

    // Trimming what has been read is no loss.
    world.publish(&messages[5..7]).await;
    redis.ask::<()>("XTRIM", (name, "MAXLEN", 2));
    let mut worker = world.worker().await;
    world.finish(&mut worker, &messages[3..7], 0).await;
    assert!(worker.is_health("last_loss: None"));

    world.publish(&messages[7..]).await;
    let newest: StreamRangeReply = redis.ask("XREVRANGE", (name, "+", "-", "COUNT", 2));
    redis.ask::<()>("XDEL", (name, &newest.ids[1].id));
    world
        .worker()
        .await
        .until_health("1 entries were trimmed or deleted")
        .await;
}

/// After these commands, Redis 8 no longer knows how many entries the group has read. Nor does Redis 7 after `SETID`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn entries_deleted_after_their_acknowledgement_are_not_reported_as_lost() {
    let world = World::new(Kind::Redis).await;
    let redis = redis(&world);
    let name = &world.setup.name;
    let messages = many("m", 9, Act::Pay);
    let daily = || world.setup.redis().trimmed_after(Duration::from_hours(24));
    world.declare().await;
    world.publish(&messages).await;
    let all = redis.ask::<StreamRangeReply>("XRANGE", (name, "-", "+")).ids;
    for (count, finished) in [(3, &[2][..]), (2, &[0, 1, 3, 4])] {
        redis.ask::<Value>(
            "XREADGROUP",
            ("GROUP", "billing", "other", "COUNT", count, "STREAMS", name, ">"),
        );
        for &index in finished {
            redis.ask::<()>("XACK", (name, "billing", &all[index].id));
            redis.ask::<()>("XDEL", (name, &all[index].id));
        }
    }
    assert_findings(daily(), &[]).await;
    redis.ask::<()>("XGROUP", ("SETID", name, "billing", &all[4].id));
    assert_findings(daily(), &[]).await;
    let mut worker = world.worker().await;
    world.finish(&mut worker, &messages[5..], 0).await;
    assert!(worker.is_health("last_loss: None"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_consumer_recovers_from_full_memory_revoked_permissions_and_a_deleted_group() {
    let world = World::new(Kind::Redis).await.hasty();
    let redis = redis(&world);
    let name = &world.setup.name;
    let messages = many("m", 9, Act::Pay);
    world.declare().await;
    world.publish(&messages[..3]).await;
    redis.ask::<()>("CONFIG", ("SET", "maxmemory", 1));
    let mut worker = world.worker().await;
    until("no lag", async || world.backlog().await == 0).await;
    redis.ask::<()>("CONFIG", ("SET", "maxmemory", 0));

    redis.ask::<()>("ACL", ("SETUSER", "default", "-eval"));
    world.publish(&messages[3..6]).await;
    worker.until_health("healthy: false").await;
    worker.until_health("permissions to run").await;
    redis.ask::<()>("ACL", ("SETUSER", "default", "+eval"));
    world.until_counts(6, 0).await;

    redis.ask::<()>("XGROUP", ("DESTROY", name, "billing"));
    world.publish(&messages[6..]).await;
    world.finish(&mut worker, &messages, 0).await;
}

/// Redis 8.8 has `XNACK` for this. Older servers get the largest count of deliveries from `XCLAIM`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_entry_with_the_maximum_delivery_count_does_not_stall_the_consumer() {
    let world = World::new(Kind::Redis).await;
    let redis = redis(&world);
    let name = &world.setup.name;
    let messages = many("m", 3, Act::Pay);
    world.declare().await;
    world.publish(&messages).await;
    let first = &redis.ask::<StreamRangeReply>("XRANGE", (name, "-", "+")).ids[0].id;
    redis.ask::<Value>(
        "XREADGROUP",
        ("GROUP", "billing", "other", "COUNT", 1, "STREAMS", name, ">"),
    );
    if redis.ask::<Vec<Value>>("COMMAND", ("INFO", "XNACK")) == [Value::Nil] {
        let count = ("IDLE", 86_400_000, "RETRYCOUNT", i64::MAX);
        redis.ask::<Value>("XCLAIM", (name, "billing", "other", 0, first, count));
    } else {
        redis.ask::<Value>("XNACK", (name, "billing", "FATAL", "IDS", 1, first));
    }
    let mut worker = world.worker().await;
    until("no lag", async || world.backlog().await == 0).await;
    worker.stop().await;
    assert_eq!(world.effects().await.len() + world.letters().await.len(), 3);
}

/// No claim runs out during this test. With its window full, the consumer leaves both of its connections idle.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_idle_connections_closed_by_the_server_are_replaced() {
    let mut world = World::new(Kind::Redis).await;
    (world.setup.window, world.setup.session) = (1, Duration::from_hours(24));
    let redis = redis(&world);
    let mut worker = world.worker().await;
    let publisher = world.setup.publisher();
    let messages = many("m", 2, Act::WaitInside);
    world.publish(&messages).await;
    worker.until_said("inside ", 1).await;
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    let mut transaction = world.pool.begin().await.unwrap();
    idem::publish(&mut transaction, Event::new("events", &1)).await.unwrap();
    transaction.commit().await.unwrap();
    let event = outbox.list(&Filter::all(), 1).await.unwrap().remove(0).event;
    redis.ask::<()>("XGROUP", ("CREATE", "events", "any", 0, "MKSTREAM"));
    publisher.publish(&event).await.unwrap();

    redis.ask::<()>("CONFIG", ("SET", "timeout", 2));
    let clients = || redis.ask::<String>("CLIENT", "LIST").lines().count();
    until("the connections to be closed", async || clients() == 1).await;
    redis.ask::<()>("CONFIG", ("SET", "timeout", 0));
    publisher.publish(&event).await.unwrap();
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;
    assert!(worker.is_health("last_error: None") && worker.starts().len() == 2);
}

/// The loop takes half a minute to act on the backlog, so this test asks the script itself.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_backlog_counts_only_entries_that_this_consumer_could_take() {
    const SCRIPT: &str = concat!(
        include_str!("../../../../idem-consume/src/brokers/redis/position.lua"),
        include_str!("../../../../idem-consume/src/brokers/redis/backlog.lua")
    );
    let world = World::new(Kind::Redis).await;
    let redis = redis(&world);
    let name = &world.setup.name;
    // Without an order, and with one.
    let backlogs =
        |me, idle| [0, 9].map(|depth| redis.ask::<u64>("EVAL", (SCRIPT, 1, name, "billing", me, idle, depth)));
    let read = || {
        redis.ask::<Value>(
            "XREADGROUP",
            ("GROUP", "billing", "first", "COUNT", 1, "STREAMS", name, ">"),
        )
    };
    let day = 86_400_000;
    world.declare().await;
    assert_eq!(backlogs("first", day), [0, 0]);
    world.publish(&many("m", 2, Act::Pay)).await;
    read();
    assert_eq!((backlogs("first", day), backlogs("second", day)), ([1, 1], [1, 0]));
    read();
    assert_eq!((backlogs("second", day), backlogs("second", 0)), ([0, 0], [1, 1]));
}
