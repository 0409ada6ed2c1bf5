pub(super) use std::time::Duration;

use idem::health::{Condition, Monitor};
pub(super) use idem::outbox::{Filter, Relay, State};
pub(super) use idem::{Error, Event, Outbox, Outcome, Tx, idempotent};
use idem_tests::{Fixture, Wire};
use sqlx::{AssertSqlSafe, Pool};
use tokio::sync::oneshot;
use tokio::task::JoinHandle;

pub(super) use super::{Db, WIRE};
pub(super) use crate::broker::{Answer, Broker, event, until};
pub(super) use crate::rounds::Rounds;
pub(super) use crate::wire::Network;

pub(super) const NONE: [&str; 0] = [];

pub(super) struct World {
    pub(super) pool: Pool<Db>,
    pub(super) outbox: Outbox<Db>,
    pub(super) broker: Broker,
    pub(super) fixture: Fixture<Db>,
}

/// Publishes each word, and then runs the statement, whose error it drops. Fails if that is `fail`.
#[idempotent(key = "id", consumer = "shipping", allow_shared_consumer)]
pub(super) async fn ship(tx: &mut Tx<'_, Db>, id: &str, words: &str, then: &str) -> anyhow::Result<Vec<String>> {
    let mut ids = Vec::new();
    for word in words.split_whitespace() {
        ids.push(tx.publish(event(word))?.to_string());
    }
    anyhow::ensure!(then != "fail", "{}", ids.join(" "));
    if !then.is_empty() {
        sqlx::raw_sql(AssertSqlSafe(then)).execute(&mut **tx).await.ok();
    }
    Ok(ids)
}

impl World {
    pub(super) async fn new() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let pool = fixture.pool(8).await;
        let world = Self {
            outbox: Outbox::new(&pool),
            broker: Broker::new(),
            pool,
            fixture,
        };
        if WIRE.is_none() {
            world.run("PRAGMA journal_mode = WAL").await;
        }
        idem::migrate(&world.pool).await.unwrap();
        world.outbox.migrate().await.unwrap();
        world
    }

    /// Publishes each word as an event, in one new delivery.
    pub(super) async fn publish(&self, words: &str) {
        let id = uuid::Uuid::new_v4().to_string();
        assert!(ship(&self.pool, &id, words, "").await.unwrap().is_processed());
    }

    pub(super) async fn publish_all(&self, events: impl IntoIterator<Item = Event>) {
        let id = uuid::Uuid::new_v4().to_string();
        let idem::Claimed::Fresh(mut claim) = idem::claim(&self.pool, "shipping", id).await.unwrap() else {
            panic!("a duplicate");
        };
        for event in events {
            claim.publish(event).unwrap();
        }
        claim.commit().await.unwrap();
    }

    pub(super) fn relay(&self) -> Relay<Db, Broker> {
        let relay = self.outbox.relay(self.broker.clone());
        relay.on_error(|error| println!("relay: {error}"))
    }

    /// Relays what is due, and returns all payloads that the broker has got, sorted by key.
    pub(super) async fn flush(&self) -> Vec<String> {
        self.relay().flush().await.unwrap();
        let mut got = self.broker.got("");
        got.sort_by_key(|text| text.chars().next());
        got
    }

    pub(super) async fn count(&self, state: State) -> u64 {
        self.outbox.count(&Filter::all().state(state)).await.unwrap()
    }

    pub(super) async fn reaches(&self, state: State, count: u64) {
        until(&format!("{count} {state}"), async || self.count(state).await == count).await;
    }

    pub(super) async fn empties(&self) {
        let is_empty = async || self.rows("outbox").await + self.rows("idem_outbox_blocks").await == 0;
        until("an empty outbox", is_empty).await;
    }

    pub(super) async fn rows(&self, of: &str) -> i64 {
        let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {of}")));
        count.fetch_one(&self.pool).await.unwrap()
    }

    /// Empties the outbox, and has it hand out positions from this one on.
    pub(super) async fn truncate(&self, next: usize) {
        self.run(&match WIRE {
            Some(Wire::Postgres) => {
                format!("TRUNCATE outbox RESTART IDENTITY; ALTER TABLE outbox ALTER position RESTART {next}")
            }
            Some(Wire::MySql) => format!("TRUNCATE outbox; ALTER TABLE outbox AUTO_INCREMENT = {next}"),
            None => format!("DELETE FROM outbox; UPDATE sqlite_sequence SET seq = {next} - 1 WHERE name = 'outbox'"),
        })
        .await;
    }

    pub(super) async fn run(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }
}

/// A relay in its own task. Dropping this kills it.
pub(super) struct Running {
    pub(super) rounds: Rounds,
    pub(super) monitor: Monitor,
    task: JoinHandle<()>,
    stop: Option<oneshot::Sender<()>>,
}

pub(super) fn start(relay: Relay<Db, Broker>) -> Running {
    let (stop, stopped) = oneshot::channel();
    let monitor = relay.monitor();
    let (rounds, run) = Rounds::of(async move { relay.run(async { stopped.await.unwrap_or(()) }).await.unwrap() });
    Running {
        rounds,
        monitor,
        task: tokio::spawn(run),
        stop: Some(stop),
    }
}

impl Running {
    pub(super) async fn stop(mut self) {
        self.stop = None;
        until("the relay to stop", async || self.task.is_finished()).await;
        (&mut self.task).await.unwrap();
    }

    /// Waits for a stall whose reason has this text.
    pub(super) async fn stalls(&self, text: &str) -> Condition {
        let mut stall = None;
        until(&format!("a stall: {text}"), async || {
            stall = self.monitor.health().stall;
            stall
                .as_ref()
                .is_some_and(|stall| stall.reason.contains(text) && !stall.reason.contains("not running"))
        })
        .await;
        stall.unwrap()
    }

    pub(super) async fn waits(&self, text: &str) {
        let shows = async || {
            self.monitor
                .health()
                .wait
                .is_some_and(|wait| wait.reason.contains(text))
        };
        until(&format!("a wait: {text}"), shows).await;
    }

    pub(super) async fn is_healthy(&self) {
        until("health", async || self.monitor.health().is_healthy()).await;
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.task.abort();
    }
}

pub(super) fn numbered(key: &str, count: usize) -> Vec<String> {
    (0..count).map(|number| format!("{key}{number}")).collect()
}
