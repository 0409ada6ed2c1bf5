//! The record behind a pooler, across a failover, and for a user who may not write it.

use idem::DeadLetters;
use idem::declarations::DeclareError;
use idem_tests::own::{PgBouncer, Postgres, Settings};
use sqlx::PgPool;

use crate::assert_has;
use crate::sketch::{handler, service};

/// A server on which `book` is recorded, and has a claim.
async fn server() -> Postgres {
    let server = Postgres::start(Settings::default());
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    DeadLetters::new(&pool).migrate().await.unwrap();
    service(&[handler("book")]).start(&pool).await.unwrap();
    let setup = "INSERT INTO processed_messages (consumer, message_id) VALUES ('book', '1'); \
        CREATE ROLE reader LOGIN; GRANT SELECT ON ALL TABLES IN SCHEMA public TO reader";
    sqlx::raw_sql(setup).execute(&pool).await.unwrap();
    server
}

async fn assert_refuses_a_new_key(pool: &PgPool) {
    let started = service(&[handler("book").with("key", "Json.id")]).start(pool).await;
    assert!(matches!(started, Err(DeclareError::Refused(_))), "{started:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_startup_checks_for_unsafe_changes_work_behind_pgbouncer() {
    let server = server().await;
    let pooler = PgBouncer::start(&server, &Settings::default().set("default_pool_size", 2));
    let pool = PgPool::connect(&pooler.url("postgres")).await.unwrap();
    let program = service(&[handler("book").with("body", "edited")]);
    for started in futures_util::future::join_all((0..6).map(|_| program.start(&pool))).await {
        assert_eq!(started.unwrap().findings, []);
    }
    assert_refuses_a_new_key(&pool).await;
}

/// A check of the declarations, which writes nothing, works on the standby.
#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_cannot_start_on_a_standby_database_until_it_is_promoted() {
    let mut primary = server().await;
    let standby = primary.standby("standby", &Settings::default());
    primary.kill();
    let pool = PgPool::connect(&standby.url("postgres")).await.unwrap();
    let changed = service(&[handler("book").with("key", "Json.id")]);
    assert!(matches!(changed.check(&pool).await, Err(DeclareError::Refused(_))));
    let unchanged = service(&[handler("book")]);
    assert!(matches!(unchanged.start(&pool).await, Err(DeclareError::Database(_))));

    standby.promote();
    unchanged.start(&pool).await.unwrap();
    assert_refuses_a_new_key(&pool).await;
}

/// An unchanged program starts, with a warning that it cannot write the tables.
#[tokio::test(flavor = "multi_thread")]
async fn p17_a_changed_key_is_refused_even_for_a_read_only_database_user() {
    let server = server().await;
    let options: sqlx::postgres::PgConnectOptions = server.url("postgres").parse().unwrap();
    let pool = PgPool::connect_with(options.username("reader")).await.unwrap();
    let started = service(&[handler("book")]).start(&pool).await.unwrap();
    assert_has(&started.findings[0].what, &["cannot use the tables"]);
    assert_refuses_a_new_key(&pool).await;
}
