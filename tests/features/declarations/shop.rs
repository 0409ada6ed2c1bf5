//! A database on PostgreSQL, and processes of the two builds in `builds`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use idem::inbox::{Filter, Queue};
use idem::operator::Actions;
use idem::{DeadLetters, Event, Outbox};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::examples::Process;
use sqlx::{AssertSqlSafe, PgPool, Postgres};
use tokio::task::block_in_place;

pub(crate) const BEFORE: &str = env!("CARGO_BIN_EXE_shop-before");
pub(crate) const AFTER: &str = env!("CARGO_BIN_EXE_shop-after");

pub(crate) struct Shop {
    pub(crate) pool: PgPool,
    /// The environment of the next process.
    settings: BTreeMap<&'static str, String>,
    _fixture: Fixture<Postgres>,
}

/// A process that was started, and the line in which it says whether it is ready or was refused.
pub(crate) struct Started {
    process: Process,
    pub(crate) said: String,
}

impl Started {
    pub(crate) fn is_refused(&self) -> bool {
        self.said.starts_with("refused")
    }

    /// The name of the change that the line shows.
    pub(crate) fn change(&self) -> String {
        let (_, rest) = self.said.split_once("`idem accept ").expect(&self.said);
        rest.split('`').next().unwrap().to_owned()
    }

    pub(crate) fn stop(mut self) {
        if !self.is_refused() {
            self.process.signal("TERM");
        }
        block_in_place(|| self.process.wait());
    }
}

impl Shop {
    pub(crate) async fn new(routes: &str) -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(2).await;
        DeadLetters::new(&pool).migrate().await.unwrap();
        Outbox::new(&pool).migrate().await.unwrap();
        Queue::new(&pool, "orders").migrate().await.unwrap();
        let settings = [
            ("DATABASE_URL", fixture.url.as_str()),
            ("NAMESPACE", "production"),
            ("CONSUMER", "orders"),
            ("QUEUE", "orders"),
            ("ROUTES", routes),
        ];
        let shop = Self {
            pool,
            settings: settings.map(|(name, value)| (name, value.to_owned())).into(),
            _fixture: fixture,
        };
        shop.execute(
            "CREATE TABLE done (work text, id text); CREATE TABLE outage (); \
             CREATE TABLE charges (provider text, key text, id text, PRIMARY KEY (provider, key))",
        )
        .await;
        shop
    }

    pub(crate) fn set(&mut self, name: &'static str, value: &str) -> &mut Self {
        self.settings.insert(name, value.to_owned());
        self
    }

    pub(crate) fn try_start(&self, build: &str) -> Started {
        let mut process = Process::start(
            Command::new(build).arg0("shop").envs(&self.settings),
            build.rsplit('/').next().unwrap(),
        );
        let said = block_in_place(|| process.wait_for("the start", |_| true).to_owned());
        Started { process, said }
    }

    #[track_caller]
    pub(crate) fn start(&self, build: &str) -> Started {
        let started = self.try_start(build);
        assert!(!started.is_refused(), "{}", started.said);
        started
    }

    pub(crate) async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    pub(crate) async fn number(&self, sql: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(sql))
            .fetch_one(&self.pool)
            .await
            .unwrap()
    }

    /// Sends the orders with these ids. Sending one again is a redelivery.
    pub(crate) async fn send_to(&self, queue: &str, ids: Range<u32>) {
        let queue = Queue::new(&self.pool, queue);
        let mut tx = idem::begin(&self.pool).await.unwrap();
        for id in ids {
            let order = serde_json::json!({ "id": id.to_string(), "number": format!("no-{id}") });
            queue
                .send(&mut tx, &id.to_string(), Event::new("paid", &order))
                .await
                .unwrap();
        }
        tx.commit().await.unwrap();
    }

    /// Sends these orders, and waits until nothing is left to do.
    pub(crate) async fn deliver(&self, ids: Range<u32>) {
        self.send_to(&self.settings["QUEUE"], ids).await;
        self.settle().await;
    }

    pub(crate) async fn settle(&self) {
        until("an empty inbox and outbox", async || {
            let waiting = "SELECT (SELECT count(*) FROM idem_inbox) + (SELECT count(*) FROM outbox)";
            self.number(waiting).await == 0
        })
        .await;
    }

    /// Sends these orders during an outage, and waits until each has been tried, and waits in the inbox.
    pub(crate) async fn leave_unfinished(&self, ids: Range<u32>) {
        self.execute("INSERT INTO outage DEFAULT VALUES").await;
        self.send_to(&self.settings["QUEUE"], ids).await;
        until("the copies", async || {
            let groups = Filter::all().groups(&self.pool).await.unwrap();
            groups.iter().all(|group| group.handler.is_some())
        })
        .await;
    }

    /// Ends the outage, and every wait that it has caused. No process may be running.
    pub(crate) async fn end_outage(&self) {
        self.execute("DELETE FROM outage; UPDATE idem_inbox SET due_at = 0; UPDATE idem_effects SET ends_at = 0")
            .await;
    }

    /// Checks that this work was done once for each of the first `orders` orders.
    pub(crate) async fn assert_once(&self, work: &str, orders: i64) {
        let table = match work {
            "charge" => "charges".to_owned(),
            _ => format!("done WHERE work = '{work}'"),
        };
        let times = self.number(&format!("SELECT count(*) FROM {table}")).await;
        let distinct = self.number(&format!("SELECT count(DISTINCT id) FROM {table}")).await;
        assert_eq!((times, distinct), (orders, orders), "{work}: (times, distinct orders)");
    }

    pub(crate) fn actions(&self) -> Actions<Postgres> {
        Actions::new(&self.pool, "a test")
    }
}
