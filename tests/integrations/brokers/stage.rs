//! A database, a broker and consumers for one test.

mod kafka;
mod kafka_proxy;
mod line;
mod mock_kafka;
mod nats;
mod rabbitmq;
mod redis;
mod running;
mod sqs;
mod worker;

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem::failures::Contents;
use idem_consume_tests::{Act, Kind, Setup};
use idem_tests::Fixture;
use sqlx::{PgPool, Postgres};

pub(crate) use idem_tests::consuming::{database, effects, letters, setting, until};
pub(crate) use kafka::Kafka;
pub(crate) use kafka_proxy::KafkaProxy;
pub(crate) use line::Line;
pub(crate) use mock_kafka::MockKafka;
pub(crate) use nats::Nats;
pub(crate) use rabbitmq::Rabbit;
pub(crate) use redis::Redis;
pub(crate) use running::Running;
pub(crate) use sqs::Sqs;
pub(crate) use worker::Worker;

pub(crate) struct World {
    pub(crate) setup: Setup,
    pub(crate) broker: Broker,
    pub(crate) pool: PgPool,
    /// The consumers' way to the database.
    pub(crate) to_database: Line,
    /// Their way to the broker.
    pub(crate) to_broker: Line,
    pub(crate) database: Fixture<Postgres>,
    is_declared: AtomicBool,
}

pub(crate) enum Broker {
    Rabbit(Rabbit),
    Kafka(Kafka),
    Nats(Box<Nats>),
    Redis(Box<Redis>),
    Sqs(Sqs),
}

#[derive(Clone)]
pub(crate) struct Sent {
    pub(crate) id: Option<String>,
    pub(crate) payload: Vec<u8>,
    /// On Kafka, it is the record's key, and chooses the partition. RabbitMQ gets it as a routing key, NATS in
    /// the subject, and the others as `key`.
    pub(crate) key: u8,
}

pub(crate) fn sent(id: &str, act: Act) -> Sent {
    Sent {
        id: Some(id.to_owned()),
        payload: serde_json::to_vec(&act).unwrap(),
        key: 0,
    }
}

/// Messages with ids that sort in their order, and eight keys.
pub(crate) fn many(prefix: &str, count: usize, act: Act) -> Vec<Sent> {
    let keyed = (0..count).zip((0..8).cycle());
    keyed
        .map(|(number, key)| Sent {
            key,
            ..sent(&format!("{prefix}{number:06}"), act)
        })
        .collect()
}

pub(crate) fn ids(messages: &[Sent]) -> Vec<String> {
    let mut ids: Vec<_> = messages.iter().filter_map(|message| message.id.clone()).collect();
    ids.sort();
    ids
}

impl World {
    pub(crate) async fn new(kind: Kind) -> Self {
        let (database, pool) = database().await;
        let to_database = Line::to(&database.url).await;
        let name = database.name().to_owned();
        let (broker, to_broker, address) = match kind {
            Kind::Rabbit => {
                let line = Line::to(&Rabbit::url()).await;
                let url = line.url(&Rabbit::url());
                (Broker::Rabbit(Rabbit::new(&name).await), line, url)
            }
            Kind::Kafka => {
                let (kafka, line) = Kafka::start(&name).await;
                let address = line.address.clone();
                (Broker::Kafka(kafka), line, address)
            }
            Kind::Nats => {
                let nats = Nats::start(&name).await;
                let (line, url) = Line::before(nats.server.url()).await;
                (Broker::Nats(Box::new(nats)), line, url)
            }
            Kind::Redis => {
                let redis = Redis::start(&name);
                let (line, url) = Line::before(redis.server.url()).await;
                (Broker::Redis(Box::new(redis)), line, url)
            }
            Kind::Sqs => {
                let (line, url) = Line::before(Sqs::url()).await;
                (Broker::Sqs(Sqs::new(&name)), line, url)
            }
        };
        let setup = Setup {
            kind,
            broker: address,
            name,
            database: to_database.url(&database.url),
            pool: 4,
            limit: 4,
            window: 64,
            delivery_limit: 10_000,
            is_ordered: false,
            copies_letters: false,
            declares: true,
            is_by_hand: setting("IDEM_BY_HAND", 0) == 1,
            batch: None,
            // A lease must not run out just because the machine is busy.
            session: match kind {
                Kind::Rabbit => Duration::from_secs(3),
                Kind::Kafka => line::UNTIL_REPLACED,
                Kind::Nats | Kind::Redis | Kind::Sqs => Duration::from_secs(12),
            },
            grace: Duration::from_mins(2),
        };
        Self {
            setup,
            broker,
            pool,
            to_database,
            to_broker,
            database,
            is_declared: AtomicBool::new(false),
        }
    }

    /// Starts a consumer, and waits until it has declared its queue or topic.
    pub(crate) async fn worker(&self) -> Worker {
        if self.setup.is_by_hand && !self.is_declared.load(Relaxed) {
            self.declare().await;
        }
        Worker::connected(&self.setup).await
    }

    /// Creates the queue or topic, and joins no group.
    pub(crate) async fn declare(&self) {
        self.is_declared.store(true, Relaxed);
        let mut setup = self.setup.clone();
        setup.is_by_hand = false;
        let Broker::Kafka(kafka) = &self.broker else {
            return Worker::connected(&setup).await.stop().await;
        };
        kafka.declare(&setup.name, &[]).await;
        if setup.copies_letters {
            kafka.declare(&format!("{}.dead", setup.name), &[]).await;
        }
    }

    /// Why the consumer does not start.
    pub(crate) async fn refusal(&self) -> String {
        let never = tokio::time::sleep(Duration::from_mins(2));
        let ran = self
            .setup
            .consumer()
            .run(&self.pool, never, async |_| anyhow::Ok(()))
            .await;
        ran.unwrap_err().to_string()
    }

    pub(crate) fn rabbit(&self) -> &Rabbit {
        let Broker::Rabbit(rabbit) = &self.broker else {
            panic!("not on RabbitMQ")
        };
        rabbit
    }

    pub(crate) fn kafka(&self) -> &Kafka {
        let Broker::Kafka(kafka) = &self.broker else {
            panic!("not on Kafka")
        };
        kafka
    }

    /// For tests with several consumers at once.
    pub(crate) fn crowded(mut self) -> Self {
        self.setup.session = Duration::from_secs(6);
        self
    }

    /// For tests that wait for leases to run out, and do not mind if one runs out early.
    pub(crate) fn hasty(mut self) -> Self {
        if self.setup.kind != Kind::Kafka {
            self.setup.session = Duration::from_secs(3);
        }
        self
    }

    pub(crate) async fn publish(&self, messages: &[Sent]) {
        match &self.broker {
            Broker::Rabbit(rabbit) => rabbit.publish(messages).await,
            Broker::Kafka(kafka) => kafka.publish(messages).await,
            Broker::Nats(nats) => nats.publish(messages).await,
            Broker::Redis(redis) => redis.publish(messages),
            Broker::Sqs(sqs) => sqs.publish(messages).await,
        }
    }

    /// How many messages the broker would still deliver. Ask while no consumer runs.
    pub(crate) async fn backlog(&self) -> usize {
        match &self.broker {
            Broker::Rabbit(rabbit) => rabbit.backlog().await,
            Broker::Kafka(kafka) => kafka.backlog().await,
            Broker::Nats(nats) => nats.backlog().await,
            Broker::Redis(redis) => redis.backlog(),
            Broker::Sqs(sqs) => sqs.backlog().await,
        }
    }

    /// The payloads in the broker's own dead letters, each with its reason.
    pub(crate) async fn copies(&self) -> Vec<(Vec<u8>, String)> {
        match &self.broker {
            Broker::Rabbit(rabbit) => rabbit.copies().await,
            Broker::Kafka(kafka) => kafka.copies().await,
            Broker::Nats(nats) => nats.copies().await,
            Broker::Redis(redis) => redis.copies(),
            Broker::Sqs(sqs) => sqs.copies().await,
        }
    }

    pub(crate) async fn effects(&self) -> Vec<String> {
        let mut effects = effects(&self.pool).await;
        effects.sort();
        effects
    }

    pub(crate) async fn letters(&self) -> Vec<Contents> {
        letters(&self.pool).await
    }

    pub(crate) async fn until_counts(&self, effects: usize, letters: usize) {
        let counts = "SELECT (SELECT count(*) FROM effects), (SELECT count(*) FROM idem_dead_letters)";
        until(&format!("{effects} effects and {letters} letters"), async || {
            let (found, stored): (i64, i64) = sqlx::query_as(counts).fetch_one(&self.pool).await.unwrap();
            // Counting is not free.
            tokio::time::sleep(Duration::from_micros(5 * found.unsigned_abs())).await;
            usize::try_from(found).unwrap() >= effects && usize::try_from(stored).unwrap() >= letters
        })
        .await;
    }

    /// Lets the consumer settle everything, and stops it. Each of these messages has then had its effect once, and the
    /// broker has nothing left.
    pub(crate) async fn finish(&self, worker: &mut Worker, messages: &[Sent], letters: usize) {
        self.until_counts(messages.len(), letters).await;
        match &self.broker {
            Broker::Rabbit(rabbit) => rabbit.until_settled(worker).await,
            _ => until("no lag", async || self.backlog().await == 0).await,
        }
        worker.stop().await;
        assert_eq!(self.backlog().await, 0);
        assert!(self.effects().await == ids(messages), "{:?}", self.effects().await);
        assert_eq!(self.letters().await.len(), letters);
    }
}
