//! Settings, and the first start.

use idem::doctor::Severity;
use idem_consume::kafka::Topic;
use idem_consume::service::MessageId;
use idem_consume::{Consumer, Id, Service};
use idem_consume_tests::{Act, Kind};

use crate::stage::{Line, MockKafka, Running, Sent, World, sent, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_warns_about_a_topic_that_will_be_declared_but_does_not_create_it() {
    let mut world = World::new(Kind::Kafka).await;
    let findings = world.setup.consumer().doctor().await.unwrap();
    let [finding] = &findings[..] else {
        panic!("{findings:?}")
    };
    assert!(finding.severity == Severity::Warning && finding.what.contains("does not exist yet"));
    world.setup.declares = false;
    let error = world.setup.consumer().doctor().await.unwrap_err();
    assert!(error.to_string().starts_with("cannot find the topic"), "{error}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_consumer_works_if_only_one_of_its_bootstrap_servers_is_reachable() {
    let kafka = MockKafka::new(1, 1).await;
    let up = kafka.cluster.bootstrap_servers();
    let down = Line::to(&kafka.cluster.bootstrap_servers()).await;
    down.down();
    let topic = Topic::new(format!("{},{up}", down.address), "orders", "billing");
    kafka.warm(topic).await.finish("first").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_error_for_an_invalid_property_shows_its_name_but_not_its_value() {
    let kafka = MockKafka::new(1, 1).await;
    let consumer = MockKafka::consumer(kafka.topic().set("ssl.key.pasword", "hunter2"));
    let error = format!("{:?}", consumer.doctor().await.unwrap_err());
    assert!(
        error.contains("ssl.key.pasword") && !error.contains("hunter2"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn doctor_reports_a_topic_that_differs_from_its_declaration() {
    let world = World::new(Kind::Kafka).await;
    let retention = [("retention.ms", "3600000"), ("segment.ms", "3600000")];
    world.kafka().declare(&world.setup.name, &retention).await;
    let findings = async |partitions, replicas| {
        let topic = world.setup.topic().declare(partitions, replicas);
        Consumer::new("billing", topic, Id::Event).doctor().await.unwrap()
    };
    assert_eq!(findings(4, 1).await, []);
    for found in [findings(8, 1).await, findings(4, 3).await] {
        assert!(
            matches!(&found[..], [finding] if finding.what.ends_with("exists and has 4 with 1")),
            "{found:?}"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_records_are_read_with_every_compression_codec() {
    let world = World::new(Kind::Kafka).await;
    let kafka = MockKafka::new(1, 1).await;
    kafka.cluster.create_topic(&world.setup.name, 1, 1).unwrap();
    let servers = kafka.cluster.bootstrap_servers();
    let mut config = world.kafka().config.clone();
    config.set("bootstrap.servers", &servers);
    let topic = Topic::new(servers, &world.setup.name, "billing");
    let running = Running::start(MockKafka::consumer(topic), &world.pool).await;
    for codec in ["gzip", "snappy", "lz4", "zstd"] {
        // A producer only compresses what gets smaller.
        let message = Sent {
            payload: vec![b' '; 10_000],
            ..sent(codec, Act::Pay)
        };
        let producer = config.set("compression.codec", codec).create().unwrap();
        world.kafka().publish_with(&producer, &[message]).await;
        running.until_seen(codec).await;
    }
    running.finish("zstd").await;
}

#[idem::idempotent(key = "id", consumer = "undescribed", retain = "forever")]
async fn ignore(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

/// librdkafka's own cluster cannot describe a topic's configuration.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn startup_suggests_a_waiver_if_the_topics_configuration_cannot_be_read() {
    let world = World::new(Kind::Kafka).await;
    let kafka = MockKafka::new(1, 1).await;
    let tenant = idem::Tenant::new(&world.setup.name).unwrap();
    let service = || {
        let routes = Consumer::new("undescribed", kafka.topic(), Id::Header("id")).on("#", ignore);
        let service = Service::new(&world.pool, "consumers").tenant(&tenant);
        // Other tests in this process have databases without a tenant.
        service.consume(routes).waive("durability").waive("tenants")
    };
    let refused = service();
    let waived = service().waive("broker");
    let waiting = refused.monitor();
    let starting = waived.monitor();
    let names_it = async || waiting.health().to_string().contains("`waive(\"broker\")`");
    let is_healthy = async || starting.health().is_healthy();
    tokio::try_join!(
        Box::pin(refused.run_until(until("the waiver", names_it))),
        Box::pin(waived.run_until(until("the start", is_healthy))),
    )
    .unwrap();
}
