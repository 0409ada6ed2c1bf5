//! Faults that NATS and Redis both have, each on a server of the test's own.

use std::time::Duration;

use futures_util::{FutureExt as _, StreamExt as _};
use idem::doctor::Severity::Error;
use idem_consume::Message;
use idem_consume_tests::{Act, Kind, bill};
use idem_tests::Gateway;
use idem_tests::own::MessageServer;
use sqlx::Postgres;
use tokio::task::block_in_place;
use tokio_util::sync::CancellationToken;

use super::{assert_findings, of_one_key};
use crate::stage::{Broker, Sent, Worker, World, effects, ids, many, sent, until};

/// Runs each of these on both brokers.
macro_rules! on_both {
    ($name:ident, $kind:ident, [$($test:ident,)*]) => {
        mod $name {
            $(
                #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
                async fn $test() {
                    super::$test(super::World::new(super::Kind::$kind).await).await;
                }
            )*
        }
    };
    ($tests:tt) => {
        on_both!(on_nats, Nats, $tests);
        on_both!(on_redis, Redis, $tests);
    };
}

on_both!([
    p16_only_a_few_messages_larger_than_max_bytes_are_buffered_at_a_time,
    p16_the_fetch_size_shrinks_when_it_exceeds_the_servers_buffer_limit,
    p16_ordered_consumption_resumes_at_once_after_a_clean_restart,
    p16_an_unresponsive_server_makes_the_consumer_unhealthy,
    p16_a_consumer_reclaims_its_unacknowledged_messages_after_reconnecting,
    p16_ordered_consumption_resumes_at_once_after_a_lost_connection,
    p16_large_messages_are_all_processed_over_a_slow_network,
    doctor_accepts_a_stream_that_will_be_declared_but_does_not_create_it,
]);

async fn p16_only_a_few_messages_larger_than_max_bytes_are_buffered_at_a_time(world: World) {
    world.declare().await;
    let small = many("a", 1, Act::Pay);
    let large = padded(many("b", 8, Act::Pay), 500_000);
    let consumer = world.setup.consumer().max_bytes(400_000);
    let go = CancellationToken::new();
    let control = consumer.control();
    let gate = go.clone();
    let handler = move |message: Message<Postgres>| {
        let gate = gate.clone();
        async move {
            if message.id().starts_with('b') {
                gate.cancelled().await;
            }
            bill(message.source(), message.id(), Act::Pay).await
        }
    };
    let steps = async {
        world.publish(&small).await;
        world.until_counts(1, 0).await;
        world.publish(&large).await;
        until("a large message", async || control.health().unsettled > 0).await;
        tokio::time::sleep(Duration::from_secs(1)).await;
        // A request to NATS has room for the server's largest message, and some more.
        assert!(control.health().unsettled <= 3, "{control:?}");
        go.cancel();
        world.until_counts(9, 0).await;
    };
    consumer.run(&world.pool, steps, handler).await.unwrap();
}

/// The server cuts a connection that has more than 2 MB to be sent.
async fn p16_the_fetch_size_shrinks_when_it_exceeds_the_servers_buffer_limit(world: World) {
    let mut world = world.hasty();
    world.setup.is_ordered = true;
    world.declare().await;
    let messages = padded((0..24).map(|n| sent(&format!("m{n:02}"), Act::Pay)).collect(), 500_000);
    world.publish(&messages).await;
    if let Broker::Redis(redis) = &world.broker {
        redis.ask::<()>("CONFIG", ("SET", "client-output-buffer-limit", "normal 2mb 0 0"));
    } else {
        configure_nats(&mut world, "max_pending: 2MB");
    }
    let mut worker = world.worker().await;
    world.until_counts(messages.len(), 0).await;
    worker.stop().await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

/// No lease runs out during this test.
async fn p16_ordered_consumption_resumes_at_once_after_a_clean_restart(mut world: World) {
    (world.setup.session, world.setup.is_ordered, world.setup.window) = (Duration::from_hours(24), true, 4);
    let mut first = world.worker().await;
    let messages = of_one_key();
    world.publish(&messages).await;
    first.until_health("unsettled: 4,").await;
    first.tell("stop").await;
    first.stop().await;
    world.finish(&mut world.worker().await, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

/// No lease runs out during this test, and the delayed message keeps its delay.
async fn p16_a_consumer_reclaims_its_unacknowledged_messages_after_reconnecting(mut world: World) {
    (world.setup.session, world.setup.limit) = (Duration::from_hours(24), 1);
    let mut worker = world.worker().await;
    let messages = many("m", 4, Act::WaitInside);
    world.publish(&[sent("later", Act::Tomorrow)]).await;
    worker.until_said("failed later", 1).await;
    world.publish(&messages).await;
    worker.until_said("inside ", 1).await;
    worker.until_health("unsettled: 4,").await;
    cut(&world, &mut worker).await;
    world.until_counts(messages.len(), 0).await;
    until("no lag", async || world.backlog().await == 1).await;
    worker.stop().await;
    assert_eq!(worker.said("start later").len(), 1);
}

/// No lease runs out during this test.
async fn p16_ordered_consumption_resumes_at_once_after_a_lost_connection(mut world: World) {
    (world.setup.session, world.setup.is_ordered) = (Duration::from_hours(24), true);
    let mut worker = world.worker().await;
    let messages = of_one_key();
    world.publish(&messages[..8]).await;
    worker.until_health("unsettled: 8,").await;
    cut(&world, &mut worker).await;
    world.publish(&messages[8..]).await;
    world.finish(&mut worker, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

/// Ends the worker's session, and lets its handlers go on.
async fn cut(world: &World, worker: &mut Worker) {
    world.to_broker.down();
    worker.until_health("is_connected: false").await;
    worker.tell("go").await;
    world.to_broker.up();
}

/// A fetch of all that the budget allows would take several times as long as a lease. A busy machine only makes the
/// fetches smaller.
async fn p16_large_messages_are_all_processed_over_a_slow_network(world: World) {
    let mut world = world.hasty();
    world.declare().await;
    let messages = padded(many("m", 80, Act::Pay), 250_000);
    let network = Gateway::to(&world.setup.broker).await;
    world.publish(&messages).await;
    network.throttle(1_000_000);
    world.setup.broker.clone_from(&network.url);
    let requests = match &world.broker {
        Broker::Nats(nats) => Some(nats.client.subscribe("$JS.API.CONSUMER.MSG.NEXT.>").await.unwrap()),
        _ => None,
    };
    let mut worker = world.worker().await;
    world.finish(&mut worker, &messages, 0).await;
    println!("{} deliveries of {} messages", worker.starts().len(), messages.len());
    // On NATS, acknowledgements interrupt the answers, so the requests have to show their size.
    let largest = requests.map_or(network.largest_answer() as u64, |mut requests| {
        let requests = std::iter::from_fn(|| requests.next().now_or_never().flatten());
        let requests = requests.map(|request| serde_json::from_slice::<serde_json::Value>(&request.payload).unwrap());
        requests
            .filter_map(|request| request["max_bytes"].as_u64())
            .max()
            .unwrap()
    });
    assert!(largest < 2_000_000, "{largest} bytes");
}

async fn p16_an_unresponsive_server_makes_the_consumer_unhealthy(world: World) {
    let mut world = world.hasty();
    let mut worker = world.worker().await;
    let messages = many("m", 3, Act::Pay);
    server(&mut world).freeze();
    worker.until_health("healthy: false").await;
    server(&mut world).thaw();
    world.publish(&messages).await;
    world.finish(&mut worker, &messages, 0).await;
}

async fn doctor_accepts_a_stream_that_will_be_declared_but_does_not_create_it(mut world: World) {
    if world.setup.kind == Kind::Nats {
        assert_findings(world.setup.nats(), &[(Error, "forever")]).await;
    } else {
        assert_findings(world.setup.redis(), &[(Error, "forever")]).await;
    }
    world.setup.declares = false;
    let refusal = world.setup.consumer().doctor().await.unwrap_err().to_string();
    assert!(refusal.starts_with("cannot find the "), "{refusal}");
}

/// Spaces after a JSON value change nothing but its size.
pub(crate) fn padded(mut messages: Vec<Sent>, size: usize) -> Vec<Sent> {
    for message in &mut messages {
        message.payload.resize(size, b' ');
    }
    messages
}

pub(crate) fn server(world: &mut World) -> &mut MessageServer {
    match &mut world.broker {
        Broker::Nats(nats) => &mut nats.server,
        Broker::Redis(redis) => &mut redis.server,
        _ => panic!("neither on NATS nor on Redis"),
    }
}

/// Restarts the server with this configuration.
pub(crate) fn configure_nats(world: &mut World, configuration: &str) {
    let server = server(world);
    let path = server.path("nats.conf");
    std::fs::write(&path, configuration).unwrap();
    block_in_place(|| server.restart_with(&["-c", &path]));
}
