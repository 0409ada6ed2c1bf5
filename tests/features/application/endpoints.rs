//! An `#[idempotent]` handler as an HTTP endpoint, with an effect, a tenant and an event.

use std::time::Duration;

use axum::body::Bytes;
use axum::http::{Request, Response, StatusCode};
use idem::{Tenant, Tx, idempotent};
use idem_axum::{IdempotencyKey, Reply, endpoint};
use idem_consume::Service;

use super::Db;
use super::world::{BANK, Bank, Fault, World, book};

pub(super) fn payment(client: &str, key: &str, cents: u32) -> Request<String> {
    let request = Request::post(format!("/{client}/payments")).header("content-type", "application/json");
    request.header("idempotency-key", key).body(cents.to_string()).unwrap()
}

pub(super) fn serving(world: &World) -> Service<Db, Bank> {
    let routes = world.inbox.consumer().on("booked", book).ignore("paid");
    world.service(routes).serve("", world.api())
}

#[track_caller]
pub(super) fn assert_problem(response: &Response<Bytes>, status: u16, detail: &str) {
    let problem: serde_json::Value = serde_json::from_slice(response.body()).unwrap();
    assert!(response.status() == status && problem["status"] == status, "{problem}");
    assert!(problem["detail"].as_str().unwrap().contains(detail), "{problem}");
    assert_eq!(response.headers().contains_key("retry-after"), status == 503);
}

#[tokio::test]
async fn p13_a_repeated_request_charges_once_and_gets_the_first_response() {
    let world = World::new().await;
    let mut app = world.harness(serving).await;
    world.bank.set(Fault::Lost(Duration::ZERO));
    assert_problem(&app.request(payment("ann", "k", 5)).await, 503, "same Idempotency-Key");
    world.bank.set(None);
    let first = app.request(payment("ann", "k", 5)).await;
    let again = app.request(payment("ann", "\"k\"", 5)).await;
    assert!(first.status() == 201 && !first.headers().contains_key("idempotent-replayed"));
    assert_eq!((again.status(), again.body()), (first.status(), first.body()));
    assert_eq!(again.headers()["idempotent-replayed"], "true");
    assert_problem(&app.request(payment("ann", "k", 6)).await, 422, "Use a new key");
    assert_problem(&app.request(payment("ann", "", 6)).await, 400, "malformed");

    assert_ne!(app.request(payment("bob", "k", 5)).await.body(), first.body());
    assert_eq!(world.applied().await, ["ann 5", "bob 5"]);
    assert_eq!(app.events().await.len(), 2);
    assert_eq!(world.bank.books().charges.len(), 2);
}

#[tokio::test]
async fn a_failed_request_leaves_no_writes_and_no_events() {
    let world = World::new().await;
    let mut app = world.harness(serving).await;
    assert_problem(&app.request(payment("ann", "body", 13)).await, 409, "That is unlucky.");
    let faults = [
        (Fault::Declined, 402, "No funds."),
        (Fault::Outage, 503, "Repeat it later"),
        (Fault::Panic, 500, "until the cause is fixed"),
    ];
    for (fault, status, detail) in faults {
        world.bank.set(fault);
        assert_problem(
            &app.request(payment("ann", &status.to_string(), 5)).await,
            status,
            detail,
        );
    }
    // Once a call may have acted, a refusal of its repetition is not the whole truth.
    for fault in [Fault::Lost(Duration::ZERO), Fault::Declined] {
        world.bank.set(fault);
        let response = app.request(payment("ann", "lost", 5)).await;
        assert!(response.status().is_server_error(), "{response:?}");
    }
    assert!(world.applied().await.is_empty() && app.events().await.is_empty());
}

#[tokio::test]
async fn p13_two_tenants_sending_the_same_request_get_separate_charges_and_events() {
    let mut seen = Vec::new();
    let ann = |world: &World| serving(world).tenant(&Tenant::new("ann").unwrap());
    for service in [serving, serving, ann] {
        let mut app = World::new().await.harness(service).await;
        let charge = app.request(payment("ann", "k", 5)).await.into_body();
        seen.push((charge, app.events().await[0].id().to_owned()));
    }
    assert_eq!(seen[0], seen[1]);
    assert!(seen[0].0 != seen[2].0 && seen[0].1 != seen[2].1, "{seen:?}");
}

#[idempotent(key = "request.of(1)", consumer = "careless", replay, retain = "forever")]
async fn careless(
    _: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    axum::Extension(bank): axum::Extension<Bank>,
    #[effect(via = "BANK", call = "bank.charge(key, 5)")] charge: String,
) -> anyhow::Result<Reply<String>> {
    Ok(Reply(StatusCode::OK, charge))
}

#[tokio::test]
async fn p18_an_endpoint_whose_handler_has_no_fingerprint_returns_500_without_running() {
    let world = World::new().await;
    let service = |world: &World| {
        let routes = axum::Router::new().fallback(endpoint(&world.pool, careless));
        world
            .booking()
            .serve("", routes.layer(axum::Extension(world.bank.clone())))
    };
    let mut app = world.harness(service).await;
    assert_eq!(app.request(payment("ann", "k", 5)).await.status(), 500);
    assert_eq!(world.bank.books().calls, 0);
}
