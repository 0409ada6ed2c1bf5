//! The cases that need PostgreSQL, or that are the same on every database.

use std::time::Duration;

use idem_axum::IdempotencyLayer;
use idem_tests::{Proxy, Wire};

use super::server::{Server, layer};

/// A 4xx response that rolls back still reaches the client.
#[tokio::test]
async fn p4_a_success_response_after_an_ignored_sql_error_becomes_a_500() {
    let server = Server::start().await;

    let request = server.request("k1").with("then", "SELECT 1 / 0");
    request
        .clone()
        .send()
        .await
        .assert_problem(500, "could not be completed");
    let refused = request.with("status", "404");
    refused.clone().send().await.assert_fresh(404);
    // A 404 would say that the writes were kept.
    refused
        .with("keep", "yes")
        .send()
        .await
        .assert_problem(500, "could not be completed");
    assert_eq!(server.payments().await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn p4_a_lost_commit_response_gives_503_and_the_retry_gets_the_stored_response() {
    let server = Server::start().await;
    let proxy = Proxy::start(Wire::Postgres, &server.fixture.url, Duration::ZERO).await;
    let pool = sqlx::PgPool::connect(&proxy.url(&server.fixture.url)).await.unwrap();
    let request = server.request_through(layer(&pool), "k1").await;
    proxy.cut_answer_to("COMMIT");
    request
        .clone()
        .send()
        .await
        .assert_problem(503, "the same Idempotency-Key");
    assert!(proxy.has_cut());
    let again = request.settle().await;
    assert_eq!(
        (again.status, &again.headers["idempotent-replayed"]),
        (201, &"true".parse().unwrap())
    );
    assert_eq!(server.payments().await, 1);
}

/// The stored key, fingerprint and response have to mean the same to every later release.
#[tokio::test]
async fn p17_the_storage_format_of_keys_and_responses_is_unchanged() {
    let server = Server::start().await;
    server.request("k1").send().await.assert_fresh(201);
    let claim = sqlx::query_as("SELECT message_id, encode(fingerprint, 'hex'), result FROM processed_messages");
    let (key, fingerprint, response): (String, String, String) = claim.fetch_one(&server.pool).await.unwrap();
    assert_eq!(key, "ann|k1");
    assert_eq!(
        response,
        r#"{"status":201,"headers":[["note","café"],["note","1"]],"body":"Mf8A"}"#
    );
    assert_eq!(
        fingerprint,
        "0173425b36cf33e69d0924aea28e9b63f82d4da83b9a173aa310fb0b182f90"
    );
}

#[tokio::test]
async fn the_pruner_removes_a_stored_response_after_its_declared_retention_window() {
    let server = Server::start().await;
    let consumer = idem_axum::consumer!("api", retain = "2d", redelivery = "24h");
    let layer = IdempotencyLayer::atomic(&server.pool, consumer, |_| Some(7));
    let request = server.request_through(layer, "k1").await;
    request.clone().send().await.assert_fresh(201);
    for payments in [1, 2] {
        let age = "UPDATE processed_messages SET processed_at = processed_at - interval '25 hours'";
        sqlx::raw_sql(age).execute(&server.pool).await.unwrap();
        idem::Pruner::new(&server.pool).run_once().await.unwrap();
        assert_eq!(request.clone().send().await.status, 201);
        assert_eq!(server.payments().await, payments);
    }
    assert_eq!(idem_axum::consumer!("audit", retain = "forever"), "audit");
}
