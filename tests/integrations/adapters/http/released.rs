//! The claims that the layer of release 1470e8f stored for `requests`. They are in `data`, and are never rewritten.

use axum::http::{Method, StatusCode};
use axum::routing::{post, put};
use axum::{Json, Router};
use idem::operator::{Operator, Table};
use idem_axum::{IdempotencyLayer, Transaction};
use serde_json::{Value, json};
use sqlx::{AssertSqlSafe, Database as _};

use super::Db;
use super::server::{Server, layer};
use crate::client::Request;

const UPLOAD: &str =
    "--first\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a.txt\"\r\n\r\nhello\r\n--first--\r\n";

/// The status, content type and body of the response to each request.
const RESPONSES: [(u16, &str, &[u8]); 4] = [
    (201, "application/json", r#"{"payee":"Zoë"}"#.as_bytes()),
    (402, "text/plain; charset=utf-8", b"insufficient funds"),
    (200, "application/octet-stream", b"\0\xff\x80\n"),
    (200, "text/plain; charset=utf-8", b"uploaded"),
];

async fn refuse(mut tx: Transaction<Db>) -> (StatusCode, &'static str) {
    tx.keep();
    (StatusCode::PAYMENT_REQUIRED, "insufficient funds")
}

async fn requests(server: &Server, layer: IdempotencyLayer<Db>) -> [Request; 4] {
    let api = Router::new()
        .route(
            "/json",
            post(async || (StatusCode::CREATED, Json(json!({"payee": "Zoë"})))),
        )
        .route("/refusal", post(refuse))
        .route("/binary", put(async || b"\0\xff\x80\n"))
        .route("/upload", post(async || "uploaded"))
        .route_layer(layer);
    let base = server.request_to(Router::new().nest("/v1", api)).await;
    let request = |key, method, path, content_type| {
        let request = base.clone().to(method, path).with("idempotency-key", key);
        request.with("content-type", content_type)
    };
    [
        request("k1", Method::POST, "/v1/json?b=1&a=2", "application/json").body(r#"{"to": "Zoë", "cents": 30}"#),
        request(
            "\"k 2\"",
            Method::POST,
            "/v1/refusal",
            "application/x-www-form-urlencoded",
        )
        .body("to=bob&cents=900"),
        request("k1", Method::PUT, "/v1/binary", "image/png")
            .with("client", "acme|7")
            .body(&b"\x89PNG\0"[..]),
        request("k4", Method::POST, "/v1/upload", "multipart/form-data; boundary=first").body(UPLOAD),
    ]
}

async fn with_released_claims() -> Server {
    let server = Server::start().await;
    let file = format!(
        "{}/http/data/1470e8f/{}.sql",
        env!("CARGO_MANIFEST_DIR"),
        Db::URL_SCHEMES[0]
    );
    let rows = AssertSqlSafe(std::fs::read_to_string(file).unwrap());
    sqlx::raw_sql(rows).execute(&server.pool).await.unwrap();
    server
}

fn layers(server: &Server) -> [IdempotencyLayer<Db>; 2] {
    let custom = layer(&server.pool).fingerprint(|_, body| body.len());
    [layer(&server.pool), custom]
}

#[tokio::test]
async fn p17_responses_stored_by_an_earlier_release_are_replayed() {
    let server = with_released_claims().await;
    let mut cases = Vec::new();
    for layer in layers(&server) {
        cases.extend(requests(&server, layer).await.into_iter().zip(RESPONSES));
    }
    for (request, (status, content_type, body)) in cases {
        let answer = request.clone().send().await;
        assert_eq!((answer.status, &answer.body[..]), (status, body));
        assert_eq!(answer.headers["content-type"], content_type);
        assert_eq!(answer.headers["idempotent-replayed"], "true");
        request
            .body("{}")
            .send()
            .await
            .assert_problem(422, "another method, path or body");
    }
}

/// Removes the claims, and returns each one's fingerprint and response, and the digest of its normalized request.
async fn take_claims(server: &Server) -> (Vec<(String, Value)>, Vec<Value>) {
    let operator = Operator::new(&server.pool);
    let mut claims = Vec::new();
    for key in ["ann|k1", "ann|k 2", r"acme\|7|k1", "ann|k4"] {
        let claim = operator.find(Table::Plain, "payments", key).await.unwrap().remove(0);
        operator.forget(&claim).await.unwrap();
        let mut response: Value = serde_json::from_str(&claim.result.unwrap()).unwrap();
        let request = response.as_object_mut().unwrap().remove("request").unwrap_or_default();
        claims.push(((claim.fingerprint.unwrap(), response), request["normalized"].clone()));
    }
    claims.into_iter().unzip()
}

/// The release ignores the field `request`, so it cannot tell these claims from its own.
#[tokio::test]
async fn p17_new_claims_keep_the_format_that_an_earlier_release_reads() {
    let server = with_released_claims().await;
    let (released, _) = take_claims(&server).await;
    for layer in layers(&server) {
        for request in requests(&server, layer).await {
            request.send().await;
        }
        let (claims, digests) = take_claims(&server).await;
        assert_eq!(claims, released);
        assert_eq!(digests, DIGESTS.map(Value::from));
    }
}

/// Later releases compare retries with these, so they may not change either.
const DIGESTS: [Option<&str>; 4] = [
    Some("CeE6f6AiFVWsy28E2dZgvgtCjwOH2IDr4ln4MXVTibk="),
    Some("5yI6roe5alCs7IY1WUqqkgw3JGHcoTkK3u7LF74fxD0="),
    None,
    Some("5i8fLhvGDEZZ/exNHROmBwzXT494gC2aTLAXCuMnxg4="),
];
