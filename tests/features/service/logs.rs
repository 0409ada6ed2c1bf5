//! What a service logs.
//!
//! The subscriber and `hide_keys` belong to a whole process, so each test runs its scenario in a process of its own.

use std::future::{Ready, ready};
use std::process::Command;

use idem::effects::{Failed, Provider};
use idem_consume::inbox::{Rejection, Webhook};
use idem_consume::service::Json;
use tracing_subscriber::fmt::writer::MakeWriterExt as _;

use super::backlog::Payload;
use super::hazards::assert_has;
use super::*;

/// Has a service start twice, fail a message, stall, recover, stop, and be refused. `IDEM_TEST_LOG` says who listens.
#[tokio::test]
async fn scenario_a_service_recovers_from_an_outage() {
    let listener = std::env::var("IDEM_TEST_LOG").unwrap_or_default();
    let log = tempfile::NamedTempFile::new().unwrap();
    if !listener.is_empty() {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        let writer = std::io::stderr.and(Mutex::new(log.reopen().unwrap()));
        subscriber.with_writer(writer).init();
    }
    if listener == "hiding" {
        idem::observe::hide_keys();
    }
    let logged = async |text| {
        let is_logged = async || listener.is_empty() || std::fs::read_to_string(&log).unwrap().contains(text);
        until(text, is_logged).await;
    };
    let test = Test::new().await;
    let routes = || test.consumer().on("orders.*", bill);
    test.settle(routes()).await;

    test.script.fail("bill secret-1", Fault::Permanent);
    test.script.fail("bill secret-2", Fault::Outage);
    test.send("orders.paid", "secret-1", "");
    test.send("orders.paid", "secret-2", "");
    let running = Running::start(test.service(routes()));
    running.until_health_says("the provider is away").await;
    logged("the service is unhealthy").await;
    test.script.mend("bill secret-2");
    test.broker.settled().await;
    logged("healthy again").await;
    running.stop().await;
    assert_eq!(test.letters().await, ["billing: never"]);
    refusal(test.service(routes()).consume(routes())).await;
}

#[idempotent(key = "id", consumer = "amounts", attempts = 3, retain = "forever")]
async fn sum(
    tx: &mut PgConnection,
    MessageId(id): MessageId,
    Json(amounts): Json<HashMap<String, u32>>,
) -> anyhow::Result<()> {
    write(tx, &amounts.len().to_string()).await
}

#[tokio::test]
async fn scenario_payloads_with_a_token_do_not_decode_and_are_replayed() {
    if std::env::var_os("IDEM_TEST_LOG").is_some() {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    }
    let test = Test::new().await;
    let long = format!("\"{}\"", "sk_live ".repeat(5000));
    let payloads = [r#"{"total": "sk_live"}"#, r#""{\"token\": \"sk_live\"}""#, &long];
    for (id, payload) in payloads.iter().enumerate() {
        test.send("paid", &id.to_string(), payload);
    }
    test.settle(test.consumer().on("#", sum)).await;
    test.replay_all().await;
    test.settle(test.consumer().on("#", sum)).await;

    let letters = test.letters().await;
    assert_eq!(letters.iter().filter(|letter| letter.contains("sk_live")).count(), 3);
}

#[test]
fn p18_the_log_has_the_field_and_the_position_of_a_decoding_error_but_no_value() {
    let scenario = "logs::scenario_payloads_with_a_token_do_not_decode_and_are_replayed";
    let log = stderr_of(scenario, "subscriber");
    assert_has(&log, "an unexpected value at line 1 column 19, in the field total");
    assert_has(&log, "replay ended");
    assert!(!log.contains("sk_live"), "{log}");
}

const URL_WITH_TOKENS: &str = "https://ann:sk_live@api.test:8443/bot-sk_live/orders?token=sk_live";
const ID_WITH_URL: &str = "https://shop.test/orders/7";

#[idempotent(key = "id", consumer = "fetches", attempts = 1, retain = "forever")]
async fn fetch(_: &mut PgConnection, MessageId(id): MessageId) -> anyhow::Result<()> {
    anyhow::bail!("cannot fetch {id}: error sending request for url ({URL_WITH_TOKENS})")
}

fn lose_answer() -> Ready<Result<(), Failed>> {
    ready(Err(Failed::unknown(format!("no answer from ({URL_WITH_TOKENS})"))))
}

#[idempotent(key = "id", consumer = "payouts", attempts = 1, retain = "forever")]
async fn pay_out(
    _: &mut PgConnection,
    MessageId(id): MessageId,
    #[effect(via = Provider::once(), call = lose_answer())] _payout: (),
) -> anyhow::Result<()> {
    Ok(())
}

#[tokio::test]
async fn scenario_a_request_with_a_token_fails_and_is_replayed() {
    if std::env::var("IDEM_TEST_LOG").is_ok_and(|listener| !listener.is_empty()) {
        tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    }
    let test = Test::new().await;
    let routes = || test.consumer().on("fetch", fetch).on("pay", pay_out);
    test.send("fetch", ID_WITH_URL, "");
    test.send("pay", "2", "");
    test.settle(routes()).await;
    test.replay_all().await;
    test.settle(routes()).await;
    let letters = test.letters().await;
    assert_eq!(
        letters.iter().filter(|letter| letter.contains(URL_WITH_TOKENS)).count(),
        2
    );

    let verify = async |_| Err(Rejection::malformed(format!("no key at ({URL_WITH_TOKENS})")));
    let webhook = idem_consume::Inbox::new(&test.pool, "hooks").webhook(Webhook::from_fn(verify));
    let request = axum::http::Request::post("/").body(axum::body::Body::empty()).unwrap();
    let response = tower::ServiceExt::oneshot(axum::Router::new().route("/", webhook), request).await;
    assert_eq!(response.unwrap().status(), 400);
}

#[test]
fn p18_the_log_has_only_the_scheme_host_and_port_of_a_url_in_an_error_but_whole_message_ids() {
    for listener in ["", "subscriber"] {
        let log = stderr_of("logs::scenario_a_request_with_a_token_fails_and_is_replayed", listener);
        for before in ["for url", "no answer from", "no key at"] {
            assert_has(&log, &format!("{before} (https://…@api.test:8443/…)"));
        }
        assert_has(&log, &format!("cannot fetch {ID_WITH_URL}:"));
        assert!(!log.contains("sk_live"), "{log}");
    }
}

fn stderr_with(listener: &str) -> String {
    stderr_of("logs::scenario_a_service_recovers_from_an_outage", listener)
}

fn stderr_of(scenario: &str, listener: &str) -> String {
    let mut command = Command::new(std::env::current_exe().unwrap());
    let command = command.args(["--exact", scenario]).env("IDEM_TEST_LOG", listener);
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
fn a_service_logs_its_startup_failed_messages_health_changes_and_shutdown() {
    let log = stderr_with("subscriber");
    for line in [
        "the service has started",
        r#"routes="orders: orders.* -> bill""#,
        r#"id="secret-1" error="never""#,
        r#"part="consumer orders" reason="a message is held: the provider is away"#,
        "a part of the service is healthy again",
        "the service has stopped",
        "the service cannot run",
    ] {
        assert_has(&log, line);
    }
    assert!(!log.contains("already exists"), "{log}");
}

#[tokio::test]
async fn scenario_run_until_settled_refuses_a_route() {
    let test = Test::new().await;
    let closure = |_, MessageId(_): MessageId| async { anyhow::Ok(()) };
    let service = test.service(test.consumer().on("#", closure));
    service.run_until_settled(&test.broker).await.unwrap_err();
}

#[test]
fn a_route_that_run_until_settled_refuses_is_logged_with_the_reason() {
    let log = stderr_of("logs::scenario_run_until_settled_refuses_a_route", "");
    assert_has(&log, "idem: the service cannot run");
    assert_has(&log, "pass the handler itself");
}

#[test]
fn hiding_keys_also_hides_the_text_of_failures_in_the_log() {
    let log = stderr_with("hiding");
    assert_has(&log, "a message has failed");
    assert_has(&log, "idem dead show 1");
    for data in ["secret", "never", "the provider is away"] {
        assert!(!log.contains(data), "{data}: {log}");
    }
}

#[test]
fn p18_failures_go_to_stderr_without_a_tracing_subscriber() {
    let log = stderr_with("");
    assert_has(
        &log,
        r#"idem: a message has failed consumer="billing" id="secret-1" error="never""#,
    );
    assert_has(&log, "idem: the service cannot run");
    assert!(!log.contains("has started"), "{log}");
}

#[idempotent(key = "payload.key", consumer = "by-field", attempts = 3, retain = "forever")]
async fn by_field(tx: &mut PgConnection, Json(payload): Json<Payload>) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Err(idem::error::Marked::permanent("never").into())
}

#[idempotent(
    key = "payload.key",
    version = "i64::from(!payload.key.is_empty())",
    consumer = "by-version",
    attempts = 3
)]
async fn by_version(tx: &mut PgConnection, Json(payload): Json<Payload>) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Err(idem::error::Marked::permanent("never").into())
}

/// Has one message fail for good on the route that `IDEM_TEST_LOG` names, and prints its dead letter's id.
#[tokio::test]
async fn scenario_a_permanent_failure_creates_a_dead_letter() {
    let route = std::env::var("IDEM_TEST_LOG");
    if route.as_ref().is_ok_and(|route| route.contains("secret")) {
        idem::observe::hide_keys();
    }
    if route.is_ok() {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        subscriber.with_writer(std::io::stderr).init();
    }
    let route = route.unwrap_or_else(|_| "bill".to_owned());
    let (topic, id) = route.split_once(' ').unwrap_or((&route, "m-1"));
    let test = Test::new().await;
    for call in [format!("bill {id}"), format!("audit {id}"), id.to_owned()] {
        test.script.fail(&call, Fault::Permanent);
    }
    test.send(topic, id, r#"{"key": "a"}"#);
    let routes = test.consumer().on("bill", bill).on("audit", audit).on("other", echo);
    let routes = routes.on("batch", super::backlog::batched);
    let routes = routes.on("field", by_field).on("version", by_version);
    test.settle(routes.on("group", super::backlog::grouped)).await;
    assert_eq!(letters(&test.pool).await[0].letter.id, 1);
}

#[tokio::test]
async fn scenario_a_message_arrives_again_after_its_dead_letter_was_dropped() {
    let test = Test::new().await;
    let letters = idem::DeadLetters::new(&test.pool);
    for id in ["m-1", "m-2"] {
        test.send("field", id, r#"{"key": "a"}"#);
        test.settle(test.consumer().on("field", by_field)).await;
        letters.discard(&idem::failures::Filter::all()).await.unwrap();
    }
}

#[test]
fn a_message_whose_key_was_dropped_is_not_logged_as_a_dead_letter() {
    let log = stderr_of(
        "logs::scenario_a_message_arrives_again_after_its_dead_letter_was_dropped",
        "none",
    );
    let line = log.lines().find(|line| line.contains("m-2")).unwrap();
    assert_has(line, "the dead letter with its key was dropped");
    assert_has(line, "idem history a");
}

/// The lines at WARN or above, between the service's start and its stop.
fn alarms(log: &str) -> Vec<&str> {
    let running = log.lines().skip_while(|line| !line.contains("the service has started"));
    running
        .filter(|line| line.contains(" WARN ") || line.contains(" ERROR "))
        .collect()
}

#[test]
fn a_permanent_failure_logs_one_error_line_with_the_command_to_inspect_its_dead_letter() {
    for (route, error, show) in [
        ("bill", "never", "idem dead show 1"),
        ("batch", "never", "idem dead show 1"),
        ("group", "never", "idem dead show 1"),
        ("audit", "never", "idem dead list --handler=audit --key=m-1"),
        ("audit a;$(b)", "never", "idem dead list --handler=audit --key='a;$(b)'"),
        ("audit it's", "never", "idem dead list --handler=audit"),
        ("audit secret", "(hidden)", "idem dead list --handler=audit"),
        ("unknown", "no route", "idem dead list --handler=orders --key=m-1"),
    ] {
        let log = stderr_of("logs::scenario_a_permanent_failure_creates_a_dead_letter", route);
        let [line] = alarms(&log)[..] else {
            panic!("not one line for `{route}`: {log}");
        };
        assert_has(line, " ERROR ");
        assert_has(line, &format!(r#"error="{error}"#));
        assert_has(line, &format!(r#"show="{show}""#));
        assert_has(&log, "message given up");
        assert_has(&log, "new group of letters");
        assert_eq!(log.contains("delivery failed"), route != "unknown", "{log}");
    }
}

#[test]
fn a_failure_is_logged_with_both_the_messages_id_and_its_key_unless_keys_are_hidden() {
    for (route, id, key) in [
        ("field", "m-1", "a"),
        ("version", "m-1", "a"),
        ("batch", "m-1", "m-1"),
        ("group", "m-1", "m-1"),
        ("field secret", "(hidden)", "(hidden)"),
    ] {
        let log = stderr_of("logs::scenario_a_permanent_failure_creates_a_dead_letter", route);
        let (_, fields) = alarms(&log)[0].split_once("a message has failed").unwrap();
        assert_has(fields, &format!(r#" id="{id}""#));
        assert_has(fields, &format!(r#" key="{key}""#));
    }
}

/// Starts a service that has addresses, and findings of several lines.
#[tokio::test]
async fn scenario_a_service_starts_once_its_table_is_durable() {
    if std::env::var("IDEM_TEST_LOG").is_ok_and(|listener| !listener.is_empty()) {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        subscriber.with_writer(std::io::stderr).init();
    }
    let test = Test::new().await;
    let service = || {
        let service = Service::new(&test.pool, "tests").tenant(&Tenant::new(test.fixture.name()).unwrap());
        service
            .state(test.script.clone())
            .consume(test.consumer().on("#", bill))
    };
    idem::migrate(&test.pool).await.unwrap();
    let alter = async |sql: &'static str| sqlx::raw_sql(sql).execute(&test.pool).await.unwrap();
    alter("ALTER TABLE processed_messages SET UNLOGGED").await;
    assert_has(&refusal(service()).await, "\n  remedy: ");
    alter("ALTER TABLE processed_messages SET LOGGED").await;
    let service = service().waive("durability").version("1.2.3").admin("127.0.0.1:0");
    let service = service.publish_to(InMemory::new()).publish_to(InMemory::new());
    let running = Running::start(service.serve("127.0.0.1:0", axum::Router::new()));
    running.until_healthy().await;
    running.stop().await;
}

#[test]
fn the_startup_log_line_names_the_versions_and_the_bound_addresses() {
    let log = stderr_of(
        "logs::scenario_a_service_starts_once_its_table_is_durable",
        "subscriber",
    );
    let line = log
        .lines()
        .find(|line| line.contains("the service has started"))
        .unwrap();
    assert_has(line, r#" version="1.2.3""#);
    assert_has(line, concat!("idem_version=\"", env!("CARGO_PKG_VERSION")));
    for field in [" address=127.0.0.1:", " admin=127.0.0.1:"] {
        assert_has(line, field);
        assert!(!line.contains(&format!("{field}0")), "{line}");
    }
}

#[test]
fn a_multi_line_warning_is_logged_as_one_line_without_escaped_line_breaks() {
    for listener in ["subscriber", ""] {
        let log = stderr_of("logs::scenario_a_service_starts_once_its_table_is_durable", listener);
        assert!(!log.contains(r"\n"), "{log}");
        for event in ["the service cannot run", "warning [replaced]"] {
            let line = log.lines().find(|line| line.contains(event)).unwrap();
            assert_has(line, " remedy: ");
        }
    }
}

/// Has the first message of a key fail, while 39 healthy ones follow it into its queue.
#[tokio::test]
async fn scenario_later_messages_of_a_key_succeed_after_the_first_fails() {
    if std::env::var_os("IDEM_TEST_LOG").is_some() {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        subscriber.with_writer(std::io::stderr).init();
    }
    let test = Test::new().await;
    test.script.fail("a00", Fault::Permanent);
    let ids = test.send_all("a", 40);
    let consumer = test.consumer().order(idem_consume::Order::Field("/key"));
    test.settle_together(super::backlog::GROUPED(consumer), 40).await;
    assert_eq!(test.effects().await, ids[1..]);
}

#[test]
fn messages_queued_behind_a_failing_message_are_not_logged_as_failures() {
    let log = stderr_of(
        "logs::scenario_later_messages_of_a_key_succeed_after_the_first_fails",
        "subscriber",
    );
    let failures: Vec<_> = log.lines().filter(|line| line.contains("delivery failed")).collect();
    assert_eq!(failures.len(), 1, "{failures:#?}");
    assert_has(failures[0], "a00");
}

/// Has one message fail with an error of a megabyte, fails its replay too, and then has a request fail like that.
#[tokio::test]
async fn scenario_a_handler_fails_with_a_huge_error() {
    #[idempotent(key = "id", consumer = "talkers", attempts = 3, retain = "forever")]
    async fn talk(_: &mut PgConnection, id: MessageId) -> anyhow::Result<()> {
        Err(Marked::permanent("é".repeat(500_000)).into())
    }
    #[idempotent(key = "request.of(1)", consumer = "answers", fingerprint = "request.of(1).1", replay)]
    async fn answer(_: &mut PgConnection, request: idem_axum::IdempotencyKey) -> anyhow::Result<idem_axum::Reply<()>> {
        Err(Marked::permanent("é".repeat(500_000)).into())
    }
    if std::env::var("IDEM_TEST_LOG").is_ok() {
        let subscriber = tracing_subscriber::fmt().with_ansi(false);
        subscriber.with_writer(std::io::stderr).init();
    }
    let test = Test::new().await;
    test.send("paid", "m-1", "");
    test.settle(test.consumer().on("#", talk)).await;
    test.replay_all().await;
    test.settle(test.consumer().on("#", talk)).await;

    let app = axum::Router::new().route("/", axum::routing::post(idem_axum::endpoint(&test.pool, answer)));
    let request = axum::http::Request::post("/").header("idempotency-key", "k");
    let response = tower::ServiceExt::oneshot(app, request.body(String::new()).unwrap()).await;
    assert_eq!(response.unwrap().status(), 500);
}

#[test]
fn a_huge_error_is_cut_in_every_line_of_the_log() {
    let log = stderr_of("logs::scenario_a_handler_fails_with_a_huge_error", "subscriber");
    let long_lines = log.lines().filter(|line| line.len() > 5000);
    let long_lines: Vec<_> = long_lines.map(|line| &line[..line.floor_char_boundary(300)]).collect();
    assert_eq!(long_lines, [""; 0]);
    for event in [
        "message given up",
        "new group of letters",
        "replay ended",
        "an endpoint has failed",
    ] {
        let has_error = |line: &str| line.contains(event) && line.contains("éé");
        assert!(log.lines().any(has_error), "{event}: {log}");
    }
}

/// Receives one Standard Webhook that names no type, and many with a `NaN`. `IDEM_TEST_LOG` chooses the route.
#[tokio::test]
async fn scenario_webhooks_have_json_that_does_not_parse() {
    use base64::prelude::{BASE64_STANDARD, Engine as _};
    use hmac::{Hmac, KeyInit as _, Mac as _};
    use idem_consume::inbox::Webhook;

    let is_routed = std::env::var("IDEM_TEST_LOG").is_ok_and(|routes| routes == "routed");
    let route = if is_routed { "standard:webhook" } else { "standard:paid" };
    let test = Test::new().await;
    let pool = test.pool.clone();
    let tenant = Tenant::new(test.fixture.name()).unwrap();
    let service = move || {
        let webhook = Webhook::standard(&format!("whsec_{}", BASE64_STANDARD.encode([7; 24]))).unwrap();
        let service = Service::new(&pool, "tests").tenant(&tenant).serve("127.0.0.1:0", ());
        let service = service.webhook("/", webhook.tolerance(Duration::MAX));
        service.state(Script::default()).on(route, bill).ignore("standard:#")
    };
    let mut app = idem_consume::service::Harness::new(service).await;

    let broken = (0..25).map(|number| (format!("nan-{number}"), r#"{"type": "paid", "total": NaN}"#));
    for (id, body) in [("valid".to_owned(), "{}")].into_iter().chain(broken) {
        let mac = Hmac::<sha2::Sha256>::new_from_slice(&[7; 24]).unwrap();
        let signature = mac.chain_update(format!("{id}.1.{body}")).finalize().into_bytes();
        let request = axum::http::Request::post("/")
            .header("webhook-id", id)
            .header("webhook-timestamp", "1")
            .header("webhook-signature", format!("v1,{}", BASE64_STANDARD.encode(signature)));
        assert_eq!(app.request(request.body(body).unwrap()).await.status(), 204);
    }
    app.settle().await;
    assert_eq!(test.effects().await.len(), if is_routed { 26 } else { 0 });
}

#[test]
fn p18_an_ignored_webhook_whose_json_does_not_parse_is_logged_at_a_bounded_rate() {
    let warnings = |routes| {
        let log = stderr_of("logs::scenario_webhooks_have_json_that_does_not_parse", routes);
        let lines = log.lines().filter(|line| line.contains("a webhook was ignored"));
        lines.map(str::to_owned).collect::<Vec<_>>()
    };
    let lines = warnings("ignored");
    assert!((1..25).contains(&lines.len()), "{lines:?}");
    for line in lines {
        assert_has(&line, r#"id="standard:nan-"#);
        assert_has(&line, "not JSON in UTF-8");
    }
    assert_eq!(warnings("routed"), [""; 0]);
}
