//! A web process beside workers.

use idem_tests::consuming::until;
use idem_tests::examples::Process;
use tokio::task::block_in_place;

use super::web::{Web, count};
use super::world::{World, stop};

const ROUTES: &str = "github:push=first job=first event=first ignore";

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
        until("the old handler", async || count(&world, "effects").await == 3).await;

        // A web process that has the new route is enough for the new handler to be owed its job.
        let _new_worker = world.start(&new_routes);
        stop(old_worker);
        web.send("after").await;
        let owed = if is_web_first { 2 } else { 1 };
        until("the new handler", async || count(&world, "effects").await == 6 + owed).await;
        assert_eq!(count(&world, "effects WHERE handler = 'second'").await, owed);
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

/// Runs a process with a webhook and this route, which processes a message, and then a worker without the webhook.
async fn world_after_a_split(route: &str) -> World {
    let world = World::in_short_form().await;
    let whole = world.start(&format!("{route} serve"));
    world.send("orders.paid", 0..1).await;
    world.ends_with("first", 0..1).await;
    stop(whole);
    stop(world.start(route));
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_process_with_a_webhook_and_a_wildcard_route_restarts_after_a_worker_without_the_webhook() {
    for route in ["#=first", "*.paid=first"] {
        let world = world_after_a_split(route).await;
        let whole = world.start(&format!("{route} serve"));
        let _worker = world.start(route);
        stop(whole);
        let lines = world.start(&format!("{route} serve")).kill().join("\n");
        assert!(!lines.contains("[declaration]"), "{lines}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_web_binary_and_its_workers_go_back_to_one_process_but_not_with_a_renamed_sender() {
    let mut world = world_after_a_split("#=first").await;
    stop(Web::start(&mut world, "").process);
    stop(world.start("#=first"));

    world.settings.push(("SENDER", "code".to_owned()));
    let refusal = world.refusal("#=first serve");
    assert!(refusal.contains("a sender under another name"), "{refusal}");
    world.settings.pop();
    world.start("#=first serve");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_service_that_was_split_from_the_start_becomes_one_process_but_not_with_a_renamed_sender() {
    let (mut world, worker) = world_with_a_job("#=first").await;
    stop(Web::start(&mut world, "").process);
    stop(worker);

    world.settings.push(("SENDER", "code".to_owned()));
    assert!(world.refusal("#=first serve").contains("a sender under another name"));
    world.settings.pop();
    world.start("#=first serve");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_web_process_that_renames_its_sender_and_lacks_the_wildcard_route_does_not_excuse_that_rename() {
    let mut world = world_after_a_split("#=first task=second").await;
    world.settings.push(("SENDER", "code".to_owned()));
    stop(Web::start(&mut world, "task=second").process);
    let refusal = world.refusal("#=first task=second serve");
    assert!(refusal.contains("a sender under another name"), "{refusal}");
}

/// Returns a world in which a worker with these routes has processed a message of the type `job`, and that worker.
async fn world_with_a_job(routes: &str) -> (World, Process) {
    let world = World::in_short_form().await;
    let worker = world.start(routes);
    world.send("job", 0..1).await;
    world.ends_with("first", 0..1).await;
    (world, worker)
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_a_web_process_with_a_route_that_the_workers_have_replaced_restarts_with_a_warning() {
    let (mut world, old_worker) = world_with_a_job("job=first").await;
    stop(old_worker);
    let _worker = world.start("task=first");

    let mut web = Web::start(&mut world, "job=first");
    let is_warning = |line: &str| line.contains("warning [declaration]") && line.contains("`job` in place of `task`");
    block_in_place(|| web.process.wait_for("the warning", is_warning));

    // The web process has not recorded its route, so a check of that route is still refused, and the workers' is not.
    assert!(
        world
            .refusal("job=first web check")
            .contains("`job` in place of `task`")
    );
    let lines = world.start("task=first").kill().join("\n");
    assert!(!lines.contains("[declaration]"), "{lines}");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_workers_that_replace_a_route_are_refused_although_the_web_process_has_gone_first() {
    let (mut world, old_worker) = world_with_a_job("job=first other=second").await;
    let _web = Web::start(&mut world, "task=first other=second");
    assert!(
        world
            .refusal("task=first other=second")
            .contains("`task` in place of `job`")
    );

    // Without the old worker, a message of the new type has to be waiting.
    stop(old_worker);
    world.send("task", 1..2).await;
    assert!(
        world
            .refusal("task=first other=second")
            .contains("`task` in place of `job`")
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_web_process_in_the_long_form_starts_with_or_without_an_outbox_that_only_its_workers_relay() {
    let mut world = World::new(true).await;
    stop(world.start("paid:first web"));
    world.settings.push(("MIGRATES", "false".to_owned()));
    stop(world.start("paid:first web"));

    idem::Outbox::new(&world.pool).migrate().await.unwrap();
    let mut tx = idem::begin(&world.pool).await.unwrap();
    idem::publish(&mut tx, idem::Event::new("event", &())).await.unwrap();
    tx.commit().await.unwrap();
    stop(world.start("paid:first web"));
    assert_eq!(count(&world, "outbox").await, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_web_process_with_a_schedule_is_warned_only_if_it_has_no_routes() {
    let mut world = World::in_short_form().await;
    let mut without_routes = Web::start(&mut world, "");
    let is_warning = |line: &str| line.contains("warning [schedule]") && line.contains("`tick`");
    block_in_place(|| without_routes.process.wait_for("the warning", is_warning));

    let web = Web::start(&mut world, "tick=first");
    let lines = stop(web.process).join("\n");
    assert!(!lines.contains("[schedule]"), "{lines}");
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

#[tokio::test(flavor = "multi_thread")]
async fn p12_a_web_process_prunes_its_own_claims_and_none_that_a_worker_has_recorded() {
    for routes in ["job=second", "job=first"] {
        let mut world = World::in_short_form().await;
        stop(world.start(routes));
        // The workers' binary would lack the endpoint.
        world
            .execute("DELETE FROM idem_declarations WHERE consumer = 'endpoint'")
            .await;
        stop(Web::start(&mut world, "").process);
        let claims = "INSERT INTO processed_messages (consumer, message_id, processed_at) \
            VALUES ('second', '1', '2020-01-01 00:00:00'), ('endpoint', '1', '2020-01-01 00:00:00')";
        world.execute(claims).await;

        let web = Web::start(&mut world, "");
        let own = "processed_messages WHERE consumer = 'endpoint'";
        until("the pruner", async || count(&world, own).await == 0).await;
        stop(web.process);
        assert_eq!(count(&world, "processed_messages").await, 1, "{routes}");
    }
}
