//! Three processes of the shop, with their database, their broker and their provider, and the faults that they can meet.

use std::path::PathBuf;
use std::process::Command;
use std::time::{Duration, Instant};

use idem::failures::Filter;
use idem::{DeadLetters, Event, Outbox};
use idem_tests::Fixture;
use idem_tests::consuming::{setting, until};
use idem_tests::examples::Process;
use idem_tests::own::{MessageServer, Postgres, RabbitMq, Settings};
use serde_json::json;
use sqlx::{AssertSqlSafe, PgPool};
use tokio::task::block_in_place;
use tokio::time::sleep;

use crate::upgrade::upgrade_inbox;

/// The shop's tables, and triggers that log each shipment and each projection under the order's number. An order that is
/// shipped before it is placed changes no row, so it is missing from the log.
pub(crate) const TABLES: &str = "
    CREATE TABLE audit (number bigint, at bigserial);
    CREATE TABLE orders (id text PRIMARY KEY, cents bigint NOT NULL, state text NOT NULL);
    CREATE TABLE receipts (order_id text NOT NULL, charge text NOT NULL);
    CREATE TABLE revenue AS SELECT 0::bigint AS orders, 0::bigint AS cents;
    CREATE TABLE log (what text, number bigint, at bigserial);
    CREATE FUNCTION state() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES (new.state, new.cents); RETURN NULL; END $$;
    CREATE FUNCTION sum() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES ('projected', new.cents - old.cents); RETURN NULL; END $$;
    CREATE TRIGGER state AFTER UPDATE ON orders FOR EACH ROW EXECUTE FUNCTION public.state();
    CREATE TRIGGER sum AFTER UPDATE ON revenue FOR EACH ROW EXECUTE FUNCTION public.sum()";

pub(crate) const PROVIDER: &str = "CREATE TABLE charges (key text PRIMARY KEY, number bigint NOT NULL);
    CREATE TABLE provider AS SELECT true AS is_up, true AS declines";

/// A build of the shop, and the database user that it runs as.
#[derive(Debug, Clone)]
pub(crate) struct Program {
    pub(crate) path: PathBuf,
    pub(crate) user: &'static str,
    /// Whether it has the handler `audit`.
    pub(crate) audits: bool,
}

impl Program {
    pub(crate) fn current() -> Self {
        Self {
            path: env!("CARGO_BIN_EXE_shop-process").into(),
            user: "postgres",
            audits: false,
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) enum Fault<'a> {
    Kill,
    Freeze,
    Stop,
    CrashDatabase,
    RestartBroker,
    ProviderOutage,
    Replay,
    /// Stops the process of this number, and starts that program in its place.
    Deploy(usize, &'a Program),
    /// Stops all processes, upgrades the inbox, and starts that program in their places.
    Upgrade(&'a Program),
    /// Waits until `audit` has had every order that was sent since its first process was ready.
    AwaitAudit,
}

pub(crate) enum Broker {
    Nats(MessageServer),
    Rabbit(RabbitMq),
    /// The inbox, alone or behind NATS.
    Inbox(Option<MessageServer>),
}

pub(crate) struct World {
    programs: Vec<Program>,
    processes: Vec<Process>,
    broker: Broker,
    server: Postgres,
    pub(crate) pool: PgPool,
    provider: (Fixture<sqlx::Postgres>, PgPool),
    random: fastrand::Rng,
    /// The number of the last order that was sent, and what that was when `audit` was first ready.
    sent: i64,
    sent_before_audit: Option<i64>,
}

/// Sends the orders in slices. Each slice has one poison message, and meets a fault while the shop works on it.
pub(crate) async fn soak(mut world: World, faults: &[Fault<'_>]) {
    let orders = i64::try_from(setting("IDEM_ORDERS", 700)).unwrap();
    let start = Instant::now();
    let slice = (orders / i64::try_from(faults.len()).unwrap()).clamp(1, 4000);
    let mut slices = 0;
    for (first, fault) in (1..=orders)
        .step_by(usize::try_from(slice).unwrap())
        .zip(faults.iter().cycle())
    {
        world.sent = orders.min(first + slice - 1);
        world.send(first, world.sent).await;
        world
            .until_reaches("SELECT count(*) FROM orders", orders.min(first + slice / 4))
            .await;
        println!("[{:.0?}] {fault:?} from order {first}", start.elapsed());
        world.inject(*fault).await;
        slices += 1;
    }
    let paid: Vec<i64> = (1..=orders).filter(|number| number % 10 != 0).collect();
    world
        .until_done(orders, i64::try_from(paid.len()).unwrap(), slices)
        .await;
    for process in &mut world.processes {
        process.signal("TERM");
        block_in_place(|| process.wait());
    }

    let logged = |what| format!("SELECT number FROM log WHERE what = '{what}' ORDER BY 1");
    let receipts = "SELECT cents FROM receipts JOIN orders ON id = order_id ORDER BY 1".to_owned();
    let charges = "SELECT number FROM charges ORDER BY 1".to_owned();
    let cancelled: Vec<i64> = (10..=orders).step_by(10).collect();
    for (pool, select, wanted) in [
        (&world.provider.1, charges, &paid),
        (&world.pool, receipts, &paid),
        (&world.pool, logged("shipped"), &paid),
        (&world.pool, logged("projected"), &paid),
        (&world.pool, logged("cancelled"), &cancelled),
    ] {
        let found: Vec<i64> = sqlx::query_scalar(AssertSqlSafe(select.clone()))
            .fetch_all(pool)
            .await
            .unwrap();
        let difference = found.iter().zip(wanted).find(|(found, wanted)| found != wanted);
        assert!(
            found == *wanted,
            "{select}: {} rows, first difference {difference:?}",
            found.len()
        );
    }
    let overtaken = format!(
        "SELECT count(*) FROM (SELECT number < lag(number) OVER (PARTITION BY what, number % {} ORDER BY at) AS is_late \
         FROM log) AS steps WHERE is_late",
        world.keys()
    );
    assert_eq!(world.number(&overtaken).await, 0);
    let twice = "SELECT count(*) - count(DISTINCT number) FROM audit";
    assert_eq!(world.number(twice).await, 0);
    // Each poison message has a letter, or two if its acknowledgement was lost.
    let poison = "SELECT count(DISTINCT payload) FROM idem_dead_letters WHERE consumer <> 'audit'";
    assert_eq!(world.number(poison).await, slices);
    println!("{orders} orders, {slices} faults, {:.0?}", start.elapsed());
}

impl World {
    pub(crate) async fn start(broker: Broker, program: Program) -> Self {
        let server = Postgres::start(Settings::default());
        let provider = Fixture::<sqlx::Postgres>::new().await;
        let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
        let books = provider.pool(1).await;
        sqlx::raw_sql(TABLES).execute(&pool).await.unwrap();
        sqlx::raw_sql(PROVIDER).execute(&books).await.unwrap();
        let mut world = Self {
            programs: vec![program; 3],
            processes: Vec::new(),
            broker,
            server,
            pool,
            provider: (provider, books),
            random: fastrand::Rng::with_seed(setting("IDEM_SEED", 1)),
            sent: 0,
            sent_before_audit: None,
        };
        world.start_processes();
        world
    }

    /// All three migrate and declare at once.
    fn start_processes(&mut self) {
        self.processes = (0..3).map(|number| self.process(number)).collect();
        for process in &mut self.processes {
            block_in_place(|| process.wait_for("health", |line| line == "stalled: []").len());
        }
    }

    fn has_inbox(&self) -> bool {
        matches!(self.broker, Broker::Inbox(_))
    }

    /// With an inbox, orders share keys, so that each handler has an order to keep.
    fn keys(&self) -> i64 {
        if self.has_inbox() { 97 } else { i64::MAX }
    }

    fn process(&self, number: usize) -> Process {
        let Program { path, user, audits } = &self.programs[number];
        let broker = match &self.broker {
            Broker::Nats(nats) | Broker::Inbox(Some(nats)) => nats.url().to_owned(),
            Broker::Inbox(None) => String::new(),
            Broker::Rabbit(rabbit) => rabbit.url(),
        };
        let mut command = Command::new(path);
        command.env("INBOX", self.has_inbox().to_string());
        command.env("AUDITS", audits.to_string());
        command.env("BROKER_URL", broker).env("ADMIN", "127.0.0.1:0");
        command.env(
            "DATABASE_URL",
            self.server.url("postgres").replace("postgres@", &format!("{user}@")),
        );
        Process::start(command.env("PROVIDER_URL", &self.provider.0.url), "shop")
    }

    /// Places each order, and cancels every tenth. The others are paid, and some of these twice.
    async fn send(&self, first: i64, last: i64) {
        let mut tx = self.pool.begin().await.unwrap();
        let poison = Event::new("orders.placed", &json!({ "poison": first }));
        idem::publish(&mut tx, poison).await.unwrap();
        for number in first..=last {
            let order = json!({ "id": format!("order-{number}"), "cents": number });
            let next: &[&str] = match number % 10 {
                0 => &["orders.cancelled"],
                1 => &["orders.paid"; 2],
                _ => &["orders.paid"],
            };
            for name in ["orders.placed"].iter().chain(next) {
                idem::publish(&mut tx, Event::new(*name, &order).key(number % self.keys()))
                    .await
                    .unwrap();
            }
        }
        tx.commit().await.unwrap();
    }

    async fn inject(&mut self, fault: Fault<'_>) {
        let victim = self.random.usize(..3);
        let time = Duration::from_millis(self.random.u64(1000..6000));
        match fault {
            // With an order, only one process consumes at a time. Two victims are likely to include it.
            Fault::Kill | Fault::Stop => {
                for victim in [victim, (victim + 1) % 3] {
                    self.restart(victim, fault);
                }
            }
            Fault::Deploy(number, program) => {
                self.programs[number] = program.clone();
                self.restart(number, fault);
                if program.audits {
                    self.sent_before_audit.get_or_insert(self.sent);
                }
            }
            Fault::Upgrade(program) => {
                for process in &mut self.processes {
                    process.signal("TERM");
                    block_in_place(|| process.wait());
                }
                upgrade_inbox(&self.pool).await;
                self.programs.fill(program.clone());
                self.start_processes();
            }
            Fault::AwaitAudit => {
                let before = self.sent_before_audit.unwrap();
                let audited = format!("SELECT count(DISTINCT number) FROM audit WHERE number > {before}");
                self.until_reaches(&audited, self.sent - before).await;
            }
            Fault::Freeze => {
                let victims = [&self.processes[victim], &self.processes[(victim + 1) % 3]];
                for process in victims {
                    process.signal("STOP");
                }
                sleep(time + Duration::from_secs(3)).await;
                for process in victims {
                    process.signal("CONT");
                }
            }
            Fault::CrashDatabase => block_in_place(|| self.server.restart_immediate()),
            Fault::RestartBroker => block_in_place(|| match &mut self.broker {
                Broker::Nats(nats) | Broker::Inbox(Some(nats)) => nats.restart_with(&[]),
                Broker::Inbox(None) => self.server.restart_immediate(),
                Broker::Rabbit(rabbit) => ["stop_app", "start_app"]
                    .into_iter()
                    .for_each(|command| rabbit.control(&[command])),
            }),
            Fault::ProviderOutage => {
                self.provider("is_up = false").await;
                sleep(time).await;
                self.provider("is_up = true").await;
            }
            Fault::Replay => {
                self.provider("declines = NOT declines").await;
                DeadLetters::new(&self.pool).replay(&Filter::all()).await.unwrap();
            }
        }
    }

    fn restart(&mut self, victim: usize, fault: Fault<'_>) {
        if matches!(fault, Fault::Kill) {
            self.processes[victim].kill();
        } else {
            self.processes[victim].signal("TERM");
            block_in_place(|| self.processes[victim].wait());
        }
        self.processes[victim] = self.process(victim);
        // Only a process that has started is sure to listen for signals.
        block_in_place(|| {
            self.processes[victim]
                .wait_for("a start", |line| !line.contains("\"service\""))
                .len()
        });
    }

    /// Waits until each paid order is billed or a letter, and then replays the letters with no card declined.
    async fn until_done(&self, orders: i64, paid: i64, poison: i64) {
        const BILLED: &str = "SELECT (SELECT count(*) FROM receipts) + count(DISTINCT message_id) FROM idem_dead_letters \
            WHERE consumer = 'billing' AND NOT EXISTS (SELECT FROM receipts WHERE order_id = message_id)";
        self.until_reaches("SELECT count(*) FROM orders", orders).await;
        self.until_reaches(BILLED, paid).await;
        self.provider("declines = false").await;
        // After a rollback, no process has the handler `audit`.
        let marked = "SELECT count(*) FROM idem_dead_letters WHERE state = 'replay' AND consumer <> 'audit'";
        until("earlier replays", async || self.number(marked).await == 0).await;
        DeadLetters::new(&self.pool).replay(&Filter::all()).await.unwrap();
        self.until_reaches("SELECT count(*) FROM receipts", paid).await;
        self.until_reaches("SELECT count(*) FROM log", orders + paid).await;
        let stored = "SELECT count(DISTINCT payload) FROM idem_dead_letters WHERE consumer = 'orders'";
        self.until_reaches(stored, poison).await;
        until("the last replays", async || self.number(marked).await == 0).await;
        let outbox = Outbox::new(&self.pool);
        until("an empty outbox", async || {
            outbox.status().await.unwrap().oldest.is_none()
        })
        .await;
    }

    /// Waits until the number is at least this. Only a number that stands still fails the test.
    async fn until_reaches(&self, select: &str, wanted: i64) {
        let mut last = self.number(select).await;
        while last < wanted {
            until(&format!("{select} to go from {last} to {wanted}"), async || {
                // Counting is not free.
                sleep(Duration::from_micros(10 * last.unsigned_abs())).await;
                self.number(select).await != last
            })
            .await;
            last = self.number(select).await;
        }
    }

    async fn number(&self, select: &str) -> i64 {
        sqlx::query_scalar(AssertSqlSafe(select))
            .fetch_one(&self.pool)
            .await
            .unwrap()
    }

    async fn provider(&self, assignment: &str) {
        let update = AssertSqlSafe(format!("UPDATE provider SET {assignment}"));
        sqlx::query(update).execute(&self.provider.1).await.unwrap();
    }
}
