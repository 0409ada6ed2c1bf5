//! Settings that can never work stop a service's start. A server that is down or refuses only makes it unhealthy.

use std::time::Duration;

use idem::Outbox;
use idem::outbox::Publisher;
use idem_consume::service::MessageId;
use idem_consume::{Broker, Id, Service, kafka, nats, rabbitmq, redis, sqs};
use idem_consume_tests::secure::Certificates;
use idem_outbox::{Kafka, Nats, RabbitMq, Redis, Sqs};
use idem_tests::Fixture;
use sqlx::{PgPool, Postgres};

use crate::stage::until;

/// Nothing listens here.
const CLOSED: &str = "127.0.0.1:1";

#[idem::idempotent(key = "id", consumer = "settings", retain = "forever")]
async fn ignore(tx: &mut sqlx::PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

struct Store {
    pool: PgPool,
    fixture: Fixture<Postgres>,
}

impl Store {
    async fn new() -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(4).await;
        Self { pool, fixture }
    }

    fn service(&self) -> Service<Postgres> {
        let tenant = idem::Tenant::new(self.fixture.name()).unwrap();
        let service = Service::new(&self.pool, "consumers").tenant(&tenant).on("#", ignore);
        // Other tests in this process have databases without a tenant.
        service.waive("durability").waive("tenants")
    }

    async fn refuses_broker(&self, broker: impl Broker, words: &str) {
        refuses(self.service().broker(broker, Id::Header("id")), words).await;
    }

    async fn refuses_publisher<P: Publisher + 'static>(&self, publisher: impl Fn() -> P, words: &str) {
        refuses(self.service().publish_to(publisher()), words).await;
        let relay = Outbox::new(&self.pool).relay(publisher());
        let error = relay.run(tokio::time::sleep(Duration::from_secs(5))).await.unwrap_err();
        assert!(error.to_string().contains(words), "{error}");
    }
}

async fn refuses(service: Service<Postgres>, words: &str) {
    let monitor = service.monitor();
    let has_started = until("the start", async || monitor.health().parts[0].stall.is_none());
    let error = Box::pin(service.run_until(has_started)).await.unwrap_err().to_string();
    assert!(error.contains(words) && !error.contains("hunter2"), "{error}");
}

fn sqs_without_region() -> aws_sdk_sqs::Client {
    let config = aws_sdk_sqs::Config::builder().endpoint_url(format!("http://{CLOSED}"));
    aws_sdk_sqs::Client::from_conf(config.build())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_broker_that_can_never_connect_stops_the_start() {
    let store = Store::new().await;
    let topic = || kafka::Topic::new(CLOSED, "orders", "billing");
    let secure = || topic().set("security.protocol", "SASL_SSL");
    for (topic, words) in [
        (topic().set("sasl.pasword", "hunter2"), "sasl.pasword"),
        (topic().set("security.protocol", "TLS"), "security.protocol"),
        (topic().set("max.poll.interval.ms", "1000"), "session.timeout.ms"),
        (secure().set("sasl.mechanism", "SCRAM-SHA-512"), "sasl.username"),
        (secure(), "SASL mechanism GSSAPI"),
        (
            topic()
                .set("security.protocol", "SSL")
                .set("ssl.ca.location", "/no/such/ca.pem"),
            "ssl.ca.location",
        ),
        (kafka::Topic::new("", "orders", "billing"), "servers is empty"),
    ] {
        store.refuses_broker(topic, words).await;
    }
    for (url, stream, words) in [
        (format!("http://ada:hunter2@{CLOSED}"), "orders", "invalid scheme"),
        (
            format!("a:hunter2@{CLOSED},b:c@{CLOSED}"),
            "orders",
            "different credentials",
        ),
        (CLOSED.to_owned(), "orders.paid", "cannot name a stream"),
    ] {
        store
            .refuses_broker(nats::Stream::new(url, stream, "billing"), words)
            .await;
    }
    let queue = |scheme| rabbitmq::Queue::new(format!("{scheme}://ada:hunter2@{CLOSED}"), "orders");
    for (queue, words) in [
        (queue("http"), "amqp://USER"),
        (queue("amqp").root_certificates("-----BEGIN"), "write `amqps:`"),
        (queue("amqps").root_certificates("/etc/ca.pem"), "not its path"),
    ] {
        store.refuses_broker(queue, words).await;
    }
    for (scheme, words) in [("http", "redis://USER"), ("redis+sentinel", "lacks the name")] {
        let stream = redis::Stream::new(format!("{scheme}://ada:hunter2@{CLOSED}"), "orders", "billing");
        store.refuses_broker(stream, words).await;
    }
    let queue = sqs::Queue::new(&sqs_without_region(), "orders");
    store.refuses_broker(queue, "AWS_REGION").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p18_a_publisher_that_can_never_connect_stops_a_service_and_a_relay() {
    let store = Store::new().await;
    let url = format!("http://ada:hunter2@{CLOSED}");
    let misspelt = || Kafka::new(CLOSED).set("sasl.pasword", "hunter2");
    store.refuses_publisher(misspelt, "sasl.pasword").await;
    store.refuses_publisher(|| Nats::new(&url), "invalid scheme").await;
    store.refuses_publisher(|| RabbitMq::new(&url, ""), "amqp://USER").await;
    store.refuses_publisher(|| Redis::new(&url), "redis://USER").await;
    store
        .refuses_publisher(|| Sqs::new(&sqs_without_region()), "AWS_REGION")
        .await;

    let inbox = idem_consume::Inbox::new(&store.pool, "consumers");
    let wrapped = || inbox.topics_or(&["local.*"], (Nats::new(CLOSED), misspelt()));
    store.refuses_publisher(wrapped, "sasl.pasword").await;
}

/// The service starts, and both its consumer and its relay say why they have no connection.
async fn kafka_says(servers: &str, properties: &[(&str, &str)], words: &str) {
    let store = Store::new().await;
    let mut topic = kafka::Topic::new(servers, "orders", "billing");
    let mut publisher = Kafka::new(servers).set("message.timeout.ms", "3000");
    for (name, value) in properties {
        topic = topic.set(*name, *value);
        publisher = publisher.set(*name, *value);
    }
    let service = store.service().broker(topic, Id::Header("id")).publish_to(publisher);
    let monitor = service.monitor();
    let shows = async |part: &str| {
        let has_reason = async || {
            let health = monitor.health().to_string();
            health
                .lines()
                .any(|line| line.starts_with(part) && line.contains(words))
        };
        until(&format!("{part}: {words}"), has_reason).await;
    };
    let watching = async {
        shows("consumer consumers-kafka").await;
        let mut transaction = store.pool.begin().await.unwrap();
        let event = idem::Event::new("orders", &1);
        idem::publish(&mut transaction, event).await.unwrap();
        transaction.commit().await.unwrap();
        shows("relay").await;
    };
    let service = service.grace(Duration::from_secs(2));
    Box::pin(service.run_until(watching)).await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_kafka_tells_a_closed_port_from_a_missing_ca_and_a_wrong_password() {
    let certificates = Certificates::make();
    let [ca, ..] = certificates.paths();
    let (_server, address) = certificates.kafka(&["--authentication"]).await;
    let scram = [
        ("security.protocol", "SASL_SSL"),
        ("ssl.ca.location", &ca),
        ("sasl.mechanism", "SCRAM-SHA-512"),
        ("sasl.username", "ada"),
        ("sasl.password", "wrong"),
    ];
    tokio::join!(
        Box::pin(kafka_says(CLOSED, &[], "Connection refused")),
        Box::pin(kafka_says(
            &address,
            &[("security.protocol", "SSL")],
            "certificate verify failed"
        )),
        Box::pin(kafka_says(&address, &scram, "SASL")),
    );
}
