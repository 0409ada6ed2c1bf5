//! The traps of NATS JetStream.

mod declaring;
mod losses;
mod stalls;

use std::time::Duration;

use async_nats::HeaderMap;
use async_nats::jetstream::consumer::{self, AckPolicy};
use async_nats::jetstream::stream::{self, DiscardPolicy, StorageType};
use futures_util::StreamExt as _;
use idem::doctor::Severity::{Error, Warning};
use idem_consume::{Consumer, Id, Message};
use idem_consume_tests::{Act, Kind, bill};
use idem_tests::consuming::until;
use sqlx::Postgres;
use tokio::task::block_in_place;
use tokio::time::timeout;

use crate::leases::{assert_findings, of_one_key};
use crate::stage::{Broker, Nats, Sent, World, effects, ids, many, sent};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_ordered_standby_consumer_takes_over_only_after_the_active_one_dies() {
    let mut world = World::new(Kind::Nats).await.crowded();
    (world.setup.is_ordered, world.setup.window) = (true, 4);
    let mut first = world.worker().await;
    let messages = of_one_key();
    world.publish(&messages).await;
    first.until_health("unsettled: 4,").await;
    // With its window full, the first one asks for nothing.
    let mut second = world.worker().await;
    second.tell("go").await;
    tokio::time::sleep(world.setup.session * 3 / 2).await;
    assert!(second.starts().is_empty() && second.is_health("last_error: None"));
    first.kill().await;
    world.finish(&mut second, &messages, 0).await;
    assert_eq!(effects(&world.pool).await, ids(&messages));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_that_exceeds_max_deliver_is_reported() {
    let mut world = World::new(Kind::Nats).await.crowded();
    world.setup.delivery_limit = 0;
    let mut first = world.worker().await;
    world.publish(&[sent("unlucky", Act::WaitInside)]).await;
    first.until_said("inside ", 1).await;
    let second = world.worker().await;
    first.kill().await;
    second
        .until_health("message 1 of the stream again: it has exceeded")
        .await;
}

/// The original message is terminated.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_is_republished_whatever_its_headers_and_size() {
    let mut world = World::new(Kind::Nats).await;
    world.setup.copies_letters = true;
    let mut worker = world.worker().await;
    let nats = nats(&world);
    let terminated = nats.client.subscribe("$JS.EVENT.ADVISORY.CONSUMER.MSG_TERMINATED.>");
    let mut terminated = terminated.await.unwrap();
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Expected-Stream", world.setup.name.as_str());
    nats.publish_with(&[sent("small", Act::Refuse)], &headers).await;
    let largest = Sent {
        payload: vec![b'x'; nats.client.max_payload() - 30],
        ..sent("large", Act::Pay)
    };
    world.publish(std::slice::from_ref(&largest)).await;
    world.finish(&mut worker, &[], 2).await;
    let copies = world.copies().await;
    assert!(copies.iter().any(|(_, reason)| reason.contains("given up")));
    assert!(copies.iter().any(|(payload, _)| *payload == largest.payload));
    timeout(Duration::from_mins(1), terminated.next()).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_a_copy_that_is_too_large_for_the_dead_letter_stream_is_left_out_and_its_key_goes_on() {
    let mut world = World::new(Kind::Nats).await;
    world.setup.copies_letters = true;
    world.setup.is_ordered = true;
    world.declare().await;
    let context = &nats(&world).context;
    let dead = context.get_stream(format!("{}-dead", world.setup.name)).await.unwrap();
    let config = stream::Config {
        max_message_size: 1024,
        ..dead.cached_info().config.clone()
    };
    context.update_stream(config).await.unwrap();

    let mut messages = [sent("large", Act::Refuse), sent("next", Act::Pay)];
    messages[0].payload.resize(2000, b' ');
    world.publish(&messages).await;
    world.finish(&mut world.worker().await, &messages[1..], 1).await;
    assert_eq!(world.copies().await.len(), 0);
}

/// With `Id::Producer`, the id is the producer's own.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn ids_derived_from_the_stream_sequence_stay_unique_after_the_stream_is_recreated() {
    let world = World::new(Kind::Nats).await;
    let mut headers = HeaderMap::new();
    headers.insert("Nats-Msg-Id", "own");
    for (count, id) in [(1, Id::Producer), (2, Id::Position), (3, Id::Position)] {
        world.declare().await;
        nats(&world).publish_with(&[sent("m", Act::Pay)], &headers).await;
        let handler = async |message: Message<Postgres>| bill(message.source(), message.id(), Act::Pay).await;
        let consumer = Consumer::new("billing", world.setup.nats(), id);
        let ran = consumer.run(&world.pool, world.until_counts(count, 0), handler);
        ran.await.unwrap();
        nats(&world).context.delete_stream(&world.setup.name).await.unwrap();
    }
    let found = effects(&world.pool).await;
    let place = format!("{}/1/", world.setup.name);
    assert!(found[0] == "own" && found[1].starts_with(&place), "{found:?}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_dead_letter_subject_that_the_consumer_itself_reads_is_refused() {
    let world = World::new(Kind::Nats).await;
    let stream = idem_consume::nats::Stream::new(&world.setup.broker, "wide", "billing");
    let stream = stream.declare(["wide.>"]);
    let handler = async |message: Message<Postgres>| bill(message.source(), message.id(), Act::Pay).await;
    let config = stream::Config {
        name: "wide".to_owned(),
        subjects: vec!["wide.>".to_owned()],
        ..stream::Config::default()
    };
    nats(&world).context.create_stream(config).await.unwrap();
    let consumer = Consumer::new("billing", stream.copy_dead_letters("wide.dead"), Id::Producer);
    let ran = consumer.run(&world.pool, tokio::time::sleep(Duration::from_mins(1)), handler);
    assert!(ran.await.unwrap_err().to_string().contains("consumed again"));
}

#[idem::idempotent(key = "id", consumer = "hopeless", attempts = 2, retain = "forever")]
async fn hopeless(tx: &mut sqlx::PgConnection, id: idem_consume::service::MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;

    // The delay is long enough for a service with an inbox to move the message there.
    let error = idem::error::Marked::declined("not now");
    Err(error.retry_after(Duration::from_secs(4)).into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p15_a_router_copies_a_dead_letter_to_the_broker_after_a_retry() {
    let world = World::new(Kind::Nats).await;
    let stream = idem_consume::nats::Stream::new(&world.setup.broker, "copied", "billing");
    let stream = stream.declare(["copied"]).copy_dead_letters("copied-dead");
    let router = Consumer::new("copied", stream, Id::Position)
        .wait_at_broker()
        .on("copied", hopeless);
    let service = idem_consume::Service::new(&world.pool, "consumers").consume(router);
    let service = service.tenant(&idem::Tenant::new(&world.setup.name).unwrap());
    let service = service.waive("durability").waive("shared-consumer").waive("tenants");

    let context = &nats(&world).context;
    let copies = async || {
        let stream = context.get_stream("copied-dead").await.ok()?;
        Some(stream.cached_info().state.messages)
    };
    let story = async {
        until("the streams", async || context.get_stream("copied").await.is_ok()).await;
        context.publish("copied", "{}".into()).await.unwrap().await.unwrap();
        until("the copy", async || copies().await == Some(1)).await;
    };
    Box::pin(service.run_until(story)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_recovers_from_a_deleted_durable_and_a_server_restart() {
    let mut world = World::new(Kind::Nats).await.hasty();
    let mut worker = world.worker().await;
    let messages = many("m", 10, Act::Pay);
    let context = &nats(&world).context;
    let deleted = context.delete_consumer_from_stream("billing", &world.setup.name);
    deleted.await.unwrap();
    world.publish(&messages[..5]).await;
    world.until_counts(5, 0).await;

    let Broker::Nats(nats) = &mut world.broker else {
        panic!()
    };
    block_in_place(|| nats.server.kill());
    worker.until_health("is_connected: false").await;
    block_in_place(|| nats.server.run());
    world.publish(&messages[5..]).await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_existing_durables_settings_are_used_unless_they_would_lose_messages() {
    let world = World::new(Kind::Nats).await;
    let cumulative = consumer::Config {
        ack_policy: AckPolicy::All,
        ..consumer::Config::default()
    };
    create(&world, stream::Config::default(), cumulative).await;
    assert!(world.refusal().await.contains("would forget messages"));

    let strict = consumer::Config {
        max_ack_pending: 3,
        max_batch: 2,
        max_expires: Duration::from_millis(300),
        ..consumer::Config::default()
    };
    create(&world, stream::Config::default(), strict).await;
    let mut worker = world.worker().await;
    let messages = many("m", 10, Act::WaitInside);
    world.publish(&messages).await;
    worker.until_health("unsettled: 3,").await;
    worker.tell("go").await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_stream_settings_that_could_lose_or_repeat_messages() {
    let world = World::new(Kind::Nats).await;
    let aging = |hours| stream::Config {
        max_age: Duration::from_hours(hours),
        ..stream::Config::default()
    };
    let unlimited = consumer::Config::default;
    let careless = stream::Config {
        max_age: Duration::from_mins(5),
        max_messages: 1000,
        storage: StorageType::Memory,
        ..aging(0)
    };
    let limited = consumer::Config {
        max_deliver: 5,
        ..unlimited()
    };
    create(&world, careless, limited).await;
    let expected = [
        (Error, "gives up after 4 redeliveries"),
        (Error, "drops a message after 5m"),
        (Warning, "drops the oldest"),
        (Warning, "in memory"),
        (Warning, "exceeds it gets no dead letter"),
    ];
    assert_findings(world.setup.nats(), &expected).await;

    for (hours, expected) in [
        (0, (Error, "forever")),
        (2, (Warning, "an outage")),
        (48, (Warning, "for 2d")),
    ] {
        create(&world, aging(hours), unlimited()).await;
        assert_findings(world.setup.nats(), &[expected]).await;
    }
    let careful = stream::Config {
        max_messages: 1000,
        discard: DiscardPolicy::New,
        ..aging(24)
    };
    create(&world, careful, unlimited()).await;
    assert_findings(world.setup.nats(), &[]).await;
}

fn nats(world: &World) -> &Nats {
    let Broker::Nats(nats) = &world.broker else {
        panic!("not on NATS")
    };
    nats
}

/// Replaces the stream and its consumer.
async fn create(world: &World, mut stream: stream::Config, mut consumer: consumer::Config) {
    let context = &nats(world).context;
    let name = &world.setup.name;
    context.delete_stream(name).await.ok();
    (stream.name, stream.subjects) = (name.clone(), vec![format!("{name}.>")]);
    consumer.durable_name = Some("billing".to_owned());
    let stream = context.create_stream(stream).await.unwrap();
    stream.create_consumer(consumer).await.unwrap();
}
