//! Checks the order of random jobs, events and timers, while the worker processes are killed, cut off and paused.
//!
//! `IDEM_MESSAGES` and `IDEM_SEED` choose another run.

use std::collections::HashMap;
use std::process::Stdio;
use std::time::{Duration, SystemTime};

use idem::error::Marked;
use idem::operator::Actions;
use idem::replicas::Replicas;
use idem::{Event, Outbox, Tenant, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{Json, MessageId};
use idem_consume::{Inbox, Service};
use idem_tests::consuming::{setting, until};
use idem_tests::{Proxy, Wire};
use sqlx::{AssertSqlSafe, Pool};
use tokio::process::{Child, Command};
use tokio::time::sleep;

use super::Db;
use super::world::World;

const KEYS: usize = 40;

/// Times that are closer than this have no order, because the tables count in milliseconds.
const RESOLUTION: Duration = Duration::from_millis(3);

async fn record(tx: &mut Tx<'_, Db>, number: usize) -> anyhow::Result<()> {
    if fastrand::u8(..50) == 0 {
        // With this delay, the message waits in the inbox.
        return Err(Marked::transient("not yet").retry_after(Duration::from_secs(1)).into());
    }
    let insert = format!("INSERT INTO applied (name) VALUES ('{number}')");
    sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut **tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "left", attempts = 100, redelivery = "1d", retain = "30d")]
async fn left(tx: &mut Tx<'_, Db>, id: MessageId, Json(number): Json<usize>) -> anyhow::Result<()> {
    record(tx, number).await
}

#[idempotent(key = "id", consumer = "right", attempts = 100, redelivery = "1d", retain = "30d")]
async fn right(tx: &mut Tx<'_, Db>, id: MessageId, Json(number): Json<usize>) -> anyhow::Result<()> {
    record(tx, number).await
}

/// Runs the service, if this process was started as a worker. It ends when it is killed.
async fn work_if_asked() {
    let Ok(url) = std::env::var("IDEM_TEST_WORKER") else {
        return;
    };
    let pool = Pool::<Db>::connect(&url).await.unwrap();
    let tenant = Tenant::new(std::env::var("IDEM_TEST_TENANT").unwrap()).unwrap();
    let inbox = Inbox::new(&pool, "billing");
    let waiting = Waiting::new().lease(Duration::from_secs(3));
    let routes = inbox.consumer().wait_in_inbox(waiting);
    let service = Service::new(&pool, "tests").tenant(&tenant);
    let service = service.consume(routes.on("left", left).on("right", right));
    let service = service.publish_to(inbox).pruner(None);
    let waived = ["durability", "shared-consumer", "tenants"];
    let ended = waived.into_iter().fold(service, Service::waive).run().await;
    panic!("the worker has ended: {ended:?}");
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Job,
    Event,
    Timer,
}

#[derive(Debug)]
struct Message {
    key: usize,
    kind: Kind,
    /// The message has become due between these two times.
    earliest: SystemTime,
    latest: SystemTime,
    is_cancelled: bool,
}

impl Message {
    fn has_to_precede(&self, other: &Self) -> bool {
        let may_be_passed = self.kind == Kind::Event && other.kind == Kind::Job;
        self.latest + RESOLUTION < other.earliest && !may_be_passed
    }
}

/// Sends, cancels and reschedules, in one transaction after the other.
struct Sender<'w> {
    world: &'w World,
    random: fastrand::Rng,
    messages: Vec<Message>,
}

impl Sender<'_> {
    async fn step(&mut self) {
        let time = SystemTime::now() + Duration::from_millis(self.random.u64(..3000)) - Duration::from_millis(500);
        match self.random.u8(..12) {
            0..3 => self.send(Kind::Job, SystemTime::UNIX_EPOCH).await,
            3..6 => self.send(Kind::Event, SystemTime::UNIX_EPOCH).await,
            6..10 => self.send(Kind::Timer, time).await,
            10 => self.change_timer(Some(time)).await,
            _ => self.change_timer(None).await,
        }
        sleep(Duration::from_millis(self.random.u64(..20))).await;
    }

    async fn send(&mut self, kind: Kind, time: SystemTime) {
        let number = self.messages.len();
        let key = self.random.usize(..KEYS);
        let topic = if self.random.bool() { "left" } else { "right" };
        let event = Event::new(topic, &number).key(key.to_string());
        let id = number.to_string();
        let inbox = &self.world.inbox;

        let began = SystemTime::now();
        let mut tx = idem::begin(&self.world.pool).await.unwrap();
        match kind {
            Kind::Job => inbox.send(&mut tx, &id, event).await.unwrap(),
            Kind::Event => drop(idem::publish(&mut tx, event).await.unwrap()),
            Kind::Timer => inbox.send(&mut tx, &id, event.not_before(time)).await.unwrap(),
        }
        if self.random.u8(..200) == 0 {
            sleep(Duration::from_millis(1500)).await;
        }
        tx.commit().await.unwrap();
        self.messages.push(Message {
            key,
            kind,
            earliest: began.max(time),
            latest: SystemTime::now().max(time),
            is_cancelled: false,
        });
    }

    /// Moves a recent timer to this time, or cancels it.
    async fn change_timer(&mut self, time: Option<SystemTime>) {
        let recent = self.messages.iter_mut().enumerate().rev().take(200);
        let timers = recent.filter(|(_, message)| message.kind == Kind::Timer && !message.is_cancelled);
        let Some((number, timer)) = self.random.choice(Vec::from_iter(timers)) else {
            return;
        };
        let id = number.to_string();

        let began = SystemTime::now();
        let mut tx = idem::begin(&self.world.pool).await.unwrap();
        let was_in_time = match time {
            Some(time) => self.world.inbox.reschedule(&mut tx, &id, time).await,
            None => self.world.inbox.cancel(&mut tx, &id).await,
        };
        tx.commit().await.unwrap();
        match (was_in_time.unwrap(), time) {
            (false, _) => {}
            (true, None) => timer.is_cancelled = true,
            (true, Some(time)) => {
                timer.earliest = began.max(time);
                timer.latest = SystemTime::now().max(time);
            }
        }
    }
}

struct Workers<'w> {
    world: &'w World,
    /// SQLite has none.
    proxy: Option<Proxy>,
    processes: Vec<Child>,
}

impl<'w> Workers<'w> {
    async fn start(world: &'w World) -> Self {
        let url = &world.fixture.url;
        let proxy = match <Db as sqlx::Database>::NAME {
            "PostgreSQL" => Some(Proxy::start(Wire::Postgres, url, Duration::ZERO).await),
            "MySQL" => Some(Proxy::start(Wire::MySql, url, Duration::ZERO).await),
            _ => None,
        };
        let mut workers = Self {
            world,
            proxy,
            processes: Vec::new(),
        };
        workers.replenish();
        until("the workers", async || {
            Replicas::read(&world.pool).await.unwrap().live().count() == 2
        })
        .await;
        workers
    }

    fn replenish(&mut self) {
        let url = &self.world.fixture.url;
        let url = self.proxy.as_ref().map_or_else(|| url.clone(), |proxy| proxy.url(url));
        while self.processes.len() < 2 {
            let mut command = Command::new(std::env::current_exe().unwrap());
            command.args(["--exact", std::thread::current().name().unwrap()]);
            command.env("IDEM_TEST_WORKER", &url);
            command.env("IDEM_TEST_TENANT", self.world.fixture.name());
            command.stdout(Stdio::null()).stderr(Stdio::null()).kill_on_drop(true);
            self.processes.push(command.spawn().unwrap());
        }
    }

    /// Causes a fault, and ends it.
    async fn disturb(&mut self, random: &mut fastrand::Rng) {
        let duration = Duration::from_millis(random.u64(500..4000));
        match random.u8(..8) {
            0 => drop(self.processes.remove(random.usize(..2))),
            1 => {
                self.processes.clear();
                sleep(duration).await;
            }
            2..5 => {
                let actions = Actions::new(&self.world.pool, "tests");
                let address = self.world.address().await;
                let handler = random.choice(["left", "right"]);
                actions.pause(&address, handler, "").await.unwrap();
                sleep(duration).await;
                actions.resume(&address, handler).await.unwrap();
            }
            _ => {
                if let Some(proxy) = &self.proxy {
                    let statements = ["DELETE", "UPDATE", "INSERT INTO idem_inbox"];
                    proxy.cut_answer_to(random.choice(statements).unwrap());
                    drop(proxy.take());
                }
            }
        }
        self.replenish();
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p19_random_messages_run_once_and_in_the_order_of_becoming_due_despite_faults() {
    Box::pin(work_if_asked()).await;
    let world = World::new().await;
    world.assign_tenant();
    Outbox::new(&world.pool).migrate().await.unwrap();
    let mut random = fastrand::Rng::with_seed(setting("IDEM_SEED", 1));
    let mut sender = Sender {
        world: &world,
        random: random.fork(),
        messages: Vec::new(),
    };
    let mut workers = Workers::start(&world).await;

    let count = setting("IDEM_MESSAGES", 1000);
    let is_sending = std::cell::Cell::new(true);
    let send = async {
        while (sender.messages.len() as u64) < count {
            sender.step().await;
        }
        is_sending.set(false);
    };
    let disturb = async {
        while is_sending.get() {
            sleep(Duration::from_secs(2)).await;
            workers.disturb(&mut random).await;
        }
    };
    tokio::join!(send, disturb);

    let messages = sender.messages;
    let wanted: Vec<usize> = (0..messages.len())
        .filter(|number| !messages[*number].is_cancelled)
        .collect();
    world.until_applied("", wanted.len()).await;
    world.until_waiting(&[]).await;
    let applied = world.applied("").await;
    let mut applied: Vec<usize> = applied.iter().map(|number| number.parse().unwrap()).collect();

    let mut by_key: HashMap<usize, Vec<&Message>> = HashMap::new();
    let mut out_of_order = Vec::new();
    for message in applied.iter().map(|number| &messages[*number]) {
        let ran_before = by_key.entry(message.key).or_default();
        if let Some(passer) = ran_before.iter().find(|other| message.has_to_precede(other)) {
            out_of_order.push(format!("{passer:?} has passed {message:?}"));
        }
        ran_before.push(message);
    }
    assert!(out_of_order.is_empty(), "{}: {out_of_order:#?}", out_of_order.len());
    applied.sort_unstable();
    assert_eq!(applied, wanted);
}
