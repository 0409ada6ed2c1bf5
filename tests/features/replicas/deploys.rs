//! Two versions of a service run side by side.

use idem::DeadLetters;
use idem::failures::{Filter, State};
use idem::internal::LEASE;
use idem_tests::consuming::until;

use super::world::{World, is_in_order, stop};

/// Two old replicas and a new one get 60 messages of this type. The new one is stopped for the first half, which the old
/// ones therefore receive.
async fn deploy(waits: bool, [old, new]: [&str; 2], kind: &str, expected: (&str, Vec<u32>)) -> World {
    let world = World::new(waits).await;
    let _old = [world.start(old), world.start(old)];
    stop(world.start(new));
    world.send(kind, 0..30).await;
    world.until_acknowledged().await;
    let _new = world.start(new);
    world.send(kind, 30..60).await;
    world.ends_with(expected.0, expected.1).await;
    assert_eq!(world.letters().await, []);
    world
}

/// Runs a deploy with an inbox, and one without.
async fn both(routes: [&str; 2], kind: &str, handler: &str, step: usize) -> (World, World) {
    let run = |waits| deploy(waits, routes, kind, (handler, (0..60).step_by(step).collect()));
    (run(true).await, run(false).await)
}

/// With an inbox, it also gets them in order.
#[tokio::test(flavor = "multi_thread")]
async fn p20_a_second_handler_added_in_a_rolling_deploy_gets_every_message() {
    let routes = ["ordered paid:first", "ordered paid:first paid:second"];
    let (with, without) = both(routes, "paid", "second", 1).await;
    assert!(is_in_order(&with.applied("second").await));
    for world in [with, without] {
        world.ends_with("first", 0..60).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_message_type_added_in_a_rolling_deploy_reaches_its_handler_without_dead_letters() {
    both(["paid:first", "paid:first sent:second"], "sent", "second", 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_previously_ignored_type_reaches_its_handler_during_a_rolling_deploy() {
    both(
        ["ignore paid:first", "ignore paid:first sent:first"],
        "sent",
        "first",
        1,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_rolling_deploy_that_changes_the_routing_field_loses_no_message_for_the_new_handler() {
    both(
        ["ignore paid:first", "ignore by-field even:second"],
        "sent",
        "second",
        2,
    )
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_replica_that_resumes_after_a_freeze_loses_no_message_for_a_newly_added_handler() {
    let world = World::new(true).await;
    let old = [world.start("paid:first"), world.start("paid:first")];
    // On SQLite, a process that is frozen in a write would lock the others out.
    let lock = idem::begin(&world.pool).await.unwrap();
    for process in &old {
        process.signal("STOP");
    }
    drop(lock);
    stop(world.start("paid:first paid:second"));
    world.send("paid", 0..30).await;
    // The thawed replicas cannot write, and their rows are too old for a read to count. So they have only what they knew
    // before the deploy.
    world
        .execute("UPDATE idem_processes SET seen_at = seen_at - 10000 WHERE state = 'running'")
        .await;
    let mut blocker = idem::begin(&world.pool).await.unwrap();
    sqlx::raw_sql("UPDATE idem_processes SET version = version")
        .execute(&mut *blocker)
        .await
        .unwrap();
    for process in &old {
        process.signal("CONT");
    }
    tokio::time::sleep(LEASE / 2).await;
    blocker.commit().await.unwrap();
    world.until_acknowledged().await;
    let _new = world.start("paid:first paid:second");
    world.ends_with("second", 0..30).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_messages_for_a_handler_removed_by_a_rollback_are_kept_and_shown_as_unhandled() {
    for waits in [true, false] {
        let world = World::new(waits).await;
        let _old = [world.start("paid:first"), world.start("paid:first")];
        stop(world.start("paid:first paid:second"));
        world.send("paid", 0..10).await;
        world.until_acknowledged().await;
        let unhandled = world.unhandled().await;
        let shown: Vec<_> = unhandled
            .iter()
            .map(|entry| (&*entry.handler, entry.messages, entry.is_in_inbox))
            .collect();
        assert_eq!(shown, [("second", 10, waits)]);

        // Once the process is dismissed, its handler is owed nothing more.
        world.actions().dismiss_processes(None).await.unwrap();
        tokio::time::sleep(LEASE).await;
        world.send("paid", 10..20).await;
        world.until_acknowledged().await;
        let _new = world.start("paid:first paid:second");
        world.ends_with("second", 0..10).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_removed_handler_gets_its_messages_until_its_last_process_has_stopped() {
    let world = World::new(true).await;
    let old = world.start("paid:first paid:second");
    let _new = [world.start("paid:first"), world.start("paid:first")];
    world.send("paid", 0..30).await;
    world.ends_with("second", 0..30).await;
    stop(old);
    tokio::time::sleep(LEASE).await;
    world.send("paid", 30..60).await;
    world.ends_with("first", 0..60).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_an_old_replica_does_not_replay_dead_letters_of_a_type_that_it_cannot_route() {
    let world = World::new(false).await;
    let _old = [world.start("paid:first"), world.start("paid:first")];
    world.send("sent", 0..10).await;
    until("the letters", async || world.letters().await.len() == 10).await;
    stop(world.start("paid:first sent:second"));
    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    let _new = world.start("paid:first sent:second");
    world.ends_with("second", 0..10).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p12_a_dead_letter_older_than_the_retention_window_is_not_replayed_automatically() {
    let world = World::new(false).await;
    let _old = world.start("paid:first");
    stop(world.start("paid:first paid:second"));
    world.send("paid", 0..1).await;
    world.until_acknowledged().await;
    world
        .execute("UPDATE idem_dead_letters SET first_at = first_at - 14 * 86400000")
        .await;
    let _new = world.start("paid:first paid:second");
    world.ends_with("second", []).await;
    let letter = world.letters().await.remove(0);
    assert!(
        letter.state == State::Dead && letter.error.contains("twice"),
        "{letter:?}"
    );
    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    world.ends_with("second", 0..1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_service_with_the_same_consumer_name_on_another_queue_is_not_treated_as_a_replica() {
    let mut world = World::new(true).await;
    let _own = world.start("paid:first");
    world.settings.push(("QUEUE", "other".to_owned()));
    let (_other, findings) = world.start_with_findings("paid:first paid:second");
    assert!(findings.contains("the two are not replicas"), "{findings}");
    tokio::time::sleep(LEASE).await;
    world.send("paid", 0..10).await;
    world.ends_with("first", 0..10).await;
    world.ends_with("second", []).await;
}
