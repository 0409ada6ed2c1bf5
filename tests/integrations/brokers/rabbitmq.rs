//! RabbitMQ's own traps.

mod foreign;
mod losses;
mod node;
mod stalls;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::doctor::Severity;
use idem::error::Marked;
use idem::failures::MAX_LETTER_BYTES;
use idem_consume::{Consumer, Control, Id, Message};
use idem_consume_tests::{Act, Kind};
use lapin::BasicProperties;
use lapin::options::{BasicGetOptions, BasicPublishOptions};
use lapin::types::{AMQPValue, FieldTable, ShortString};
use sqlx::Postgres;
use tokio::sync::watch;

use crate::stage::{Sent, World, many, sent, until};

/// What a test sees of a consumer in its own process.
struct Watched {
    control: Control,
    handled: Arc<Mutex<Vec<Handled>>>,
    /// Handlers wait while this is false.
    is_open: watch::Sender<bool>,
}

struct Handled {
    id: String,
    headers: Vec<(String, Vec<u8>)>,
}

impl Watched {
    /// Runs the consumer for as long as the test does. A message with the payload `once more` fails at first, and
    /// `tomorrow` asks for a day's delay.
    async fn run(world: &World, consumer: Consumer, test: impl AsyncFnOnce(&Self)) {
        let watched = Self {
            control: consumer.control(),
            handled: Arc::default(),
            is_open: watch::Sender::new(true),
        };
        let handled = Arc::clone(&watched.handled);
        let is_open = watched.is_open.subscribe();
        let closure = move |message: Message<Postgres>| {
            let handled = Arc::clone(&handled);
            let mut is_open = is_open.clone();
            async move {
                is_open.wait_for(|is_open| *is_open).await?;
                if message.payload() == b"once more" && message.delivery_count() == 1 {
                    return Err(Marked::transient("not yet")
                        .retry_after(Duration::from_millis(100))
                        .into());
                }
                if message.payload() == b"tomorrow" {
                    return Err(Marked::transient("closed").retry_after(Duration::from_hours(24)).into());
                }
                let id = message.id().to_owned();
                let headers = message.headers().to_vec();
                handled.lock().unwrap().push(Handled { id, headers });
                anyhow::Ok(())
            }
        };
        let test = async {
            until("a connection", async || watched.control.health().is_connected).await;
            test(&watched).await;
        };
        let consumer = consumer.policy(&idem_consume_tests::policy());
        Box::pin(consumer.run(&world.pool, Box::pin(test), closure))
            .await
            .unwrap();
    }

    /// In the order in which they were first handled.
    fn ids(&self) -> Vec<String> {
        let handled = self.handled.lock().unwrap();
        let mut seen = std::collections::HashSet::new();
        let ids = handled.iter().map(|message| message.id.clone());
        ids.filter(|id| seen.insert(id.clone())).collect()
    }

    async fn until_handled(&self, count: usize) {
        until(&format!("{count} messages"), async || self.ids().len() >= count).await;
    }

    async fn until_stalled(&self, part: &str) {
        let stall = || self.control.health().stall;
        until(part, async || {
            stall().is_some_and(|current| current.reason.contains(part))
        })
        .await;
        assert!(!self.control.health().is_healthy());
    }
}

fn text(text: &str) -> AMQPValue {
    AMQPValue::LongString(text.into())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_delayed_retry_waits_in_a_broker_queue_and_keeps_its_attempt_count() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.window = 1;
    let mut worker = world.worker().await;
    let name = world.setup.name.as_str();
    let channel = &world.rabbit().channel;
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
    let options = BasicPublishOptions::default();
    let payload = sent("", Act::Tomorrow).payload;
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_retry_waits_in_the_process_if_the_delay_queue_is_missing() {
    let world = World::new(Kind::Rabbit).await;
    let worker = world.worker().await;
    let messages = [sent("flaky", Act::Flaky)];
    world.rabbit().delete(".wait.short").await;
    world.publish(&messages).await;
    world.until_counts(1, 0).await;
    worker.until_health("it does not exist").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_oversized_dead_letter_stays_unacknowledged_until_the_dead_letter_queue_has_it() {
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
async fn a_hung_dead_letter_publish_times_out_without_blocking_other_messages() {
    const LETTERS: usize = 30;
    let mut world = World::new(Kind::Rabbit).await;
    (world.setup.limit, world.setup.copies_letters) = (1, true);
    let mut worker = world.worker().await;
    let good = [sent("good", Act::Pay)];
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
async fn doctor_checks_the_queues_ttl_and_delivery_limit_against_the_retry_attempts() {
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
            .map(|finding| (finding.severity, finding.check, finding.remedy))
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
        found[0].2.contains("to at least 5") && found[1].2.contains("\"1d10m\""),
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
async fn startup_fails_if_the_queue_is_missing_and_not_declared() {
    let mut world = World::new(Kind::Rabbit).await;
    world.setup.declares = false;
    assert!(world.refusal().await.starts_with("cannot find the queue"));
}
