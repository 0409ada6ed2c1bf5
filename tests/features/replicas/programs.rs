//! Which workers on one source are versions of one program, and which are different programs.

use idem::internal::LEASE;
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::web::{Web, count};
use super::world::{World, stop};

/// Sends messages, and returns how many of them are kept for the handler `second`.
pub(super) async fn kept_for_second(world: &World, kind: &str) -> i64 {
    sleep(LEASE).await;
    world.send(kind, 0..20).await;
    world.until_acknowledged().await;
    count(world, "idem_inbox WHERE handler = 'second'").await
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_rollback_of_a_rewritten_handler_applies_no_message_twice_although_a_job_has_run_beside_it() {
    let world = World::in_short_form().await;
    let old = world.start("paid=second");
    stop(world.start("@job other=mail"));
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
async fn p20_a_job_with_the_services_handler_and_one_more_gets_the_messages_of_its_absence() {
    const JOB: &str = "@job paid=first paid=second";
    let mut world = World::in_short_form().await;
    let _web = Web::start(&mut world, "paid=first");
    let old = world.start("paid=first");
    stop(world.start(JOB));
    world.let_pass(60).await;
    let _restarted = world.start("paid=first");
    stop(old);
    assert_eq!(kept_for_second(&world, "paid").await, 20);
    let concerns = world.attention().join("\n");
    assert!(concerns.contains("`idem dismiss --handler second`"), "{concerns}");

    let _second_run = world.start(JOB);
    world.ends_with("second", 0..20).await;
    world.ends_with("first", 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_stopped_service_gets_the_messages_that_another_executable_takes_meanwhile() {
    for script in ["@script paid=first", "@script paid=first waive"] {
        let world = World::in_short_form().await;
        let service = world.start("paid=second");
        world.let_pass(60).await;
        stop(service);
        let _script = world.start(script);
        assert_eq!(kept_for_second(&world, "paid").await, 20);

        let _service = world.start("paid=second");
        world.ends_with("second", 0..20).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_one_of_two_new_programs_that_share_a_handler_restarts_without_dead_letters() {
    const MAILER: &str = "program=mailer paid=first sent=second";
    let world = World::in_short_form().await;
    let mailer = world.start(MAILER);
    let _billing = world.start("program=billing paid=first");
    stop(mailer);
    assert_eq!(kept_for_second(&world, "sent").await, 20);

    let _mailer = world.start(MAILER);
    world.ends_with("second", 0..20).await;
    assert_eq!(world.letters().await, []);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_long_canary_with_another_route_that_is_aborted_and_deployed_again_applies_nothing_twice() {
    const CANARY: &str = "booked=first ignore";
    let world = World::in_short_form().await;
    let old = world.start("paid=first ignore");
    let canary = world.start(CANARY);
    world.let_pass(30).await;
    stop(canary);
    world.let_pass(11).await;
    sleep(LEASE).await;

    // The sender reports each payment under both types.
    world.send("paid", 0..20).await;
    world.send("booked", 20..40).await;
    world.until_acknowledged().await;
    assert_eq!(count(&world, "idem_inbox").await, 0);
    stop(old);
    let _second_try = world.start(CANARY);
    world.ends_with("first", 0..20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_long_canary_that_narrows_a_route_leaves_no_old_messages_for_its_rollback() {
    const WIDE: &str = "paid=first sent=first";
    let world = World::in_short_form().await;
    let old = world.start(WIDE);
    let _canary = world.start("paid=first ignore-spam");
    world.let_pass(30).await;
    stop(old);
    sleep(LEASE).await;
    world.send("sent", 0..20).await;
    world.send("paid", 20..40).await;
    world.until_acknowledged().await;
    assert_eq!(count(&world, "idem_inbox").await, 0);

    world.let_pass(24 * 60).await;
    let _rolled_back = world.start(WIDE);
    world.ends_with("first", 20..40).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_long_canary_that_removes_a_handler_needs_no_dismissal() {
    let world = World::in_short_form().await;
    let old = world.start("paid=first paid=second");
    let _canary = world.start("paid=first");
    world.let_pass(30).await;
    stop(old);
    assert_eq!(kept_for_second(&world, "paid").await, 0);
    assert_eq!(world.attention(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_program_with_a_new_name_leaves_no_rows_behind() {
    let world = World::in_short_form().await;
    stop(world.start("@shop-1.2.exe paid=first"));
    let names = async || {
        Vec::from_iter(
            world
                .replicas()
                .await
                .processes
                .into_iter()
                .filter_map(|process| process.program),
        )
    };
    assert_eq!(names().await, ["shop-1.2"]);

    world.let_pass(11).await;
    let _renamed = world.start("program=shop paid=first paid=second");
    until("the removal", async || names().await == ["shop"]).await;
}
