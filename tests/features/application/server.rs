//! The application's own server under the service's start and stop, and the health routes beside it.

use std::time::Duration;

use axum::routing::get;
use idem::Event;
use idem_consume::service::admin;
use idem_consume::testing::InMemory;
use idem_tests::consuming::until;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio_util::sync::CancellationToken;

use super::endpoints::{payment, serving};
use super::running::{PAY, Running, answer, fetch, send};
use super::world::{Fault, HOUR, World, book};

async fn add_message(world: &World, id: &str) {
    let mut tx = world.pool.begin().await.unwrap();
    world.inbox.send(&mut tx, id, Event::new("paid", &())).await.unwrap();
    tx.commit().await.unwrap();
}

#[tokio::test]
async fn p16_messages_are_still_processed_while_shutdown_waits_for_open_http_requests() {
    let world = World::new().await;
    let entered = CancellationToken::new();
    let shared = (world.clone(), entered.clone());
    let awaits_a_delivery = get(async move || {
        shared.1.cancel();
        let applied = async {
            while shared.0.applied().await.is_empty() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(idem_tests::examples::PATIENCE, applied)
            .await
            .unwrap();
    });
    let router = axum::Router::new().route("/wait", awaits_a_delivery);
    let running = Running::start(&world, world.booking().grace(HOUR), Some(router)).await;
    let running = running.started().await;
    let request = send(running.address, "GET /wait HTTP/1.0\r\n\r\n").await;
    entered.cancelled().await;
    running.begin_stop().await;
    add_message(&world, "a").await;
    assert_eq!(answer(request).await.0, 200);
    running.end().await;
}

/// The event that the handler publishes is sent before the service stops.
#[tokio::test]
async fn p13_shutdown_waits_for_a_running_charge_even_if_its_client_has_disconnected() {
    let world = World::new().await;
    let outside = InMemory::new();
    let service = world.booking().publish_to(outside.clone()).grace(HOUR);
    let running = Running::start(&world, service, Some(world.api())).await.started().await;
    world.bank.set(Fault::Hang);
    let mut request = send(running.address, PAY).await;
    until("the call", async || world.bank.books().calls == 1).await;
    // The server takes this for a hang-up, and closes the connection.
    request.shutdown().await.unwrap();
    assert_eq!(request.read(&mut [0]).await.unwrap(), 0);
    running.begin_stop().await;
    // A stop that did not wait would be over by now. One that waits is not affected.
    tokio::time::sleep(Duration::from_secs(1)).await;
    world.bank.set(None);
    running.end().await;
    assert!(futures_util::FutureExt::now_or_never(outside.settled()).is_none());
    assert_eq!(world.applied().await, ["ann 5"]);
}

#[tokio::test]
async fn p13_shutdown_refuses_a_request_whose_provider_call_could_outlast_the_grace_period() {
    let world = World::new().await;
    let entered = CancellationToken::new();
    let gate = CancellationToken::new();
    let tokens = (entered.clone(), gate.clone());
    let hold = axum::middleware::map_request(move |request: axum::extract::Request| {
        tokens.0.cancel();
        futures_util::FutureExt::map(tokens.1.clone().cancelled_owned(), |()| request)
    });
    // The bank's timeout is 20 seconds.
    let service = world.booking().grace(Duration::from_secs(20));
    let running = Running::start(&world, service, Some(world.api().layer(hold))).await;
    let running = running.started().await;
    let request = send(running.address, PAY).await;
    entered.cancelled().await;
    running.begin_stop().await;
    gate.cancel();
    assert_eq!((answer(request).await.0, world.bank.books().calls), (409, 0));
    running.end().await;
}

#[tokio::test]
async fn p16_a_hanging_request_gets_a_503_when_the_shutdown_grace_period_ends() {
    let world = World::new().await;
    let entered = CancellationToken::new();
    let signal = entered.clone();
    let hangs = get(async move || {
        signal.cancel();
        std::future::pending::<()>().await;
    });
    let service = world.booking().grace(Duration::from_millis(300));
    let running = Running::start(&world, service, Some(axum::Router::new().route("/hang", hangs))).await;
    let running = running.started().await;
    let request = send(running.address, "GET /hang HTTP/1.0\r\n\r\n").await;
    entered.cancelled().await;
    running.end().await;
    assert_eq!(answer(request).await.0, 503);
}

/// `/livez` answers meanwhile. A second service cannot start on the same address.
#[tokio::test]
async fn p18_post_requests_get_a_503_until_startup_has_finished() {
    let world = World::new().await;
    let mut connections = Vec::new();
    for _ in 0..world.pool.options().get_max_connections() {
        connections.push(world.pool.acquire().await.unwrap());
    }
    let running = Running::start(&world, world.booking(), Some(world.api())).await;
    let (status, text) = answer(send(running.address, PAY).await).await;
    assert!(status == 503 && text.contains("not started yet"), "{text}");
    assert_eq!(fetch(running.address, "/livez").await.0, 200);
    assert_eq!(fetch(running.address, "/readyz").await.0, 503);
    drop(connections);
    let running = running.started().await;
    assert_eq!(answer(send(running.address, PAY).await).await.0, 201);

    let taken = world.booking().serve(running.address.to_string(), world.api());
    let error = taken.run_until(std::future::pending::<()>()).await.unwrap_err();
    assert!(error.to_string().contains("give `serve` a free address"), "{error}");
    running.end().await;
}

#[tokio::test]
async fn p16_a_service_with_http_routes_stays_ready_during_a_provider_outage() {
    let plain = admin::Options::new();
    let cases = [
        (false, plain, 503, true),
        (true, plain, 200, true),
        (false, plain.ready_once_started(), 200, true),
        (false, plain.hide_data(), 503, false),
    ];
    for (serves, options, ready, shows_data) in cases {
        let world = World::new().await;
        let consumer = world.inbox.consumer().stall_after(Duration::from_secs(2));
        let service = world.service(consumer.on("#", book)).admin_with("127.0.0.1:0", options);
        let routes = if serves { Some(world.api()) } else { None };
        let running = Running::start(&world, service, routes).await;
        let running = running.started().await;
        let address = running.monitor.admin_address().unwrap();
        world.bank.set(Fault::Outage);
        add_message(&world, "a").await;
        until("the outage", async || {
            running.monitor.health().to_string().contains("ann@")
        })
        .await;
        for (path, expected) in [("/healthz", 503), ("/readyz", ready)] {
            let (status, text) = fetch(address, path).await;
            assert_eq!(status, expected, "{text}");
            assert!(!text.contains("ann@example.org"), "{text}");
            assert_eq!(text.contains("remedy"), shows_data, "{text}");
        }
        running.end().await;
    }
}

#[tokio::test]
async fn an_application_route_overrides_the_admin_route_with_the_same_path() {
    let world = World::new().await;
    let own = axum::Router::new().route("/metrics", get(async || "our own"));
    let own = own.route("/livez", get(async || "our own"));
    let running = Running::start(&world, world.booking(), Some(own)).await.started().await;
    for path in ["/metrics", "/livez"] {
        assert!(fetch(running.address, path).await.1.ends_with("our own"));
    }
    assert_eq!(fetch(running.address, "/healthz").await.0, 200);
    let post = send(running.address, "POST /healthz HTTP/1.0\r\n\r\n").await;
    assert_eq!(answer(post).await.0, 405);
    running.end().await;
}

#[tokio::test]
async fn p12_a_running_service_prunes_an_endpoints_expired_idempotency_keys() {
    let world = World::new().await;
    let mut app = world.harness(serving).await;
    for key in ["old", "new"] {
        assert_eq!(app.request(payment("ann", key, 5)).await.status(), 201);
    }
    let age = "UPDATE processed_messages SET processed_at = now() - interval '3 days' WHERE message_id = 'ann|old'";
    sqlx::raw_sql(age).execute(&world.pool).await.unwrap();
    let running = Running::start(&world, world.booking(), Some(world.api())).await;
    let kept = "SELECT message_id FROM processed_messages WHERE consumer = 'payments'";
    let kept = async || sqlx::query_scalar::<_, String>(kept).fetch_all(&world.pool).await;
    until("the pruner", async || kept().await.unwrap() == ["ann|new"]).await;
    running.end().await;
}
