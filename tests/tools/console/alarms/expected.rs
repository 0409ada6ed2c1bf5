//! A wait that the program or a provider has asked for raises no alarm.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::time::{Duration, Instant};

use idem::error::Marked;
use idem::prelude::*;
use idem_consume::custom::{BoxError, Capabilities, CustomBroker, Incoming, Options, Session};
use idem_consume::inbox::Waiting;
use idem_consume::service::Monitor;
use idem_consume::{Consumer, Id};
use idem_tests::consuming::until;
use sqlx::Postgres;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::stage::{Calls, STALL_AFTER, Stage, import, pay, run};

/// Lets enough time pass for a stall to begin and be reported, and then waits until only these kinds need attention. The
/// waits in these tests never end, so neither would a false alarm.
async fn until_only(stage: &Stage, monitor: &Monitor, kinds: &[&str]) {
    sleep(3 * STALL_AFTER).await;
    until("a quiet service", async || {
        let concerns = stage.concerns().await;
        let found: Vec<&str> = concerns.iter().map(|concern| concern.kind).collect();
        monitor.health().is_healthy() && found == kinds
    })
    .await;
}

#[tokio::test]
async fn p16_calls_within_the_services_timeout_raise_no_alarm() {
    let stage = Stage::new().await;
    let service = stage.service(stage.consumer().max_bytes(15_000).on("import", import));
    run(service.timeout(Duration::from_mins(10)), async |monitor| {
        stage.publish("import", 40);
        stage.calls.until(8).await;
        until_only(&stage, monitor, &[]).await;
    })
    .await;
}

#[idempotent(key = "id", consumer = "texts", attempts = 3, retain = "forever")]
async fn text(tx: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    let is_first = calls.begin() == 0;
    match (id.0.starts_with("dead"), is_first) {
        (false, false) => Ok(()),
        (true, true) => Err(Marked::permanent("no such number").into()),
        _ => Err(Marked::outage("429").retry_after(Duration::from_secs(1)).into()),
    }
}

#[tokio::test]
async fn p16_one_429_leaves_the_service_healthy_with_an_inbox_and_without() {
    for waiting in [Some(Waiting::new()), None] {
        let stage = Stage::new().await;
        let consumer = waiting
            .into_iter()
            .fold(stage.plain_consumer(), Consumer::wait_in_inbox);
        run(stage.service(consumer.on("text", text)), async |monitor| {
            let began = Instant::now();
            stage.publish("text", 1);
            until("the retry", async || {
                let health = monitor.health();
                assert!(health.is_healthy() || began.elapsed().as_secs() >= 10, "{health}");
                stage.calls.count() == 2
            })
            .await;
        })
        .await;
    }
}

#[tokio::test]
async fn p16_a_backlog_that_goes_out_at_its_handlers_rate_needs_attention_only_once_the_service_has_stopped() {
    let stage = Stage::new().await;
    let inbox = Inbox::new(&stage.pool, "jobs");
    let service = stage.service(inbox.consumer().stall_after(STALL_AFTER).on("pay", pay));
    let has_finding = async || {
        let findings = idem::doctor(&stage.pool).await.unwrap().findings;
        findings.iter().any(|finding| finding.check == "inbox-lag")
    };
    run(service.rate_of(pay, 1, Duration::from_secs(3)), async |monitor| {
        let mut tx = idem::begin(&stage.pool).await.unwrap();
        for number in 0..200 {
            let id = format!("m-{number}");
            inbox.send(&mut tx, &id, Event::new("pay", &())).await.unwrap();
        }
        let backdate = sqlx::raw_sql("UPDATE idem_inbox SET due_at = due_at - 600000");
        backdate.execute(&mut *tx).await.unwrap();
        tx.commit().await.unwrap();
        until_only(&stage, monitor, &[]).await;
        until("a quiet doctor", async || !has_finding().await).await;
    })
    .await;
    assert!(stage.concerns().await.iter().any(|concern| concern.kind == "inbox_lag"));
    assert!(has_finding().await);
}

#[tokio::test]
async fn p16_a_replay_that_waits_for_its_next_try_needs_no_attention() {
    let stage = Stage::new().await;
    let service = stage.service(stage.consumer().on("dead", text));
    let service = service.timeout(Duration::from_mins(10));
    run(service.replay_every(Duration::from_secs(1)), async |monitor| {
        stage.publish("dead", 1);
        stage.broker.settled().await;
        let all = idem::failures::Filter::all();
        idem::DeadLetters::new(&stage.pool).replay(&all).await.unwrap();
        stage.calls.until(2).await;
        until_only(&stage, monitor, &[]).await;
    })
    .await;
}

/// A broker with one message, whose connection ends when it is notified.
struct Fragile(Arc<Notify>);

struct Connection {
    cut: Arc<Notify>,
    has_delivered: AtomicBool,
}

impl CustomBroker for Fragile {
    type Session = Connection;

    async fn connect(&self, _: Options) -> Result<Connection, BoxError> {
        Ok(Connection {
            cut: Arc::clone(&self.0),
            has_delivered: AtomicBool::new(false),
        })
    }

    fn capabilities(&self) -> Capabilities {
        Capabilities::new().producer_id()
    }
}

impl Session for Connection {
    type Receipt = ();

    async fn next(&self) -> Result<(Incoming, ()), BoxError> {
        if self.has_delivered.swap(true, SeqCst) {
            self.cut.notified().await;
            return Err("the connection is cut".into());
        }
        Ok((Incoming::new("{}").producer_id("only").topic("import"), ()))
    }

    async fn acknowledge(&self, (): &()) -> Result<(), BoxError> {
        Ok(())
    }

    async fn backlog(&self) -> Result<u64, BoxError> {
        Ok(0)
    }

    async fn close(&self) -> Result<(), BoxError> {
        Ok(())
    }
}

#[tokio::test]
async fn p16_a_long_call_that_outlives_its_connection_is_not_stuck() {
    let stage = Stage::new().await;
    let cut = Arc::new(Notify::new());
    let consumer = Consumer::new("jobs", Fragile(Arc::clone(&cut)), Id::Producer).stall_after(STALL_AFTER);
    let control = consumer.control();
    run(stage.service(consumer.on("#", import)), async |monitor| {
        stage.calls.until(1).await;
        cut.notify_one();
        until("the redelivery", async || control.health().unsettled == 2).await;
        until_only(&stage, monitor, &["long_call"]).await;
    })
    .await;
}
