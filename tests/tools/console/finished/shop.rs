//! A shop whose handlers write what they do into the table `applied`. An id such as `7/paid` has the ordering key `7`.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use idem::effects::{EffectKey, Failed, Provider};
use idem::error::Marked;
use idem::prelude::*;
use idem_console::Console;
use idem_tests::Fixture;
use idem_tests::consuming::{service_on, until};
use serde_json::Value;
use sqlx::{AssertSqlSafe, Pool};

use super::{Db, SERIAL};
use crate::http::Site;
use crate::run::Answer;

pub(super) const PROVIDER: Provider = Provider::keyed(Duration::from_hours(24));
pub(super) const DAY: Duration = Duration::from_hours(24);

#[derive(Clone, Default)]
pub(super) struct Release {
    /// Whether `ship` returns `Ok` and does nothing.
    pub(super) is_bad: Arc<AtomicBool>,
    /// The name and the key of each call to a provider.
    pub(super) calls: Arc<Mutex<Vec<(&'static str, String)>>>,
}

impl Release {
    #[allow(clippy::unused_async, reason = "it stands in for a client that waits")]
    pub(super) async fn call(&self, name: &'static str, key: &EffectKey) -> Result<u8, Failed> {
        self.calls.lock().unwrap().push((name, key.to_string()));
        Ok(1)
    }
}

pub(super) async fn note(tx: &mut Tx<'_, Db>, what: String) -> anyhow::Result<()> {
    let insert = format!("INSERT INTO applied (name) VALUES ('{what}')");
    sqlx::raw_sql(AssertSqlSafe(insert)).execute(&mut **tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "shipping", retain = "forever")]
pub(super) async fn ship(
    tx: &mut Tx<Db>,
    MessageId(id): MessageId,
    Json(address): Json<String>,
    State(release): State<Release>,
) -> anyhow::Result<()> {
    if address == "nowhere" {
        return Err(Marked::permanent("there is no such address").into());
    }
    if release.is_bad.load(SeqCst) {
        return Ok(());
    }
    note(tx, format!("ship {id} {address}")).await
}

#[idempotent(key = "id", consumer = "books", retain = "forever")]
pub(super) async fn book(tx: &mut Tx<Db>, MessageId(id): MessageId) -> anyhow::Result<()> {
    note(tx, format!("book {id}")).await
}

pub(super) struct Shop {
    fixture: Fixture<Db>,
    pub(super) pool: Pool<Db>,
    pub(super) release: Release,
}

impl Shop {
    pub(super) async fn new() -> Self {
        let fixture = Fixture::<Db>::new().await;
        let shop = Self {
            pool: fixture.pool(6).await,
            fixture,
            release: Release::default(),
        };
        shop.execute(&format!(
            "CREATE TABLE applied (number {SERIAL}, name varchar(200) NOT NULL)"
        ))
        .await;
        shop
    }

    pub(super) async fn pool_of_one(&self) -> Pool<Db> {
        self.fixture.pool(1).await
    }

    /// A service that keeps nothing, and has no routes yet.
    pub(super) fn plain_service(&self) -> Service<Db, Release> {
        let service = service_on(&self.pool, self.fixture.name()).state(self.release.clone());
        service
            .inbox("shop")
            .pruner(None)
            .waive("shared-consumer")
            .waive("in-memory")
    }

    pub(super) fn keeping(&self) -> Service<Db, Release> {
        self.plain_service().keep_finished(DAY)
    }

    /// A service in which `paid` goes to `book` and `ship`.
    pub(super) fn service(&self) -> Service<Db, Release> {
        self.keeping().on("paid", book).on("paid", ship)
    }

    /// Runs the service until the story, which begins after its start, has ended.
    pub(super) async fn run(&self, service: Service<Db, Release>, story: impl AsyncFnOnce()) {
        let monitor = service.monitor();
        let story = async {
            until("the start", async || monitor.health().is_healthy()).await;
            story().await;
        };
        Box::pin(service.run_until(Box::pin(story))).await.unwrap();
    }

    pub(super) async fn send(&self, kind: &str, ids: impl IntoIterator<Item: AsRef<str>>, payload: &str) {
        let message = |id: &str| {
            let key = id.split_once('/').map(|(key, _)| key);
            (
                id.to_owned(),
                key.into_iter().fold(Event::new(kind, &payload), Event::key),
            )
        };
        let messages: Vec<_> = ids.into_iter().map(|id| message(id.as_ref())).collect();
        let mut tx = idem::begin(&self.pool).await.unwrap();
        Inbox::new(&self.pool, "shop")
            .send_all(&mut tx, messages)
            .await
            .unwrap();
        tx.commit().await.unwrap();
    }

    /// Sends the messages, and waits until the inbox is empty.
    pub(super) async fn finish(&self, kind: &str, ids: impl IntoIterator<Item: AsRef<str>>, payload: &str) {
        self.send(kind, ids, payload).await;
        self.drain().await;
    }

    pub(super) async fn drain(&self) {
        until("an empty inbox", async || self.count("idem_inbox").await == 0).await;
    }

    pub(super) async fn execute(&self, sql: &str) {
        sqlx::raw_sql(AssertSqlSafe(sql)).execute(&self.pool).await.unwrap();
    }

    pub(super) async fn count(&self, rows: &str) -> i64 {
        let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
        count.fetch_one(&self.pool).await.unwrap()
    }

    pub(super) async fn applied(&self, start: &str) -> Vec<String> {
        let select = format!("SELECT name FROM applied WHERE name LIKE '{start}%' ORDER BY number");
        sqlx::query_scalar(AssertSqlSafe(select))
            .fetch_all(&self.pool)
            .await
            .unwrap()
    }

    /// The time by the database's clock.
    pub(super) async fn now(&self) -> String {
        // Keep it apart from the claims before and after it, whose times may be in milliseconds.
        tokio::time::sleep(Duration::from_millis(5)).await;
        let now = idem::operator::Operator::new(&self.pool).now().await.unwrap();
        tokio::time::sleep(Duration::from_millis(5)).await;
        now
    }

    /// Runs the command line, while the service goes on.
    pub(super) async fn idem(&self, line: &str) -> Answer {
        let mut command = crate::run::command(&line.split(' ').collect::<Vec<_>>());
        command.args(["--url", &self.fixture.url]);
        tokio::task::spawn_blocking(move || command.output().unwrap().into())
            .await
            .unwrap()
    }

    pub(super) async fn json(&self, line: &str) -> Value {
        self.idem(&format!("{line} --json")).await.json()
    }

    pub(super) async fn console(&self) -> Site {
        Site::of(Console::new(&self.pool)).await
    }
}

#[track_caller]
pub(super) fn has(text: &str, parts: &[&str]) {
    for part in parts {
        assert!(text.contains(part), "{part:?} is not in:\n{text}");
    }
}
