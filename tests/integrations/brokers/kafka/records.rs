//! Tombstones, and records behind an open transaction.

use std::time::Duration;

use idem::idempotent;
use idem_consume::service::{Json, MessageId};
use idem_consume::{Consumer, Id, Message, Service};
use idem_consume_tests::Kind;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::message::{Header, OwnedHeaders};
use rdkafka::producer::{FutureProducer, FutureRecord, Producer as _};
use rdkafka::{Message as _, Offset, TopicPartitionList};
use sqlx::PgConnection;
use tokio::task::block_in_place;

use super::in_one_partition;
use crate::observed::recorder;
use crate::stage::{Running, World, until};

const PATIENCE: Duration = Duration::from_mins(1);

async fn produce(world: &World, records: &[(&str, Option<&str>)]) {
    let producer: FutureProducer = world.kafka().config.create().unwrap();
    for &(id, value) in records {
        let header = Header {
            key: "id",
            value: Some(id),
        };
        let mut record = FutureRecord::to(&world.setup.name).partition(0).key("account");
        record.payload = value;
        let record = record.headers(OwnedHeaders::new().insert(header));
        producer
            .send(record, PATIENCE)
            .await
            .map_err(|(error, _)| error)
            .unwrap();
    }
}

#[idempotent(key = "id", consumer = "optional", attempts = 3, retain = "forever")]
async fn optional(tx: &mut PgConnection, MessageId(id): MessageId, value: Option<Json<u8>>) -> sqlx::Result<()> {
    let effect = format!("{id}: {:?}", value.map(|Json(value)| value));
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(effect)
        .execute(tx)
        .await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "required", attempts = 3, retain = "forever")]
async fn required(tx: &mut PgConnection, MessageId(id): MessageId, Json(value): Json<u8>) -> sqlx::Result<()> {
    sqlx::query("SELECT $1").bind(i16::from(value)).execute(tx).await?;
    Ok(())
}

/// An empty value is an error, and the error of plain `Json` suggests `Option`.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_tombstone_record_is_extracted_as_none_by_optional_json() {
    let world = World::new(Kind::Kafka).await;
    world.declare().await;
    produce(&world, &[("set", Some("7")), ("deleted", None), ("empty", Some(""))]).await;
    let consumer = Consumer::new("accounts", world.setup.topic(), Id::Header("id"));
    let tenant = idem::Tenant::new(&world.setup.name).unwrap();
    let service = Service::new(&world.pool, "consumers").tenant(&tenant);
    let service = service.consume(consumer.on("#", optional).on("#", required));
    // Other tests in this process have databases without a tenant.
    let service = service.waive("durability").waive("tenants");
    Box::pin(service.run_until(world.until_counts(2, 3))).await.unwrap();

    assert_eq!(world.effects().await, ["deleted: None", "set: Some(7)"]);
    let letters = world.letters().await;
    let count = |words| {
        letters
            .iter()
            .filter(|contents| contents.letter.error.contains(words))
            .count()
    };
    assert_eq!([count("take `Option<Json<T>>`"), count("it is empty")], [1, 2]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_dead_letter_topic_keeps_tombstones_distinct_from_empty_values() {
    let mut world = World::new(Kind::Kafka).await;
    world.setup.copies_letters = true;
    world.declare().await;
    produce(&world, &[("deleted", None), ("empty", Some(""))]).await;

    let mut config = world.kafka().config.clone();
    let reader: BaseConsumer = config.set("group.id", "reader").create().unwrap();
    let mut partitions = TopicPartitionList::new();
    partitions.add_partition_range(&format!("{}.dead", world.setup.name), 0, 3);
    partitions.set_all_offsets(Offset::Beginning).unwrap();
    reader.assign(&partitions).unwrap();
    let mut values = Vec::new();
    let copied = until("the copies", async || {
        if let Some(Ok(copy)) = reader.poll(Duration::ZERO) {
            values.push(copy.payload().map(<[u8]>::len));
        }
        values.len() == 2
    });
    world.setup.is_ordered = true;
    let handler = async |message: Message<_>| message.json::<u8>().map(drop);
    world.setup.consumer().run(&world.pool, copied, handler).await.unwrap();
    assert_eq!(values, [None, Some(0)]);
}

/// Tansu reports the end of a partition with an open transaction as 0, so the transaction comes first.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_health_reports_records_blocked_by_an_open_kafka_transaction() {
    let world = World::new(Kind::Kafka).await;
    world.declare().await;
    let messages = in_one_partition(21);
    let mut config = world.kafka().config.clone();
    config
        .set("transactional.id", "open")
        .set("transaction.timeout.ms", "600000");
    let producer: FutureProducer = config.create().unwrap();
    block_in_place(|| producer.init_transactions(PATIENCE)).unwrap();
    producer.begin_transaction().unwrap();
    world.kafka().publish_with(&producer, &messages[..1]).await;
    world.publish(&messages[1..]).await;

    let recorder = recorder();
    let consumer = metrics::with_local_recorder(&recorder, || world.setup.consumer());
    let running = Running::start(consumer.stall_after(Duration::from_secs(10)), &world.pool).await;
    let began = std::time::Instant::now();
    let reason = "partition 0 is blocked by a transaction that a producer has left open at offset 0";
    running.until_stalled(reason).await;
    let patience = began.elapsed();
    assert!(
        patience > Duration::from_secs(15),
        "a healthy producer may be this slow: {patience:?}"
    );
    let backlog = "idem_consumer_backlog{consumer=\"billing\"} 21\n";
    until("the backlog", async || recorder.handle().render().contains(backlog)).await;
    assert_eq!(running.seen(), [""; 0]);

    block_in_place(|| producer.commit_transaction(PATIENCE)).unwrap();
    until("all records", async || running.seen().len() == 21).await;
    assert_eq!(running.finish("m000020").await.last_loss, None);
}
