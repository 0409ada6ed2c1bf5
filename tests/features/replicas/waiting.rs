//! A deploy changes where a consumer's failed messages wait.

use idem_tests::consuming::until;

use super::web::count;
use super::world::{World, stop};

const ORDERED: &str = "ordered paid:first sent:mail";

#[tokio::test(flavor = "multi_thread")]
async fn p21_under_an_order_the_inbox_has_to_be_chosen_and_needs_a_full_stop() {
    let mut world = World::new(false).await;
    let old = world.start(ORDERED);
    world.settings.push(("WAITS", "by default".to_owned()));
    let refusal = world.refusal(ORDERED);
    assert!(refusal.contains("choose one of these"), "{refusal}");

    world.settings.push(("WAITS", "true".to_owned()));
    let refusal = world.refusal(ORDERED);
    assert!(refusal.contains("stop all replicas"), "{refusal}");
    stop(old);
    let _chosen = world.start(ORDERED);

    // Once it has run with the inbox, the call is no longer needed.
    world.settings.pop();
    world.start(ORDERED);
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_without_an_order_a_rolling_deploy_gains_the_inbox() {
    let mut world = World::new(false).await;
    let _old = world.start("paid:first");
    world.settings.push(("WAITS", "by default".to_owned()));
    world.start("paid:first");
}

#[tokio::test(flavor = "multi_thread")]
async fn p21_going_back_to_the_broker_needs_an_empty_inbox_but_a_restart_during_that_deploy_is_not_refused() {
    let mut world = World::new(true).await;
    let old = world.start(ORDERED);
    world.send("sent", 0..1).await;
    let copies = "idem_inbox WHERE handler = 'mail'";
    until("the copy", async || count(&world, copies).await == 1).await;
    world.settings.push(("WAITS", "false".to_owned()));
    let refusal = world.refusal(ORDERED);
    assert!(refusal.contains("would never be delivered"), "{refusal}");

    world.execute("DELETE FROM idem_inbox").await;
    let _new = world.start(ORDERED);
    stop(old);
    world.settings.pop();
    world.start(ORDERED);
}
