//! Each row of the table of answers, over real HTTP.

use axum::http::Method;
use futures_util::StreamExt as _;
use futures_util::future::join_all;
use futures_util::stream::FuturesUnordered;
use idem_axum::MAX_RESPONSE_BYTES;

use super::server::{Server, layer};

#[tokio::test]
async fn p1_a_repeated_request_gets_the_first_response_without_its_cookie() {
    let server = Server::start().await;
    let first = server.request("k1").send().await;
    first.assert_fresh(201);
    assert_eq!(first.body, &b"1\xff\0"[..]);
    assert_eq!(first.headers["set-cookie"], "session=secret");
    server.request("k2").send().await.assert_fresh(201);

    let elsewhere = server.request_through(layer(&server.pool), "k1").await;
    for again in [server.request("k1").send().await, elsewhere.send().await] {
        again.assert_replays(&first);
        let notes: Vec<_> = again
            .headers
            .get_all("note")
            .iter()
            .map(AsRef::<[u8]>::as_ref)
            .collect();
        assert_eq!(notes, [&b"caf\xe9"[..], b"1"]);
        assert!(!again.headers.contains_key("set-cookie"));
    }
    assert_eq!(server.payments().await, 2);
}

/// The others get a 409 without waiting for a connection.
#[tokio::test(flavor = "multi_thread")]
async fn p2_only_one_of_fifty_concurrent_duplicate_requests_runs() {
    let server = Server::start().await;
    let request = server.request("k1").with("then", "pause");
    let mut answers: FuturesUnordered<_> = (0..50).map(|_| request.clone().send()).collect();
    for _ in 0..49 {
        answers
            .next()
            .await
            .unwrap()
            .assert_problem(409, "still being processed");
    }
    assert_eq!(server.payments().await, 0);
    server.pause.end();
    let first = answers.next().await.unwrap();
    first.assert_fresh(201);
    for again in join_all((0..50).map(|_| request.clone().send())).await {
        again.assert_replays(&first);
    }
    assert_eq!(server.payments().await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p2_concurrent_requests_with_different_keys_all_succeed() {
    let server = Server::start().await;
    for answer in join_all((0..6).map(|key| server.request(&key.to_string()).send())).await {
        answer.assert_fresh(201);
    }
    assert_eq!(server.payments().await, 6);
}

#[tokio::test]
async fn p2_a_duplicate_of_a_request_running_in_another_process_gets_409() {
    let server = Server::start().await;
    let first = tokio::spawn(server.request("k1").with("then", "pause").send());
    server.pause.reached().await;
    let elsewhere = server.request_through(layer(&server.fixture.pool(1).await), "k1").await;
    elsewhere
        .clone()
        .send()
        .await
        .assert_problem(409, "still being processed");
    server.pause.end();
    let first = first.await.unwrap();
    elsewhere.send().await.assert_replays(&first);
}

#[tokio::test]
async fn reusing_a_key_with_another_method_path_or_body_gets_422() {
    let server = Server::start().await;
    let request = || server.request("k1");
    let first = request().send().await;
    for other in [
        request().to(Method::PUT, "/v1/payments"),
        request().to(Method::POST, "/v1/refunds"),
        request().to(Method::POST, "/v2/payments"),
        request().to(Method::POST, "/v1/payments?to=bob"),
        request().body("101"),
        request().body(""),
    ] {
        other.send().await.assert_problem(422, "another method, path or body");
    }
    request().send().await.assert_replays(&first);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn p18_a_second_request_with_the_key_undefined_gets_400_instead_of_the_first_ones_response() {
    let server = Server::start().await;
    server.request("undefined").send().await;
    let second = server.request("undefined").send().await;
    second.assert_problem(400, "stands for a missing value");
    assert_eq!(server.payments().await, 1);
}

/// The quoted and the bare form of a key are the same key.
#[tokio::test]
async fn a_missing_or_malformed_idempotency_key_gets_400() {
    let server = Server::start().await;
    let missing = server.request("").without("idempotency-key").send().await;
    assert_eq!(missing.assert_problem(400, "is missing")["type"], "about:blank");
    let long = "x".repeat(256);
    let quoted = [
        r#""""#,
        r#""open"#,
        r#""a"b"#,
        r#""a\n""#,
        r#""a", "b""#,
        r#""a";x, "b""#,
    ];
    for key in ["", "a\"b", "a, b", "a\tb", "schlüssel", &long]
        .into_iter()
        .chain(quoted)
    {
        server.request(key).send().await.assert_problem(400, "is malformed");
    }
    let mut twice = server.request("a");
    twice.headers.push(("idempotency-key", "b".into()));
    twice.send().await.assert_problem(400, "is malformed");
    assert_eq!(server.payments().await, 0);

    let longest = "|".repeat(255);
    let pairs = [
        ("k1", r#""k1""#),
        ("K1", r#""K1";v=2"#),
        (r"a\b c", r#""a\\b c""#),
        (&longest, &longest),
    ];
    for (bare, quoted) in pairs {
        let request = |key| server.request(key).with("client", "|".repeat(250));
        let first = request(bare).send().await;
        first.assert_fresh(201);
        request(quoted).send().await.assert_replays(&first);
    }
}

#[tokio::test]
async fn p3_a_failed_request_is_rolled_back_and_its_response_is_not_stored() {
    let server = Server::start().await;
    let request = || server.request("k1");
    for status in ["500", "503", "408", "429"] {
        let answer = request().with("status", status).send().await;
        answer.assert_fresh(status.parse().unwrap());
        assert_eq!(answer.body, &b"1\xff\0"[..]);
    }
    request().with("then", "discard").send().await.assert_fresh(201);
    for then in ["panic", "break"] {
        let answer = request().with("then", then).send().await;
        answer.assert_problem(500, "nothing was applied");
    }
    let ended = request().with("then", "ROLLBACK").send().await;
    ended.assert_problem(503, "the same Idempotency-Key");
    assert_eq!(server.payments().await, 0);
    request().settle().await.assert_fresh(201);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn p5_without_time_to_finish_a_request_is_rolled_back_when_its_client_disconnects() {
    let server = Server::start().await;
    let request = server.request_through(layer(&server.pool).finish_within(std::time::Duration::ZERO), "k1").await;
    let first = tokio::spawn(request.with("then", "pause").send());
    server.pause.reached().await;
    first.abort();
    server.request("k1").settle().await.assert_fresh(201);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn p3_a_transaction_that_outlives_its_endpoint_is_never_committed() {
    let server = Server::start().await;
    let answer = server.request("k1").with("then", "spawn").send().await;
    answer.assert_problem(500, "holds it after its response");
    server.pause.end();
    server.request("k1").settle().await.assert_fresh(201);
    assert_eq!(server.payments().await, 1);
}

#[tokio::test]
async fn a_client_never_gets_another_clients_stored_response() {
    let server = Server::start().await;
    let pairs = [
        ("a", "b|c"),
        ("a|b", "c"),
        (r"a\", "b|c"),
        ("A", "b|c"),
        ("a|b", r#""c ""#),
        ("b", "b|c"),
    ];
    let mut firsts = Vec::new();
    for (client, key) in pairs {
        firsts.push(server.request(key).with("client", client).send().await);
        firsts.last().unwrap().assert_fresh(201);
    }
    for ((client, key), first) in pairs.into_iter().zip(&firsts) {
        server
            .request(key)
            .with("client", client)
            .send()
            .await
            .assert_replays(first);
    }
    for nobody in [
        server.request("b|c").without("client"),
        server.request("b|c").with("client", ""),
    ] {
        nobody.send().await.assert_problem(403, "authenticated client");
    }
    assert_eq!(server.payments().await, 6);
}

#[tokio::test]
async fn an_oversized_request_or_response_is_refused_before_anything_commits() {
    let server = Server::start().await;
    let small = server
        .request_through(layer(&server.pool).max_request_bytes(3), "k1")
        .await;
    for request in [small.clone(), small.clone().with("transfer-encoding", "chunked")] {
        request
            .body("1000")
            .send()
            .await
            .assert_problem(413, "larger than 3 bytes");
    }
    let respond = |then, bytes| server.request("k2").with("then", then).body(format!("{bytes}")).send();
    for (then, bytes) in [("fill", MAX_RESPONSE_BYTES + 1), ("stream", 0), ("header", 70_000)] {
        respond(then, bytes).await.assert_problem(500, "too large to store");
    }
    assert_eq!(server.payments().await, 0);
    small.send().await.assert_fresh(201);
    let largest = respond("fill", MAX_RESPONSE_BYTES).await;
    assert_eq!(largest.body.len(), MAX_RESPONSE_BYTES);
    respond("fill", MAX_RESPONSE_BYTES).await.assert_replays(&largest);
}

/// With or without a key, events commit together with their request.
#[tokio::test]
async fn with_optional_keys_a_request_without_a_key_runs_every_time() {
    let server = Server::start().await;
    let outbox = idem::Outbox::new(&server.pool);
    outbox.migrate().await.unwrap();
    let optional = layer(&server.pool).optional().documentation("/docs/keys");
    let with_key = server.request_through(optional, "k1").await.with("then", "publish");
    let without = with_key.clone().without("idempotency-key");
    for request in [&with_key, &without] {
        request.clone().with("status", "500").send().await.assert_fresh(500);
        request.clone().send().await.assert_fresh(201);
        assert_eq!(request.clone().send().await.status, 201);
    }
    assert_eq!(server.payments().await, 3);
    assert_eq!(outbox.count(&idem::outbox::Filter::all()).await.unwrap(), 3);
    let malformed = with_key.with("idempotency-key", "\"").send().await;
    assert_eq!(malformed.assert_problem(400, "is malformed")["type"], "/docs/keys");
}

#[tokio::test]
async fn a_get_request_bypasses_the_layer_and_has_no_transaction() {
    let server = Server::start().await;
    let get = |path| server.request("\"").to(Method::GET, path).body("").send();
    assert_eq!(get("/v1/payments").await.body, "a list");
    get("/v1/unsafe-get").await.assert_problem(500, "GET, HEAD");
}

#[tokio::test]
async fn p4_a_request_whose_stored_response_is_unreadable_is_not_run_again() {
    let server = Server::start().await;
    server.request("k1").send().await.assert_fresh(201);
    for sql in [
        "UPDATE processed_messages SET result = '{\"balance\": 7}'",
        "UPDATE processed_messages SET result = NULL",
    ] {
        sqlx::raw_sql(sql).execute(&server.pool).await.unwrap();
        server.request("k1").send().await.assert_problem(500, "was processed");
    }
    assert_eq!(server.payments().await, 1);

    let closed = server.fixture.pool(1).await;
    closed.close().await;
    let request = server.request_through(layer(&closed), "k2").await;
    request.send().await.assert_problem(503, "Repeat it later");
}
