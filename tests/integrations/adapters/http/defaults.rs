//! Ordinary endpoints and clients get the right result from the layer's defaults.

use std::sync::Arc;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderMap, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse as _, Response};
use axum::{Extension, Json};
use futures_util::future::join_all;
use idem_axum::Transaction;
use serde_json::Value;
use sqlx::Pool;

use super::Db;
use super::server::{Pause, Server, layer, pay, route};

#[tokio::test]
async fn p18_a_4xx_response_rolls_back_writes_and_events_unless_the_endpoint_opts_to_keep_them() {
    let server = Server::start().await;
    let outbox = idem::Outbox::new(&server.pool);
    outbox.migrate().await.unwrap();
    let events = async || outbox.count(&idem::outbox::Filter::all()).await.unwrap();
    let with_key = server.request_through(layer(&server.pool).optional(), "k1").await;
    let with_key = with_key.with("then", "publish").with("status", "404");
    let without = with_key.clone().without("idempotency-key");
    for request in [&with_key, &without] {
        request.clone().send().await.assert_fresh(404);
        let kept = || request.clone().with("keep", "yes");
        kept().with("then", "discard").send().await.assert_fresh(404);
        for status in [408, 429, 500] {
            kept()
                .with("status", status.to_string())
                .send()
                .await
                .assert_fresh(status);
        }
    }
    assert_eq!((server.payments().await, events().await), (0, 0));

    let kept = with_key.clone().with("keep", "yes").send().await;
    kept.assert_fresh(404);
    with_key.send().await.assert_replays(&kept);
    without.with("keep", "yes").send().await.assert_fresh(404);
    assert_eq!((server.payments().await, events().await), (2, 2));
}

#[tokio::test]
async fn p18_a_unique_violation_that_is_answered_with_409_commits_nothing() {
    let server = Server::start().await;
    let table = sqlx::raw_sql("CREATE TABLE orders (id integer PRIMARY KEY); INSERT INTO orders VALUES (1)");
    table.execute(&server.pool).await.unwrap();
    let request = server.request("k1").with("then", "INSERT INTO orders VALUES (1)");
    request.with("status", "409").send().await.assert_fresh(409);
    assert_eq!(server.payments().await, 0);
}

#[tokio::test]
async fn p18_a_rejected_request_can_be_corrected_and_retried_with_the_same_key() {
    let server = Server::start().await;
    let endpoint = async |_: Transaction<Db>, headers: HeaderMap, _: Json<Value>| {
        headers.get("token").map(|_| "done").ok_or(StatusCode::UNAUTHORIZED)
    };
    let request = server
        .request_to(route(endpoint).route_layer(layer(&server.pool)))
        .await;
    request.clone().send().await.assert_fresh(415);
    let request = request.with("content-type", "application/json");
    request.clone().send().await.assert_fresh(401);
    request.clone().body("{").send().await.assert_fresh(400);
    request.with("token", "new").send().await.assert_fresh(200);
}

/// Drops the request once its endpoint has paused, as a timeout layer does, or the server when its client hangs up.
async fn give_up(State(pause): State<Arc<Pause>>, request: Request, next: Next) -> Response {
    tokio::select! {
        response = next.run(request) => response,
        () = pause.reached() => StatusCode::GATEWAY_TIMEOUT.into_response(),
    }
}

#[tokio::test]
async fn p18_a_request_finishes_after_its_client_disconnects_and_the_retry_gets_its_response() {
    let server = Server::start().await;
    let give_up = middleware::from_fn_with_state(Arc::clone(&server.pause), give_up);
    let request = server
        .request_to(route(pay).layer(layer(&server.pool)).layer(give_up))
        .await;
    request.clone().with("then", "pause").send().await.assert_fresh(504);
    request.send().await.assert_problem(409, "still being processed");
    server.pause.end();
    let replica = server.request_through(layer(&server.fixture.pool(1).await), "k1").await;
    let answer = replica.settle().await;
    assert_eq!(answer.headers["idempotent-replayed"], "true");
    assert_eq!((answer.status, server.payments().await), (201, 1));
}

#[tokio::test]
async fn p5_a_disconnected_request_is_rolled_back_if_it_is_too_slow_or_has_no_key() {
    let server = Server::start().await;
    let hasty = layer(&server.pool).finish_within(Duration::from_millis(1));
    let patient = layer(&server.pool).finish_within(Duration::MAX).optional();
    for request in [
        server.request_through(hasty, "k1").await,
        server.request_through(patient, "").await.without("idempotency-key"),
    ] {
        let first = tokio::spawn(request.clone().with("then", "pause").send());
        server.pause.reached().await;
        first.abort();
        request.settle().await.assert_fresh(201);
    }
    assert_eq!(server.payments().await, 2);
}

async fn read_through_pool(Extension(pool): Extension<Pool<Db>>, _tx: Transaction<Db>) -> StatusCode {
    let read = sqlx::query("SELECT count(*) FROM payments").execute(&pool).await;
    read.map_or(StatusCode::INTERNAL_SERVER_ERROR, |_| StatusCode::OK)
}

#[tokio::test]
async fn p18_endpoints_can_read_through_a_pool_that_several_layers_share() {
    let server = Server::start().await;
    let pool = server.fixture.pool(10).await;
    let mut requests = Vec::new();
    for layer in [layer(&pool), layer(&pool)] {
        let router = route(read_through_pool).layer(layer.optional());
        let request = server.request_to(router.layer(Extension(pool.clone()))).await;
        for _ in 0..10 {
            requests.push(
                request
                    .clone()
                    .with("idempotency-key", requests.len().to_string())
                    .send(),
            );
            requests.push(request.clone().without("idempotency-key").send());
        }
    }
    for answer in join_all(requests).await {
        answer.assert_fresh(200);
    }
}

#[tokio::test]
async fn p18_an_endpoint_starved_by_a_one_connection_pool_gets_an_explanatory_error() {
    let server = Server::start().await;
    let pool = server.impatient_pool().await;
    let router = route(read_through_pool).layer(layer(&pool)).layer(Extension(pool));
    let answer = server.request_to(router).await.send().await;
    answer.assert_problem(500, "only connection");
}

/// A content type, a body, another spelling of that body, and bodies that mean something else.
const SPELLINGS: [(&str, &str, &str, &[&str]); 6] = [
    (
        "application/json",
        r#"{"to":"é","lines":[{"a":1,"b":2},3]}"#,
        r#" { "lines": [{"b": 2, "a": 1}, 3], "to": "\u00e9" } "#,
        &[
            r#"{"to":"é","lines":[3,{"a":1,"b":2}]}"#,
            r#"{"to":"é","lines":[{"a":"1","b":2},3]}"#,
            r#"{"to":"é","lines":[{"a":1,"b":2},3]}}"#,
        ],
    ),
    (
        "Application/Merge-Patch+JSON; charset=utf-8",
        "[100000000000000000001,0.10000000000000000001]",
        "[100000000000000000001, 0.10000000000000000001]",
        &[
            "[100000000000000000002,0.10000000000000000001]",
            "[100000000000000000001,0.1]",
        ],
    ),
    ("application/json", "[[1],23]", "[[1], 23]", &["[[1,23]]", "[[1],2,3]"]),
    (FORM, "b=1&a=2&a=3", "a=2&a=3&b=1", &["b=1&a=3&a=2", "b=1&a=2"]),
    (
        FORM,
        "x[][a]=1&x[][b]=2&y=3",
        "y=3&x[][a]=1&x[][b]=2",
        &["x[][b]=2&x[][a]=1&y=3"],
    ),
    ("text/plain", "[1,2]", "[1,2]", &["[1, 2]"]),
];
const FORM: &str = "application/x-www-form-urlencoded";

#[tokio::test]
async fn p18_a_retry_with_equivalent_but_reformatted_content_gets_the_stored_response() {
    let server = Server::start().await;
    for (key, (content_type, body, same, others)) in SPELLINGS.into_iter().enumerate() {
        let request = |query| {
            let mut request = server.request(&key.to_string()).with("content-type", content_type);
            request.path += query;
            request
        };
        let first = request("?a=1&b=2").body(body).send().await;
        first.assert_fresh(201);
        request("?b=2&a=1").body(same).send().await.assert_replays(&first);
        request("?b=1&a=2").body(same).send().await.assert_fresh(422);
        for other in others {
            request("?a=1&b=2").body(*other).send().await.assert_fresh(422);
        }
    }
    let deep = server.request("deep").with("content-type", "application/json");
    let deep = deep.body("[".repeat(20_000) + &"]".repeat(20_000));
    deep.send().await.assert_fresh(201);
}

/// It can be added to an endpoint that already has stored responses.
#[tokio::test]
async fn p18_a_custom_fingerprint_decides_whether_a_retry_matches_the_first_request() {
    let server = Server::start().await;
    let custom = layer(&server.pool).fingerprint(|request, body| {
        let currency = request.headers.get("currency").map(|value| value.as_bytes().to_vec());
        (currency, body.first().copied())
    });
    let request = server.request_through(custom, "k1").await;
    let first = request.clone().send().await;
    request
        .clone()
        .body("1, sent later")
        .send()
        .await
        .assert_replays(&first);
    for other in [
        request.clone().body("200"),
        request.clone().with("currency", "EUR"),
        request.clone().to(axum::http::Method::POST, "/v1/refunds"),
    ] {
        other.send().await.assert_fresh(422);
    }
    server.request("k1").send().await.assert_replays(&first);
    let before = server.request("k2").send().await;
    request
        .with("idempotency-key", "k2")
        .send()
        .await
        .assert_replays(&before);
}

#[tokio::test]
async fn p18_a_large_response_is_replayed() {
    let server = Server::start().await;
    for bytes in ["42000", "1000000"] {
        let request = server.request(bytes).with("then", "fill").body(bytes);
        let first = request.clone().send().await;
        assert_eq!((first.status, first.body.len()), (201, bytes.parse().unwrap()));
        request.send().await.assert_replays(&first);
    }
}
