//! The service that every topology runs, a producer for it, and the checks of the result.
//!
//! The producer writes ten events a second into the outbox. The service's relay sends them to the broker, and its
//! consumer applies them in order per key. So a fault of either server meets every loop.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use idem::outbox::Publisher;
use idem::{Backend, DeadLetters, Event, Outbox, Tenant, Tx, idempotent};
use idem_consume::service::{Json, MessageId, Monitor, Router};
use idem_consume::{Broker, Consumer, Id, Order, Service};
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, MySql, Pool, Postgres};
use tokio::task::JoinHandle;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;

const KEYS: i64 = 8;

/// The consumer's and the relay's `stall_after`.
pub(crate) const STALL_AFTER: Duration = Duration::from_secs(5);

/// How many samples in a row may be healthy while messages wait and none is applied. They are at least 100 ms apart, so
/// this is many times [`STALL_AFTER`], and a slow machine only takes fewer of them.
const FALSE_SAMPLES: u32 = 300;

/// A database that the service can run on.
pub(crate) trait Store: Backend {
    const TABLE: &'static str;

    fn route(consumer: Consumer) -> Router<Self, ()>;

    /// Like [`route`](Self::route), with a batch handler.
    fn route_batches(consumer: Consumer) -> Router<Self, ()>;

    /// The messages' numbers, in the order in which they were applied.
    async fn applied(pool: &Pool<Self>) -> sqlx::Result<Vec<i64>>;

    async fn largest_batch(pool: &Pool<Self>) -> i64;

    async fn execute(pool: &Pool<Self>, sql: &str);

    fn count(pool: &Pool<Self>) -> impl Future<Output = sqlx::Result<i64>> + Send;
}

macro_rules! store {
    ($database:ty, $handler:ident, $batch_handler:ident, $table:literal, $insert:literal) => {
        #[idempotent(key = "id", consumer = "trial", attempts = 5, retain = "forever")]
        async fn $handler(
            tx: &mut Tx<'_, $database>,
            MessageId(id): MessageId,
            Json(number): Json<i64>,
        ) -> anyhow::Result<()> {
            sqlx::query($insert)
                .bind(number)
                .bind(1_i64)
                .execute(&mut **tx)
                .await?;
            Ok(())
        }

        #[idempotent(
            each = "(id, _) in messages",
            key = "id.0",
            consumer = "trial-batches",
            attempts = 5,
            retain = "forever"
        )]
        async fn $batch_handler(
            tx: &mut Tx<'_, $database>,
            messages: Vec<(MessageId, Json<i64>)>,
        ) -> anyhow::Result<()> {
            let size = i64::try_from(messages.len())?;
            for (_, Json(number)) in messages {
                sqlx::query($insert)
                    .bind(number)
                    .bind(size)
                    .execute(&mut **tx)
                    .await?;
            }
            Ok(())
        }

        impl Store for $database {
            const TABLE: &'static str = $table;

            fn route(consumer: Consumer) -> Router<Self, ()> {
                consumer.on("#", $handler)
            }

            fn route_batches(consumer: Consumer) -> Router<Self, ()> {
                consumer.on("#", $batch_handler)
            }

            async fn largest_batch(pool: &Pool<Self>) -> i64 {
                let largest = sqlx::query_scalar("SELECT max(batch_size) FROM applied");
                largest.fetch_one(pool).await.unwrap()
            }

            async fn applied(pool: &Pool<Self>) -> sqlx::Result<Vec<i64>> {
                let all = sqlx::query_scalar("SELECT number FROM applied ORDER BY place");
                all.fetch_all(pool).await
            }

            async fn execute(pool: &Pool<Self>, sql: &str) {
                sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap();
            }

            async fn count(pool: &Pool<Self>) -> sqlx::Result<i64> {
                sqlx::query_scalar("SELECT count(*) FROM applied")
                    .fetch_one(pool)
                    .await
            }
        }
    };
}

store!(
    Postgres,
    on_postgres,
    batches_on_postgres,
    "CREATE TABLE applied (place bigserial PRIMARY KEY, number bigint NOT NULL, batch_size bigint)",
    "INSERT INTO applied (number, batch_size) VALUES ($1, $2)"
);
store!(
    MySql,
    on_mysql,
    batches_on_mysql,
    "CREATE TABLE applied (place bigint AUTO_INCREMENT PRIMARY KEY, number bigint NOT NULL, batch_size bigint)",
    "INSERT INTO applied (number, batch_size) VALUES (?, ?)"
);

/// One run through a topology.
pub(crate) struct Trial<DB: Store> {
    shared: Arc<Shared<DB>>,
    tenant: Tenant,
    producing: CancellationToken,
    producer: JoinHandle<()>,
    observer: JoinHandle<()>,
    serving: CancellationToken,
    services: Vec<JoinHandle<Result<(), idem_consume::Error>>>,
}

struct Shared<DB: Store> {
    /// The test's own pool on the primary, which no fault is aimed at.
    direct: Mutex<Pool<DB>>,
    /// The producer holds it for each event.
    writing: tokio::sync::Mutex<()>,
    sent: AtomicI64,
    monitors: Mutex<Vec<Monitor>>,
    lie: Mutex<Option<String>>,
}

impl<DB: Store> Trial<DB> {
    /// Creates the tables in the pool's empty database. Events for this topic are written once a service runs.
    pub(crate) async fn new(direct: &Pool<DB>, topic: &str) -> Self {
        DB::execute(direct, DB::TABLE).await;
        let tenant = Tenant::new(format!("trial-{}", fastrand::u64(..))).unwrap();
        tenant.assign(direct).unwrap();
        Outbox::new(direct).migrate().await.unwrap();
        let shared = Arc::new(Shared {
            direct: Mutex::new(direct.clone()),
            writing: tokio::sync::Mutex::default(),
            sent: AtomicI64::new(0),
            monitors: Mutex::default(),
            lie: Mutex::default(),
        });
        let producing = CancellationToken::new();
        Self {
            producer: tokio::spawn(Arc::clone(&shared).produce(topic.to_owned(), producing.clone())),
            observer: tokio::spawn(Arc::clone(&shared).observe()),
            shared,
            tenant,
            producing,
            serving: CancellationToken::new(),
            services: Vec::new(),
        }
    }

    /// The consumer of every topology.
    pub(crate) fn consumer(broker: impl Broker) -> Consumer {
        let consumer = Consumer::new("trial", broker, Id::Event);
        consumer.order(Order::EventKey).stall_after(STALL_AFTER)
    }

    /// The service of every topology, on the pool under test.
    pub(crate) fn service(
        &self,
        pool: &Pool<DB>,
        broker: impl Broker,
        publisher: impl Publisher + 'static,
    ) -> Service<DB> {
        self.service_with(pool, DB::route(Self::consumer(broker)), publisher)
    }

    /// Like [`service`](Self::service), with other routes.
    pub(crate) fn service_with(
        &self,
        pool: &Pool<DB>,
        routes: Router<DB, ()>,
        publisher: impl Publisher + 'static,
    ) -> Service<DB> {
        let relay = Outbox::new(pool).relay(publisher).stall_after(STALL_AFTER);
        let service = Service::new(pool, "topologies").tenant(&self.tenant);
        // The tests' servers do not flush to disk, and other tests of this process have stores without a tenant.
        let service = service.waive("durability").waive("tenants");
        service.consume(routes).relay(relay)
    }

    /// Starts one replica, and waits until messages flow.
    pub(crate) async fn run(&mut self, service: Service<DB>) -> Monitor {
        let monitor = service.monitor();
        let mut running = tokio::spawn(service.run_until(self.serving.clone().cancelled_owned()));
        tokio::select! {
            ended = &mut running => panic!("the service has ended: {ended:?}"),
            () = until("the start", async || monitor.health().is_healthy()) => {}
        }
        self.shared.monitors.lock().unwrap().push(monitor.clone());
        self.services.push(running);
        self.recovers("the start").await;
        monitor
    }

    /// Stops all replicas in good order.
    pub(crate) async fn stop_services(&mut self) {
        self.serving.cancel();
        for service in self.services.drain(..) {
            service.await.unwrap().unwrap();
        }
        self.serving = CancellationToken::new();
        self.shared.monitors.lock().unwrap().clear();
    }

    /// Holds the producer while the database fails over, and has it write to the returned pool afterwards.
    pub(crate) async fn fail_over(&self, change: impl AsyncFnOnce() -> Pool<DB>) {
        let _held = self.shared.writing.lock().await;
        let direct = change().await;
        self.tenant.assign(&direct).unwrap();
        *self.shared.direct.lock().unwrap() = direct;
    }

    /// Waits until the producer has written several more events for each key.
    pub(crate) async fn builds_a_backlog(&self) {
        let sent = || self.shared.sent.load(Ordering::SeqCst);
        let due = sent() + 5 * KEYS;
        until("a backlog", async || sent() >= due).await;
    }

    pub(crate) async fn assert_batches_were_shared(&self) {
        assert!(DB::largest_batch(&self.shared.direct()).await > 1);
    }

    /// Waits until a service says that it is unhealthy, and returns its health as text.
    pub(crate) async fn stalls(&self) -> String {
        let mut stall = None;
        until("a stall", async || {
            stall = self.shared.stall();
            stall.is_some()
        })
        .await;
        stall.unwrap()
    }

    /// Waits until all earlier messages and a new one of each key are applied, and then until every service is healthy.
    /// Prints both times, which is how the guide's were measured.
    pub(crate) async fn recovers(&self, after: &str) {
        let started = Instant::now();
        let due = self.shared.sent.load(Ordering::SeqCst) + KEYS;
        until(&format!("all keys to move after {after}"), async || {
            let applied = DB::applied(&self.shared.direct()).await.unwrap_or_default();
            applied.iter().filter(|number| **number < due).count() >= usize::try_from(due).unwrap()
        })
        .await;
        let moving = started.elapsed();
        until(&format!("health after {after}"), async || self.shared.stall().is_none()).await;
        println!(
            "after {after}: caught up in {moving:.1?}, healthy in {:.1?}",
            started.elapsed()
        );
    }

    /// Stops the producer and the services. Nothing may be lost, doubled, out of order or dead-lettered, and the health
    /// must not have been true during a stall.
    pub(crate) async fn finish(mut self) {
        self.producing.cancel();
        (&mut self.producer).await.unwrap();
        let sent = self.shared.sent.load(Ordering::SeqCst);
        let direct = self.shared.direct();
        until("the last message", async || DB::count(&direct).await.unwrap() >= sent).await;
        self.observer.abort();
        self.stop_services().await;
        let applied = DB::applied(&direct).await.unwrap();
        let mut times = BTreeMap::new();
        let mut newest = BTreeMap::new();
        let mut out_of_order = 0;
        for number in applied {
            *times.entry(number).or_insert(0) += 1;
            out_of_order += usize::from(newest.insert(number % KEYS, number) > Some(number));
        }
        let lost = (0..sent).filter(|number| !times.contains_key(number)).count();
        let doubled = times.values().filter(|times| **times > 1).count();
        let letters = DeadLetters::new(&direct).count(&idem::failures::Filter::all()).await;
        assert_eq!(
            (lost, doubled, out_of_order, letters.unwrap()),
            (0, 0, 0, 0),
            "lost, doubled, out of order and dead-lettered, of {sent}"
        );
        assert_eq!(*self.shared.lie.lock().unwrap(), None);
    }
}

impl<DB: Store> Shared<DB> {
    fn direct(&self) -> Pool<DB> {
        self.direct.lock().unwrap().clone()
    }

    fn stall(&self) -> Option<String> {
        let monitors = self.monitors.lock().unwrap();
        let unhealthy = monitors.iter().map(Monitor::health).find(|health| !health.is_healthy());
        unhealthy.map(|health| health.to_string())
    }

    async fn produce(self: Arc<Self>, topic: String, stop: CancellationToken) {
        while !stop.is_cancelled() {
            sleep(Duration::from_millis(100)).await;
            if self.monitors.lock().unwrap().is_empty() {
                continue;
            }
            let _held = self.writing.lock().await;
            let number = self.sent.load(Ordering::SeqCst);
            let direct = self.direct();
            let mut transaction = idem::begin(&direct).await.unwrap();
            let event = Event::new(&topic, &number).key(number % KEYS);
            idem::publish(&mut transaction, event).await.unwrap();
            transaction.commit().await.unwrap();
            idem::outbox::wake();
            self.sent.fetch_add(1, Ordering::SeqCst);
        }
    }

    /// Notes if every service stays healthy while messages wait and none is applied.
    async fn observe(self: Arc<Self>) {
        let mut last = 0;
        let mut samples = 0;
        loop {
            sleep(Duration::from_millis(100)).await;
            let Ok(applied) = DB::count(&self.direct()).await else {
                continue;
            };
            let sent = self.sent.load(Ordering::SeqCst);
            let is_stuck = applied == std::mem::replace(&mut last, applied) && applied < sent;
            samples = if is_stuck && self.stall().is_none() {
                samples + 1
            } else {
                0
            };
            if samples > FALSE_SAMPLES {
                *self.lie.lock().unwrap() = Some(format!("healthy while stuck at {applied} of {sent}"));
            }
        }
    }
}
