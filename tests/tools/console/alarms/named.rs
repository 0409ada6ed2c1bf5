//! A handler that holds up others, or gets nothing done, is named, and leaves the service healthy.

use std::process::Command;
use std::time::Duration;

use idem::prelude::*;
use idem_console::Concern;
use idem_consume::service::Monitor;
use idem_tests::consuming::until;
use sqlx::Postgres;

use crate::stage::{Calls, Stage, export, import, pay, run};

/// Waits until a healthy service's report and an attention item both have this reason, and returns that item.
async fn until_named(stage: &Stage, monitor: &Monitor, reason: &str) -> Concern {
    let mut found = None;
    until(reason, async || {
        let has_reason = |concern: &Concern| concern.cause.as_ref().is_some_and(|cause| cause.contains(reason));
        found = stage.concerns().await.into_iter().find(has_reason);
        let health = monitor.health();
        let mut waits = health.parts.iter().filter_map(|part| part.wait.as_ref());
        found.is_some() && health.is_healthy() && waits.any(|wait| wait.reason.contains(reason))
    })
    .await;
    found.unwrap()
}

#[tokio::test]
async fn p22_a_key_that_fills_the_prefetch_behind_a_long_call_is_named_with_its_handler() {
    let mut reason = "the ordering key `ann`";
    if std::env::var_os("IDEM_TEST_HIDE").is_some() {
        idem::observe::hide_keys();
        reason = "the ordering key `(hidden)`";
    }
    let stage = Stage::new().await;
    let routes = stage.consumer().max_bytes(30_000).on("export", export).on("pay", pay);
    run(stage.service(routes), async |monitor| {
        stage.publish_with_key("export", "export", "ann");
        for number in 0..80 {
            stage.publish_with_key("pay", &format!("later-{number}"), "ann");
        }
        stage.publish("pay", 1);
        let concern = until_named(&stage, monitor, reason).await;
        assert!(concern.what.contains("`export`") && !concern.what.contains("ann"));
    })
    .await;
}

/// `hide_keys` applies to a whole process, so this runs the previous test in one of its own.
#[test]
fn hide_keys_keeps_the_key_out_of_the_health_and_the_console() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command
        .arg("a_key_that_fills_the_prefetch")
        .env("IDEM_TEST_HIDE", "keys");
    let output = String::from_utf8(command.output().unwrap().stdout).unwrap();
    assert!(output.contains("1 passed"), "{output}");
}

#[idempotent(key = "id", consumer = "grouped-payments", coalesce, retain = "forever")]
async fn pay_in_groups(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

#[tokio::test]
async fn p22_long_calls_that_hold_all_places_are_named_with_limit_of_as_the_remedy() {
    for waiter in ["pay", "pay_in_groups"] {
        let stage = Stage::new().await;
        let routes = stage.consumer().on("export", export).on("import", import);
        let routes = routes.on("pay", pay).on("pay_in_groups", pay_in_groups);
        run(stage.service(routes), async |monitor| {
            stage.publish("export", 10);
            stage.calls.until(7).await;
            stage.publish("import", 1);
            stage.calls.until(8).await;
            stage.publish(waiter, 3);
            let concern = until_named(&stage, monitor, &format!("`{waiter}` gets no place")).await;
            assert!(concern.next_step.contains("`limit_of(export"), "{concern:?}");
        })
        .await;
    }
}

#[idempotent(
    key = "id",
    consumer = "renderings",
    attempts = 3,
    timeout = "500ms",
    retain = "forever"
)]
async fn render(_: &mut Tx<Postgres>, id: MessageId, State(calls): State<Calls>) -> anyhow::Result<()> {
    if calls.begin() > 0 {
        std::future::pending::<()>().await;
    }
    Ok(())
}

#[tokio::test]
async fn p16_a_handler_whose_calls_all_time_out_is_named_as_getting_nothing_done() {
    let stage = Stage::new().await;
    run(stage.service(stage.consumer().on("#", render)), async |monitor| {
        stage.publish("small", 1);
        stage.broker.settled().await;
        for number in 0..4 {
            // Each job has failed, and waits in the inbox, before the next one comes.
            stage.publish(&format!("large-{number}"), 1);
            stage.broker.settled().await;
        }
        let reason = "gets nothing done: the handler was cancelled after its timeout";
        let concern = until_named(&stage, monitor, reason).await;
        assert!(concern.what.contains("`renderings` gets nothing done"), "{concern:?}");
    })
    .await;
}

#[idempotent(key = "id", consumer = "thumbnails", retain = "forever")]
async fn resize(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    std::thread::sleep(Duration::from_millis(1100));
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

/// The next test runs this in a process of its own, to read its log.
#[tokio::test]
async fn scenario_a_body_blocks_its_thread() {
    let stage = Stage::new().await;
    stage.publish("resize", 1);
    let service = stage.service(stage.consumer().on("resize", resize));
    run(service, async |_| stage.broker.settled().await).await;
}

#[test]
fn p22_the_log_names_a_handler_that_blocks_its_thread_and_spawn_blocking() {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "named::scenario_a_body_blocks_its_thread"]);
    let log = String::from_utf8(command.output().unwrap().stderr).unwrap();
    let names_both = |line: &str| line.contains("resize") && line.contains("spawn_blocking");
    assert!(log.lines().any(names_both), "{log}");
}
