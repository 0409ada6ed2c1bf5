//! A program, or a version of one, is away while its messages arrive.

use std::time::Duration;

use idem::Pruner;
use idem::internal::{LEASE, Member};
use idem::operator::Disposition;
use idem::replicas::{Presence, Report};
use idem_tests::consuming::until;

use super::web::{assert_healthy, count};
use super::world::{World, is_in_order, stop};

const AN_HOUR_PASSES: &str = "UPDATE idem_processes SET seen_at = seen_at - 3600000 WHERE state = 'stopped'";

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_program_that_is_away_gets_its_messages_later_and_holds_up_no_other() {
    let world = World::in_short_form().await;
    let away = world.start("@job paid=second sent=second");
    let _other = world.start("paid=first");
    assert_eq!(world.attention(), [""; 0]);
    stop(away);
    world.execute(AN_HOUR_PASSES).await;
    let _later = world.start("paid=first");

    world.send("sent", 0..10).await;
    world.send("paid", 10..20).await;
    until("the other program", async || world.applied("first").await.len() == 10).await;
    world.until_acknowledged().await;
    let concerns = world.attention().join("\n");
    assert!(concerns.contains("`idem dismiss --handler second`"), "{concerns}");

    let _back = world.start("@job paid=second sent=second");
    world.ends_with("second", 0..20).await;
    assert!(is_in_order(&world.applied("second").await));
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_dismissing_one_program_keeps_the_messages_of_another_that_is_away() {
    let world = World::in_short_form().await;
    let away = [world.start("@job paid=second"), world.start("@script paid=mail")];
    let _running = world.start("paid=first");
    drop(away.map(stop));

    let actions = world.actions();
    let applied = actions.dismiss_processes(None).await.unwrap();
    assert_eq!(
        [Disposition::Done, Disposition::Away].map(|one| applied.count(one)),
        [0, 2]
    );
    actions.dismiss_program(None, "first").await.unwrap_err();
    let applied = actions.dismiss_program(None, "mail").await.unwrap();
    assert_eq!(applied.count(Disposition::Done), 1);

    tokio::time::sleep(LEASE).await;
    world.send("paid", 0..5).await;
    world.until_acknowledged().await;
    let unhandled = world.unhandled().await;
    let kept: Vec<_> = unhandled.iter().map(|one| (&*one.handler, one.messages)).collect();
    assert_eq!(kept, [("second", 5)]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_only_its_keys_wait_while_a_version_with_a_wider_route_restarts() {
    const WIDE: &str = "paid=first sent=first";
    let world = World::in_short_form().await;
    let (_narrow, ready) = world.start_with_findings("paid=first");
    stop(world.start(WIDE));
    tokio::time::sleep(LEASE).await;
    world.send("sent", 0..2).await;
    world.send("paid", 2..6).await;
    world.until_acknowledged().await;
    until("the third key", async || world.applied("first").await.len() >= 2).await;
    tokio::time::sleep(2 * LEASE).await;
    assert_eq!(world.applied("first").await, [2, 5]);
    assert_healthy(ready.strip_prefix("ready ").unwrap()).await;

    let _wide = world.start(WIDE);
    world.ends_with("first", 0..6).await;
    assert!(is_in_order(&world.applied("first").await));
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_handler_goes_on_after_the_rollback_of_a_canary_with_another_handler() {
    let world = World::in_short_form().await;
    let _old = world.start("paid=first");
    stop(world.start("paid=first sent=second"));
    tokio::time::sleep(LEASE).await;
    world.send("sent", 0..3).await;
    world.send("paid", 3..9).await;
    until("the payments", async || world.applied("first").await.len() == 6).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_handler_goes_on_while_another_program_with_its_wider_route_is_away() {
    let world = World::in_short_form().await;
    stop(world.start("@job paid=first sent=first"));
    world.execute(AN_HOUR_PASSES).await;
    let _narrow = world.start("paid=first");
    world.send("sent", 0..20).await;
    world.send("paid", 20..40).await;
    until("its own messages", async || world.applied("first").await.len() == 20).await;

    let _wide = world.start("@job paid=first sent=first");
    world
        .execute("UPDATE idem_inbox SET due_at = waits_from WHERE leased_by = 0")
        .await;
    world.ends_with("first", 0..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p19_a_handler_keeps_its_order_while_another_program_with_its_wider_route_restarts() {
    let world = World::in_short_form().await;
    let _narrow = world.start("paid=first");
    stop(world.start("@job paid=first sent=first"));
    world.send("sent", 0..1).await;
    // This message has the same key, and the next one another.
    world.send("paid", 3..5).await;
    until("the other key", async || world.applied("first").await.contains(&4)).await;

    let _wide = world.start("@job paid=first sent=first");
    world
        .execute("UPDATE idem_inbox SET due_at = waits_from WHERE leased_by = 0 AND due_at IS NOT NULL")
        .await;
    world.ends_with("first", [0, 3, 4]).await;
    assert_eq!(world.applied("first").await, [4, 0, 3]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_an_idle_process_needs_no_report_while_a_program_is_away_and_notices_its_dismissal() {
    let world = World::in_short_form().await;
    stop(world.start("paid=second"));
    world.execute(AN_HOUR_PASSES).await;
    let mut own = world.replicas().await.processes.remove(0).consumers;
    own[0].handlers.clear();

    let member = Member::new(&world.pool, "test", own);
    let known = member.report(Presence::Running, &Report::default()).await;
    let known = known.unwrap().unwrap();
    assert_eq!(known.others.len(), 1);
    let every = Duration::from_secs(1);
    let known = member.confirm(&known, every).await.unwrap();
    world.actions().dismiss_processes(None).await.unwrap();
    assert!(member.confirm(&known, every).await.is_none());
}

#[tokio::test(flavor = "multi_thread")]
async fn p12_the_copies_for_a_program_that_is_away_keep_only_its_own_claims() {
    let world = World::in_short_form().await;
    stop(world.start("@job paid=second sent=second"));
    let _other = world.start("paid=first");
    world.send("paid", 0..3).await;
    world.until_acknowledged().await;
    let claim = "INSERT INTO processed_messages (consumer, message_id) VALUES ('second', 'earlier')";
    world.execute(claim).await;
    world
        .execute("UPDATE processed_messages SET processed_at = '2020-01-01 00:00:00'")
        .await;
    world.execute("UPDATE idem_inbox SET waits_from = 0").await;

    let week = Duration::from_hours(7 * 24);
    let pruner = Pruner::new(&world.pool).window("first", week).window("second", week);
    pruner.run_once().await.unwrap();
    assert_eq!(count(&world, "processed_messages WHERE consumer = 'first'").await, 0);
    assert_eq!(count(&world, "processed_messages WHERE consumer = 'second'").await, 1);
}
