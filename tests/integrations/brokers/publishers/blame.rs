//! A publisher refuses an event only if that event, or its topic, is at fault.

use async_nats::ConnectOptions;
use async_nats::jetstream::stream::Config;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use idem::Outbox;
use idem::outbox::{Filter, PublishError, Publisher as _};
use idem_consume_tests::Kind;
use idem_outbox::{Kafka, Nats, RabbitMq, Redis};
use lapin::ExchangeKind;
use lapin::options::{ExchangeDeclareOptions, ExchangeDeleteOptions};
use lapin::types::FieldTable;
use rdkafka::mocking::MockCluster;
use rdkafka::types::RDKafkaApiKey::Produce;
use rdkafka::types::RDKafkaRespErr::{
    RD_KAFKA_RESP_ERR_INVALID_RECORD as INVALID, RD_KAFKA_RESP_ERR_MSG_SIZE_TOO_LARGE as TOO_LARGE,
};

use super::{assert_unavailable, flush, verdict, world};
use crate::stage::Broker;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_events_are_not_dead_lettered_when_kafka_rejects_their_whole_batch() {
    let world = world(Kind::Kafka).await;
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(&world.setup.name, 1, 1).unwrap();
    let events = (0..21).map(|number| world.event(number).key(number.to_string()));
    world.store(events).await;
    cluster.request_errors(Produce, &[INVALID]);
    let outbox = Outbox::new(&world.pool);
    let publisher = Kafka::new(cluster.bootstrap_servers());
    flush(&world, outbox.relay(publisher).attempts(1)).await;
    assert_eq!(outbox.count(&Filter::all()).await.unwrap(), 0);
}

/// The calls need not be one relay's, since several relays may share a publisher.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_kafka_record_counts_as_refused_only_if_it_fails_when_sent_alone() {
    let world = world(Kind::Kafka).await;
    let cluster = MockCluster::new(1).unwrap();
    cluster.create_topic(&world.setup.name, 1, 1).unwrap();
    let event = world.outgoing(world.event(0).key("order-1")).await;
    for error in [INVALID, TOO_LARGE] {
        // The batch leaves once it is full.
        let publisher = Kafka::new(cluster.bootstrap_servers()).set("batch.num.messages", "21");
        let publisher = publisher.set("linger.ms", "15000");
        // The batch of all, and then the first record that is sent alone.
        cluster.request_errors(Produce, &[error, error]);
        let answers = join_all((0..21).map(|_| publisher.publish(&event))).await;
        let errors: Vec<_> = answers.into_iter().filter_map(Result::err).collect();
        assert!(matches!(errors[..], [PublishError::Refused(_)]), "{errors:?}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p14_a_panic_while_connecting_to_nats_is_reported_as_an_outage() {
    let world = world(Kind::Nats).await;
    let options = ConnectOptions::with_auth_callback(|_| async { panic!("no provider of cryptography") });
    let publisher = Nats::new(&world.setup.broker).options(options);
    let error = publisher.publish(&world.outgoing(world.event(0)).await).await;
    assert_eq!(
        error.unwrap_err().to_string(),
        "the broker is unavailable: its client has panicked while connecting: no provider of cryptography"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_nats_disk_failure_is_reported_as_an_outage() {
    let world = world(Kind::Nats).await;
    let Broker::Nats(nats) = &world.broker else {
        unreachable!()
    };
    // The stream keeps silent, so that the test can answer in its place.
    let silent = Config {
        name: "silent".to_owned(),
        no_ack: true,
        ..Config::default()
    };
    nats.context.create_stream(silent).await.unwrap();
    let mut requests = nats.client.subscribe("silent").await.unwrap();
    // The server has seen the subscription once it answers this.
    nats.context.get_stream("silent").await.unwrap();
    let answer = async {
        let reply = requests.next().await.unwrap().reply.unwrap();
        let error = r#"{"error":{"code":503,"err_code":10077,"description":"write 1.blk: input/output error"}}"#;
        nats.client.publish(reply, error.into()).await.unwrap();
    };
    let publisher = world.setup.publisher();
    let event = world.event(0).topic("silent");
    let event = world.outgoing(event).await;
    let ((), answer) = tokio::join!(answer, publisher.publish(&event));
    assert_outage(&answer, "input/output error");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_forbidden_rabbitmq_exchange_is_reported_as_an_outage() {
    let world = world(Kind::Rabbit).await;
    let channel = &world.rabbit().channel;
    let name = format!("{}-internal", world.setup.name);
    let internal = ExchangeDeclareOptions {
        internal: true,
        ..ExchangeDeclareOptions::default()
    };
    let declared = channel.exchange_declare(
        name.as_str().into(),
        ExchangeKind::Topic,
        internal,
        FieldTable::default(),
    );
    declared.await.unwrap();
    let event = world.outgoing(world.event(0)).await;
    let answer = RabbitMq::new(&world.setup.broker, &name).publish(&event).await;
    let deleted = channel.exchange_delete(name.as_str().into(), ExchangeDeleteOptions::default());
    deleted.await.unwrap();
    assert_outage(&answer, "internal exchange");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_redis_permission_error_is_an_outage_only_if_it_affects_all_streams() {
    let world = world(Kind::Redis).await;
    let Broker::Redis(redis) = &world.broker else {
        unreachable!()
    };
    let publisher = Redis::new(world.setup.broker.replace("://", "://relay:secret@"));
    let event = world.outgoing(world.event(0)).await;
    redis.ask::<()>("ACL", ("SETUSER", "relay", "on", ">secret", "+@all", "~other"));
    assert!(verdict(&publisher, &event).await.unwrap_err().contains("permissions"));
    redis.ask::<()>("ACL", ("SETUSER", "relay", "allkeys", "-xadd"));
    assert_unavailable(&publisher, &event).await;
}

fn assert_outage(answer: &Result<(), PublishError>, cause: &str) {
    let is_outage = matches!(answer, Err(PublishError::Unavailable(why)) if why.to_string().contains(cause));
    assert!(is_outage, "{answer:?}");
}
