//! A service whose consumer has little patience, and what its health and the console say about it.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::time::Duration;

use idem::prelude::*;
use idem_console::Concern;
use idem_consume::inbox::Waiting;
use idem_consume::service::{Monitor, Router};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Order};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::{PgPool, Postgres};

pub(crate) const STALL_AFTER: Duration = Duration::from_secs(2);

/// Counts the calls that have begun.
#[derive(Clone, Default)]
pub(crate) struct Calls(Arc<AtomicUsize>);

impl Calls {
    /// Returns the number of earlier calls.
    pub(crate) fn begin(&self) -> usize {
        self.0.fetch_add(1, SeqCst)
    }

    pub(crate) fn count(&self) -> usize {
        self.0.load(SeqCst)
    }

    pub(crate) async fn until(&self, count: usize) {
        until("the calls", async || self.count() >= count).await;
    }
}

#[idempotent(key = "id", consumer = "exports", timeout = "1h", retain = "forever")]
pub(crate) async fn export(_: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    calls.begin();
    std::future::pending().await
}

/// Like `export`, without a timeout of its own.
#[idempotent(key = "id", consumer = "imports", retain = "forever")]
pub(crate) async fn import(_: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    calls.begin();
    std::future::pending().await
}

#[idempotent(key = "id", consumer = "payments", retain = "forever")]
pub(crate) async fn pay(tx: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    calls.begin();
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

pub(crate) struct Stage {
    fixture: Fixture<Postgres>,
    pub(crate) pool: PgPool,
    pub(crate) broker: InMemory,
    pub(crate) calls: Calls,
}

impl Stage {
    /// The pool gives the handlers eight places.
    pub(crate) async fn new() -> Self {
        let fixture = Fixture::<Postgres>::new().await;
        Self {
            pool: fixture.pool(10).await,
            fixture,
            broker: InMemory::new(),
            calls: Calls::default(),
        }
    }

    /// A consumer of the broker, without an inbox.
    pub(crate) fn plain_consumer(&self) -> Consumer {
        Consumer::new("jobs", self.broker.clone(), Id::Producer).order(Order::EventKey)
    }

    pub(crate) fn consumer(&self) -> Consumer {
        let consumer = self.plain_consumer().stall_after(STALL_AFTER);
        consumer.wait_in_inbox(Waiting::new())
    }

    pub(crate) fn service(&self, routes: Router<Postgres, Calls>) -> Service<Postgres, Calls> {
        Service::new(&self.pool, "test")
            .tenant(&idem::Tenant::new(self.fixture.name()).unwrap())
            .state(self.calls.clone())
            .consume(routes)
            .grace(Duration::from_secs(1))
            .waive("durability")
            .waive("in-memory")
    }

    /// Publishes messages that each have a key of their own.
    pub(crate) fn publish(&self, topic: &str, count: usize) {
        for number in 0..count {
            let id = format!("{topic}-{number}");
            self.publish_with_key(topic, &id, &id);
        }
    }

    pub(crate) fn publish_with_key(&self, topic: &str, id: &str, key: &str) {
        let headers = [("event-key", key.as_bytes())];
        self.broker.publish_to(topic, id, &headers, [b' '; 1000]);
    }

    pub(crate) async fn concerns(&self) -> Vec<Concern> {
        idem_console::concerns(&self.pool).await
    }
}

/// Runs the service until the story, which begins after its start, has ended.
pub(crate) async fn run(service: Service<Postgres, Calls>, story: impl AsyncFnOnce(&Monitor)) {
    let monitor = service.monitor();
    let story = async {
        until("the start", async || monitor.health().is_healthy()).await;
        story(&monitor).await;
    };
    Box::pin(service.run_until(story)).await.unwrap();
}
