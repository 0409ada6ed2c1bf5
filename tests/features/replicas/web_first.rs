//! A release adds a job and the endpoint that sends it, and the web process is deployed before the workers.

use idem::internal::LEASE;
use idem_tests::consuming::until;
use tokio::task::block_in_place;

use super::web::{Web, assert_healthy, count};
use super::world::{World, is_in_order, stop};

const OLD: &str = "job=first";
const NEW: &str = "job=first new=second";

/// Saves the time until the workers look at the waiting messages again.
const WAITS_END: &str = "UPDATE idem_inbox SET due_at = waits_from WHERE leased_by = 0 AND due_at IS NOT NULL";

/// Waits until this many messages are stored for the handler `second`.
async fn until_kept(world: &World, messages: i64) {
    world.until_acknowledged().await;
    assert_eq!(world.letters().await, []);
    assert_eq!(count(world, "idem_inbox WHERE handler = 'second'").await, messages);
}

async fn until_letters(world: &World, letters: usize) {
    until("the dead letters", async || world.letters().await.len() == letters).await;
    for letter in world.letters().await {
        assert!(letter.error.starts_with("no route of `orders`"), "{}", letter.error);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_job_that_only_a_newer_web_process_routes_waits_in_its_keys_order_for_the_new_worker() {
    let mut world = World::in_short_form().await;
    let (old_worker, ready) = world.start_with_findings(OLD);
    let web = Web::start(&mut world, NEW);
    world.send("new", 0..20).await;
    world.send("job", 20..23).await;
    until_kept(&world, 20).await;

    // The later jobs wait behind them.
    assert_eq!(count(&world, "effects").await, 0);
    let concerns = world.attention().join("\n");
    assert!(
        concerns.contains("No running process has the handler `second`"),
        "{concerns}"
    );
    assert_healthy(ready.strip_prefix("ready ").unwrap()).await;
    web.assert_healthy().await;

    let _new_worker = world.start(NEW);
    stop(old_worker);
    world.ends_with("second", 0..20).await;
    world.ends_with("first", 20..23).await;
    assert!(is_in_order(&world.applied("second").await));
    assert_eq!(world.letters().await, []);
    assert_eq!(world.attention(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_new_handler_gets_its_messages_although_the_old_worker_ignores_or_routes_them_or_has_restarted() {
    for (old, restarts) in [("job=first ignore", false), ("#=first", false), (OLD, true)] {
        let mut world = World::in_short_form().await;
        let new = format!("{old} new=second");
        let mut old_worker = world.start(old);
        let _web = Web::start(&mut world, &new);
        if restarts {
            stop(old_worker);
            old_worker = world.start(old);
        }
        world.send("new", 0..20).await;
        until_kept(&world, 20).await;
        stop(old_worker);

        let _new_worker = world.start(&new);
        world.ends_with("second", 0..20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_job_from_a_web_binary_without_routes_waits_for_the_new_worker_also_beside_a_wildcard() {
    let mut world = World::in_short_form().await;
    let old_worker = world.start(&format!("{OLD} ignore"));
    let _web = Web::start(&mut world, "");
    world.send_jobs("new", 0..20).await;
    until("the concern", async || {
        world.attention().join("\n").contains("wait for a route")
    })
    .await;
    let lines = stop(old_worker).join("\n");
    assert!(lines.contains("wait for a route"), "{lines}");

    let _new_worker = world.start(NEW);
    world.execute(WAITS_END).await;
    world.ends_with("second", 0..20).await;
    assert!(is_in_order(&world.applied("second").await));
    assert_eq!(world.attention(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_webhook_without_a_route_holds_no_key_and_waits_only_beside_a_new_web_binary() {
    let mut world = World::in_short_form().await;
    let _worker = world.start(OLD);
    let _web = Web::start(&mut world, "");
    tokio::time::sleep(LEASE).await;
    world.send("github:new", 0..3).await;
    world.send("job", 3..6).await;
    until("the later messages", async || world.applied("first").await.len() == 3).await;
    tokio::time::sleep(2 * LEASE).await;
    assert_eq!(world.letters().await, []);

    world.let_pass(11).await;
    until_letters(&world, 3).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_timer_without_a_route_holds_no_key_beside_a_web_binary() {
    let mut world = World::in_short_form().await;
    let _worker = world.start(OLD);
    let _web = Web::start(&mut world, "");
    tokio::time::sleep(LEASE).await;
    let timer = idem::Event::new("removed", &())
        .key(0)
        .delay(std::time::Duration::from_millis(100));
    let mut tx = idem::begin(&world.pool).await.unwrap();
    idem::inbox::Queue::new(&world.pool, "orders")
        .send(&mut tx, "timer", timer)
        .await
        .unwrap();
    tx.commit().await.unwrap();
    until("its delivery", async || {
        count(&world, "idem_inbox WHERE is_started = 1").await == 1
    })
    .await;

    world.send_jobs("job", 3..4).await;
    until("the later message", async || world.applied("first").await == [3]).await;
    assert_eq!(world.letters().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_an_event_without_a_route_keeps_waiting_beside_a_webhook_that_has_no_name() {
    let mut world = World::in_short_form().await;
    let _worker = world.start(OLD);
    world.settings.push(("SENDER", "unnamed".to_owned()));
    let web = Web::start(&mut world, "");
    tokio::time::sleep(LEASE).await;
    world.let_pass(11).await;
    tokio::time::sleep(LEASE).await;
    web.send("1").await;

    until_letters(&world, 1).await;
    tokio::time::sleep(2 * LEASE).await;
    assert_eq!(count(&world, "idem_inbox WHERE topic = 'event'").await, 1);
    assert_eq!(world.letters().await.len(), 1);
}

/// This test lets the waits end by themselves.
#[tokio::test(flavor = "multi_thread")]
async fn p19_if_both_roles_start_at_once_every_new_job_runs_and_those_of_one_key_in_order() {
    let mut world = World::in_short_form().await;
    let old_worker = world.start(OLD);
    let mut new_worker = world.spawn(NEW);
    let _web = Web::start(&mut world, NEW);
    for number in 0..100 {
        world.send("new", number..number + 1).await;
        tokio::time::sleep(std::time::Duration::from_millis(60)).await;
    }
    block_in_place(|| new_worker.wait_for("the start", |line| line.starts_with("ready")));
    stop(old_worker);

    world.ends_with("second", 0..100).await;
    assert!(is_in_order(&world.applied("second").await));
    assert_eq!(world.letters().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_job_waits_for_ten_minutes_also_after_its_web_process_has_stopped_and_then_is_a_dead_letter() {
    let mut world = World::in_short_form().await;
    stop(Web::start(&mut world, "").process);
    let _worker = world.start(OLD);
    world.send("new", 0..1).await;
    world.execute("UPDATE idem_inbox SET sent_at = sent_at - 60000").await;
    until("a long wait", async || {
        count(
            &world,
            "idem_inbox WHERE leased_by = 0 AND error IS NOT NULL AND due_at > sent_at + 90000",
        )
        .await
            == 1
    })
    .await;

    world.execute("UPDATE idem_inbox SET sent_at = sent_at - 600000").await;
    world.execute(WAITS_END).await;
    until_letters(&world, 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_mistyped_type_and_a_route_that_the_worker_has_removed_are_dead_letters_within_seconds() {
    let mut world = World::in_short_form().await;
    let _old_web = Web::start(&mut world, "job=first removed=mail");
    let _worker = world.start(OLD);
    let _new_web = Web::start(&mut world, NEW);
    world.send("nwe", 0..1).await;
    world.send("removed", 1..2).await;
    until_letters(&world, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_an_old_web_process_that_restarts_with_a_removed_route_is_owed_nothing() {
    let mut world = World::in_short_form().await;
    let old_web = Web::start(&mut world, NEW);
    let _worker = world.start(OLD);
    stop(old_web.process);
    let _old_web = Web::start(&mut world, NEW);
    world.send("new", 0..3).await;
    world.send("job", 3..6).await;
    world.ends_with("first", 3..6).await;
    until_letters(&world, 3).await;
}
