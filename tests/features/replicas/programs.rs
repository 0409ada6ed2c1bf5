//! Which workers on one source are versions of one program, and which are different programs.

use idem::internal::LEASE;
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::web::count;
use super::world::{World, stop};

/// Sends messages, and returns how many of them are kept for the handler `second`.
async fn kept_for_second(world: &World, kind: &str) -> i64 {
    sleep(LEASE).await;
    world.send(kind, 0..20).await;
    world.until_acknowledged().await;
    count(world, "idem_inbox WHERE handler = 'second'").await
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_rollback_of_a_rewritten_handler_applies_no_message_twice() {
    let world = World::in_short_form().await;
    let old = world.start("paid=second");
    world.let_pass(60).await;
    let rewritten = world.start("paid=first");
    stop(old);
    assert_eq!(kept_for_second(&world, "paid").await, 0);

    world.let_pass(60).await;
    let _rolled_back = world.start("paid=second");
    stop(rewritten);
    sleep(LEASE).await;
    world.send("paid", 20..40).await;
    world.ends_with("second", 20..40).await;
    world.ends_with("first", 0..20).await;
    assert_eq!(world.attention(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_handler_that_was_rewritten_a_month_ago_is_owed_nothing() {
    let world = World::in_short_form().await;
    stop(world.start("paid=second"));
    stop(world.start("paid=first"));
    world.let_pass(30 * 24 * 60).await;
    let _upgraded = world.start("paid=first");
    assert_eq!(kept_for_second(&world, "paid").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_program_with_the_same_type_gets_the_messages_that_came_after_its_first_short_run() {
    let world = World::in_short_form().await;
    let _service = world.start("paid=first");
    world.let_pass(60).await;
    stop(world.start("paid=second"));
    world.let_pass(11).await;
    assert_eq!(kept_for_second(&world, "paid").await, 20);
    let concerns = world.attention().join("\n");
    assert!(concerns.contains("`idem dismiss --handler second`"), "{concerns}");

    let _second_run = world.start("paid=second");
    world.ends_with("second", 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_once_a_script_is_dismissed_a_rewritten_handler_is_owed_nothing_again() {
    const WITNESSES: &str = "idem_processes WHERE report LIKE '%has_strangers%'";
    let world = World::in_short_form().await;
    let old = world.start("paid=second");
    world.let_pass(60).await;
    stop(world.start("paid=first"));
    world.let_pass(11).await;
    until("the evidence", async || count(&world, WITNESSES).await == 1).await;
    world.actions().dismiss_processes(None).await.unwrap();

    let _rewritten = world.start("paid=first");
    stop(old);
    assert_eq!(kept_for_second(&world, "paid").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_program_that_shares_a_handler_is_owed_its_messages_through_the_others_deploys() {
    let world = World::in_short_form().await;
    let away = world.start("paid=first sent=second");
    let other = world.start("paid=first");
    world.let_pass(11).await;
    stop(away);

    // The third start removes the only row that has run beside the program that is away.
    stop(other);
    let other = world.start("paid=first");
    world.let_pass(60).await;
    let _other = world.start("paid=first");
    stop(other);
    assert_eq!(count(&world, "idem_processes").await, 3);
    assert_eq!(kept_for_second(&world, "sent").await, 20);

    let _back = world.start("paid=first sent=second");
    world.ends_with("second", 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_two_programs_with_the_same_type_are_deployed_together() {
    let world = World::in_short_form().await;
    let old = [world.start("paid=second"), world.start("paid=first")];
    world.let_pass(11).await;
    drop(old.map(stop));
    let _first = world.start("paid=first");
    assert_eq!(kept_for_second(&world, "paid").await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_wildcard_and_a_single_type_replace_each_other_neither_at_once_nor_later() {
    for [away, other] in [["paid=second", "#=first"], ["#=second", "paid=first"]] {
        let world = World::in_short_form().await;
        stop(world.start(away));
        let _other = world.start(other);
        world.let_pass(60).await;
        assert_eq!(kept_for_second(&world, "paid").await, 20, "{away}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_dismissed_canary_is_forgotten_by_a_worker_that_has_stopped_too() {
    const WITNESSES: &str = "idem_processes WHERE report LIKE '%\"foreign_routes\":[{%'";
    let world = World::in_short_form().await;
    let old = world.start("paid=second");
    let canary = world.start("paid=second paid=first");
    world.let_pass(11).await;
    stop(canary);
    until("the evidence", async || count(&world, WITNESSES).await > 0).await;
    let _restarted = world.start("paid=second");
    stop(old);
    assert!(count(&world, &format!("{WITNESSES} AND state = 'stopped'")).await > 0);

    world.actions().dismiss_program(None, "first").await.unwrap();
    assert_eq!(count(&world, &format!("{WITNESSES} AND state = 'stopped'")).await, 0);
    assert_eq!(count(&world, "idem_processes").await, 2);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_program_stays_owed_if_another_is_dismissed_while_both_are_stopped() {
    const WITNESSES: &str = "idem_processes WHERE report LIKE '%has_strangers%' AND state = 'running'";
    let world = World::in_short_form().await;
    let away = world.start("paid=second");
    let other = world.start("paid=first");
    world.let_pass(11).await;
    stop(other);
    until("the evidence", async || count(&world, WITNESSES).await == 1).await;
    stop(away);
    world.actions().dismiss_program(None, "first").await.unwrap();

    let _first = world.start("paid=first");
    assert_eq!(kept_for_second(&world, "paid").await, 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_version_that_is_dismissed_during_a_full_stop_is_forgotten_at_the_next_start() {
    const WITNESSES: &str = "idem_processes WHERE report LIKE '%\"foreign_routes\":[{%'";
    let world = World::in_short_form().await;
    let both = [world.start("paid=first paid=second"), world.start("paid=first")];
    world.let_pass(9).await;
    // This makes the other version read the new times. It is idle during the last minute, and has to store the evidence by itself.
    stop(world.start("paid=first paid=second"));
    until("the evidence", async || count(&world, WITNESSES).await > 0).await;
    drop(both.map(stop));
    world.actions().dismiss_program(None, "second").await.unwrap();

    stop(world.start("paid=first"));
    let rolled_back = world.start("paid=first paid=second");
    let _second_try = world.start("paid=first");
    stop(rolled_back);
    assert_eq!(kept_for_second(&world, "paid").await, 0);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_long_canary_that_removes_a_handler_needs_one_dismissal() {
    let world = World::in_short_form().await;
    let old = world.start("paid=first paid=second");
    let _canary = world.start("paid=first");
    world.let_pass(11).await;
    stop(old);
    assert_eq!(kept_for_second(&world, "paid").await, 20);

    world.actions().dismiss_processes(None).await.unwrap();
    sleep(LEASE).await;
    world.send("paid", 20..40).await;
    until("the messages", async || world.applied("first").await.len() == 40).await;
    world.until_acknowledged().await;
    assert_eq!(count(&world, "idem_inbox").await, 20);
}
