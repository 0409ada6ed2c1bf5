//! The shapes that routers and requests have. These cases do not depend on the database.

use std::time::Duration;

use axum::Router;
use axum::extract::{DefaultBodyLimit, Request};
use axum::http::{Method, StatusCode};
use axum::middleware::{self, Next};
use axum::response::Redirect;
use axum::routing::post;
use futures_util::future::join_all;
use idem_axum::IdempotencyLayer;
use tower_http::compression::CompressionLayer;
use tower_http::limit::RequestBodyLimitLayer;
use tower_http::timeout::TimeoutLayer;

use super::server::{Server, client, layer, pay, route};

#[tokio::test]
async fn p18_a_request_takes_effect_once_however_the_layer_is_attached_to_the_router() {
    let server = Server::start().await;
    let once = layer(&server.pool);
    let api = Router::new().route("/payments", post(pay).layer(once.clone()));
    let routers = [
        Router::new().nest("/v1", api.clone()),
        Router::new().nest_service("/v1", api.clone().with_state(server.pause.clone())),
        Router::new().merge(route(pay).route_layer(once.clone())),
        Router::new().fallback(pay).layer(once.clone()),
        // These have the layer twice.
        Router::new().nest("/v1", api).layer(once.clone()),
        route(pay).route_layer(once).layer(layer(&server.pool).optional()),
    ];
    for (payments, router) in (1..).zip(routers) {
        let key = format!("k{payments}");
        let request = server.request_to(router).await.with("idempotency-key", &key);
        request
            .clone()
            .without("idempotency-key")
            .send()
            .await
            .assert_fresh(400);
        request.clone().with("status", "404").send().await.assert_fresh(404);
        let first = request.clone().send().await;
        first.assert_fresh(201);
        request.send().await.assert_replays(&first);
        server.request(&key).send().await.assert_replays(&first);
        assert_eq!(server.payments().await, payments);
    }
}

#[tokio::test]
async fn p18_two_nested_layers_with_different_settings_fail_the_request_with_500() {
    let server = Server::start().await;
    for outer in [
        IdempotencyLayer::atomic(&server.pool, "other", client),
        IdempotencyLayer::atomic(&server.pool, "payments", |_| Some("everyone")),
        layer(&server.pool).fingerprint(|_, body| body.len()),
    ] {
        let request = server
            .request_to(route(pay).layer(layer(&server.pool)).layer(outer))
            .await;
        request.send().await.assert_problem(500, "Remove one");
    }
    assert_eq!(server.payments().await, 0);
}

#[tokio::test]
async fn p18_a_wrong_path_or_a_redirect_does_not_use_up_the_key() {
    let server = Server::start().await;
    let router = route(pay).route("/old", post(async || Redirect::permanent("/v1/payments")));
    let request = server.request_to(router.layer(layer(&server.pool))).await;
    for (method, path, status) in [
        (Method::POST, "/typo", 404),
        (Method::PUT, "/old", 405),
        (Method::POST, "/old", 308),
    ] {
        request.clone().to(method, path).send().await.assert_fresh(status);
    }
    // An endpoint that redirects after its work has succeeded.
    request.with("status", "307").send().await.assert_fresh(307);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn p18_a_replayed_response_never_has_a_content_encoding_that_the_retry_does_not_accept() {
    let server = Server::start().await;
    let outside = route(pay).layer(layer(&server.pool)).layer(CompressionLayer::new());
    let inside = route(pay).layer(CompressionLayer::new()).layer(layer(&server.pool));
    for (key, router) in [("outside", outside), ("inside", inside)] {
        let request = server.request_to(router).await.with("idempotency-key", key);
        let first = request
            .clone()
            .with("then", "fill")
            .with("accept-encoding", "gzip")
            .send()
            .await;
        assert_eq!(request.send().await.body, "x".repeat(100));
        assert_eq!(first.headers.contains_key("content-encoding"), key == "outside");
    }
}

#[tokio::test]
async fn p18_a_413_from_a_body_limit_is_not_stored_whatever_the_layer_order() {
    let server = Server::start().await;
    let limit = RequestBodyLimitLayer::new(2);
    for router in [
        route(pay).layer(layer(&server.pool)).layer(limit),
        route(pay).layer(limit).layer(layer(&server.pool)),
        route(pay).layer(layer(&server.pool)).layer(DefaultBodyLimit::max(2)),
    ] {
        let request = server.request_to(router).await;
        request.clone().send().await.assert_fresh(413);
        request
            .with("transfer-encoding", "chunked")
            .send()
            .await
            .assert_fresh(413);
    }
    server.request("k1").send().await.assert_fresh(201);
}

#[tokio::test]
async fn p18_a_timeout_or_403_from_inner_middleware_does_not_use_up_the_key() {
    let server = Server::start().await;
    let timeout = TimeoutLayer::with_status_code(StatusCode::REQUEST_TIMEOUT, Duration::from_millis(50));
    let deny = middleware::from_fn(async |_: Request, _: Next| StatusCode::FORBIDDEN);
    for (router, status) in [(route(pay).layer(timeout), 408), (route(pay).layer(deny), 403)] {
        let request = server.request_to(router.layer(layer(&server.pool))).await;
        request.with("then", "pause").settle().await.assert_fresh(status);
    }
    server.request("k1").settle().await.assert_fresh(201);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn an_endpoint_sees_the_task_locals_of_its_middleware() {
    tokio::task_local!(static USER: &'static str);
    let server = Server::start().await;
    let log_in = middleware::from_fn(|request: Request, next: Next| USER.scope("ann", next.run(request)));
    let router = route(async || USER.get()).layer(layer(&server.pool)).layer(log_in);
    assert_eq!(server.request_to(router).await.send().await.body, "ann");
}

#[tokio::test]
async fn p9_a_request_queued_for_a_connection_gets_503_after_the_pools_acquire_timeout() {
    let server = Server::start().await;
    let request = server
        .request_through(layer(&server.impatient_pool().await), "k1")
        .await;
    let first = tokio::spawn(request.clone().with("then", "pause").send());
    server.pause.reached().await;
    request
        .with("idempotency-key", "k2")
        .send()
        .await
        .assert_problem(503, "Repeat it later");
    server.pause.end();
    first.await.unwrap().assert_fresh(201);
}

#[tokio::test]
async fn use_whole_pool_lets_requests_occupy_every_connection() {
    let server = Server::start().await;
    let request = server.request_through(layer(&server.pool).use_whole_pool(), "").await;
    let send = |key| {
        tokio::spawn(
            request
                .clone()
                .with("idempotency-key", key)
                .with("then", "pause")
                .send(),
        )
    };
    let running = ["k1", "k2"].map(send);
    tokio::join!(server.pause.reached(), server.pause.reached());
    server.pause.end();
    server.pause.end();
    for answer in join_all(running).await {
        answer.unwrap().assert_fresh(201);
    }
}

#[tokio::test]
async fn p2_requests_sent_to_three_replicas_run_once_per_key() {
    let server = Server::start().await;
    let mut requests = Vec::new();
    for _ in 0..3 {
        let request = server.request_through(layer(&server.fixture.pool(3).await), "").await;
        requests.extend((0..5).map(|key| request.clone().with("idempotency-key", key.to_string()).settle()));
    }
    let answers = join_all(requests).await;
    for (index, answer) in answers.iter().enumerate() {
        assert_eq!((answer.status, &answer.body), (201, &answers[index % 5].body));
    }
    assert_eq!(server.payments().await, 5);
}

#[tokio::test]
async fn p18_a_retried_upload_with_a_new_multipart_boundary_gets_the_stored_response() {
    let server = Server::start().await;

    let request = server.request("k1");
    let upload = |parameter: &str, name, content| {
        let boundary = parameter.trim_matches('"');
        let head = format!("Content-Disposition: form-data; name=\"file\"; filename=\"{name}\"");
        let body = format!("--{boundary}\r\n{head}\r\n\r\n{content}\r\n--{boundary}--\r\n");
        let content_type = format!("multipart/form-data; boundary={parameter}");
        request.clone().with("content-type", content_type).body(body).send()
    };
    let first = upload("One", "a.txt", "x--One").await;
    first.assert_fresh(201);
    upload("\"=Two=\"", "a.txt", "x--One").await.assert_replays(&first);
    upload("Two", "b.txt", "x--One").await.assert_fresh(422);
    upload("Two", "a.txt", "x--Two").await.assert_fresh(422);
}
