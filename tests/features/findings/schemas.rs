//! Claims that stay behind when the search path changes. The check counts a database's tables, so each test has its own server.

use std::process::Command;

use idem::Tenant;
use idem_consume::service::MessageId;
use idem_consume::testing::InMemory;
use idem_consume::{Consumer, Id, Service};
use idem_tests::findings::{Place, steps};
use idem_tests::own;
use sqlx::PgPool;

use crate::{deliver, find, gone, run};

const CHECK: &str = "other-schema";

/// A database with one claim in `public`, and an empty table in `shop`.
struct Moved {
    _server: own::Postgres,
    url: String,
    pool: PgPool,
}

impl Moved {
    async fn with_claim_of(consumer: &'static str) -> Self {
        let server = own::Postgres::start(own::Settings::default());
        let url = server.url("postgres");
        let before = PgPool::connect(&url).await.unwrap();
        idem::migrate(&before).await.unwrap();
        assert!(deliver(&before, consumer).await.unwrap());
        run(
            &before,
            "CREATE SCHEMA shop; ALTER DATABASE postgres SET search_path = shop",
        )
        .await;
        let pool = PgPool::connect(&url).await.unwrap();
        run(&pool, idem::sql::POSTGRES).await;
        Self {
            _server: server,
            url,
            pool,
        }
    }
}

async fn is_reported(pool: &PgPool) -> bool {
    let report = idem::doctor(pool).await.unwrap();
    report.findings.iter().any(|finding| finding.check == CHECK)
}

pub(crate) async fn moved() -> Place {
    let moved = Moved::with_claim_of("orders").await;
    let finding = find(&moved.pool, CHECK).await;
    for step in steps(&finding) {
        run(&moved.pool, step).await;
    }
    assert!(!deliver(&moved.pool, "orders").await.unwrap());
    gone(&moved.pool, &finding).await
}

#[tokio::test]
async fn p18_migrate_names_both_tables_without_a_subscriber_until_the_new_one_has_claims() {
    let moved = Moved::with_claim_of("orders").await;
    run(&moved.pool, "DROP TABLE processed_messages").await;
    let start = || {
        let mut program = Command::new(env!("CARGO_BIN_EXE_mended"));
        let output = program.args([&moved.url, "evt-2"]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    let log = start();
    for text in [
        "warning [other-schema]",
        "`shop.processed_messages`",
        "`public.processed_messages`",
    ] {
        assert!(log.contains(text), "{text}: {log}");
    }
    assert_eq!(start(), "");
}

#[tokio::test]
async fn p18_a_service_on_the_new_schema_starts_and_shows_the_warning() {
    let moved = Moved::with_claim_of("orders").await;
    let broker = InMemory::new();
    let routes = Consumer::new("shop", broker.clone(), Id::Producer).on("paid", ship);
    let service = Service::new(&moved.pool, "shop").consume(routes).waive("durability");
    let monitor = service.monitor();
    service.run_until_settled(&broker).await.unwrap();
    let findings = monitor.health().findings.concat();
    assert!(findings.contains("warning [other-schema]"), "{findings}");
}

#[idem::idempotent(key = "id", consumer = "orders")]
async fn ship(_: &mut sqlx::PgConnection, id: MessageId) -> sqlx::Result<()> {
    Ok(())
}

#[tokio::test]
async fn p18_other_consumers_a_tenant_a_missing_right_a_lock_and_a_third_schema_get_no_warning() {
    let moved = Moved::with_claim_of("strangers").await;
    let pool = &moved.pool;
    assert!(!is_reported(pool).await);
    run(pool, "UPDATE public.processed_messages SET consumer = 'orders'").await;
    assert!(is_reported(pool).await);

    let of_tenant = PgPool::connect(&moved.url).await.unwrap();
    Tenant::new("acme").unwrap().assign(&of_tenant).unwrap();
    assert!(!is_reported(&of_tenant).await);

    run(
        pool,
        "CREATE USER app; GRANT USAGE ON SCHEMA shop TO app; GRANT ALL ON processed_messages TO app",
    )
    .await;
    let restricted = PgPool::connect(&moved.url.replace("postgres@", "app@")).await.unwrap();
    assert!(!is_reported(&restricted).await);

    let mut locking = pool.begin().await.unwrap();
    sqlx::raw_sql("LOCK public.processed_messages")
        .execute(&mut *locking)
        .await
        .unwrap();
    assert!(!is_reported(pool).await);
    locking.rollback().await.unwrap();

    run(
        pool,
        "CREATE SCHEMA third; CREATE TABLE third.processed_messages (LIKE processed_messages)",
    )
    .await;
    assert!(!is_reported(pool).await);
}
