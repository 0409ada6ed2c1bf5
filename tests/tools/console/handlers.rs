//! A handler's page and `idem status --handler`, with three replicas of two versions.

use std::time::Duration;

use idem::error::Marked;
use idem::prelude::*;
use idem_console::Console;
use idem_tests::Fixture;
use serde_json::{Value, json};
use sqlx::PgPool;

use crate::browser::Browser;
use crate::fronts::has;
use crate::http::{Site, TOKEN};
use crate::run::{Answer, command};
use crate::until;

#[idempotent(
    key = "id",
    consumer = "exports",
    attempts = 3,
    backoff = "1h..2h",
    in_flight = "fail",
    redelivery = "4d",
    retain = "forever"
)]
async fn export(tx: &mut Tx<Postgres>, id: MessageId, Json(plan): Json<String>) -> anyhow::Result<()> {
    match plan.as_str() {
        "hang" => std::future::pending().await,
        "fail" => return Err(Marked::transient("the bucket <exports> is busy").into()),
        _ => tokio::time::sleep(Duration::from_millis(40)).await,
    }
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

#[idempotent(key = "id", consumer = "cleanup", retain = "forever")]
async fn clean_up(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    sqlx::query("SELECT 1").execute(tx).await?;
    Ok(())
}

async fn start(fixture: &Fixture<Postgres>, limit: usize) {
    let service = Service::new(&fixture.pool(6).await, "test")
        .tenant(&idem::Tenant::new(fixture.name()).unwrap())
        .on("export.*", export)
        .on_lagging("often", clean_up)
        .schedule("often", "* * * * * *")
        .schedule("export.yearly", "0 0 29 2 *")
        .timeout(Duration::from_hours(1))
        .limit_of(export, limit)
        .waive("durability");
    let monitor = service.monitor();
    let task = tokio::spawn(service.run_until(std::future::pending::<()>()));
    until("the start", async || {
        monitor.health().is_healthy() || task.is_finished()
    })
    .await;
    assert!(!task.is_finished(), "{:?}", task.await);
}

async fn send(pool: &PgPool, id: &str, event: Event) {
    let mut tx = idem::begin(pool).await.unwrap();
    Inbox::new(pool, "test").send(&mut tx, id, event).await.unwrap();
    tx.commit().await.unwrap();
}

fn status(url: &str, arguments: &[&str]) -> String {
    let output = command(&[&["status", "--url", url], arguments].concat()).output();
    Answer::from(output.unwrap()).done()
}

fn document(url: &str, arguments: &[&str]) -> Value {
    serde_json::from_str(&status(url, &[arguments, &["--json"]].concat())).unwrap()
}

fn total(document: &Value, field: &str) -> u64 {
    let minutes = document["minutes"].as_array().unwrap();
    minutes.iter().map(|minute| minute[field].as_u64().unwrap()).sum()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p20_the_handlers_page_and_status_add_up_what_three_replicas_are_doing() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(4).await;
    for limit in [2, 2, 3] {
        start(&fixture, limit).await;
    }
    for number in 0..30 {
        send(&pool, &format!("job-{number}"), Event::new("export.csv", &"work")).await;
    }
    send(&pool, "job-stuck", Event::new("export.csv", &"hang")).await;
    send(&pool, "job-failing", Event::new("export.pdf", &"fail")).await;
    let later = |kind| Event::new(kind, &"work").delay(Duration::from_hours(1));
    send(&pool, "job-later", later("export.csv")).await;
    send(&pool, "another-handlers", later("often")).await;

    let exports = || document(&fixture.url, &["--handler", "exports"]);
    until("the reports", async || {
        let status = exports();
        total(&status, "calls") == 31 && status["running"] == 1 && status["inbox"].as_array().unwrap().len() == 3
    })
    .await;
    check_document(&exports());
    let text = status(&fixture.url, &["--handler", "exports"]);
    has(
        &text,
        &[
            "in 3 processes",
            "limit: 2, 3",
            "in_flight: fail",
            "redelivery: 4d",
            "job-stuck",
            "99th percentile",
            "is busy",
        ],
    );
    has(&status(&fixture.url, &["--handler", "cleanup"]), &["on_lagging: often"]);
    let unknown = command(&["show", "exports", "unknown", "--url", &fixture.url]).output();
    let unknown = String::from_utf8(unknown.unwrap().stderr).unwrap();
    has(&unknown, &["both `id` and `key`", "export(key = "]);
    let schedules = &document(&fixture.url, &[])["schedules"];
    assert!(schedules[1]["last_tick"].as_str().unwrap() < schedules[1]["next_tick"].as_str().unwrap());

    let hidden = Site::of(Console::new(&pool).hide_data()).await;
    let page = hidden.get("/handler?name=exports").await;
    assert!(page.body.contains("export.*") && !page.body.contains("job-") && !page.body.contains("bucket"));
    hidden
        .get("/handler?name=nobody")
        .await
        .has(404, &["No running process"]);

    visit(&Site::of(Console::new(&pool)).await).await;
    assert_eq!(exports()["pauses"][0]["why"], "wrong columns");
}

fn check_document(status: &Value) {
    assert_eq!(status["routes"][0]["patterns"], json!(["export.*"]));
    assert_eq!(status["settings"]["timeout"], json!(["1h"]));
    assert_eq!(status["oldest_calls"][0]["message_id"], "job-stuck");
    assert_eq!(status["errors"][0]["message_id"], "job-failing");
    assert_eq!(total(status, "failed"), 1);
    let minutes = status["minutes"].as_array().unwrap();
    assert!(
        minutes
            .iter()
            .any(|minute| minute["median_seconds"].as_f64().unwrap() > 0.036)
    );

    let groups = status["inbox"].as_array().unwrap().iter();
    let waiting: Vec<Value> = groups.map(|group| json!([group["state"], group["messages"]])).collect();
    assert_eq!(json!(waiting), json!([["failed", 1], ["delayed", 1], ["taken", 1]]));

    let schedules = status["schedules"].as_array().unwrap();
    assert_eq!((schedules.len(), &schedules[0]["last_tick"]), (1, &Value::Null));
    assert!(schedules[0]["next_tick"].as_str().unwrap().contains("-02-29T00:00:00"));
}

/// Goes from the overview to the page, and pauses the handler there.
async fn visit(site: &Site) {
    let browser = Browser::open(&format!("{}/?token={TOKEN}", site.origin)).await;
    browser.sees("30 applied").await;
    browser.sees("last tick").await;
    browser.photograph("overview-with-handlers").await;
    browser
        .click_on("//section[@id='rates']//a[contains(., 'exports')]")
        .await;
    for text in [
        "3 processes",
        "job-stuck",
        "the bucket <exports> is busy",
        "failed, will be retried",
        "no tick yet",
    ] {
        browser.sees(text).await;
    }
    browser.photograph("handler").await;

    browser.resize(390, 1900).await;
    let fits = browser
        .evaluate("document.documentElement.scrollWidth <= innerWidth")
        .await;
    assert_eq!(fits, true);
    browser.photograph("handler-on-a-phone").await;

    browser.click("Pause").await;
    browser.sees("exports?").await;
    browser.enter("why", "wrong columns").await;
    browser.click_on("//form//button[contains(., 'Pause')]").await;
    browser.sees("Overview").await;
    browser
        .click_on("//section[@id='rates']//a[contains(., 'exports')]")
        .await;
    browser.sees("Paused by").await;
    browser.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p16_messages_that_are_long_behind_a_retry_are_named_by_the_status_the_overview_and_the_handlers_page() {
    let fixture = Fixture::<Postgres>::new().await;
    let pool = fixture.pool(4).await;
    idem::Tenant::new(fixture.name()).unwrap().assign(&pool).unwrap();
    start(&fixture, 2).await;
    for (id, plan) in [("first", "fail"), ("second", "work")] {
        send(&pool, id, Event::new("export.csv", &plan).key("ann")).await;
    }
    until("a copy that is behind", async || {
        let backdate =
            "UPDATE idem_inbox SET waits_from = waits_from - 360000 WHERE handler = 'exports' AND due_at IS NULL";
        sqlx::raw_sql(backdate).execute(&pool).await.unwrap().rows_affected() == 1
    })
    .await;

    let site = Site::of(Console::new(&pool)).await;
    site.get("/handler?name=exports").await.has(200, &["needs attention"]);
    site.wait_for("/", "behind earlier ones").await;
    has(
        &status(&fixture.url, &[]),
        &["`exports` has 1 message waiting behind earlier ones"],
    );
}
