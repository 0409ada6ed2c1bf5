//! A service where processes are short-lived, far from their database, suspended, or shared by many tenants.
#![allow(clippy::unwrap_used, reason = "a test that cannot go on fails")]

mod frozen;
mod gauges;
mod round_trips;
mod waiting;
mod wakeups;

use idem::error::Marked;
use idem::{Tenant, Tx, idempotent};
use idem_consume::Service;
use idem_consume::service::{MessageId, Monitor};
use idem_tests::Fixture;
use idem_tests::consuming::until;
use sqlx::{AssertSqlSafe, PgPool, Postgres};
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

/// Meets an outage while the table `provider_is_down` exists.
#[idempotent(key = "id", consumer = "billing", redelivery = "1d", retain = "30d", attempts = 3)]
async fn bill(tx: &mut Tx<'_, Postgres>, id: MessageId) -> anyhow::Result<()> {
    let is_down = sqlx::query_scalar("SELECT to_regclass('provider_is_down') IS NOT NULL");
    if is_down.fetch_one(tx).await? {
        return Err(Marked::outage("the provider is down").into());
    }
    Ok(())
}

/// A service with an inbox, whose tenant has the name of its schema.
fn shop(fixture: &Fixture<Postgres>, pool: &PgPool) -> Service<Postgres> {
    let service = Service::new(pool, "shop").tenant(&tenant(fixture));
    service.on("bill", bill).waive("durability").waive("tenants")
}

fn tenant(fixture: &Fixture<Postgres>) -> Tenant {
    Tenant::new(fixture.name()).unwrap()
}

async fn execute(pool: &PgPool, sql: &str) {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(pool).await.unwrap();
}

async fn count(pool: &PgPool, rows: &str) -> i64 {
    let count = sqlx::query_scalar(AssertSqlSafe(format!("SELECT count(*) FROM {rows}")));
    count.fetch_one(pool).await.unwrap()
}

struct Running {
    monitor: Monitor,
    stop: CancellationToken,
    task: JoinHandle<Result<(), idem_consume::Error>>,
}

impl Running {
    fn spawn(service: Service<Postgres>) -> Self {
        let stop = CancellationToken::new();
        Self {
            monitor: service.monitor(),
            task: tokio::spawn(service.run_until(stop.clone().cancelled_owned())),
            stop,
        }
    }

    async fn start(service: Service<Postgres>) -> Self {
        let running = Self::spawn(service);
        until("the start", async || {
            has_started(&running.monitor) || running.task.is_finished()
        })
        .await;
        assert!(!running.task.is_finished(), "{:?}", running.task.await);
        running
    }

    async fn stop(self) {
        self.stop.cancel();
        self.task.await.unwrap().unwrap();
    }
}

fn has_started(monitor: &Monitor) -> bool {
    monitor.health().parts[0].stall.is_none()
}
