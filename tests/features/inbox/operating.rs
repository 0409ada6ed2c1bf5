//! What pipelines, alerts and deploys rely on.

use std::process::Command;
use std::time::Duration;

use axum::Router;
use idem::replicas::Replicas;
use idem::{Backend, Event};
use idem_consume::Service;
use idem_consume::inbox::Webhook;
use idem_tests::Fixture;
use idem_tests::consuming::until;
use idem_tests::own::{Postgres, Settings};
use sqlx::{MySql, PgPool, Pool, Sqlite};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::world::{Fault, Running, World, book, mail, numbered};

const UNCHECKED: &str = "nothing could be checked";

async fn check<DB: Backend>(pool: &Pool<DB>) -> Result<String, String> {
    let checked = Service::new(pool, "tests").check_declarations().await;
    let findings = checked.map_err(|error| error.to_string())?;
    Ok(findings.iter().map(ToString::to_string).collect())
}

async fn assert_only_an_empty_database_passes<DB: Backend>(pool: &Pool<DB>) {
    assert!(check(pool).await.unwrap().contains("has none of idem's tables"));
    idem::migrate(pool).await.unwrap();
    assert_eq!(check(pool).await.unwrap(), "");
}

#[tokio::test]
async fn a_check_of_a_new_database_passes_with_a_warning_unless_its_tables_are_only_hidden() {
    let sqlite = Fixture::<Sqlite>::new().await;
    assert_only_an_empty_database_passes(&sqlite.pool(1).await).await;
    let mysql = Fixture::<MySql>::new().await;
    assert_only_an_empty_database_passes(&mysql.pool(1).await).await;
    let server = Postgres::start(Settings::default());
    let pool = PgPool::connect(&server.url("postgres")).await.unwrap();
    assert_only_an_empty_database_passes(&pool).await;

    let hide = "CREATE ROLE pipeline LOGIN; REVOKE USAGE ON SCHEMA public FROM PUBLIC";
    sqlx::raw_sql(hide).execute(&pool).await.unwrap();
    let url = server.url("postgres").replacen("postgres@", "pipeline@", 1);
    let pipeline = PgPool::connect(&url).await.unwrap();
    assert!(check(&pipeline).await.unwrap_err().contains(UNCHECKED));
}

#[tokio::test]
async fn the_log_names_every_dead_letter_and_its_new_group_at_info() {
    let world = World::new().await;
    world.script.fail("mail", Fault::Permanent);
    world.send("mail", numbered("", 15)).await;

    let log = tempfile::NamedTempFile::new().unwrap();
    // With only one subscriber, another test's thread could disable the event for all.
    let _second = tracing::Dispatch::new(tracing_subscriber::registry());
    let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap());
    let _logging = tracing::subscriber::set_default(subscriber.finish());
    let running = world.start();
    world.until_waiting(&[]).await;
    running.stop().await;

    let log = std::fs::read_to_string(log.path()).unwrap();
    assert_eq!(log.matches("message given up").count(), 15, "{log}");
    assert!(log.contains("new group of letters") && log.contains("delivery failed"));
}

#[tokio::test]
async fn a_retired_routes_later_messages_are_ignored_while_a_delayed_one_remains() {
    let world = World::new().await;
    let delay = async |id, hours| {
        let event = Event::new("trial.ending", &()).delay(Duration::from_hours(hours));
        let mut tx = idem::begin(&world.pool).await.unwrap();
        world.inbox.send(&mut tx, id, event).await.unwrap();
        tx.commit().await.unwrap();
    };
    let service = || world.short_form().on("book", book);
    world.finish([Running::start(service().on("trial.ending", mail))]).await;
    delay("earlier", 48).await;

    let running = Running::start(service().ignore("trial.#"));
    until("the start", async || running.monitor.health().is_healthy()).await;
    let findings = running.monitor.health().findings.concat();
    world.send("trial.ending", ["later"]).await;
    delay("later and delayed", 24).await;
    world
        .execute("UPDATE idem_inbox SET due_at = 0 WHERE leased_by = 0")
        .await;
    world.until_waiting(&[]).await;
    running.stop().await;
    assert_eq!(world.letters().await.len(), 1);
    assert!(findings.contains("`trial.ending` wait in the inbox"), "{findings}");
}

#[tokio::test]
async fn webhooks_behind_nest_service_are_not_reported_as_sent_to_a_wrong_path() {
    let world = World::new().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let stripe = world.inbox.webhook(Webhook::stripe("whsec_test").unwrap());
    let app = Router::new().nest_service("/hooks", Router::new().route("/stripe", stripe));
    let running = Running::start(world.short_form().serve_on(listener, app).on("stripe:paid", book));
    until("the start", async || running.monitor.health().is_healthy()).await;

    for path in ["/hooks/stripe", "/hooks/stripe", "/hooks/stripe/"] {
        let request = format!("POST {path} HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n");
        let mut stream = TcpStream::connect(address).await.unwrap();
        stream.write_all(request.as_bytes()).await.unwrap();
        stream.read_to_end(&mut Vec::new()).await.unwrap();
    }
    until("a report of exactly these three requests", async || {
        let process = Replicas::read(&world.pool).await.unwrap().processes.remove(0);
        let requests = process.report.webhooks[0].requests.iter();
        let counts = requests.map(|all| (&*all.outcome, all.count));
        counts.eq([("no_signature", 2), ("wrong_path", 1)])
    })
    .await;
    running.stop().await;
}

#[tokio::test]
async fn a_lagging_sequence_of_the_users_own_table_does_not_stop_the_start() {
    let world = World::new().await;
    let table = "CREATE TABLE idem_keys (id bigserial PRIMARY KEY, key text); INSERT INTO idem_keys VALUES (7, '')";
    world.execute(table).await;
    let service = world.short_form().on("book", book);
    let monitor = service.monitor();
    let started = until("the start", async || monitor.health().is_healthy());
    Box::pin(service.run_until(started)).await.unwrap();
}

#[test]
fn under_hide_data_a_processs_report_has_no_errors_and_no_ids() {
    let mut scenario = Command::new(std::env::current_exe().unwrap());
    let output = scenario.args(["--ignored", "scenario_hide_data"]).output().unwrap();
    let output = String::from_utf8_lossy(&output.stdout);
    assert!(output.contains("ok. 1 passed"), "{output}");
}

#[tokio::test]
#[ignore = "the test above runs it, because it changes the whole process"]
async fn scenario_hide_data() {
    idem::observe::hide_data();
    let world = World::new().await;
    world.script.fail("mail", Fault::Permanent);
    world.send("mail", ["bob@example.com"]).await;
    let running = world.start();
    world.until_waiting(&[]).await;
    running.stop().await;

    let select = sqlx::query_scalar("SELECT p::text FROM idem_processes AS p");
    let row: String = select.fetch_one(&world.pool).await.unwrap();
    assert!(row.contains("mails") && !row.contains("example.com"), "{row}");
}
