//! The service on the broker in memory: its routes, its dead letters, its start, its health and its stop.
#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    reason = "a test that cannot go on fails"
)]

mod backlog;
mod batches;
mod bodies;
mod committed_claims;
mod connection_limits;
mod debezium;
mod duplicates;
mod envelopes;
mod followers;
mod handlers;
mod hazards;
mod identities;
mod life;
mod logs;
mod methods;
mod pool_hooks;
mod pooler;
mod routes;
mod seeding;
mod shared_outbox;
mod state;
mod stopping;
mod tagged;
mod traces;

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::error::Marked;
use idem::failures::Filter;
use idem::{DeadLetters, Event, Policy, Tenant, Tx, idempotent};
use idem_consume::service::{Bytes, MessageId, Monitor, Router, State};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::Fixture;
use idem_tests::consuming::{effects, letters, until};
use sqlx::{PgConnection, PgPool, Postgres};
use tokio::sync::MutexGuard;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// How a handler ends for one message.
#[derive(Clone, Copy)]
enum Fault {
    Transient,
    /// Transient, with a delay of an hour.
    Later,
    /// An error that only a rule of the policy knows as an outage.
    Special,
    Permanent,
    Outage,
    Panic,
    Hang,
}

/// The service's state: which calls fail, and which were made. A call is named `HANDLER ID`.
#[derive(Clone, Default)]
struct Script {
    faults: Arc<Mutex<HashMap<String, Fault>>>,
    calls: Arc<Mutex<Vec<String>>>,
}

impl Script {
    fn fail(&self, call: &str, fault: Fault) {
        self.faults.lock().unwrap().insert(call.to_owned(), fault);
    }

    fn mend(&self, call: &str) {
        self.faults.lock().unwrap().remove(call);
    }

    fn count(&self, call: &str) -> usize {
        self.calls
            .lock()
            .unwrap()
            .iter()
            .filter(|recorded| *recorded == call)
            .count()
    }

    /// Writes the call's name into `effects`, and then ends as the script says.
    async fn perform(&self, tx: &mut PgConnection, call: String) -> anyhow::Result<()> {
        self.calls.lock().unwrap().push(call.clone());
        write(tx, &call).await?;
        let fault = self.faults.lock().unwrap().get(&call).copied();
        match fault {
            None => Ok(()),
            Some(Fault::Transient) => Err(Marked::transient("not yet").into()),
            Some(Fault::Later) => Err(Marked::transient("later").retry_after(Duration::from_hours(1)).into()),
            Some(Fault::Special) => Err(std::fmt::Error.into()),
            Some(Fault::Permanent) => Err(Marked::permanent("never").into()),
            Some(Fault::Outage) => Err(Marked::outage("the provider is away").into()),
            Some(Fault::Panic) => panic!("{call} panics"),
            Some(Fault::Hang) => std::future::pending().await,
        }
    }
}

async fn write(tx: &mut PgConnection, text: &str) -> anyhow::Result<()> {
    sqlx::query("INSERT INTO effects (id) VALUES ($1)")
        .bind(text)
        .execute(tx)
        .await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "billing", attempts = 3, redelivery = "1d", retain = "30d")]
async fn bill(tx: &mut PgConnection, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("bill {id}")).await
}

#[idempotent(key = "id", consumer = "shipping", attempts = 3, redelivery = "1d", retain = "30d")]
async fn ship(tx: &mut PgConnection, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("ship {id}")).await
}

/// Has no `attempts`, so the loop stores its letters.
#[idempotent(key = "id", consumer = "audit", redelivery = "1d", retain = "30d")]
async fn audit(tx: &mut PgConnection, MessageId(id): MessageId, State(script): State<Script>) -> anyhow::Result<()> {
    script.perform(tx, format!("audit {id}")).await
}

#[idempotent(key = "id", consumer = "echo", attempts = 3, redelivery = "1d", retain = "30d")]
async fn echo(tx: &mut PgConnection, MessageId(id): MessageId, Bytes(payload): Bytes) -> anyhow::Result<()> {
    write(tx, &format!("{id} {}", String::from_utf8(payload)?)).await
}

#[idempotent(
    key = "id",
    consumer = "announcements",
    attempts = 3,
    redelivery = "7d",
    retain = "30d"
)]
async fn announce(tx: &mut Tx<'_, Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    tx.publish(Event::new("OrderShipped", &id).topic("events"))?;
    Ok(())
}

/// A database without the library's tables, and a broker.
struct Test {
    fixture: Fixture<Postgres>,
    pool: PgPool,
    broker: InMemory,
    script: Script,
    turn: Option<MutexGuard<'static, ()>>,
}

/// A message that has panicked runs alone, which stops every other delivery of the process until the running ones have ended.
/// So a test that holds deliveries back until more have begun takes turns with the tests that panic.
static TURN: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

type Routes = Router<Postgres, Script>;

impl Test {
    async fn new() -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        let pool = fixture.pool(4).await;
        // The tests share a process, in which no service starts while two migrated stores lack a tenant.
        Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
        let table = "CREATE TABLE effects (number bigserial, id text NOT NULL)";
        sqlx::raw_sql(table).execute(&pool).await.unwrap();
        Self {
            fixture,
            pool,
            broker: InMemory::new(),
            script: Script::default(),
            turn: None,
        }
    }

    async fn with_panics() -> Self {
        let turn = Some(TURN.lock().await);
        Self {
            turn,
            ..Self::new().await
        }
    }

    fn send(&self, topic: &str, id: &str, payload: &str) {
        self.broker.publish_to(topic, id, &[], payload);
    }

    fn consumer(&self) -> Consumer {
        self.consumer_by(Id::Producer)
    }

    /// Failed messages wait at the broker, since the suite `inbox` has the other case.
    fn consumer_by(&self, id: Id) -> Consumer {
        let policy = Policy::new().backoff(Duration::from_millis(1), Duration::from_millis(20));
        let policy = policy.on(|_: &std::fmt::Error| Some(idem::failures::Rule::Outage));
        Consumer::new("orders", self.broker.clone(), id)
            .wait_at_broker()
            .policy(&policy.attempts(3).without_breaker())
    }

    /// Names the tenant again, for a test that has replaced the pool.
    fn service(&self, routes: Routes) -> Service<Postgres, Script> {
        let service = Service::new(&self.pool, "tests").tenant(&Tenant::new(self.fixture.name()).unwrap());
        let service = service.state(self.script.clone()).consume(routes);
        service
            .waive("durability")
            .waive("in-memory")
            .replay_every(Duration::from_millis(20))
    }

    /// Returns the service's findings.
    async fn settle(&self, routes: Routes) -> String {
        let service = self.service(routes);
        let monitor = service.monitor();
        service.run_until_settled(&self.broker).await.unwrap();
        monitor.health().findings.join("\n")
    }

    /// Lets the next service start with any handlers and any `Id`, as on a database without records.
    async fn forget_declarations(&self) {
        let delete = sqlx::raw_sql("DELETE FROM idem_declarations");
        delete.execute(&self.pool).await.unwrap();
    }

    async fn replay_all(&self) {
        DeadLetters::new(&self.pool).replay(&Filter::all()).await.unwrap();
    }

    async fn effects(&self) -> Vec<String> {
        effects(&self.pool).await
    }

    async fn sorted_effects(&self) -> Vec<String> {
        let mut effects = self.effects().await;
        effects.sort();
        effects
    }

    /// Each letter as `CONSUMER: ERROR`, sorted.
    async fn letters(&self) -> Vec<String> {
        let all = letters(&self.pool).await.into_iter().map(|stored| stored.letter);
        let mut all: Vec<_> = all
            .map(|letter| format!("{}: {}", letter.consumer, letter.error))
            .collect();
        all.sort();
        all
    }
}

/// A service that runs in a task.
struct Running {
    monitor: Monitor,
    stop: CancellationToken,
    task: JoinHandle<Result<(), idem_consume::Error>>,
}

impl Running {
    fn start(service: Service<Postgres, Script>) -> Self {
        let monitor = service.monitor();
        let stop = CancellationToken::new();
        let task = tokio::spawn(service.run_until(stop.clone().cancelled_owned()));
        Self { monitor, stop, task }
    }

    async fn until_healthy(&self) {
        until("health", async || {
            assert!(!self.task.is_finished(), "the service has ended");
            self.monitor.health().is_healthy()
        })
        .await;
    }

    async fn until_health_says(&self, text: &str) {
        until(text, async || self.monitor.health().to_string().contains(text)).await;
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
        assert!(!self.monitor.health().is_healthy());
    }
}

/// The whole error with which a service refuses to start.
async fn refusal(service: Service<Postgres, Script>) -> String {
    let error = service.run_until(std::future::pending::<()>()).await.unwrap_err();
    format!("{:#}", anyhow::Error::from(error))
}
