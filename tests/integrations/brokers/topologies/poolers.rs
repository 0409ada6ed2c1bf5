//! The service behind pgbouncer in transaction mode, with fewer sessions than its pool has connections.

use std::time::Duration;

use idem::retention::Days;
use idem::{Pruner, doctor::Severity};
use idem_tests::consuming::until;
use idem_tests::own::{MessageServer, PgBouncer, Postgres, Settings};
use sqlx::PgPool;

use crate::databases::service;
use crate::trial::{Store, Trial};

fn sessions() -> Settings {
    let settings = Settings::default().set("default_pool_size", 4);
    settings.set("server_round_robin", 1)
}

async fn trial(server: &Postgres) -> Trial<sqlx::Postgres> {
    Trial::new(&PgPool::connect(&server.url("postgres")).await.unwrap(), "trial").await
}

#[tokio::test(flavor = "multi_thread")]
async fn p16_startup_is_refused_behind_a_pooler_that_loses_prepared_statements() {
    let server = Postgres::start(Settings::default());
    let nats = MessageServer::nats();
    let trial = trial(&server).await;
    for settings in [
        sessions(),
        Settings::default(),
        Settings::default().set("default_pool_size", 1),
    ] {
        let pooler = PgBouncer::start(&server, &settings);
        let pool = PgPool::connect(&pooler.url("postgres")).await.unwrap();
        let service = service(&trial, &pool, &nats, Store::route).waive("pooler");
        let monitor = service.monitor();
        let started = until("the start", async || monitor.health().is_healthy());
        let refusal = service.run_until(started).await.unwrap_err().to_string();
        assert!(refusal.contains("statement-cache-capacity=0"), "{refusal}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p16_a_service_without_a_statement_cache_works_behind_any_pooler() {
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start(&server, &sessions());
    Box::pin(works(&server, pooler, "&statement-cache-capacity=0")).await;
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "needs pgbouncer 1.21 or later, whose path is in IDEM_TEST_NEW_PGBOUNCER"]
async fn p16_a_service_works_behind_a_pooler_that_tracks_prepared_statements() {
    let program = std::env::var("IDEM_TEST_NEW_PGBOUNCER").unwrap();
    let server = Postgres::start(Settings::default());
    let pooler = PgBouncer::start_program(&program, &server, &sessions().set("max_prepared_statements", 200));
    Box::pin(works(&server, pooler, "")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p16_three_replicas_with_batches_survive_a_restart_of_the_pooler() {
    let server = Postgres::start(Settings::default());
    let nats = MessageServer::nats();
    let mut pooler = PgBouncer::start(&server, &sessions());
    let mut trial = trial(&server).await;
    let url = pooler.url("postgres") + "&statement-cache-capacity=0";
    for _ in 0..3 {
        let pool = PgPool::connect(&url).await.unwrap();
        trial.run(service(&trial, &pool, &nats, Store::route_batches)).await;
    }
    pooler.kill();
    trial.builds_a_backlog().await;
    pooler.run();
    trial.recovers("a restart of the pooler").await;
    trial.assert_batches_were_shared().await;
    trial.finish().await;
}

/// Three replicas, maintenance beside them, and a restart of the pooler.
async fn works(server: &Postgres, mut pooler: PgBouncer, options: &str) {
    let nats = MessageServer::nats();
    let mut trial = trial(server).await;
    let url = pooler.url("postgres") + options;
    for _ in 0..3 {
        let pool = PgPool::connect(&url).await.unwrap();
        trial.run(service(&trial, &pool, &nats, Store::route)).await;
    }
    let pool = PgPool::connect(&url).await.unwrap();
    for round in 0..5 {
        idem::migrate(&pool).await.unwrap();
        Days::new(&pool).create().await.unwrap();
        let old = format!("INSERT INTO processed_messages VALUES ('old', '{round}', now() - interval '9 days')");
        sqlx::Postgres::execute(&pool, &old).await;
        let pruner = Pruner::new(&pool).default_window(Duration::from_hours(7 * 24));
        // A replica's pruner may hold the lease.
        until("the old claim to go", async || {
            pruner.run_once().await.unwrap().claims == 1
        })
        .await;
        let findings = idem::doctor(&pool).await.unwrap().findings;
        let pooler = findings.iter().find(|finding| finding.check == "pooler");
        assert_eq!(pooler.map(|finding| finding.severity), Some(Severity::Note));
    }
    for _ in 0..8 {
        let limit = sqlx::raw_sql("SELECT 1 WHERE current_setting('lock_timeout') <> '0'");
        assert!(limit.fetch_all(&pool).await.unwrap().is_empty());
    }
    pooler.kill();
    pooler.run();
    trial.recovers("a restart of the pooler").await;
    trial.finish().await;
}
