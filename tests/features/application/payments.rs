//! Endpoints with a business key: whose answer a request gets, and what happens if its client never returns.

use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::extract::{Path, State};
use axum::http::{Request, Response, StatusCode};
use axum::routing::post;
use idem::effects::{EffectKey, Entry, Failed, Filter, Ledger, Status};
use idem::operator::{Actions, Settlement};
use idem::{Tx, idempotent};
use idem_axum::{IdempotencyKey, Reply, endpoint};
use idem_consume::service::Harness;
use idem_tests::consuming::until;
use metrics_exporter_prometheus::PrometheusBuilder;
use sqlx::Pool;
use tokio::task::JoinHandle;
use tower::ServiceExt as _;

use super::Db;
use super::endpoints::{assert_problem, payment, serving};
use super::world::{BANK, Bank, Fault, HOUR, World, write};

const MINUTE: Duration = Duration::from_mins(1);

/// The business key lacks the client. A declined card is an error.
#[idempotent(
    key = "request.of(&path.0)",
    business_key = "path.1",
    consumer = "invoices",
    allow_shared_consumer,
    fingerprint = "path.1",
    replay,
    redelivery = "1h",
    retain = "2d",
    business_retain = "forever"
)]
async fn charge(
    tx: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    Path(path): Path<(String, String)>,
    State(bank): State<Bank>,
    #[effect(via = "BANK", call = "bank.charge(key, 5)")] charge: String,
) -> anyhow::Result<Reply<String>> {
    write(tx, &format!("{} {}", path.0, path.1)).await?;
    Ok(Reply(StatusCode::CREATED, charge))
}

async fn charge_or_none(bank: &Bank, key: &EffectKey) -> Result<Option<String>, Failed> {
    Ok(bank.charge(key, 5).await.ok())
}

/// A declined card is a value.
#[idempotent(
    key = "request.of(&path.0)",
    business_key = "path.1",
    consumer = "attempts",
    fingerprint = "path.1",
    replay,
    redelivery = "1h",
    retain = "2d",
    business_retain = "forever"
)]
async fn attempt(
    tx: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    Path(path): Path<(String, String)>,
    State(bank): State<Bank>,
    #[effect(via = "BANK", call = "charge_or_none(&bank, key)")] charge: Option<String>,
) -> anyhow::Result<Reply<Option<String>>> {
    if charge.is_none() {
        write(tx, "declined").await?;
        return Ok(Reply(StatusCode::PAYMENT_REQUIRED, None));
    }
    write(tx, "paid").await?;
    if path.1 == "cancelled" {
        return Ok(Reply(StatusCode::GONE, charge));
    }
    Ok(Reply(StatusCode::CREATED, charge))
}

/// Has no effect. Its body follows the bank's fault: it hangs, or it refuses.
#[idempotent(
    key = "request.of(&path.0)",
    business_key = "path.1",
    consumer = "closings",
    fingerprint = "(&path.0, &path.1)",
    replay,
    redelivery = "1h",
    retain = "2d",
    business_retain = "forever"
)]
async fn close(
    tx: &mut Tx<'_, Db>,
    request: IdempotencyKey,
    Path(path): Path<(String, String)>,
    State(bank): State<Bank>,
) -> anyhow::Result<Reply<String>> {
    if bank.call().await.is_err() {
        return Ok(Reply(StatusCode::FORBIDDEN, path.0.clone()));
    }
    write(tx, &format!("{} {}", path.0, path.1)).await?;
    Ok(Reply(StatusCode::CREATED, path.0.clone()))
}

/// One process of the service, with a pool of its own.
pub(super) struct Replica {
    pool: Pool<Db>,
    router: axum::Router,
}

impl Replica {
    pub(super) async fn new(world: &World) -> Self {
        let pool = world.fixture.pool(5).await;
        let router = axum::Router::new()
            .route("/{client}/{invoice}/charge", post(endpoint(&pool, charge)))
            .route("/{client}/{invoice}/attempt", post(endpoint(&pool, attempt)))
            .route("/{client}/{invoice}/close", post(endpoint(&pool, close)))
            .with_state(world.bank.clone());
        Self { pool, router }
    }

    fn begin(&self, path: &str, key: &str) -> JoinHandle<Response<Bytes>> {
        let request = Request::post(path).header("idempotency-key", key);
        let answering = self.router.clone().oneshot(request.body(Body::empty()).unwrap());
        tokio::spawn(async move {
            let (head, body) = answering.await.unwrap().into_parts();
            Response::from_parts(head, axum::body::to_bytes(body, usize::MAX).await.unwrap())
        })
    }

    pub(super) async fn post(&self, path: &str, key: &str) -> Response<Bytes> {
        self.begin(path, key).await.unwrap()
    }

    pub(super) async fn status(&self, path: &str, key: &str) -> u16 {
        self.post(path, key).await.status().as_u16()
    }
}

pub(super) async fn start() -> (World, Harness<Db, Bank>, Replica) {
    let world = World::new().await;
    let app = world.harness(serving).await;
    let replica = Replica::new(&world).await;
    (world, app, replica)
}

async fn open_calls(world: &World) -> Vec<Entry> {
    let mut entries = Ledger::new(&world.pool).list(&Filter::all(), 10).await.unwrap();
    entries.retain(|entry| entry.status.is_unsettled());
    entries
}

/// Has the bank charge for Ann's invoice, and lose its answer.
async fn lose_an_answer(world: &World, api: &Replica) {
    world.bank.set(Fault::Lost(Duration::ZERO));
    assert_eq!(api.status("/ann/1001/charge", "k1").await, 503);
    world.bank.set(None);
}

#[tokio::test]
async fn p18_a_client_that_uses_another_clients_business_key_gets_a_409() {
    let (world, _app, api) = start().await;
    for action in ["charge", "close"] {
        let first = api.post(&format!("/ann/1001/{action}"), "k1").await;
        assert_eq!(first.status(), 201);
        for client in ["bob", "bob", "Ann", "an", "ann%7Ck1"] {
            let response = api.post(&format!("/{client}/1001/{action}"), "k1").await;
            assert_problem(&response, 409, "another request");
        }
        let again = api.post(&format!("/ann/1001/{action}"), "k2").await;
        assert_eq!((again.status(), again.body()), (first.status(), first.body()));
        // The refused request has not used its key up.
        assert_eq!(api.status(&format!("/bob/1002/{action}"), "k1").await, 201);
    }
    assert_eq!(world.applied().await, ["ann 1001", "bob 1002", "ann 1001", "bob 1002"]);
}

/// The log explains how to give each client its own business keys.
#[tokio::test]
async fn p18_a_request_for_another_clients_unfinished_charge_gets_a_409() {
    let (world, _app, api) = start().await;
    lose_an_answer(&world, &api).await;
    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, another test's thread could disable the event for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let _logging =
        tracing::subscriber::set_default(tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish());
    assert_problem(&api.post("/bob/1001/charge", "k1").await, 409, "another request");
    let log = std::fs::read_to_string(log.path()).unwrap();
    assert!(log.contains("add the client to `business_key`"), "{log}");
    assert_eq!(api.status("/ann/1001/charge", "k2").await, 201);
    assert_eq!(world.applied().await, ["ann 1001"]);
    assert_eq!(world.bank.books().charges.len(), 1);
}

#[tokio::test]
async fn p13_a_declined_payment_is_attempted_again_only_with_a_new_idempotency_key() {
    for action in ["charge", "attempt"] {
        let (world, _app, api) = start().await;
        let path = format!("/ann/1001/{action}");
        world.bank.set(Fault::BadCard);
        let declined = api.post(&path, "k1").await;
        assert_eq!(declined.status(), 402);
        world.bank.set(None);
        for (key, status) in [("k1", 402), ("k2", 201), ("k1", 402), ("k2", 201), ("k3", 201)] {
            assert_eq!(api.status(&path, key).await, status, "{action} {key}");
        }
        let again = api.post(&path, "k1").await;
        assert_eq!(again.body(), declined.body());
        assert_eq!(again.headers()["idempotent-replayed"], "true");
        assert_eq!(api.status(&format!("/ann/1002/{action}"), "k1").await, 422);
        assert_eq!(world.bank.books().calls, 2);
        assert_eq!(world.bank.books().charges.len(), 1);
        assert_eq!(open_calls(&world).await, []);
    }
}

#[tokio::test]
async fn p13_a_repeated_request_gets_the_stored_decline_when_the_handler_has_no_business_key() {
    let (world, mut app, _) = start().await;
    world.bank.set(Fault::BadCard);
    assert_eq!(app.request(payment("ann", "k1", 5)).await.status(), 402);
    world.bank.set(None);
    for (key, cents, status) in [("k1", 5, 402), ("k1", 6, 422), ("k2", 5, 201)] {
        assert_eq!(app.request(payment("ann", key, cents)).await.status(), status);
    }
    assert_eq!(world.bank.books().charges.len(), 1);
}

#[tokio::test]
async fn a_4xx_response_leaves_the_business_key_available_to_later_requests() {
    let (world, _app, api) = start().await;
    world.bank.set(Fault::Declined);
    assert_eq!(api.status("/ann/1001/close", "k1").await, 403);
    world.bank.set(None);
    assert_eq!(api.status("/bob/1001/close", "k1").await, 201);
    assert_eq!(api.status("/ann/1001/close", "k1").await, 403);
    assert_eq!(world.applied().await, ["bob 1001"]);
}

#[tokio::test]
async fn p13_a_4xx_response_after_a_successful_charge_does_not_allow_a_second_charge() {
    let (world, _app, api) = start().await;
    for key in ["k1", "k2", "k3"] {
        assert_eq!(api.status("/ann/cancelled/attempt", key).await, 410);
    }
    assert_eq!(world.bank.books().calls, 1);
    assert_eq!(world.applied().await, ["paid"]);
}

#[tokio::test]
async fn p13_a_key_with_both_a_stored_decline_and_a_successful_charge_gets_the_success_response() {
    let (world, _app, api) = start().await;
    world.bank.set(Fault::BadCard);
    assert_eq!(api.status("/ann/1001/charge", "k1").await, 402);
    world.bank.set(None);
    assert_eq!(api.status("/ann/1001/charge", "k2").await, 201);
    // An earlier release does not see the stored decline, so it could have made this charge under the first key.
    let charged = "UPDATE processed_messages SET message_id = 'ann|k1' WHERE message_id = 'ann|k2'";
    sqlx::raw_sql(charged).execute(&world.pool).await.unwrap();

    assert_eq!(api.status("/ann/1001/charge", "k1").await, 201);
    assert_eq!(world.bank.books().charges.len(), 1);
}

#[tokio::test]
async fn a_declined_payment_can_be_retried_after_a_crash_left_its_invoice_marked_as_processed() {
    let (world, _app, api) = start().await;
    world.bank.set(Fault::BadCard);
    assert_eq!(api.status("/ann/1001/attempt", "k1").await, 402);
    world.bank.set(None);
    // This is what the tables hold right after the handler's commit.
    let crash = "INSERT INTO processed_messages (consumer, message_id, fingerprint, result) \
          SELECT consumer, '|1001', fingerprint, result FROM processed_messages WHERE message_id = 'ann|k1'; \
        UPDATE idem_effects SET state = 'done', result = 'null', error = NULL";
    sqlx::raw_sql(crash).execute(&world.pool).await.unwrap();

    let response = api.post("/ann/1001/attempt", "k2").await;
    assert!(response.status() == 409 && response.headers().contains_key("retry-after"));
    assert_eq!(api.status("/ann/1001/attempt", "k2").await, 201);
    assert_eq!(world.applied().await, ["declined", "paid"]);
}

#[tokio::test]
async fn p13_when_two_replicas_race_on_a_declined_payment_each_provider_call_runs_the_handler_once() {
    let (world, _app, api) = start().await;
    let other = Replica::new(&world).await;
    world.bank.set(Fault::BadCard);
    for number in 0..10 {
        let path = format!("/ann/{number}/attempt");
        let requests = [
            api.begin(&path, &format!("a{number}")),
            other.begin(&path, &format!("b{number}")),
        ];
        for request in requests {
            let status = request.await.unwrap().status();
            assert!(status == 402 || status == 409, "{status}");
        }
    }
    let calls = world.bank.books().calls;
    assert_eq!(world.applied().await.len(), calls);
}

#[tokio::test]
async fn p13_duplicates_of_a_declined_request_on_two_replicas_call_the_provider_once() {
    let (world, _app, api) = start().await;
    let other = Replica::new(&world).await;
    world.bank.set(Fault::Hang);
    let first = api.begin("/ann/1001/charge", "k1");
    until("the call", async || world.bank.books().calls == 1).await;
    let copy = other.begin("/ann/1001/charge", "k1");
    // The copy should be waiting by now. If it is late, it gets the same answer.
    tokio::time::sleep(Duration::from_millis(300)).await;
    world.bank.set(Fault::BadCard);
    assert_eq!(first.await.unwrap().status(), 402);
    assert_eq!(copy.await.unwrap().status(), 402);
    assert_eq!(world.bank.books().calls, 1);
}

#[tokio::test]
async fn p13_reusing_an_idempotency_key_for_another_invoice_gets_a_422_without_a_second_charge() {
    let (world, _app, api) = start().await;
    let other = Replica::new(&world).await;
    world.bank.set(Fault::Hang);
    let first = api.begin("/ann/1001/charge", "k1");
    until("the call", async || world.bank.books().calls == 1).await;
    let second = other.begin("/ann/1002/charge", "k1");
    let has_ended = async || second.is_finished() || world.bank.books().calls == 2;
    until("an answer or a second call", has_ended).await;
    world.bank.set(None);
    let first = first.await.unwrap();
    let second = second.await.unwrap();
    assert_eq!(world.bank.books().charges.len(), 1);
    assert_eq!([first.status(), second.status()], [201, 422]);
}

#[tokio::test]
async fn p13_an_idempotency_key_is_reusable_for_another_invoice_only_if_nothing_was_charged() {
    let (world, _app, api) = start().await;
    lose_an_answer(&world, &api).await;
    assert_eq!(api.status("/ann/1002/charge", "k1").await, 422);
    assert_eq!(api.status("/ann/1001/charge", "k1").await, 201);
    world.bank.set(Fault::Outage);
    assert_eq!(api.status("/ann/1003/charge", "k2").await, 503);
    world.bank.set(None);
    assert_eq!(api.status("/ann/1004/charge", "k2").await, 201);
    let claims = sqlx::query_scalar::<_, i64>("SELECT count(*) FROM processed_messages");
    assert_eq!(claims.fetch_one(&world.pool).await.unwrap(), 4);
}

#[tokio::test]
async fn p10_slow_requests_do_not_use_up_the_connection_pool() {
    // Copies share one connection, and different requests leave a quarter of the pool.
    for (are_copies, most_connections) in [(true, 1), (false, 3)] {
        let (world, _app, api) = start().await;
        world.bank.set(Fault::Hang);
        let mut requests = Vec::new();
        for number in 0..12 {
            let number = if are_copies { 0 } else { number };
            requests.push(api.begin(&format!("/ann/{number}/close"), &format!("k{number}")));
        }
        until("a body", async || world.bank.books().calls > 0).await;
        // Requests that are let through have their connections by now.
        tokio::time::sleep(Duration::from_millis(500)).await;
        let in_use = api.pool.size() as usize - api.pool.num_idle();
        world.bank.set(None);
        assert!(in_use <= most_connections, "{in_use}");
        for request in requests {
            assert_eq!(request.await.unwrap().status(), 201);
        }
        assert_eq!(world.applied().await.len(), if are_copies { 1 } else { 12 });
    }
}

#[tokio::test]
async fn p13_requests_waiting_for_a_slow_provider_do_not_block_other_requests() {
    let (world, _app, api) = start().await;
    world.bank.set(Fault::Hang);
    let begin = |number| api.begin(&format!("/ann/{number}/charge"), &format!("k{number}"));
    let requests: Vec<_> = (0..12).map(begin).collect();
    until("all calls", async || world.bank.books().calls == 12).await;
    world.bank.set(None);
    for request in requests {
        assert_eq!(request.await.unwrap().status(), 201);
    }
}

/// Whether the gauge and the doctor report an unanswered call.
async fn reports(world: &World) -> [bool; 2] {
    let recorder = PrometheusBuilder::new().build_recorder();
    let _installed = metrics::set_default_local_recorder(&recorder);
    idem::operator::measure(&world.pool).await.unwrap();
    let metrics = recorder.handle().render();
    let findings = idem::doctor(&world.pool).await.unwrap().findings;
    [
        metrics.contains("idem_effects_unsettled{status=\"unanswered\"} 1"),
        findings.iter().any(|finding| finding.check == "effect-unanswered"),
    ]
}

#[tokio::test]
async fn p16_an_unanswered_provider_call_is_reported_if_the_client_does_not_retry() {
    let (world, mut app, api) = start().await;
    lose_an_answer(&world, &api).await;
    assert_eq!(reports(&world).await, [false; 2]);
    app.advance(3 * MINUTE).await;
    assert_eq!(reports(&world).await, [true; 2]);
    assert_eq!(api.status("/ann/1001/charge", "k1").await, 201);
    assert_eq!(reports(&world).await, [false; 2]);
}

/// Both the client and the operator are told what happens next.
#[tokio::test]
async fn p13_a_retry_after_the_providers_key_expired_fails_until_an_operator_resolves_the_call() {
    let (world, mut app, api) = start().await;
    lose_an_answer(&world, &api).await;
    app.advance(25 * HOUR).await;
    assert_problem(&api.post("/ann/1001/charge", "k1").await, 500, "may have taken effect");

    let actions = Actions::new(&world.pool, "a test");
    let plan = actions.plan_settlement(open_calls(&world).await[0].key).await.unwrap();
    let done = Settlement::Done("ch-1".into());
    let consequences = plan.consequences(&done).join(" ");
    assert!(consequences.contains("until the request is repeated"), "{consequences}");
    actions.apply_settlement(&plan, &done).await.unwrap();
    assert_eq!(open_calls(&world).await[0].status, Status::Stranded);
    assert_eq!(api.post("/ann/1001/charge", "k1").await.body(), "\"ch-1\"");
    assert_eq!(world.applied().await, ["ann 1001"]);
    assert_eq!(world.bank.books().calls, 1);
}

#[tokio::test]
async fn an_operator_can_mark_a_requests_unanswered_provider_call_as_not_done_after_its_timeout() {
    let (world, mut app, api) = start().await;
    lose_an_answer(&world, &api).await;
    let actions = Actions::new(&world.pool, "a test");
    let key = open_calls(&world).await[0].key;
    let early = actions.plan_settlement(key).await.unwrap();
    let objection = early.check(&Settlement::NotDone).unwrap_err().to_string();
    assert!(objection.contains("timeout"), "{objection}");

    app.advance(HOUR).await;
    let plan = actions.plan_settlement(key).await.unwrap();
    actions.apply_settlement(&plan, &Settlement::NotDone).await.unwrap();
    assert_eq!(open_calls(&world).await, []);
}

/// Records a charge that the bank reports, as the handler of a webhook would.
#[idempotent(
    key = "event",
    business_key = "invoice",
    consumer = "invoices",
    allow_shared_consumer,
    replay,
    redelivery = "1h",
    retain = "2d",
    business_retain = "forever"
)]
async fn reported(tx: &mut Tx<'_, Db>, event: &str, invoice: &str) -> anyhow::Result<Reply<String>> {
    write(tx, "reported").await?;
    Ok(Reply(StatusCode::CREATED, "ch-1".to_owned()))
}

#[tokio::test]
async fn p13_when_a_webhook_confirms_an_unanswered_charge_only_the_original_client_gets_its_result() {
    let (world, _app, api) = start().await;
    lose_an_answer(&world, &api).await;
    assert!(reported(&world.pool, "evt-1", "1001").await.unwrap().is_processed());
    assert_eq!(open_calls(&world).await, []);
    assert_problem(&api.post("/bob/1001/charge", "k1").await, 409, "another request");
    assert_eq!(api.post("/ann/1001/charge", "k1").await.body(), "\"ch-1\"");
    assert_eq!(world.applied().await, ["reported"]);
}
