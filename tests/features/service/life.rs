//! A service's start, its health and its stop.

use std::sync::atomic::{AtomicBool, Ordering::SeqCst};

use idem::Outbox;
use idem::outbox::{Outgoing, PublishError, Publisher};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use super::*;

#[tokio::test]
async fn a_service_routes_its_own_published_event_by_the_events_name() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let service = test.service(test.consumer().on("paid", announce).on("OrderShipped", echo));
    service
        .publish_to(test.broker.clone())
        .run_until_settled(&test.broker)
        .await
        .unwrap();
    let effects = test.effects().await;
    assert!(effects.len() == 1 && effects[0].ends_with(" \"a\""), "{effects:?}");
}

#[tokio::test]
async fn p16_a_handler_that_publishes_without_a_relay_makes_the_service_unhealthy() {
    let test = Test::new().await;
    let service = || test.service(test.consumer().on("paid", announce));
    test.send("paid", "a", "");
    // Without the table, the message is held. With it, the event waits.
    for has_table in [false, true] {
        let running = Running::start(service());
        running
            .until_health_says("service: a handler publishes events, but no relay sends them")
            .await;
        if has_table {
            test.broker.settled().await;
        }
        running.stop().await;
        Outbox::new(&test.pool).migrate().await.unwrap();
    }
    assert!(
        refusal(service())
            .await
            .starts_with("events are waiting in the outbox, but no relay")
    );

    test.send("paid", "b", "");
    let running = Running::start(service().relay_elsewhere());
    test.broker.settled().await;
    running.until_healthy().await;
    running.stop().await;
}

#[tokio::test]
async fn startup_is_refused_if_the_doctor_finds_an_error_that_is_not_waived() {
    let test = Test::new().await;
    let service = || test.service(test.consumer().on("#", bill));
    let missing = refusal(service().without_migrations()).await;
    assert!(
        missing.contains("error [table]") && missing.contains("remedy:"),
        "{missing}"
    );

    idem::migrate(&test.pool).await.unwrap();
    let hide = "ALTER TABLE idem_attempts DROP COLUMN crashes";
    sqlx::raw_sql(hide).execute(&test.pool).await.unwrap();
    let broken = refusal(service().without_migrations()).await;
    assert!(broken.contains("to start anyway: `waive(\"side-tables\")`"), "{broken}");
    let running = Running::start(service().without_migrations().waive("side-tables").pruner(None));
    running.until_healthy().await;
    let findings = running.monitor.health().findings;
    assert!(
        findings
            .iter()
            .any(|finding| finding.starts_with("error [side-tables]")),
        "{findings:?}"
    );
    running.stop().await;

    let other = Service::new(&test.pool, "another namespace").state(Script::default());
    assert!(refusal(other).await.contains("already uses a namespace other than"));
}

#[tokio::test]
async fn p16_startup_waits_for_an_unreachable_database_but_fails_for_a_nonexistent_database() {
    let mut test = Test::new().await;
    let options = (*test.pool.connect_options()).clone();
    let closed = std::net::TcpListener::bind("127.0.0.1:0")
        .unwrap()
        .local_addr()
        .unwrap();
    let pool = test.fixture.options(4).acquire_timeout(Duration::from_secs(3));
    test.pool = pool.connect_lazy_with(options.clone().host("127.0.0.1").port(closed.port()));
    test.send("paid", "a", "");
    let running = Running::start(test.service(test.consumer().on("#", bill)));
    running
        .until_health_says("service: the service is waiting for its database")
        .await;
    test.pool.set_connect_options(options.clone());
    test.broker.settled().await;
    running.stop().await;
    assert_eq!(test.effects().await, ["bill a"]);

    let read_only = options.clone().options([("default_transaction_read_only", "on")]);
    test.pool = test.fixture.options(1).connect_lazy_with(read_only);
    let running = Running::start(test.service(test.consumer().on("#", bill)).without_migrations());
    running.until_health_says("in a read-only transaction").await;
    running.stop().await;

    test.pool = test
        .fixture
        .options(1)
        .connect_lazy_with(options.database("no_such_database"));
    let refusal = refusal(test.service(test.consumer().on("#", bill))).await;
    assert!(refusal.contains("no_such_database"), "{refusal}");
}

/// Panics once, and then publishes.
struct Flawed(InMemory, AtomicBool);

impl Publisher for Flawed {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        Publisher::publish(&self.0, event).await
    }

    fn isolates_refusals(&self) -> bool {
        assert!(self.1.swap(true, SeqCst), "the relay's loop dies");
        false
    }
}

#[tokio::test]
async fn p16_a_background_loop_that_panics_is_reported_and_restarted() {
    let test = Test::new().await;
    test.send("paid", "a", "");
    let relay = Outbox::new(&test.pool).relay(Flawed(test.broker.clone(), AtomicBool::new(false)));
    let service = test.service(test.consumer().on("paid", announce).on("OrderShipped", echo));
    let running = Running::start(service.relay(relay.lease(Duration::from_secs(1))));
    until("the event", async || !test.effects().await.is_empty()).await;
    running.until_healthy().await;
    let parts = running.monitor.health().parts;
    let failures: Vec<_> = parts
        .iter()
        .filter_map(|part| Some((&*part.name, &*part.last_failure.as_ref()?.reason)))
        .collect();
    assert_eq!(failures, [("relay", "the loop has panicked")]);
    running.stop().await;
}

#[idempotent(key = "id", consumer = "gated", redelivery = "7d", retain = "30d")]
async fn gated(
    tx: &mut Tx<'_, Postgres>,
    MessageId(id): MessageId,
    State(script): State<Script>,
) -> anyhow::Result<()> {
    script.calls.lock().unwrap().push("gated".to_owned());
    while !script.faults.lock().unwrap().is_empty() {
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    tx.publish(Event::new("OrderShipped", &id))?;
    Ok(())
}

#[tokio::test]
async fn shutdown_finishes_the_running_delivery_and_sends_its_event() {
    let test = Test::new().await;
    let outside = InMemory::new();
    let hour = Duration::from_hours(1);
    test.script.fail("gated", Fault::Hang);
    test.send("paid", "a", "");
    let service = test.service(test.consumer().grace(hour).on("#", gated));
    let running = Running::start(service.publish_to(outside.clone()).grace(hour));
    until("the delivery", async || test.script.count("gated") == 1).await;
    running.stop.cancel();
    running.until_health_says("service: the service is stopping").await;
    test.script.mend("gated");
    running.stop().await;
    test.broker.settled().await;
    assert_eq!(Outbox::new(&test.pool).status().await.unwrap().oldest, None);
    assert!(futures_util::FutureExt::now_or_never(outside.settled()).is_none());
}

#[tokio::test]
async fn shutdown_cancels_work_that_outlasts_the_grace_period() {
    let test = Test::new().await;
    test.script.fail("bill a", Fault::Hang);
    test.send("paid", "a", "");
    let service = test.service(test.consumer().grace(Duration::MAX).on("#", bill));
    let running = Running::start(service.grace(Duration::from_millis(300)));
    until("the delivery", async || test.script.count("bill a") == 1).await;
    running.stop().await;
    test.script.mend("bill a");
    test.settle(test.consumer().on("#", bill)).await;
    assert_eq!(test.effects().await, ["bill a"]);
}

async fn get(monitor: &Monitor, path: &str) -> String {
    let mut stream = TcpStream::connect(monitor.admin_address().unwrap()).await.unwrap();
    stream
        .write_all(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes())
        .await
        .unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[tokio::test]
async fn p18_the_open_routes_leave_out_a_handlers_error() {
    let test = Test::new().await;
    test.script.fail("bill a", Fault::Outage);
    test.send("paid", "a", "");

    // Services with one address share a server, so no other test may have this one.
    let running = Running::start(test.service(test.consumer().on("#", bill)).admin("127.0.0.2:0"));
    running.until_health_says("the provider is away").await;
    for path in ["/healthz", "/readyz"] {
        let answer = get(&running.monitor, path).await;
        assert!(answer.contains(" 503 ") && answer.contains("`idem status`"), "{answer}");
        assert!(!answer.contains("the provider is away"), "{answer}");
    }
    running.stop().await;
}

#[tokio::test]
async fn p16_a_handler_is_named_once_three_messages_have_failed_without_a_success() {
    let test = Test::new().await;
    let hour = Duration::from_hours(1);
    let routes = test.consumer().wait_in_inbox(idem_consume::inbox::Waiting::new());
    let routes = routes.policy(&Policy::new().backoff(hour, hour).immediate(0));
    let running = Running::start(test.service(routes.on("#", bill)).admin("127.0.0.1:0"));
    let named = || {
        let waits = running.monitor.health().parts.into_iter().filter_map(|part| part.wait);
        waits
            .filter(|wait| wait.attention.is_some())
            .map(|wait| wait.reason)
            .collect::<Vec<_>>()
    };
    for id in ["a", "b", "c"] {
        assert_eq!(named(), [""; 0]);
        test.script.fail(&format!("bill {id}"), Fault::Special);
        test.send("paid", id, "");
        test.broker.settled().await;
    }

    let error = std::fmt::Error.to_string();
    let reason = format!("`billing` gets nothing done: 3 messages have failed in 3 calls; last error: {error}");
    assert_eq!(named(), [reason]);
    let answer = get(&running.monitor, "/healthz").await;
    assert!(
        answer.contains(" 200 ") && answer.contains("`billing` gets nothing done"),
        "{answer}"
    );
    assert!(!answer.contains(&error), "{answer}");

    test.send("paid", "d", "");
    test.broker.settled().await;
    assert_eq!(named(), [""; 0]);
    running.stop().await;
}

#[tokio::test]
async fn p16_an_admin_port_that_tenants_share_reports_the_failure_of_any_tenant() {
    let first = Test::new().await;
    let second = Test::new().await;
    // A consumer has its metrics even if its control is kept. No other test has a consumer of this name.
    let consumer = |test: &Test| Consumer::new("controlled", test.broker.clone(), Id::Producer);
    let consumers = [&first, &second].map(|test| (test, consumer(test)));
    let _controls = consumers.each_ref().map(|(_, consumer)| consumer.control());
    let start = |(test, consumer): (&Test, Consumer)| test.service(consumer.on("#", bill)).admin("127.0.0.1:0");
    let [one, other] = consumers.map(start).map(Running::start);
    first.send("paid", "a", "");
    first.broker.settled().await;
    one.until_healthy().await;
    other.until_healthy().await;
    assert_eq!(one.monitor.admin_address(), other.monitor.admin_address());
    let healthy = get(&one.monitor, "/healthz").await;
    let names = [first.fixture.name(), second.fixture.name()].map(|name| format!("\"tests/{name}\""));
    assert!(
        healthy.contains(" 200 ") && names.iter().all(|name| healthy.contains(name)),
        "{healthy}"
    );
    let metrics = get(&one.monitor, "/metrics").await;
    assert!(
        metrics.contains("idem_consumer_connected{consumer=\"controlled\"}"),
        "{metrics}"
    );

    second.pool.close().await;
    assert!(
        other
            .task
            .await
            .unwrap()
            .unwrap_err()
            .to_string()
            .contains("the pool was closed")
    );
    for path in ["/healthz", "/readyz"] {
        let answer = get(&one.monitor, path).await;
        assert!(
            answer.contains(" 503 ") && answer.contains("the service is not running"),
            "{answer}"
        );
    }
    assert!(get(&one.monitor, "/livez").await.contains(" 200 "));

    let taken = one.monitor.admin_address().unwrap().to_string();
    let refusal = refusal(first.service(first.consumer().on("#", bill)).admin(taken)).await;
    assert!(refusal.contains("give `admin` a free address"), "{refusal}");
    one.stop().await;
}

#[tokio::test]
async fn p16_an_admin_port_that_tenants_share_reports_a_tenant_that_is_refused_for_having_no_route() {
    let first = Test::new().await;
    let second = Test::new().await;
    let address = format!("127.0.0.1:{}", idem_tests::own::free_port());
    let service = |test: &Test| test.service(test.consumer().on("#", bill)).admin(address.clone());
    let running = Running::start(service(&first));
    running.until_healthy().await;

    let refusal = refusal(service(&second).inbox("jobs")).await;
    assert!(refusal.contains("no route for its messages"), "{refusal}");
    assert!(refusal.contains("`consume_elsewhere()`"), "{refusal}");
    let answer = get(&running.monitor, "/healthz").await;
    assert!(
        answer.contains(" 503 ") && answer.contains("the service is not running"),
        "{answer}"
    );
    running.stop().await;
}
