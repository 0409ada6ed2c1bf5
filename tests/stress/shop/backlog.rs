//! Measures the way from a broker to PostgreSQL: the loop, with and without `coalesce`, against unchecked code on the
//! broker's own client.
//!
//! ```sh
//! ./test.sh --servers=durable --rabbitmq=newest cargo test --release -p idem-shop-tests -- backlog --ignored --nocapture
//! ```

use std::sync::{Arc, LazyLock, Mutex};
use std::time::{Duration, Instant};

use async_nats::jetstream::consumer::PullConsumer;
use futures_util::StreamExt as _;
use idem_consume::{Consumer, Id, Message, nats, rabbitmq};
use idem_tests::Fixture;
use idem_tests::consuming::setting;
use idem_tests::own::MessageServer;
use lapin::options::{BasicAckOptions, BasicConsumeOptions, BasicPublishOptions, BasicQosOptions};
use lapin::types::FieldTable;
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::sync::{Notify, Semaphore};

const CONNECTIONS: u32 = 8;
const PREFETCH: u16 = 256;

/// Each way, and the length of its backlog. The first is the yardstick.
const BACKLOGS: [(Way, usize); 4] = [
    (Way::ByHand, 2000),
    (Way::Workers, 2000),
    (Way::Coalesced, 3000),
    (Way::Coalesced, 30_000),
];

static EPOCH: LazyLock<Instant> = LazyLock::new(Instant::now);

#[derive(Clone, Copy, PartialEq, Debug)]
enum Way {
    ByHand,
    Workers,
    Coalesced,
}

/// An id, an account, and the time since [`EPOCH`] at which the message was sent.
type Credit = (String, i32, Duration);

async fn body(conn: &mut PgConnection, credit: &Credit) -> sqlx::Result<()> {
    let update = sqlx::query("UPDATE accounts SET credits = credits + 1 WHERE id = $1");
    update.bind(credit.1).execute(conn).await.map(drop)
}

#[idem::idempotent(key = "credit.0", consumer = "Workers", attempts = 5, retain = "forever")]
async fn single(tx: &mut PgConnection, credit: &Credit) -> sqlx::Result<()> {
    body(tx, credit).await
}

#[idem::idempotent(key = "credit.0", consumer = "Coalesced", attempts = 5, retain = "forever", coalesce)]
async fn coalesced(tx: &mut PgConnection, credit: &Credit) -> sqlx::Result<()> {
    body(tx, credit).await
}

/// One way's turn, on a queue of its own.
struct Turn {
    pool: PgPool,
    url: String,
    queue: String,
    messages: usize,
    /// When each message was committed, and how long after it was sent.
    done: Mutex<Vec<(Instant, Duration)>>,
    ended: Notify,
}

impl Turn {
    fn commits(&self, credit: &Credit) {
        let mut done = self.done.lock().unwrap();
        done.push((Instant::now(), EPOCH.elapsed().saturating_sub(credit.2)));
        if done.len() == self.messages {
            self.ended.notify_one();
        }
    }

    fn consumer(&self, way: Way) -> Consumer {
        let name = format!("{way:?}");
        let queue = &self.queue;
        let id = Id::Field("/0");
        if self.url.starts_with("amqp") {
            Consumer::new(name, rabbitmq::Queue::new(&self.url, queue).declare(), id)
        } else {
            Consumer::new(name, nats::Stream::new(&self.url, queue, queue).declare([queue]), id)
        }
    }

    async fn with_idem(self: &Arc<Self>, way: Way, consumer: Consumer, stop: impl Future) {
        let turn = Arc::clone(self);
        let handler = move |message: Message<Postgres>| {
            let turn = Arc::clone(&turn);
            async move {
                let credit = message.json()?;
                let outcome = match way {
                    Way::Coalesced => coalesced(message.worker(), &credit).await,
                    _ => single(message.worker(), &credit).await,
                };
                outcome.inspect(|_| turn.commits(&credit))
            }
        };
        consumer.run(&self.pool, stop, handler).await.unwrap();
    }

    async fn one_by_hand(&self, payload: &[u8]) -> anyhow::Result<()> {
        const CLAIM: &str =
            "INSERT INTO processed_messages (consumer, message_id) VALUES ('hand', $1) ON CONFLICT DO NOTHING";
        let credit: Credit = serde_json::from_slice(payload)?;
        let mut tx = self.pool.begin().await?;
        if sqlx::query(CLAIM)
            .bind(&credit.0)
            .execute(&mut *tx)
            .await?
            .rows_affected()
            == 1
        {
            body(&mut tx, &credit).await?;
        }
        tx.commit().await?;
        self.commits(&credit);
        Ok(())
    }

    async fn by_hand(self: &Arc<Self>) -> anyhow::Result<()> {
        let permits = Arc::new(Semaphore::new(CONNECTIONS as usize));
        if self.url.starts_with("amqp") {
            let (_connection, channel) = self.channel().await?;
            channel.basic_qos(PREFETCH, BasicQosOptions::default()).await?;
            let queue = self.queue.as_str().into();
            let options = BasicConsumeOptions::default();
            let mut deliveries = channel
                .basic_consume(queue, "".into(), options, FieldTable::default())
                .await?;
            while let Some(delivery) = deliveries.next().await.transpose()? {
                let turn = Arc::clone(self);
                let permit = Arc::clone(&permits).acquire_owned().await?;
                tokio::spawn(async move {
                    turn.one_by_hand(&delivery.data).await.unwrap();
                    drop(permit);
                    delivery.ack(BasicAckOptions::default()).await.ok();
                });
            }
        } else {
            let context = async_nats::jetstream::new(Box::pin(async_nats::connect(&self.url)).await?);
            let consumer: PullConsumer = context.get_consumer_from_stream(&self.queue, &self.queue).await?;
            let mut messages = consumer.messages().await?;
            while let Some(message) = messages.next().await.transpose()? {
                let turn = Arc::clone(self);
                let permit = Arc::clone(&permits).acquire_owned().await?;
                tokio::spawn(async move {
                    turn.one_by_hand(&message.payload).await.unwrap();
                    drop(permit);
                    message.ack().await.ok();
                });
            }
        }
        Ok(())
    }

    async fn channel(&self) -> anyhow::Result<(lapin::Connection, lapin::Channel)> {
        let connection = lapin::Connection::connect(&self.url, lapin::ConnectionProperties::default()).await?;
        let channel = connection.create_channel().await?;
        Ok((connection, channel))
    }

    /// Publishes the turn's messages this far apart, and waits until the broker has them.
    async fn publish(&self, spacing: Duration) -> anyhow::Result<()> {
        let start = tokio::time::Instant::now();
        let payload = async |number: usize| {
            let due = start + spacing * u32::try_from(number).unwrap();
            if due > tokio::time::Instant::now() {
                tokio::time::sleep_until(due).await;
            }
            let credit = (
                format!("{}-{number:06}", self.queue),
                fastrand::i32(0..100_000),
                EPOCH.elapsed(),
            );
            serde_json::to_vec(&credit).unwrap()
        };
        if self.url.starts_with("amqp") {
            let (connection, channel) = self.channel().await?;
            channel
                .confirm_select(lapin::options::ConfirmSelectOptions::default())
                .await?;
            for number in 0..self.messages {
                let queue = self.queue.as_str().into();
                let options = BasicPublishOptions::default();
                let payload = payload(number).await;
                channel
                    .basic_publish("".into(), queue, options, &payload, lapin::BasicProperties::default())
                    .await?;
                // The client keeps each unread confirmation, which would count as the consumer's memory.
                if spacing.is_zero() && number % 1000 == 0 {
                    channel.wait_for_confirms().await?;
                }
            }
            channel.wait_for_confirms().await?;
            connection.close(200, "done".into()).await?;
        } else {
            let client = Box::pin(async_nats::connect(&self.url)).await?;
            for number in 1..self.messages {
                client.publish(self.queue.clone(), payload(number).await.into()).await?;
            }
            client.request(self.queue.clone(), payload(0).await.into()).await?;
        }
        Ok(())
    }
}

/// The most memory that this process has used since the last call, in MB.
/// <https://man7.org/linux/man-pages/man5/proc_pid_clear_refs.5.html>
fn peak_memory() -> f64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    let mut words = status.split_whitespace().skip_while(|word| *word != "VmHWM:");
    words.nth(1).unwrap().parse::<f64>().unwrap() / 1e3
}

/// Works off a backlog, or keeps up with a producer of this rate. Returns the rate, the peak memory, and the median and
/// 99th percentile of the latency in milliseconds.
async fn turn(pool: &PgPool, url: &str, (way, messages): (Way, usize), produced: Option<f64>) -> [f64; 4] {
    let turn = Arc::new(Turn {
        pool: pool.clone(),
        url: url.to_owned(),
        queue: format!(
            "q{}",
            EPOCH.elapsed().as_micros() + 1_000_000_000 * u128::from(std::process::id())
        ),
        messages,
        done: Mutex::default(),
        ended: Notify::new(),
    });
    let declaring = turn.consumer(Way::Workers);
    let control = declaring.control();
    let connected = idem_tests::consuming::until("a connection", async || control.health().is_connected);
    turn.with_idem(way, declaring, connected).await;
    if produced.is_none() {
        turn.publish(Duration::ZERO).await.unwrap();
    }
    peak_memory();
    let produce = async {
        if let Some(rate) = produced {
            tokio::time::sleep(Duration::from_millis(200)).await;
            turn.publish(Duration::from_secs_f64(1.0 / rate)).await.unwrap();
        }
        turn.ended.notified().await;
    };
    if way == Way::ByHand {
        tokio::select! { ended = turn.by_hand() => panic!("{ended:?}"), () = produce => {} }
    } else {
        turn.with_idem(way, turn.consumer(way), produce).await;
    }
    let mut done = std::mem::take(&mut *turn.done.lock().unwrap());
    let rate = f64::from(u32::try_from(done.len()).unwrap()) / (done[done.len() - 1].0 - done[0].0).as_secs_f64();
    done.sort_by_key(|(_, latency)| *latency);
    let latency = |percent: usize| done[done.len() * percent / 100].1.as_secs_f64() * 1e3;
    [rate, peak_memory(), latency(50), latency(99)]
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "a measurement"]
async fn measures_rate_memory_and_latency_from_a_broker_to_postgres() {
    let fixture = Fixture::<Postgres>::new().await;
    let nats = MessageServer::nats();
    let pool = fixture.pool(CONNECTIONS).await;
    idem::DeadLetters::new(&pool).migrate().await.unwrap();
    let accounts = "CREATE TABLE accounts (id int PRIMARY KEY, credits bigint NOT NULL); \
        INSERT INTO accounts SELECT generate_series(0, 99999), 0";
    sqlx::raw_sql(accounts).execute(&pool).await.unwrap();
    let amqp = std::env::var("IDEM_TEST_AMQP").unwrap();
    for (broker, url) in [("NATS", nats.url()), ("RabbitMQ", &amqp)] {
        let mut rounds = Vec::new();
        let mut order = [0, 1, 2, 3];
        for _ in 0..setting("IDEM_BENCH_ROUNDS", 15) {
            let mut round = [[0.0; 4]; 4];
            order.rotate_left(1);
            for index in order {
                round[index] = Box::pin(turn(&pool, url, BACKLOGS[index], None)).await;
            }
            rounds.push(round);
        }
        let spread = |figure: &dyn Fn(&[[f64; 4]; 4]) -> f64| {
            let mut figures: Vec<f64> = rounds.iter().map(figure).collect();
            figures.sort_by(f64::total_cmp);
            [0, figures.len() / 2, figures.len() - 1].map(|place| figures[place])
        };
        let by_hand = spread(&|round| round[0][0])[1];
        for (index, (way, messages)) in BACKLOGS.into_iter().enumerate() {
            let [low, ratio, high] = spread(&|round| round[index][0] / round[0][0]);
            let memory = spread(&|round| round[index][1])[1];
            let [.., median, p99] = Box::pin(turn(&pool, url, (way, 2000), Some(by_hand / 2.0))).await;
            println!(
                "{broker}, {way:?}, {messages}: {ratio:.2} ({low:.2} to {high:.2}) of {by_hand:.0}/s; {memory:.0} MB; \
                 p50 {median:.1} ms, p99 {p99:.1} ms"
            );
        }
    }
}
