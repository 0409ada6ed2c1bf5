//! A database with an inbox, two handlers whose failures a test sets, and services that run them.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::inbox::{Entry, Filter, State as Waits};
use idem::operator::{Actions, InboxAction};
use idem::replicas::{Address, Replicas};
use idem::{DeadLetters, Event, Tenant, Tx, idempotent};
use idem_consume::inbox::Waiting;
use idem_consume::service::{MessageId, Monitor, Router, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Inbox, Order, Service};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, Pool};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use super::{Db, SERIAL};

#[derive(Clone, Copy)]
#[allow(dead_code, reason = "no suite has every fault on every database")]
pub(super) enum Fault {
    Outage,
    /// An outage that asks for a delay of 25 seconds.
    RateLimited,
    Permanent,
    /// A failure that asks for an hour's delay.
    Later,
    /// The handler snoozes for this time.
    Snooze(Duration),
    /// The handler waits until the fault is gone.
    Hang,
    /// The handler takes 300 ms.
    Slow,
    Panic,
    /// A connection is refused. Nothing says whether that is an outage.
    Refused,
    /// The handler fetches one row with this query.
    Needs(&'static str),
}

/// The services' state. A call is named `HANDLER ID`, and a fault applies to the calls that begin with its name.
#[derive(Clone, Default)]
pub(super) struct Script {
    faults: Arc<Mutex<Vec<(&'static str, Fault)>>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Script {
    pub(super) fn fail(&self, calls: &'static str, fault: Fault) {
        self.faults.lock().unwrap().push((calls, fault));
    }

    pub(super) fn fix(&self) {
        self.faults.lock().unwrap().clear();
    }

    pub(super) fn fix_only(&self, calls: &str) {
        self.faults.lock().unwrap().retain(|(prefix, _)| *prefix != calls);
    }

    /// Records this text for [`count`](Self::count).
    pub(super) fn note(&self, text: &str) {
        self.calls.lock().unwrap().push(text.to_owned());
    }

    pub(super) fn count(&self, start: &str) -> usize {
        let calls = self.calls.lock().unwrap();
        calls.iter().filter(|call| call.starts_with(start)).count()
    }

    fn fault(&self, call: &str) -> Option<Fault> {
        let faults = self.faults.lock().unwrap();
        faults
            .iter()
            .find(|(prefix, _)| call.starts_with(*prefix))
            .map(|(_, fault)| *fault)
    }

    pub(super) async fn perform(&self, tx: &mut Tx<'_, Db>, call: String) -> anyhow::Result<()> {
        self.note(&call);
        while let Some(Fault::Hang) = self.fault(&call) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        match self.fault(&call) {
            Some(Fault::Outage) => return Err(Marked::outage("the provider is down").into()),
            Some(Fault::RateLimited) => return Err(Marked::outage("429").retry_after(Duration::from_secs(25)).into()),
            Some(Fault::Permanent) => return Err(Marked::permanent("no mailbox for ann@example.com").into()),
            Some(Fault::Later) => return Err(Marked::transient("not yet").retry_after(Duration::from_hours(1)).into()),
            Some(Fault::Snooze(delay)) => return Err(Marked::snooze("not ready", delay).into()),
            Some(Fault::Needs(query)) => drop(sqlx::query(query).fetch_one(&mut **tx).await?),
            Some(Fault::Slow) => tokio::time::sleep(Duration::from_millis(300)).await,
            Some(Fault::Panic) => panic!("no price for {call}"),
            Some(Fault::Refused) => return Err(std::io::Error::from(std::io::ErrorKind::ConnectionRefused).into()),
            Some(Fault::Hang) | None => {}
        }
        let insert = format!("INSERT INTO applied (name) VALUES ('{call}')");
        sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut **tx).await?;
        Ok(())
    }
}

#[idempotent(key = "id", consumer = "books", attempts = 5, redelivery = "1d", retain = "30d")]
pub(super) async fn book(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("book {id}")).await
}

#[idempotent(key = "id", consumer = "mails", attempts = 5, redelivery = "1d", retain = "30d")]
pub(super) async fn mail(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("mail {id}")).await
}

#[idempotent(key = "id", consumer = "endings", attempts = 5, redelivery = "1d", retain = "30d")]
pub(super) async fn end(
    tx: &mut Tx<'_, Db>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.perform(tx, format!("end {id}")).await
}

pub(super) struct World {
    pub(super) fixture: Fixture<Db>,
    pub(super) pool: Pool<Db>,
    pub(super) inbox: Inbox<Db>,
    /// With a broker, messages come from there, and only wait in the inbox.
    pub(super) broker: Option<InMemory>,
    pub(super) script: Script,
}

impl World {
    pub(super) async fn new() -> Self {
        Self::with_connections(5).await
    }

    pub(super) async fn with_connections(connections: u32) -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(connections).await;
        let world = Self {
            inbox: Inbox::new(&pool, "billing"),
            fixture,
            pool,
            broker: None,
            script: Script::default(),
        };
        world.inbox.migrate().await.unwrap();
        DeadLetters::new(&world.pool).migrate().await.unwrap();
        let table = format!("CREATE TABLE applied (number {SERIAL}, name varchar(200) NOT NULL)");
        world.execute(&table).await;
        world
    }

    /// One world without a broker, and one with.
    pub(super) async fn both() -> [Self; 2] {
        let mut behind = Self::new().await;
        behind.broker = Some(InMemory::new());
        [Self::new().await, behind]
    }

    pub(super) async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    /// Sends a message for each id, in one transaction. What precedes a `/` in an id is its key.
    pub(super) async fn send(&self, topic: &str, ids: impl IntoIterator<Item: AsRef<str>>) {
        let mut tx = idem::begin(&self.pool).await.unwrap();
        for id in ids {
            let id = id.as_ref();
            let key = id.split_once('/').map(|(key, _)| key);
            if let Some(broker) = &self.broker {
                let header = key.map(|key| ("event-key", key.as_bytes()));
                broker.publish_to(topic, id, header.as_slice(), "{}");
            } else {
                let event = key.into_iter().fold(Event::new(topic, &()), Event::key);
                self.inbox.send(&mut tx, id, event).await.unwrap();
            }
        }
        tx.commit().await.unwrap();
    }

    pub(super) fn consumer(&self, waiting: Waiting) -> Consumer {
        let consumer = match &self.broker {
            Some(broker) => Consumer::new("billing", broker.clone(), Id::Producer).order(Order::EventKey),
            None => self.inbox.consumer(),
        };
        consumer.wait_in_inbox(waiting)
    }

    /// `paid` goes to both handlers, and `book` and `mail` to one each.
    pub(super) fn routes(&self, waiting: Waiting) -> Router<Db, Script> {
        let routes = self.consumer(waiting).on("paid", mail).on("paid", book);
        routes.on("book", book).on("mail", mail)
    }

    /// The usual routes, and `end` for a third handler.
    pub(super) fn three_handlers(&self) -> Router<Db, Script> {
        self.routes(Waiting::new()).on("end", end)
    }

    /// Gives the store the tenant that its service would. Call this before publishing without a service.
    pub(super) fn assign_tenant(&self) {
        Tenant::new(self.fixture.name()).unwrap().assign(&self.pool).unwrap();
    }

    /// The tests share a process, so each store has its own tenant.
    pub(super) fn service(&self, routes: Router<Db, Script>) -> Service<Db, Script> {
        let service = Service::new(&self.pool, "tests").tenant(&Tenant::new(self.fixture.name()).unwrap());
        let service = service.state(self.script.clone()).consume(routes).pruner(None);
        let waived = ["durability", "in-memory", "shared-consumer", "tenants"];
        waived.into_iter().fold(service, Service::waive)
    }

    /// A service in the short form without routes. Its own inbox is `billing`, and it also reads the broker, if any.
    pub(super) fn short_form(&self) -> Service<Db, Script> {
        self.short_form_on(&self.pool)
    }

    /// A service on a pool of its own knows of the others' webhooks only through the database.
    pub(super) fn short_form_on(&self, pool: &Pool<Db>) -> Service<Db, Script> {
        let service = Service::new(pool, "tests").tenant(&Tenant::new(self.fixture.name()).unwrap());
        let mut service = service.state(self.script.clone()).inbox("billing").pruner(None);
        if let Some(broker) = &self.broker {
            service = service.broker_with(Consumer::new("orders", broker.clone(), Id::Producer).order(Order::EventKey));
        }
        let waived = ["durability", "in-memory", "shared-consumer", "tenants"];
        waived.into_iter().fold(service, Service::waive)
    }

    pub(super) fn start(&self) -> Running {
        Running::start(self.service(self.routes(Waiting::new())))
    }

    /// The calls that have taken effect and begin with this text, in order.
    pub(super) async fn applied(&self, start: &str) -> Vec<String> {
        let select = sqlx::query_scalar("SELECT name FROM applied ORDER BY number");
        let mut all: Vec<String> = select.fetch_all(&self.pool).await.unwrap();
        all.retain(|name| name.starts_with(start));
        all
    }

    pub(super) async fn until_applied(&self, start: &str, count: usize) {
        until(&format!("{count} of `{start}`"), async || {
            self.applied(start).await.len() >= count
        })
        .await;
    }

    pub(super) async fn until_called(&self, start: &str, count: usize) {
        until(&format!("{count} calls of `{start}`"), async || {
            self.script.count(start) >= count
        })
        .await;
    }

    pub(super) async fn entries(&self) -> Vec<Entry> {
        Filter::all().list(&self.pool, usize::MAX).await.unwrap()
    }

    /// Waits until the inbox has exactly these ids, in these states.
    pub(super) async fn until_waiting(&self, wanted: &[(&str, Waits)]) {
        until(&format!("{wanted:?}"), async || {
            let entries = self.entries().await;
            entries
                .iter()
                .map(|entry| (&*entry.id, entry.state))
                .eq(wanted.iter().copied())
        })
        .await;
    }

    /// Waits until this message has found that it has to wait for that handler.
    pub(super) async fn until_held_up(&self, id: &str, by: &str) {
        until(&format!("`{by}` to hold up {id}"), async || {
            let entries = Filter::all().id(id).list(&self.pool, 10).await.unwrap();
            entries.iter().any(|entry| entry.held_up_by.as_deref() == Some(by))
        })
        .await;
    }

    /// Ends all faults, and makes the copies that have failed due.
    pub(super) async fn recover(&self) {
        self.script.fix();
        let actions = Actions::new(&self.pool, "tests");
        let failed = Filter::all().state(Waits::Failed);
        let plan = actions.plan_inbox(InboxAction::Run, &failed, usize::MAX).await.unwrap();
        actions.apply_inbox(&plan).await.unwrap();
    }

    /// Starts a service in which this handler is paused from the start.
    pub(super) async fn start_paused(&self, service: impl Fn() -> Service<Db, Script>, handler: &str) -> Running {
        let first = Running::start(service());
        until("the start", async || first.monitor.health().is_healthy()).await;
        first.stop().await;
        let actions = Actions::new(&self.pool, "tests");
        actions.pause(&self.address().await, Some(handler), "").await.unwrap();
        Running::start(service())
    }

    pub(super) async fn resume(&self, handler: &str) {
        let actions = Actions::new(&self.pool, "tests");
        actions.resume(&self.address().await, Some(handler)).await.unwrap();
    }

    /// The address of the consumer, once a service has run.
    pub(super) async fn address(&self) -> Address {
        let process = &Replicas::read(&self.pool).await.unwrap().processes[0];
        process.address(&process.consumers[0])
    }

    pub(super) async fn letters(&self) -> Vec<String> {
        let letters = DeadLetters::new(&self.pool)
            .list(&idem::failures::Filter::all(), 100)
            .await;
        let describe = |letter: idem::failures::Letter| format!("{}: {}", letter.consumer, letter.error);
        letters.unwrap().into_iter().map(describe).collect()
    }

    /// Waits until nothing is left, stops the services, and checks that no message was given up.
    pub(super) async fn finish(&self, services: impl IntoIterator<Item = Running>) {
        if let Some(broker) = &self.broker {
            broker.settled().await;
        }
        self.until_waiting(&[]).await;
        for service in services {
            until("health", async || service.monitor.health().is_healthy()).await;
            service.stop().await;
        }
        assert_eq!(self.letters().await, [""; 0]);
    }
}

pub(super) struct Running {
    pub(super) monitor: Monitor,
    pub(super) task: JoinHandle<Result<(), idem_consume::Error>>,
    stop: CancellationToken,
}

impl Running {
    pub(super) fn start(service: Service<Db, Script>) -> Self {
        let monitor = service.monitor();
        let stop = CancellationToken::new();
        let task = tokio::spawn(service.run_until(stop.clone().cancelled_owned()));
        Self { monitor, task, stop }
    }

    pub(super) async fn until_health_says(&self, text: &str) {
        until(text, async || self.monitor.health().to_string().contains(text)).await;
    }

    pub(super) async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

pub(super) fn numbered(prefix: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{prefix}{number}")).collect()
}

pub(super) async fn refusal(service: Service<Db, Script>) -> String {
    // Stop a service that starts after all, so that the test fails instead of hanging.
    let stop = tokio::time::sleep(Duration::from_mins(2));
    let error = service.run_until(stop).await.unwrap_err();
    format!("{:#}", anyhow::Error::from(error))
}

/// Asserts that these calls, named `HANDLER KEY/NUMBER`, count up from 0 for each handler and key.
#[track_caller]
pub(super) fn assert_in_order(applied: &[String]) {
    let mut next = std::collections::HashMap::new();
    for call in applied {
        let (lane, number) = call.split_once('/').unwrap();
        let next: &mut u32 = next.entry(lane).or_default();
        assert_eq!(number, next.to_string(), "{lane}");
        *next += 1;
    }
}
