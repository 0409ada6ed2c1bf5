//! A release adds a job and the endpoint that sends it, and the web process is deployed before the workers.

use idem::inbox::{Entry, Filter};
use idem_tests::consuming::until;
use tokio::task::block_in_place;

use super::web::{Web, assert_healthy, count};
use super::world::{World, is_in_order, stop};

const OLD: &str = "job=first";
const NEW: &str = "job=first new=second";

/// Saves the time until the workers look at the waiting messages again.
const WAITS_END: &str = "UPDATE idem_inbox SET due_at = waits_from WHERE owner = 0 AND due_at IS NOT NULL";

/// Waits until a worker has put this many messages back into the inbox, and returns them.
async fn until_waiting(world: &World, messages: i64) -> Vec<Entry> {
    until("the waiting messages", async || {
        let has_letters = !world.letters().await.is_empty();
        has_letters || count(world, "idem_inbox WHERE owner = 0 AND error IS NOT NULL").await == messages
    })
    .await;
    assert_eq!(world.letters().await, []);
    let mut entries = Filter::all().list(&world.pool, 1000).await.unwrap();
    entries.retain(|entry| entry.error.is_some());
    entries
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

    // The first message of each key waits, and all others wait behind it.
    for entry in until_waiting(&world, 3).await {
        assert_eq!(entry.attempt, 1);
        assert!(entry.error.unwrap().contains("no running worker has a route"));
    }
    assert_eq!(count(&world, "effects").await, 0);
    // So a message is taken at most twice in a minute.
    assert_eq!(count(&world, "idem_inbox WHERE due_at > sent_at + 30000").await, 3);

    until("the concern", async || !world.attention().is_empty()).await;
    let [concern] = world.attention().try_into().unwrap();
    assert!(concern.contains("wait for the handler `second`"), "{concern}");
    assert_healthy(ready.strip_prefix("ready ").unwrap()).await;
    web.assert_healthy().await;

    let _new_worker = world.start(NEW);
    until("the end of the concern", async || world.attention().is_empty()).await;
    let lines = stop(old_worker);
    let warnings = lines.iter().filter(|line| line.contains("wait for the handler"));
    assert_eq!(warnings.count(), 1, "{lines:#?}");

    world.execute(WAITS_END).await;
    world.ends_with("second", 0..20).await;
    world.ends_with("first", 20..23).await;
    assert!(is_in_order(&world.applied("second").await));
    assert_eq!(world.letters().await, []);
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
    let _worker = world.start(OLD);
    stop(Web::start(&mut world, NEW).process);
    world.send("new", 0..1).await;
    until_waiting(&world, 1).await;

    world.execute("UPDATE idem_inbox SET sent_at = sent_at - 600000").await;
    world.execute(WAITS_END).await;
    until_letters(&world, 1).await;
    until("the end of the concern", async || {
        !world.attention().join("\n").contains("wait for the handler")
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_mistyped_type_and_a_route_that_the_worker_has_removed_are_dead_letters_at_once() {
    let mut world = World::in_short_form().await;
    let _old_web = Web::start(&mut world, "job=first removed=mail");
    let _worker = world.start(OLD);
    let _new_web = Web::start(&mut world, NEW);
    world.send("nwe", 0..1).await;
    world.send("removed", 1..2).await;
    until_letters(&world, 2).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_job_that_the_old_worker_ignores_does_not_wait() {
    let mut world = World::in_short_form().await;
    let worker = world.start(&format!("{OLD} ignore"));
    let _web = Web::start(&mut world, NEW);
    world.send("new", 0..1).await;
    world.ends_with("second", []).await;
    stop(worker);
    assert_eq!(world.replicas().await.ignored()[0].count, 1);
}
