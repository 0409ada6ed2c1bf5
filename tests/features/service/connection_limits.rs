//! A service whose pool uses every connection that its role or its pooler allows.

use idem::idempotent;
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Error, Id};
use idem_tests::consuming::{service_on, until};
use idem_tests::own::{PgBouncer, Postgres, Settings};
use sqlx::postgres::PgPoolOptions;
use sqlx::{AssertSqlSafe, Connection as _, PgConnection, PgPool};

#[idempotent(key = "id", consumer = "limited", retain = "forever")]
async fn ping(tx: &mut PgConnection, MessageId(id): MessageId) -> sqlx::Result<()> {
    tx.ping().await
}

async fn full_pool(url: &str, size: u32) -> PgPool {
    let options = PgPoolOptions::new().min_connections(size).max_connections(size);
    options.connect(url).await.unwrap()
}

/// Runs a service until it has processed a message.
async fn process_one(pool: &PgPool, store: &str) -> Result<(), Error> {
    let broker = InMemory::new();
    broker.publish_to("ping", store, &[], "{}");
    let routes = Consumer::new("queue", broker.clone(), Id::Producer).on("ping", ping);
    let service = service_on(pool, store).consume(routes);
    let monitor = service.monitor();
    let processed = async {
        until("the start", async || {
            let health = monitor.health();
            assert!(!health.to_string().contains("could not run"), "{health}");
            health.is_healthy()
        })
        .await;
        broker.settled().await;
    };
    service.run_until(processed).await
}

#[tokio::test]
async fn a_service_starts_if_its_pool_fills_the_connection_limit_of_its_role() {
    let server = Postgres::start(Settings::default());
    let mut admin = PgConnection::connect(&server.url("postgres")).await.unwrap();
    for size in [1, 4] {
        let role = format!("limited_to_{size}");
        let create = format!("CREATE ROLE {role} LOGIN CONNECTION LIMIT {size}; CREATE SCHEMA AUTHORIZATION {role}");
        sqlx::raw_sql(AssertSqlSafe(create)).execute(&mut admin).await.unwrap();
        let url = server.url("postgres").replacen("postgres@", &format!("{role}@"), 1);
        process_one(&full_pool(&url, size).await, &role).await.unwrap();
    }
}

#[tokio::test]
async fn a_service_starts_if_its_pool_fills_the_limit_of_a_safe_pooler() {
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start(&server, &Settings::default().set("max_client_conn", 3));
    let pool = full_pool(&(pooler.url("postgres") + "&statement-cache-capacity=0"), 3).await;
    process_one(&pool, "full-safe-pooler").await.unwrap();
}

#[tokio::test]
async fn p18_a_service_is_refused_if_its_pool_fills_the_limit_of_an_unsafe_pooler() {
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start(&server, &Settings::default().set("max_client_conn", 3));
    let pool = full_pool(&pooler.url("postgres"), 3).await;
    let refusal = process_one(&pool, "full-unsafe-pooler").await.unwrap_err().to_string();
    assert!(refusal.contains("statement-cache-capacity=0"), "{refusal}");
}
