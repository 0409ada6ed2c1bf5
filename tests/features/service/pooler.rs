//! A service behind a pooler that has no room for the connections of the pooler check.

use idem::{Tenant, idempotent};
use idem_consume::service::{MessageId, Monitor};
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::consuming::until;
use idem_tests::own::{PgBouncer, Postgres, Settings};
use sqlx::postgres::PgPoolOptions;
use sqlx::{Connection as _, PgConnection};

#[idempotent(key = "id", consumer = "pooled", retain = "forever")]
async fn ping(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    tx.ping().await
}

/// A pooler that is at its limit once the service and `other` have connected, so the check gets only one connection.
struct Crowded {
    service: Service<sqlx::Postgres>,
    other: PgConnection,
    _pooler: PgBouncer,
    _server: Postgres,
}

async fn crowded(tenant: &str, url_options: &str) -> Crowded {
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start(&server, &Settings::default().set("max_client_conn", 2));
    let url = pooler.url("postgres") + url_options;
    let pool = PgPoolOptions::new().max_connections(1).connect(&url).await.unwrap();
    let service = Service::new(&pool, "tests")
        .tenant(&Tenant::new(tenant).unwrap())
        .consume(Consumer::new("queue", InMemory::new(), Id::Producer).on("ping", ping));
    Crowded {
        service: service.waive("durability").waive("tenants"),
        other: PgConnection::connect(&url).await.unwrap(),
        _pooler: pooler,
        _server: server,
    }
}

/// Checks that the service waits for the check, then makes room for it, and returns once the service is healthy.
async fn make_room(monitor: Monitor, other: PgConnection) {
    let is_waiting = || {
        monitor
            .health()
            .to_string()
            .contains("the check for a pooler could not run")
    };
    until("a verdict", async || is_waiting() || monitor.health().is_healthy()).await;
    assert!(is_waiting(), "the service has started without the check");
    other.close().await.unwrap();
    until("the start", async || monitor.health().is_healthy()).await;
}

#[tokio::test]
async fn p18_startup_waits_for_a_full_pooler_and_then_fails_if_it_loses_prepared_statements() {
    let crowded = crowded("unsafe-pooler", "").await;
    let started = make_room(crowded.service.monitor(), crowded.other);
    let refusal = crowded.service.run_until(started).await.unwrap_err().to_string();
    assert!(refusal.contains("statement-cache-capacity=0"), "{refusal}");
}

#[tokio::test]
async fn p16_startup_waits_for_a_full_pooler_and_then_succeeds_if_the_statement_cache_is_off() {
    let crowded = crowded("safe-pooler", "&statement-cache-capacity=0").await;
    let started = make_room(crowded.service.monitor(), crowded.other);
    crowded.service.run_until(started).await.unwrap();
}

#[tokio::test]
async fn p17_startup_does_not_wait_for_a_full_pooler_if_pooler_detection_is_waived() {
    let crowded = crowded("waived-pooler", "&statement-cache-capacity=0").await;
    let service = crowded.service.waive("pooler-unchecked");
    let monitor = service.monitor();
    let started = until("the start", async || monitor.health().is_healthy());
    service.run_until(started).await.unwrap();
}
