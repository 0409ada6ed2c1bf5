//! A database, and the replicas that run on it.

use std::ops::Range;
use std::os::unix::process::CommandExt as _;
use std::path::PathBuf;
use std::process::Command;
use std::sync::LazyLock;

use idem::failures::{Filter, Letter};
use idem::inbox::Queue;
use idem::internal::NewRow;
use idem::operator::Actions;
use idem::replicas::{Address, Replicas, Unhandled};
use idem::{DeadLetters, Event};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::examples::{Process, cargo_build};
use sqlx::{AssertSqlSafe, Pool, Row as _};
use tokio::task::block_in_place;

use super::{Db, SERIAL};

/// One executable stands for all versions, so each looks like a route that was switched on or off. These changes accept that.
const SWITCHES: &str = "first:68bc0b469e3a mail:b74532d5120f second:9763d9b38e4f first:6b082cfd61dc \
    first:0bf848b9a05f mail:f6f5a8e448a1 first:e36dbb0aed6e";

pub(super) struct World {
    pub(super) pool: Pool<Db>,
    /// The environment of the next process, besides its routes.
    pub(super) settings: Vec<(&'static str, String)>,
    pub(super) fixture: Fixture<Db>,
}

impl World {
    /// `waits` says whether the consumer has an inbox.
    pub(super) async fn new(waits: bool) -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(2).await;
        if fixture.url.starts_with("sqlite") {
            sqlx::raw_sql("PRAGMA journal_mode = WAL").execute(&pool).await.unwrap();
        }
        let world = Self {
            pool,
            settings: vec![
                ("DATABASE_URL", fixture.url.clone()),
                ("WAITS", waits.to_string()),
                ("QUEUE", "orders".to_owned()),
                ("ACCEPT", SWITCHES.to_owned()),
            ],
            fixture,
        };
        DeadLetters::new(&world.pool).migrate().await.unwrap();
        Queue::new(&world.pool, "orders").migrate().await.unwrap();
        let effects = format!("CREATE TABLE effects (number {SERIAL}, handler varchar(20), id varchar(50))");
        world.execute(&effects).await;
        world
    }

    /// A world whose processes have the service's own inbox: see `short_form.rs`.
    pub(super) async fn in_short_form() -> Self {
        let mut world = Self::new(true).await;
        world.settings.push(("FORM", "short".to_owned()));
        world.settings.push(("NAMESPACE", "test".to_owned()));
        world.settings.push(("LISTEN", "127.0.0.1:0".to_owned()));
        world
    }

    /// What needs attention according to `idem status`: each concern's kind, its text and its next step.
    pub(super) fn attention(&self) -> Vec<String> {
        static PROGRAMS: LazyLock<PathBuf> =
            LazyLock::new(|| cargo_build(&["--workspace", "--all-features", "--example=quickstart", "--bin=idem"]));
        let output = block_in_place(|| {
            let mut idem = Command::new(PROGRAMS.join("idem"));
            idem.args(["status", "--json"])
                .env("DATABASE_URL", &self.fixture.url)
                .output()
        });
        let status: serde_json::Value = serde_json::from_slice(&output.unwrap().stdout).unwrap();
        let concerns = status["attention"].as_array().unwrap().iter();
        // The tests' servers do not flush to disk, which the doctor reports.
        let concerns = concerns.filter(|concern| concern["kind"] != "doctor");
        let describe = |concern: &serde_json::Value| {
            let parts = ["kind", "what", "next_step"].map(|field| concern[field].as_str().unwrap());
            parts.join(": ")
        };
        concerns.map(describe).collect()
    }

    /// A word such as `@job` among the routes stands for an executable with that name.
    pub(super) fn command(&self, routes: &str) -> Command {
        let mut command = Command::new(env!("CARGO_BIN_EXE_replica"));
        if let Some(name) = routes.split(' ').find_map(|word| word.strip_prefix('@')) {
            command.arg0(format!("/opt/{name}"));
        }
        command.envs(self.settings.clone()).env("ROUTES", routes);
        command
    }

    /// Starts a process, without waiting until it is ready.
    pub(super) fn spawn(&self, routes: &str) -> Process {
        Process::start(&mut self.command(routes), routes)
    }

    /// Runs a process that has to fail, and returns its error.
    pub(super) fn refusal(&self, routes: &str) -> String {
        let mut command = self.command(routes);
        let output = block_in_place(|| command.env("EXITS_WHEN_READY", "true").output()).unwrap();
        assert!(!output.status.success(), "`{routes}` has started");
        String::from_utf8(output.stderr).unwrap()
    }

    /// Starts a process, and returns it with its findings once it is ready.
    pub(super) fn start_with_findings(&self, routes: &str) -> (Process, String) {
        let mut process = self.spawn(routes);
        let ready = block_in_place(|| {
            process
                .wait_for("the start", |line| line.starts_with("ready"))
                .to_owned()
        });
        (process, ready)
    }

    pub(super) fn start(&self, routes: &str) -> Process {
        self.start_with_findings(routes).0
    }

    pub(super) async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Makes the processes' rows look as if this many minutes had passed, in which none has started or stopped.
    pub(super) async fn let_pass(&self, minutes: u64) {
        let time = minutes * 60_000;
        let seen_at = format!("CASE WHEN state = 'stopped' THEN seen_at - {time} ELSE seen_at END");
        let update = format!("UPDATE idem_processes SET started_at = started_at - {time}, seen_at = {seen_at}");
        self.execute(&update).await;
    }

    /// Sends messages of this type, whose ids are their numbers, on three keys.
    pub(super) async fn send(&self, kind: &str, numbers: Range<u32>) {
        let row = |(id, event): (String, Event)| NewRow::message("orders", &id, event).unwrap();
        let rows: Vec<NewRow> = numbers.map(|number| message(kind, number)).map(row).collect();
        Queue::new(&self.pool, "orders").put(&rows).await.unwrap();
    }

    /// Like [`send`](Self::send), as the program's own jobs.
    pub(super) async fn send_jobs(&self, kind: &str, numbers: Range<u32>) {
        let queue = Queue::new(&self.pool, "orders");
        let mut tx = idem::begin(&self.pool).await.unwrap();
        let jobs = numbers.map(|number| message(kind, number));
        queue.send_all(&mut tx, jobs).await.unwrap();
        tx.commit().await.unwrap();
    }

    /// The messages that a handler has applied, in that order.
    pub(super) async fn applied(&self, handler: &str) -> Vec<u32> {
        let select = format!("SELECT id FROM effects WHERE handler = '{handler}' ORDER BY number");
        let rows = sqlx::query(AssertSqlSafe(select)).fetch_all(&self.pool).await.unwrap();
        rows.iter()
            .map(|row| row.get::<String, _>(0).parse().unwrap())
            .collect()
    }

    /// Waits until nothing is left to do, and checks that the handler has applied exactly these messages.
    pub(super) async fn ends_with(&self, handler: &str, expected: impl IntoIterator<Item = u32>) {
        let marked = Filter::all().state(idem::failures::State::Replay);
        until("an empty inbox, and the last replay", async || {
            tokio::time::sleep(std::time::Duration::from_millis(200)).await;
            self.inbox().await.is_empty() && DeadLetters::new(&self.pool).count(&marked).await.unwrap() == 0
        })
        .await;
        let mut applied = self.applied(handler).await;
        applied.sort_unstable();
        assert_eq!(applied, Vec::from_iter(expected), "{handler}");
    }

    /// Waits until the broker has no message left. Copies and letters may remain.
    pub(super) async fn until_acknowledged(&self) {
        until("the acknowledgements", async || {
            self.inbox().await.iter().all(|group| group.handler.is_some())
        })
        .await;
    }

    pub(super) async fn inbox(&self) -> Vec<idem::inbox::Group> {
        idem::inbox::Filter::all().groups(&self.pool).await.unwrap()
    }

    pub(super) async fn letters(&self) -> Vec<Letter> {
        DeadLetters::new(&self.pool).list(&Filter::all(), 1000).await.unwrap()
    }

    pub(super) async fn replicas(&self) -> Replicas {
        Replicas::read(&self.pool).await.unwrap()
    }

    pub(super) async fn unhandled(&self) -> Vec<Unhandled> {
        let letters = DeadLetters::new(&self.pool).backlog(1000).await.unwrap();
        self.replicas().await.unhandled(&self.inbox().await, &letters)
    }

    pub(super) fn actions(&self) -> Actions<Db> {
        Actions::new(&self.pool, "a test")
    }
}

pub(super) fn orders() -> Address {
    Address::new("test", "orders", "idem_inbox orders")
}

/// Stops a process gracefully, and returns everything that it has printed.
pub(super) fn stop(mut process: Process) -> Vec<String> {
    process.signal("TERM");
    block_in_place(|| process.wait())
}

fn message(kind: &str, number: u32) -> (String, Event) {
    let parity = if number.is_multiple_of(2) { "even" } else { "odd" };
    let payload = serde_json::json!({ "kind": parity });
    (number.to_string(), Event::new(kind, &payload).key(number % 3))
}

/// Whether each key's messages are in order.
pub(super) fn is_in_order(applied: &[u32]) -> bool {
    (0..3).all(|key| applied.iter().filter(|number| *number % 3 == key).is_sorted())
}
