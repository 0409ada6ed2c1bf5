//! Messages that NATS drops without a word.

use std::time::Duration;

use async_nats::jetstream::consumer;
use async_nats::jetstream::stream::{self, RetentionPolicy};
use idem::doctor::Severity::{Error, Warning};
use idem::outbox::{Filter, PublishError, Publisher as _};
use idem::{Event, Outbox};
use idem_consume_tests::{Act, Kind};

use super::{create, nats};
use crate::leases::assert_findings;
use crate::stage::{World, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_late_ack_does_not_acknowledge_a_message_in_a_recreated_stream() {
    let mut world = World::new(Kind::Nats).await;
    // With its window full, the first process does not notice. No lease runs out or is extended.
    (world.setup.window, world.setup.session) = (1, Duration::from_hours(24));
    let mut first = world.worker().await;
    world.publish(&[sent("old", Act::WaitAfter)]).await;
    first.until_said("done old", 1).await;
    nats(&world).context.delete_stream(&world.setup.name).await.unwrap();
    let second = world.worker().await;
    world.publish(&[sent("new", Act::WaitBefore)]).await;
    second.until_said("start new", 1).await;

    first.tell("stop").await;
    first.stop().await;
    assert_eq!(world.backlog().await, 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_message_is_redelivered_promptly_after_its_durable_consumer_is_recreated_mid_delivery() {
    let mut world = World::new(Kind::Nats).await;
    (world.setup.window, world.setup.limit, world.setup.session) = (2, 1, Duration::from_hours(24));
    let mut first = world.worker().await;
    world.publish(&[sent("slow", Act::WaitInside)]).await;
    first.until_said("inside ", 1).await;
    world.publish(&[sent("later", Act::Tomorrow)]).await;
    first.until_health("unsettled: 2,").await;
    let nats = nats(&world);
    let name = &world.setup.name;
    nats.context.delete_consumer_from_stream("billing", name).await.unwrap();
    let config = consumer::pull::Config {
        durable_name: Some("billing".to_owned()),
        ack_wait: world.setup.session,
        ..Default::default()
    };
    nats.context.create_consumer_on_stream(config, name).await.unwrap();
    first.tell("go").await;
    first.until_health("has been created again").await;
    first.until_said("start slow", 2).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_deleted_stream_is_recreated_and_reported_as_a_loss() {
    let world = World::new(Kind::Nats).await;
    let mut worker = world.worker().await;
    let messages = many("m", 2, Act::Pay);
    world.publish(&messages[..1]).await;
    world.until_counts(1, 0).await;
    // The time of creation only counts in whole seconds.
    tokio::time::sleep(Duration::from_secs(1)).await;
    nats(&world).context.delete_stream(&world.setup.name).await.unwrap();
    worker.until_health("was created again or has lost").await;
    world.publish(&messages[1..]).await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn messages_removed_before_they_are_read_are_reported_as_lost() {
    let mut world = World::new(Kind::Nats).await;
    world.setup.window = 1;
    let short = || stream::Config {
        max_messages: 2,
        max_age: Duration::from_hours(24),
        ..stream::Config::default()
    };
    let filtered = consumer::Config {
        filter_subject: format!("{}.4", world.setup.name),
        ..consumer::Config::default()
    };
    for (consumer, severity, words) in [
        (filtered, Warning, "if any, between the sequences 1 and 3"),
        (
            consumer::Config::default(),
            Error,
            "3 messages between the sequences 1 and 3",
        ),
    ] {
        create(&world, short(), consumer).await;
        world.publish(&many("m", 5, Act::Pay)).await;
        let found = world.setup.consumer().doctor().await.unwrap();
        assert!(
            found
                .iter()
                .any(|finding| finding.severity == severity && finding.what.contains(words)),
            "{found:?}"
        );
        let mut worker = world.worker().await;
        worker.until_health(words).await;
        until("no lag", async || world.backlog().await == 0).await;
        worker.stop().await;
    }
    assert_findings(world.setup.nats(), &[(Warning, "drops the oldest")]).await;

    // A hole in the middle only shows in the deliveries.
    create(&world, stream::Config::default(), consumer::Config::default()).await;
    world.publish(&many("n", 3, Act::Pay)).await;
    let stream = nats(&world).context.get_stream(&world.setup.name).await.unwrap();
    stream.delete_message(2).await.unwrap();
    let worker = world.worker().await;
    worker.until_health("1 messages between the sequences 2 and 2").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn publishing_to_a_stream_with_interest_retention_is_refused_until_it_has_a_consumer() {
    let world = World::new(Kind::Nats).await;
    let name = &world.setup.name;
    let outbox = Outbox::new(&world.pool);
    outbox.migrate().await.unwrap();
    let mut transaction = world.pool.begin().await.unwrap();
    let event = Event::new("paid", &1).topic(world.setup.destination());
    idem::publish(&mut transaction, event).await.unwrap();
    transaction.commit().await.unwrap();
    let event = outbox.list(&Filter::all(), 1).await.unwrap().remove(0).event;
    let config = stream::Config {
        name: name.clone(),
        subjects: vec![format!("{name}.>")],
        retention: RetentionPolicy::Interest,
        max_age: Duration::from_hours(24),
        ..stream::Config::default()
    };
    let stream = nats(&world).context.create_stream(config).await.unwrap();
    let publisher = world.setup.publisher();
    let assert_refused = async || {
        let answer = publisher.publish(&event).await;
        assert!(matches!(&answer, Err(PublishError::Refused(_))), "{answer:?}");
    };
    assert_refused().await;
    assert_findings(world.setup.nats(), &[(Warning, "until the consumer exists")]).await;

    let other = consumer::Config {
        durable_name: Some("other".to_owned()),
        filter_subject: format!("{name}.other.*"),
        ..consumer::Config::default()
    };
    stream.create_consumer(other).await.unwrap();
    assert_refused().await;
    world.declare().await;
    publisher.publish(&event).await.unwrap();
    assert_eq!(world.backlog().await, 1);
}
