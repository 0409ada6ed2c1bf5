//! A service with ten handlers and every kind of loop, on three replicas of two programs. One replica is measured.

use std::time::{Duration, SystemTime};

use idem::failures::Filter;
use idem::operator::Actions;
use idem::replicas::{Address, Replicas};
use idem::{DeadLetters, Delivery, Event, Received, Tenant, Tx, idempotent};
use idem_consume::inbox::Webhook;
use idem_consume::service::{MessageId, Monitor};
use idem_consume::{Inbox, Service};
use idem_tests::consuming::until;
use idem_tests::{Fixture, Proxy};
use sqlx::{AssertSqlSafe, Database as _, Pool};

use super::{Db, WIRE};
use crate::Cost;

const WAIVED: [&str; 3] = ["durability", "shared-consumer", "tenants"];

macro_rules! handlers {
    ($($name:ident $consumer:literal)*) => {
        $(
            #[idempotent(key = "id", consumer = $consumer, redelivery = "1d", retain = "30d")]
            async fn $name(tx: &mut Tx<'_, Db>, id: MessageId) -> anyhow::Result<()> {
                sqlx::query("SELECT 1").execute(tx).await?;
                Ok(())
            }
        )*

        fn with_routes(service: Service<Db>) -> Service<Db> {
            service$(.on($consumer, $name))*
        }
    };
}

handlers! {
    bill "billing" ship "shipping" mail "receipts" refund "refunds" remind "reminders"
    index "search-index" audit "audit-log" notify "notifications" export "exports" clean "cleanup"
}

pub(crate) struct Shop {
    /// The test's own connections, which are not measured.
    pool: Pool<Db>,
    proxy: Option<Proxy>,
    monitors: Vec<Monitor>,
    fixture: Fixture<Db>,
}

impl Shop {
    /// SQLite gets one replica, because only the writes of all can be measured there.
    pub(crate) async fn start() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let mut shop = Self {
            pool: fixture.pool(2).await,
            proxy: None,
            monitors: Vec::new(),
            fixture,
        };

        if let Some(wire) = WIRE {
            let proxy = Proxy::start(wire, &shop.fixture.url, Duration::ZERO).await;
            shop.run(&proxy.url(&shop.fixture.url), "stripe:paid").await;
            shop.proxy = Some(proxy);
            shop.run(&shop.fixture.url.clone(), "stripe:paid").await;
        } else {
            shop.execute("PRAGMA journal_mode = WAL").await;
        }
        shop.run(&shop.fixture.url.clone(), "stripe:*").await;

        // A service that has been in use has delayed messages and events, and dead letters.
        let later = SystemTime::now() + Duration::from_hours(1);
        let mut tx = idem::begin(&shop.pool).await.unwrap();
        let event = || Event::new("reminders", &()).not_before(later);
        let inbox = Inbox::new(&shop.pool, "shop");
        inbox.send(&mut tx, "delayed", event()).await.unwrap();
        idem::publish(&mut tx, event()).await.unwrap();
        tx.commit().await.unwrap();
        let message = Received::new("{}")
            .header("idem-id", "dead")
            .header("idem-origin-topic", "refunds");
        let letters = DeadLetters::new(&shop.pool);
        letters
            .put(Delivery::of("refunds", "dead"), &message, "no")
            .await
            .unwrap();
        shop
    }

    /// Starts a replica on two connections. Its program is named after the pattern for its webhooks.
    async fn run(&mut self, url: &str, pattern: &str) {
        let pool = self.fixture.options(2).connect(url).await.unwrap();
        let service = Service::new(&pool, "shop").tenant(&Tenant::new(self.fixture.name()).unwrap());
        let service = with_routes(service)
            .webhook("/stripe", Webhook::stripe("whsec_secret").unwrap())
            .program(pattern)
            .on(pattern, bill)
            .schedule("cleanup", "0 0 29 2 *")
            .serve("127.0.0.1:0", ());
        let service = WAIVED.into_iter().fold(service, Service::waive);
        let monitor = service.monitor();
        let task = tokio::spawn(service.run_until(std::future::pending::<()>()));
        until("the start", async || {
            monitor.health().is_healthy() || task.is_finished()
        })
        .await;
        assert!(!task.is_finished(), "{:?}", task.await);
        self.monitors.push(monitor);
    }

    async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Returns what the measured replica has sent since the last call, or what has been written to SQLite's log.
    pub(crate) async fn meter(&self) -> Cost {
        let Some(proxy) = &self.proxy else {
            let file = self
                .fixture
                .url
                .trim_start_matches("sqlite://")
                .trim_end_matches("?mode=rwc");
            let log = tokio::fs::metadata(format!("{file}-wal")).await.unwrap();
            self.execute("PRAGMA wal_checkpoint(TRUNCATE)").await;
            return Cost {
                transactions: 0,
                bytes: log.len().try_into().unwrap(),
            };
        };
        let (_, statements) = proxy.take();
        if std::env::var_os("IDEM_STATEMENTS").is_some() {
            for text in &statements {
                println!("{} {} {text}", Db::NAME, text.len());
            }
        }
        let transactions = statements.iter().map(|text| text.matches("; COMMIT").count().max(1));
        Cost {
            transactions: transactions.sum(),
            bytes: proxy.take_bytes(),
        }
    }

    /// Changes the tables with plain SQL, as another process would, so that nothing wakes the loops. A loop that missed
    /// a change would only find it after five minutes or more, which is longer than the test waits.
    pub(crate) async fn notices_others(&self) {
        let replicas = Replicas::read(&self.pool).await.unwrap();
        assert_eq!(replicas.live().count(), self.monitors.len(), "{}", Db::NAME);
        let expired = "SELECT count(*) FROM idem_leases WHERE name LIKE 'outbox %' AND token > 3";
        let expired: i64 = sqlx::query_scalar(expired).fetch_one(&self.pool).await.unwrap();
        assert_eq!(expired, 0, "the relays have kept their leases");

        let letters = DeadLetters::new(&self.pool);
        letters.replay(&Filter::all()).await.unwrap();
        let marked = "idem_dead_letters WHERE state = 'replay'";
        until("the replay", async || self.count(marked).await == 0).await;

        self.execute("UPDATE idem_inbox SET due_at = 1").await;
        until("the message", async || self.count("idem_inbox").await == 0).await;

        self.execute("UPDATE idem_outbox_blocks SET due_at = 1; UPDATE outbox SET not_before = 1")
            .await;
        until("the event", async || self.count("outbox").await == 0).await;

        let address = Address::new(&self.monitors[0].health().name, "shop", "idem_inbox shop");
        tokio::time::sleep(Duration::from_secs(7)).await;
        Actions::new(&self.pool, "a test")
            .pause(&address, None, "")
            .await
            .unwrap();
        tokio::time::sleep(idem::internal::LEASE).await;
        let mut tx = idem::begin(&self.pool).await.unwrap();
        let inbox = Inbox::new(&self.pool, "shop");
        inbox.send(&mut tx, "paused", Event::new("exports", &())).await.unwrap();
        tx.commit().await.unwrap();
        tokio::time::sleep(Duration::from_secs(1)).await;
        assert_eq!(self.count("processed_messages WHERE consumer = 'exports'").await, 0);
    }

    async fn count(&self, rows: &str) -> i64 {
        let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
        count.fetch_one(&self.pool).await.unwrap()
    }
}
