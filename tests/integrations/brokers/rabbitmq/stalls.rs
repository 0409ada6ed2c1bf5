//! Large messages, a full prefetch, restarts, and connections that go silent.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::time::Duration;

use idem_consume::rabbitmq::Queue;
use idem_consume::{Consumer, Id, Order};
use idem_consume_tests::{Act, Kind};
use tokio::io::{copy, copy_bidirectional, sink};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

use super::Watched;
use crate::stage::{Sent, World, ids, many, sent, until};

/// Room for five of [`large`].
const MAX_BYTES: usize = 550_000;

fn large(count: usize) -> Vec<Sent> {
    let enlarge = |sent| Sent {
        payload: vec![b' '; 100_000],
        key: 0,
        ..sent
    };
    many("large", count, Act::Pay).into_iter().map(enlarge).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_the_prefetch_count_adapts_to_the_message_size() {
    let world = World::new(Kind::Rabbit).await;
    let consumer = world.setup.consumer().max_bytes(MAX_BYTES);
    let rabbit = world.rabbit();
    Watched::run(&world, consumer, async |watched| {
        world.publish(&many("small", 20, Act::Pay)).await;
        watched.until_handled(20).await;
        watched.is_open.send_replace(false);
        world.publish(&large(40)).await;
        until("a prefetch of five", async || rabbit.count("").await == (35, 1)).await;
        watched.is_open.send_replace(true);
        watched.until_handled(60).await;

        // The budget's estimate of sizes halves within some 700 messages.
        world.publish(&many("later", 1600, Act::Pay)).await;
        watched.until_handled(1660).await;
        watched.is_open.send_replace(false);
        world.publish(&many("last", 15, Act::Pay)).await;
        until("a larger prefetch", async || watched.control.health().unsettled >= 15).await;
        watched.is_open.send_replace(true);
        assert_eq!(watched.control.health().last_error, None);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_ordered_consumer_buffers_only_a_few_large_messages() {
    let world = World::new(Kind::Rabbit).await;
    let messages = large(40);
    let consumer = world.setup.consumer().order(Order::Key).max_bytes(MAX_BYTES);
    Watched::run(&world, consumer, async |watched| {
        watched.is_open.send_replace(false);
        world.publish(&messages).await;
        let error = || watched.control.health().last_error;
        until("advice", async || {
            error().is_some_and(|text| text.contains("max_bytes"))
        })
        .await;
        assert!(watched.control.health().unsettled <= 6);
        watched.is_open.send_replace(true);
        watched.until_handled(40).await;
        assert_eq!(watched.ids(), ids(&messages));
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_of_one_key_stay_in_order_across_a_consumer_restart() {
    let world = World::new(Kind::Rabbit).await;
    let consumer = || {
        let queue = world.setup.queue().prefetch(8).single_active_consumer();
        let consumer = Consumer::new("billing", queue, Id::Producer).order(Order::Key);
        consumer.grace(Duration::ZERO)
    };
    let messages = many("m", 20, Act::Pay).into_iter().map(|sent| Sent { key: 0, ..sent });
    let messages: Vec<_> = messages.collect();
    Watched::run(&world, consumer(), async |watched| {
        watched.is_open.send_replace(false);
        world.publish(&messages).await;
        until("a full prefetch", async || watched.control.health().unsettled == 8).await;
    })
    .await;
    Watched::run(&world, consumer(), async |watched| {
        watched.until_handled(20).await;
        assert_eq!(watched.ids(), ids(&messages));
    })
    .await;
}

/// Both consumers see the same backlog, but it is only the active one's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_blocked_queue_makes_the_active_consumer_unhealthy_but_not_the_standby() {
    let world = World::new(Kind::Rabbit).await;
    let consumer = |seconds| {
        let queue = world.setup.queue().prefetch(1).single_active_consumer();
        let consumer = Consumer::new("billing", queue, Id::Producer).order(Order::Key);
        consumer.stall_after(Duration::from_secs(seconds))
    };
    let mut messages = many("m", 3, Act::Pay);
    messages[0].payload = b"tomorrow".to_vec();
    Watched::run(&world, consumer(4), async |active| {
        Watched::run(&world, consumer(1), async |standby| {
            world.publish(&messages).await;
            active.until_stalled("other messages are waiting behind").await;
            let health = standby.control.health();
            assert!(health.is_healthy() && health.last_error.is_none(), "{health:?}");
        })
        .await;
    })
    .await;
}

/// With rare heartbeats, only the loop's question about the backlog finds the silence.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_an_unresponsive_connection_is_closed_and_replaced() {
    let world = World::new(Kind::Rabbit).await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let server = world.to_broker.address.clone();
    let url = world
        .setup
        .broker
        .replace(&server, &listener.local_addr().unwrap().to_string());
    let mute = Arc::new(Notify::new());
    let closed = Arc::new(AtomicUsize::new(0));
    let shared = (Arc::clone(&mute), Arc::clone(&closed));
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut server = TcpStream::connect(&server).await.unwrap();
            let (mute, closed) = shared.clone();
            tokio::spawn(async move {
                tokio::select! {
                    _ = copy_bidirectional(&mut client, &mut server) => return,
                    () = mute.notified() => {}
                }
                copy(&mut client, &mut sink()).await.ok();
                closed.fetch_add(1, Relaxed);
            });
        }
    });
    let queue = Queue::new(format!("{url}?heartbeat=3000"), &world.setup.name).declare();
    let consumer = Consumer::new("billing", queue, Id::Producer).stall_after(Duration::from_secs(3));
    Watched::run(&world, consumer, async |watched| {
        mute.notify_waiters();
        world.publish(&many("m", 3, Act::Pay)).await;
        watched.until_handled(3).await;
        assert_eq!(closed.load(Relaxed), 1);
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_processing_messages_restores_health_after_repeated_connection_failures() {
    let world = World::new(Kind::Rabbit).await;
    let consumer = world.setup.consumer().stall_after(Duration::from_hours(1));
    Watched::run(&world, consumer, async |watched| {
        until("three failed connections", async || {
            let health = watched.control.health();
            let has_stalled = health
                .stall
                .is_some_and(|stall| stall.reason.contains("keeps failing soon"));
            if health.is_connected && !has_stalled {
                world.to_broker.up();
            }
            has_stalled
        })
        .await;
        // Time alone would take a minute. A slow machine only sends fewer messages.
        let mut count = 0;
        until("health", async || {
            count += 1;
            world.publish(&[sent(&count.to_string(), Act::Pay)]).await;
            watched.until_handled(count).await;
            assert!(count < 100, "{:?}", watched.control);
            watched.control.health().is_healthy()
        })
        .await;
    })
    .await;
}

/// RabbitMQ 4.3 would otherwise give an overdue message to the standby, and cancel the subscription.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_consumer_with_an_order_or_its_own_queue_asks_for_a_timeout_of_thirty_days() {
    // The argument's name, its type, and 2,592,000,000 milliseconds.
    const ARGUMENT: &[u8] = b"x-consumer-timeoutl\0\0\0\0\x9a\x7e\xc8\0";
    let mut world = World::new(Kind::Rabbit).await;
    for (declares, is_ordered, is_sent) in [(true, false, true), (false, true, true), (false, false, false)] {
        world.setup.declares = declares;
        world.setup.is_ordered = is_ordered;
        let held = world.to_broker.hold(ARGUMENT);
        let seen = tokio::spawn(async { held.await.is_ok() });
        Watched::run(&world, world.setup.consumer(), async |watched| {
            world
                .publish(&[sent(&format!("{declares} {is_ordered}"), Act::Pay)])
                .await;
            watched.until_handled(1).await;
        })
        .await;
        // Replacing a trap that has not sprung ends the task that waits for it.
        drop(world.to_broker.hold(ARGUMENT));
        assert_eq!(seen.await.unwrap(), is_sent, "{declares} {is_ordered}");
    }
}
