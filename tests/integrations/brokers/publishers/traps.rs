//! Each broker's own ways to say no, or nothing.

use std::time::Duration;

use async_nats::jetstream::stream::{Config, DiscardPolicy};
use idem::Event;
use idem::outbox::{PublishError, Publisher as _};
use idem_consume_tests::Kind;
use idem_outbox::{Kafka, RabbitMq};
use lapin::options::{BasicGetOptions, QueueDeclareOptions};
use lapin::types::FieldTable;
use rdkafka::Message as _;
use rdkafka::consumer::{BaseConsumer, Consumer as _};
use rdkafka::mocking::MockCluster;
use rdkafka::types::RDKafkaApiKey::Produce;
use rdkafka::types::RDKafkaRespErr::{
    RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE as TOO_LARGE, RD_KAFKA_RESP_ERR_NOT_ENOUGH_REPLICAS as FEW_REPLICAS,
    RD_KAFKA_RESP_ERR_OUT_OF_ORDER_SEQUENCE_NUMBER as OUT_OF_SEQUENCE,
};
use tokio::time::timeout;

use super::{assert_unavailable, header, verdict, world};
use crate::stage::{Broker, World};

/// The event's id, type, correlation id and content type become AMQP properties.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_full_rabbitmq_queue_is_reported_as_an_outage() {
    let world = world(Kind::Rabbit).await;
    let publisher = world.setup.publisher();
    let channel = &world.rabbit().channel;
    let mut one_place = FieldTable::default();
    one_place.insert("x-max-length".into(), 1.into());
    one_place.insert(
        "x-overflow".into(),
        lapin::types::AMQPValue::LongString("reject-publish".into()),
    );
    let options = QueueDeclareOptions::exclusive();
    let queue = channel.queue_declare("".into(), options, one_place).await.unwrap();
    let event = || world.event(0).topic(queue.name().as_str()).correlation("request-1");

    let oversized = world.outgoing(event().header("notes", "n".repeat(200_000))).await;
    assert!(verdict(&publisher, &oversized).await.unwrap_err().contains("frame"));
    let event = world.outgoing(event()).await;
    verdict(&publisher, &event).await.unwrap();
    let full = publisher.publish(&event).await.unwrap_err();
    assert!(
        matches!(&full, PublishError::Unavailable(why) if why.to_string().contains("full")),
        "{full}"
    );
    assert_unavailable(&RabbitMq::new(&world.setup.broker, "idem-no-exchange"), &event).await;

    let got = channel
        .basic_get(queue.name().clone(), BasicGetOptions { no_ack: true })
        .await;
    let got = got.unwrap().unwrap().delivery.properties;
    let texts = [got.message_id(), got.kind(), got.correlation_id(), got.content_type()];
    let texts = texts.map(|text| text.as_ref().unwrap().as_str());
    assert_eq!(texts, [event.id(), "counted", "request-1", "application/json"]);
    assert_eq!(*got.delivery_mode(), Some(2));
    verdict(&publisher, &event).await.unwrap();
}

/// It also drops a repeated event.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nats_refuses_an_event_that_no_stream_accepts() {
    let world = world(Kind::Nats).await;
    let Broker::Nats(nats) = &world.broker else {
        unreachable!()
    };
    let small = Config {
        name: "small".to_owned(),
        max_messages: 2,
        max_message_size: 1000,
        discard: DiscardPolicy::New,
        ..Config::default()
    };
    nats.context.create_stream(small).await.unwrap();
    let _listener = nats.client.subscribe("overheard").await.unwrap();
    let publisher = world.setup.publisher();
    let send = async |event: Event| verdict(&publisher, &world.outgoing(event).await).await;
    let event = |number| world.event(number).topic("small").id_from(number.to_string());

    let large = Event::new("small", &"x".repeat(2000));
    assert!(send(large).await.unwrap_err().contains("exceeds"));
    for number in [1, 1, 2] {
        send(event(number)).await.unwrap();
    }
    // A refused event must not count as seen.
    for _ in 0..2 {
        assert!(send(event(3)).await.unwrap_err().contains("maximum messages"));
    }
    assert!(
        send(event(4).topic("overheard"))
            .await
            .unwrap_err()
            .contains("no stream")
    );
    assert!(
        send(event(5).topic("two words"))
            .await
            .unwrap_err()
            .contains("not a subject")
    );
}

/// Tansu refuses nothing, so this runs on librdkafka's own cluster.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_kafka_publisher_distinguishes_refused_records_from_outages() {
    let world = world(Kind::Kafka).await;
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(&world.setup.name, 1, 1).unwrap();
    // A new producer has to connect within this time, or a later attempt meets the error that was meant for it.
    let publisher = Kafka::new(cluster.bootstrap_servers()).set("message.timeout.ms", "6000");
    // The publisher has to overrule this.
    let publisher = publisher.set("acks", "0");
    let event = world.outgoing(world.event(0).key("order-1")).await;
    verdict(&publisher, &event).await.unwrap();

    // The record is refused in its batch, and then alone.
    cluster.request_errors(Produce, &[TOO_LARGE, TOO_LARGE]);
    assert!(verdict(&publisher, &event).await.unwrap_err().contains("too large"));
    cluster.request_errors(Produce, &vec![FEW_REPLICAS; 1000]);
    assert_unavailable(&publisher, &event).await;
    cluster.clear_request_errors(Produce);
    verdict(&publisher, &event).await.unwrap();
    // This is fatal for an idempotent producer.
    cluster.request_errors(Produce, &[OUT_OF_SEQUENCE]);
    assert_unavailable(&publisher, &event).await;
    verdict(&publisher, &event).await.unwrap();

    let mut config = world.kafka().config.clone();
    config.set("bootstrap.servers", cluster.bootstrap_servers());
    let reader: BaseConsumer = config.set("group.id", "reader").create().unwrap();
    let mut start = rdkafka::TopicPartitionList::new();
    let first = rdkafka::Offset::Beginning;
    start.add_partition_offset(&world.setup.name, 0, first).unwrap();
    reader.assign(&start).unwrap();
    let record = tokio::task::block_in_place(|| reader.poll(Duration::from_mins(1)));
    assert_eq!(record.unwrap().unwrap().key(), Some(&b"order-1"[..]));
}

/// A payload that is not text is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn sqs_fifo_events_get_a_message_group_and_a_deduplication_id() {
    let mut world = World::new(Kind::Sqs).await;
    world.setup.name.push_str(".fifo");
    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    world.declare().await;
    let publisher = world.setup.publisher();
    for payload in [&b""[..], b"\xff", b"\x00", "\u{FFFF}".as_bytes()] {
        let event = Event::bytes(&world.setup.name, "application/protobuf", payload);
        let refusal = verdict(&publisher, &world.outgoing(event).await).await.unwrap_err();
        assert!(refusal.contains("only takes text"), "{refusal}");
    }

    let keys = ["order-1", "order-1", "Straße 7"];
    for (number, key) in keys.iter().enumerate() {
        let event = world.outgoing(world.event(number).key(key)).await;
        verdict(&publisher, &event).await.unwrap();
        verdict(&publisher, &event).await.unwrap();
    }
    let Broker::Sqs(sqs) = &mut world.broker else {
        unreachable!()
    };
    sqs.name.push_str(".fifo");
    assert_eq!(world.backlog().await, 3);
    for message in world.receive(3).await {
        let group = ["order-1", "order-1", "7ac64854f7228390548e3446e65ebff2"][message.json::<usize>().unwrap()];
        assert_eq!(header(&message, "idem-group"), Some(group));
    }
}

/// An event for a key that is not a stream is refused.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn redis_running_out_of_memory_is_reported_as_an_outage() {
    let world = world(Kind::Redis).await;
    let Broker::Redis(redis) = &world.broker else {
        unreachable!()
    };
    let publisher = world.setup.publisher();
    redis.ask::<()>("SET", ("text", 1));
    let misdirected = world.outgoing(world.event(0).topic("text")).await;
    assert!(
        verdict(&publisher, &misdirected)
            .await
            .unwrap_err()
            .contains("WRONGTYPE")
    );
    redis.ask::<()>("CONFIG", ("SET", "maxmemory", 1));
    assert_unavailable(&publisher, &world.outgoing(world.event(1)).await).await;
}

/// RabbitMQ, Kafka and NATS replace their connections by the same code.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_publisher_reconnects_after_a_publish_is_cancelled_on_a_hung_connection() {
    let world = world(Kind::Redis).await;
    let publisher = world.setup.publisher();
    let event = world.outgoing(world.event(0)).await;
    let Broker::Redis(redis) = &world.broker else {
        unreachable!()
    };
    let connections = || {
        let info: redis::InfoDict = redis.ask("INFO", "stats");
        info.get::<u64>("total_connections_received").unwrap()
    };
    verdict(&publisher, &event).await.unwrap();
    let before = connections();
    publisher.publish(&event).await.unwrap();
    // Each question takes a connection of its own.
    assert_eq!(connections(), before + 1);

    redis.ask::<()>("CLIENT", ("PAUSE", 600_000, "WRITE"));
    timeout(Duration::from_millis(50), publisher.publish(&event))
        .await
        .unwrap_err();
    redis.ask::<()>("CLIENT", "UNPAUSE");
    let before = connections();
    publisher.publish(&event).await.unwrap();
    assert_eq!(connections(), before + 2);
}
