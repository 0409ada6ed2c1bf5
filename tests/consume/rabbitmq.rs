//! RabbitMQ's own traps.

use std::time::Duration;

use idem::doctor::Severity;
use idem::failures::MAX_LETTER_BYTES;
use idem_consume::{Consumer, Id};
use idem_consume_tests::{Act, Kind};
use lapin::BasicProperties;
use lapin::options::{BasicGetOptions, BasicPublishOptions, QueueDeclareOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};

use crate::stage::{Sent, World, many, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_message_waits_in_the_broker_and_keeps_its_history() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.window = 1;
    let (mut worker, name, channel) = (world.worker().await, world.setup.name.as_str(), &world.rabbit().channel);
    let mut headers = FieldTable::default();
    headers.insert("tenant".into(), AMQPValue::LongString("acme".into()));
    headers.insert(
        "CC".into(),
        AMQPValue::FieldArray(vec![AMQPValue::LongString(name.into())].into()),
    );
    headers.insert("x-death".into(), AMQPValue::FieldArray(Vec::new().into()));
    for name in ["x-first-death-queue", "x-last-death-queue"] {
        headers.insert(name.into(), AMQPValue::LongString("elsewhere".into()));
    }
    let properties = BasicProperties::default()
        .with_message_id("later".into())
        .with_headers(headers);
    let (options, payload) = (BasicPublishOptions::default(), sent("", Act::Tomorrow).payload);
    let published = channel
        .basic_publish("".into(), name.into(), options, &payload, properties)
        .await;
    assert!(published.unwrap().await.unwrap().is_ack());
    world.publish(&many("m", 5, Act::Pay)).await;
    world.until_counts(5, 0).await;
    worker.stop().await;

    assert_eq!(
        (world.backlog().await, world.rabbit().count(".wait.long").await.0),
        (1, 1)
    );
    let waiting = channel
        .basic_get(format!("{name}.wait.long").into(), BasicGetOptions { no_ack: true })
        .await;
    let properties = waiting.unwrap().unwrap().delivery.properties;
    let headers = properties.headers().as_ref().unwrap().inner();
    assert_eq!(headers.get("idem-attempt"), Some(&AMQPValue::LongLongInt(2)));
    // The waiting queue adds its own count.
    let names = headers
        .keys()
        .map(ShortString::as_str)
        .filter(|name| !name.ends_with("-count"));
    assert_eq!(
        names.collect::<Vec<_>>(),
        ["idem-attempt", "idem-first-seen", "idem-routing-key", "tenant"]
    );
    assert_eq!(properties.expiration().as_ref().unwrap().as_str(), "86400000");
}

/// RabbitMQ refuses to declare a queue that exists with other arguments, so changing one stops every upgraded consumer.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p17_queues_keep_the_names_and_arguments_of_earlier_releases() {
    let world = World::new(Kind::Rabbit).await;
    world.declare().await;
    let (name, channel) = (world.setup.name.as_str(), &world.rabbit().channel);
    let text = |text: &str| AMQPValue::LongString(text.into());
    let leading_to = |queue: &str| {
        vec![
            ("x-dead-letter-exchange", text("")),
            ("x-dead-letter-routing-key", text(queue)),
            ("x-dead-letter-strategy", text("at-least-once")),
            ("x-overflow", text("reject-publish")),
        ]
    };
    let mut main = leading_to(&format!("{name}.dead"));
    main.push(("x-delivery-limit", i64::from(world.setup.delivery_limit).into()));
    let waits = [".wait.short", ".wait.medium", ".wait.long"].map(|suffix| (suffix, leading_to(name)));
    for (suffix, own) in [("", main), (".dead", Vec::new())].into_iter().chain(waits) {
        let mut arguments = FieldTable::default();
        for (name, value) in own.into_iter().chain([("x-queue-type", text("quorum"))]) {
            arguments.insert(name.into(), value);
        }
        let durable = QueueDeclareOptions::durable();
        for options in [durable.passive(), durable] {
            let declared = channel.queue_declare(format!("{name}{suffix}").into(), options, arguments.clone());
            declared.await.expect(suffix);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn without_its_waiting_queue_a_delayed_message_is_held() {
    let world = World::new(Kind::Rabbit).await;
    let (worker, messages) = (world.worker().await, [sent("flaky", Act::Flaky)]);
    world.rabbit().delete(".wait.short").await;
    world.publish(&messages).await;
    world.until_counts(1, 0).await;
    worker.until_health("it does not exist").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_letter_too_large_for_the_table_is_held_until_the_broker_has_it() {
    let world = World::new(Kind::Rabbit).await;
    let mut worker = world.worker().await;
    world.rabbit().delete(".dead").await;
    let huge = Sent {
        payload: vec![b'x'; MAX_LETTER_BYTES + 1],
        ..sent("huge", Act::Pay)
    };
    world.publish(&[huge.clone(), sent("small", Act::Refuse)]).await;
    worker.until_health("held: 1,").await;
    // Another consumer declares the queue again.
    world.declare().await;
    until("the letter", async || world.rabbit().count(".dead").await.0 == 1).await;
    world.finish(&mut worker, &[], 1).await;
    assert!(
        world
            .copies()
            .await
            .into_iter()
            .map(|(payload, _)| payload)
            .eq([huge.payload])
    );
}

/// If each letter kept the only place until its copy timed out, the good message would outwait the test's patience.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_copy_that_gets_no_answer_times_out_and_holds_no_place() {
    const LETTERS: usize = 30;
    let mut world = World::new(Kind::Rabbit).await;
    (world.setup.limit, world.setup.copies_letters) = (1, true);
    let (mut worker, good) = (world.worker().await, [sent("good", Act::Pay)]);
    let ignored = || world.to_broker.ignored.lock().unwrap();
    ignored().takes_new = true;
    world.publish(&many("bad", LETTERS, Act::Refuse)).await;
    world.until_counts(0, LETTERS).await;
    world.publish(&good).await;
    world.until_counts(1, LETTERS).await;
    until("the publisher", async || !ignored().connections.is_empty()).await;

    ignored().takes_new = false;
    worker.until_health("deadline has elapsed").await;
    world.finish(&mut worker, &good, LETTERS).await;
    assert_eq!(world.copies().await.len(), LETTERS);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_consumer_outlives_its_queue() {
    let world = World::new(Kind::Rabbit).await;
    let (mut worker, messages) = (world.worker().await, many("m", 5, Act::Pay));
    world.rabbit().delete("").await;
    worker.until_health("the broker has ended the subscription").await;
    worker.until_health("is_connected: true").await;
    world.publish(&messages).await;
    world.finish(&mut worker, &messages, 0).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_adds_the_bounds_up_and_compares_the_limit_with_attempts() {
    let world = World::new(Kind::Rabbit).await;
    let queue = |hours, limit| {
        world
            .setup
            .queue()
            .ttl(Duration::from_hours(hours))
            .delivery_limit(limit)
    };
    let consumer = |queue| Consumer::new("billing", queue, Id::Producer);
    let findings = async |queue| {
        let findings = consumer(queue).doctor().await.unwrap().into_iter();
        findings
            .map(|it| (it.severity, it.check, it.remedy))
            .collect::<Vec<_>>()
    };
    let declared = async |queue: idem_consume::rabbitmq::Queue| {
        world.rabbit().delete("").await;
        let consumer = consumer(queue.clone());
        let control = consumer.control();
        let connected = until("a connection", async || control.health().is_connected);
        consumer
            .run(&world.pool, connected, async |_| anyhow::Ok(()))
            .await
            .unwrap();
        findings(queue).await
    };

    let found = declared(queue(8, 4)).await;
    assert!(
        matches!(
            found[..],
            [
                (Severity::Error, "delivery-limit", _),
                (Severity::Warning, "redelivery", _)
            ]
        ),
        "{found:?}"
    );
    assert!(
        found[0].2.contains("to 5") && found[1].2.contains("\"1d10m\""),
        "{found:?}"
    );
    assert!(matches!(
        findings(queue(7, 5)).await[..],
        [(Severity::Warning, "broker", _)]
    ));
    assert_eq!(declared(queue(7, 5)).await, []);
    assert!(matches!(
        declared(world.setup.queue()).await[..],
        [(Severity::Error, "redelivery", _)]
    ));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_queue_that_is_only_checked_has_to_exist() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.declares = false;
    assert!(world.refusal().await.starts_with("cannot find the queue"));
}
