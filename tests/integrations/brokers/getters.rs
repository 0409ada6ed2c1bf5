//! What a message says about its origin on each broker: in its first delivery, in the next, and in a replay.

use std::sync::{Arc, Mutex};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use aws_sdk_sqs::types::MessageAttributeValue;
use idem::DeadLetters;
use idem::error::Marked;
use idem::failures::Filter;
use idem_consume::Message;
use idem_consume_tests::Kind;
use lapin::types::{AMQPValue, FieldTable};
use lapin::{BasicProperties, options::BasicPublishOptions};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord};
use sqlx::Postgres;

use crate::stage::{Broker, World};

/// The producer's own, and then its forgeries.
const HEADERS: [(&str, &str); 9] = [
    ("id", "m"),
    ("Tenant", "acme"),
    ("idem-origin-key", "forged"),
    ("idem-origin-topic", "forged"),
    ("idem-origin-position", "forged"),
    ("idem-origin-time", "1.0"),
    ("idem-origin-tombstone", "true"),
    ("idem-routing-key", "forged"),
    ("idem-subject", "forged"),
];

#[derive(Debug, Clone, PartialEq)]
struct Seen {
    tenant: Option<Vec<u8>>,
    key: Option<Vec<u8>>,
    topic: Option<String>,
    time: Option<SystemTime>,
    position: Option<String>,
    is_tombstone: bool,
    error: String,
}

impl Seen {
    fn of(message: &Message<Postgres>) -> Self {
        Self {
            tenant: message.header("tenant").map(Vec::from),
            key: message.key().map(Vec::from),
            topic: message.topic().map(String::from),
            time: message.time(),
            position: message.position().map(String::from),
            is_tombstone: message.is_tombstone(),
            error: message.json::<u8>().unwrap_err().to_string(),
        }
    }
}

/// Sends a message with the key `k`, and as little payload as the broker allows. Kafka also gets a tombstone.
async fn publish(world: &World, seconds: u64) {
    let name = world.setup.name.as_str();
    match &world.broker {
        Broker::Rabbit(rabbit) => {
            rabbit.publish(&[]).await;
            let mut table = FieldTable::default();
            for (name, value) in HEADERS {
                table.insert(name.into(), AMQPValue::LongString(value.into()));
            }
            let properties = BasicProperties::default().with_message_id("m".into());
            let properties = properties.with_timestamp(seconds).with_headers(table);
            let options = BasicPublishOptions::default();
            let sent = rabbit
                .channel
                .basic_publish(name.into(), "k".into(), options, b"", properties);
            assert!(sent.await.unwrap().await.unwrap().is_ack());
        }
        Broker::Kafka(kafka) => {
            let producer: FutureProducer = kafka.config.create().unwrap();
            for payload in [Some(""), None] {
                let headers = HEADERS.map(|(key, value)| Header {
                    key,
                    value: Some(value),
                });
                let headers = headers.into_iter().fold(OwnedHeaders::new(), OwnedHeaders::insert);
                let mut record = FutureRecord::to(name).partition(2).key("k").headers(headers);
                record.payload = payload;
                producer.send(record, Duration::from_mins(1)).await.unwrap();
            }
        }
        Broker::Nats(nats) => {
            let mut headers = async_nats::HeaderMap::new();
            for (name, value) in HEADERS {
                headers.insert(name, value);
            }
            let sent = nats
                .context
                .publish_with_headers(format!("{name}.k"), headers, "".into());
            sent.await.unwrap().await.unwrap();
        }
        Broker::Redis(redis) => drop(redis.ask::<String>("XADD", (name, "*", "key", "k", &HEADERS[..]))),
        Broker::Sqs(sqs) => {
            let request = sqs.client.send_message().queue_url(name).message_body(" ");
            let mut request = request.message_group_id("k").message_deduplication_id("m");
            for (name, value) in HEADERS {
                let value = MessageAttributeValue::builder().data_type("String").string_value(value);
                request = request.message_attributes(name, value.build().unwrap());
            }
            Box::pin(request.send()).await.unwrap();
        }
    }
}

/// The metadata is the key, the topic, the time and the position.
pub(crate) async fn broker_metadata_of_a_message_survives_retries_and_dead_letter_replay(mut world: World) {
    let kind = world.setup.kind;
    if kind == Kind::Sqs {
        world.setup.name.push_str(".fifo");
    }
    world.declare().await;
    let seconds = UNIX_EPOCH.elapsed().unwrap().as_secs();
    publish(&world, seconds).await;

    // Each message fails once, so that it comes again, and is then given up. So an equal one has been seen before.
    let seen = Arc::new(Mutex::new(Vec::new()));
    let count = 1 + usize::from(kind == Kind::Kafka);
    let kept = Arc::clone(&seen);
    let handler = move |message: Message<Postgres>| {
        let mut kept = kept.lock().unwrap();
        let seen = Seen::of(&message);
        let is_known = kept.contains(&seen);
        let error = if is_known {
            Marked::permanent("no")
        } else {
            kept.push(seen);
            Marked::transient("not yet")
        };
        std::future::ready(Err::<(), _>(error))
    };
    let run = world
        .setup
        .consumer()
        .run(&world.pool, world.until_counts(0, count), handler);
    run.await.unwrap();
    let mut seen = seen.lock().unwrap().clone();
    seen.sort_by_key(|seen| seen.position.clone());
    assert_eq!(seen.len(), count, "{seen:#?}");

    let name = &world.setup.name;
    let (key, topic, position, error) = match kind {
        Kind::Rabbit => ("k".to_owned(), "k".to_owned(), None, "it is empty"),
        Kind::Kafka => ("k".to_owned(), name.clone(), Some(format!("{name}/2/0")), "it is empty"),
        Kind::Nats => (
            format!("{name}.k"),
            format!("{name}.k"),
            Some(format!("{name}/1/")),
            "it is empty",
        ),
        Kind::Redis => (
            "k".to_owned(),
            name.clone(),
            Some(format!("{name}/")),
            "has no field `payload`",
        ),
        Kind::Sqs => ("k".to_owned(), name.clone(), Some(String::new()), "it is empty"),
    };
    let first = &seen[0];
    assert_eq!((&first.key, &first.topic), (&Some(key.into_bytes()), &Some(topic)));
    assert_eq!(
        (first.tenant.as_deref(), first.is_tombstone),
        (Some(&b"acme"[..]), false)
    );
    assert!(first.error.contains(error), "{first:?}");
    assert!((UNIX_EPOCH + Duration::from_secs(seconds)..SystemTime::now()).contains(&first.time.unwrap()));
    match (&first.position, position) {
        (Some(found), Some(start)) => assert!(found.starts_with(&start) && found != "forged", "{found}"),
        (found, expected) => assert_eq!(*found, expected),
    }
    if kind == Kind::Kafka {
        assert!(
            seen[1].is_tombstone && seen[1].error.contains("Kafka tombstone"),
            "{seen:#?}"
        );
    }

    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    let worker = DeadLetters::worker(&world.pool).on("billing", async |letter| {
        let replayed = Seen::of(&Message::of_letter(&letter)?);
        assert!(seen.contains(&replayed), "{replayed:?}");
        anyhow::Ok(())
    });
    assert_eq!(worker.run_once().await.unwrap().done, count as u64);
}
