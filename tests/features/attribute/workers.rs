//! `Workers` in place of the pool, as an application without a service passes them.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::{Request, StatusCode};
use axum::routing::post;
use idem::delivery::Workers;
use idem::error::Marked;
use idem::{DeadLetters, Outcome, Received, Verdict, idempotent};
use sqlx::{PgConnection, Postgres};
use tokio::task::JoinSet;
use tower::ServiceExt as _;

use crate::{count, database};

async fn add(conn: &mut PgConnection) -> sqlx::Result<()> {
    sqlx::raw_sql("UPDATE counter SET n = n + 1")
        .execute(conn)
        .await
        .map(drop)
}

#[derive(Clone)]
struct Wallets {
    workers: Workers<Postgres>,
}

impl Wallets {
    async fn deposit(&self, id: u32) -> sqlx::Result<Outcome<()>> {
        self.apply(self.workers.clone(), id).await
    }

    #[idempotent(key = "id", consumer = "wallets")]
    async fn apply(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        add(tx).await
    }
}

async fn deposit(State(wallets): State<Wallets>, Path(id): Path<u32>) -> StatusCode {
    match wallets.deposit(id).await.unwrap() {
        Outcome::Processed(()) => StatusCode::CREATED,
        _ => StatusCode::OK,
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p2_requests_that_share_workers_through_axums_state_take_effect_once() {
    let (_fixture, pool) = database().await;
    let workers = Workers::new(&pool, 8);
    let app = axum::Router::new()
        .route("/{id}", post(deposit))
        .with_state(Wallets { workers });
    let mut requests = JoinSet::new();
    for number in 0..200 {
        let request = Request::post(format!("/{}", number / 2)).body(Body::empty()).unwrap();
        requests.spawn(app.clone().oneshot(request));
    }
    let responses = requests.join_all().await.into_iter().flatten();
    let created = responses.filter(|response| response.status() == StatusCode::CREATED);
    assert_eq!(created.count(), 100);
    assert_eq!(count(&mut pool.acquire().await.unwrap()).await.unwrap(), 100);
}

#[idempotent(key = "id", consumer = "workers-retries", retries = 2)]
async fn conflict_once(tx: &mut PgConnection, id: u32, has_failed: &AtomicBool) -> sqlx::Result<()> {
    add(tx).await?;
    if !has_failed.swap(true, SeqCst) {
        let conflict = sqlx::raw_sql("DO 'BEGIN RAISE serialization_failure; END'");
        conflict.execute(tx).await?;
    }
    Ok(())
}

#[tokio::test]
async fn p1_a_conflict_on_workers_is_retried_and_takes_effect_once() {
    let (_fixture, pool) = database().await;
    let workers = Workers::new(&pool, 2);
    for id in 0..20 {
        let has_failed = AtomicBool::new(id % 3 != 2);
        let outcome = conflict_once(workers.clone(), id, &has_failed).await;
        assert_eq!(outcome.unwrap(), Outcome::Processed(()));
    }
    assert_eq!(count(&mut pool.acquire().await.unwrap()).await.unwrap(), 20);
}

#[idempotent(key = "id", consumer = "workers-attempts", attempts = 2)]
async fn fail_if_odd(tx: &mut PgConnection, id: u32) -> anyhow::Result<()> {
    add(tx).await?;
    anyhow::ensure!(id.is_multiple_of(2), Marked::transient("odd"));
    Ok(())
}

#[tokio::test]
async fn p15_a_message_that_keeps_failing_on_workers_becomes_a_dead_letter() {
    let (_fixture, pool) = database().await;
    let letters = DeadLetters::new(&pool);
    letters.migrate().await.unwrap();
    let workers = Workers::new(&pool, 2);
    let mut acknowledged = Vec::new();
    for (id, is_redelivered) in [(0, false), (1, false), (2, false), (1, true)] {
        let received = Received::new("{}").redelivered(is_redelivered);
        let result = fail_if_odd(received.on(workers.clone()), id).await;
        acknowledged.push(matches!(received.verdict(&result), Verdict::Acknowledge { .. }));
    }
    assert_eq!(acknowledged, [true, false, true, true]);
    assert_eq!(letters.count(&idem::failures::Filter::all()).await.unwrap(), 1);
    assert_eq!(count(&mut pool.acquire().await.unwrap()).await.unwrap(), 2);
}
