//! A web process beside workers.

use hmac::{Hmac, KeyInit as _, Mac as _};
use idem_tests::consuming::until;
use idem_tests::examples::Process;
use idem_tests::own::free_port;

use super::world::{World, stop};

const ROUTES: &str = "github:push=first job=first event=first ignore";

struct Web {
    process: Process,
    address: String,
    admin: String,
}

impl Web {
    fn start(world: &mut World, routes: &str) -> Self {
        let address = format!("127.0.0.1:{}", free_port());
        world.settings.push(("LISTEN", address.clone()));
        let (process, ready) = world.start_with_findings(&format!("{routes} serve web"));
        world.settings.pop();
        let admin = ready.strip_prefix("ready ").unwrap().to_owned();
        Self {
            process,
            address,
            admin,
        }
    }

    /// Sends a webhook, a job and an event with this id.
    async fn send(&self, id: &str) {
        let client = reqwest::Client::new();
        let post = |path: &str| client.post(format!("http://{}/{path}", self.address));
        let mac = Hmac::<sha2::Sha256>::new_from_slice(b"secret").unwrap();
        let signature = hex::encode(mac.chain_update("{}").finalize().into_bytes());
        let webhook = post("github")
            .header("x-hub-signature-256", format!("sha256={signature}"))
            .header("x-github-event", "push")
            .header("x-github-delivery", id)
            .body("{}");
        for request in [webhook, post(&format!("jobs/{id}")), post(&format!("events/{id}"))] {
            let response = request.send().await.unwrap().error_for_status().unwrap();
            assert_eq!(response.text().await.unwrap(), "");
        }
    }

    async fn assert_healthy(&self) {
        for probe in ["healthz", "readyz"] {
            let response = reqwest::get(format!("http://{}/{probe}", self.admin)).await.unwrap();
            assert_eq!(response.status(), 200, "{:?}", response.text().await);
        }
    }
}

async fn count(world: &World, rows: &str) -> i64 {
    let select = sqlx::AssertSqlSafe(format!("SELECT count(*) FROM {rows}"));
    sqlx::query_scalar(select).fetch_one(&world.pool).await.unwrap()
}

/// Waits until each of these rounds of `Web::send` has taken effect, and checks that nothing else has happened.
async fn assert_applied(world: &World, rounds: i64) {
    until("the messages", async || count(world, "effects").await >= 3 * rounds).await;
    until("an empty inbox", async || world.inbox().await.is_empty()).await;
    assert_eq!(count(world, "effects").await, 3 * rounds);
    assert_eq!(world.letters().await, []);
    assert_eq!(world.replicas().await.ignored(), []);
}

async fn stops_kills_and_absences(web_routes: &str) {
    let mut world = World::in_short_form().await;
    let mut worker = world.start(ROUTES);
    let mut web = Web::start(&mut world, web_routes);
    web.send("running").await;
    assert_applied(&world, 1).await;
    assert_eq!(world.attention(), [""; 0]);

    stop(worker);
    web.send("stopped").await;
    worker = world.start(ROUTES);
    assert_applied(&world, 2).await;

    worker.kill();
    web.send("killed").await;
    world
        .execute("UPDATE idem_processes SET seen_at = seen_at - 3600000 WHERE routes <> '[]'")
        .await;
    web.send("absent").await;
    let attention = world.attention().join("\n");
    assert!(attention.contains("No worker reads the inbox `orders`"), "{attention}");
    web.assert_healthy().await;

    // The web process is replaced while the worker is still away.
    web.process.kill();
    web = Web::start(&mut world, web_routes);
    web.send("replaced").await;
    assert_eq!(count(&world, "effects").await, 6);
    let mut worker = world.start(ROUTES);
    assert_applied(&world, 5).await;

    for process in [&mut web.process, &mut worker] {
        let lines = process.kill().join("\n");
        assert!(
            !lines.contains("[shared-source]") && !lines.contains("[declaration]"),
            "{lines}"
        );
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_web_process_with_all_routes_loses_nothing_while_its_worker_is_stopped_killed_or_away() {
    stops_kills_and_absences(ROUTES).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_web_process_without_routes_loses_nothing_while_its_worker_is_stopped_killed_or_away() {
    stops_kills_and_absences("").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_web_process_reports_no_consumer_and_runs_no_relay_schedule_or_replayer() {
    let mut world = World::in_short_form().await;
    world.execute("DROP TABLE idem_inbox").await;
    let web = Web::start(&mut world, "tick=first");
    web.send("a").await;
    until("a report of its loops", async || {
        world.replicas().await.processes[0].report.parts.len() > 1
    })
    .await;
    let process = world.replicas().await.processes.remove(0);
    let parts: Vec<&str> = process.report.parts.iter().map(|part| part.name.as_str()).collect();
    assert_eq!(parts, ["service", "webhooks", "pruner", "reporter", "server"]);
    assert_eq!(process.consumers, []);
    stop(web.process);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_deploy_that_adds_a_handler_loses_nothing_whichever_role_goes_first() {
    let new_routes = format!("{ROUTES} job=second");
    for is_web_first in [true, false] {
        let mut world = World::in_short_form().await;
        let mut web = Web::start(&mut world, ROUTES);
        let old_worker = world.start(ROUTES);
        if is_web_first {
            stop(web.process);
            web = Web::start(&mut world, &new_routes);
        }
        web.send("before").await;
        assert_applied(&world, 1).await;

        let _new_worker = world.start(&new_routes);
        stop(old_worker);
        web.send("after").await;
        until("the new handler", async || count(&world, "effects").await == 7).await;
        assert_eq!(count(&world, "effects WHERE handler = 'second'").await, 1);
        assert_eq!(world.attention(), [""; 0]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_with_a_wildcard_route_splits_into_a_web_process_and_a_worker_without_webhooks() {
    let mut world = World::in_short_form().await;
    let whole = world.start("#=first serve");
    world.send("job", 0..1).await;
    world.ends_with("first", 0..1).await;
    stop(whole);
    for _ in 0..2 {
        stop(world.start("#=first"));
        Web::start(&mut world, "#=first").process.kill();
    }
    world.start("#=first serve");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_running_web_process_with_the_old_routes_does_not_keep_a_worker_from_changing_one() {
    let mut world = World::in_short_form().await;
    let _web = Web::start(&mut world, "job=first");
    let worker = world.start("job=first");
    world.send("job", 0..1).await;
    world.ends_with("first", 0..1).await;
    stop(worker);
    world.start("task=first");
}

#[super::only_on(postgres)]
#[tokio::test(flavor = "multi_thread")]
async fn p19_a_web_process_notifies_the_workers_of_its_jobs_and_events() {
    let mut world = World::in_short_form().await;
    // All tests share the channels, but not the application's name.
    let name = world.fixture.name().to_owned();
    world.settings.push(("PGAPPNAME", name.clone()));
    let web = Web::start(&mut world, "");
    let mut listener = sqlx::postgres::PgListener::connect(&world.fixture.url).await.unwrap();
    listener.listen_all(["idem_inbox", "idem_outbox"]).await.unwrap();

    let mut channels = std::collections::BTreeSet::new();
    let mut round = 0;
    until("both notifications", async || {
        round += 1;
        web.send(&round.to_string()).await;
        sqlx::Executor::execute(&mut listener, "SELECT 1").await.unwrap();
        while let Some(notification) = listener.next_buffered() {
            let pid = notification.process_id();
            let sessions = format!("pg_stat_activity WHERE pid = {pid} AND application_name = '{name}'");
            if count(&world, &sessions).await == 1 {
                channels.insert(notification.channel().to_owned());
            }
        }
        channels.len() == 2
    })
    .await;
}
