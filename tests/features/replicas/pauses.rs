//! An operator pauses a consumer or a handler on all replicas.

use idem::DeadLetters;
use idem::failures::Filter;
use idem::internal::LEASE;
use idem::operator::{ActionError, ObjectionKind};
use idem_tests::consuming::until;
use tokio::time::sleep;

use super::world::{World, is_in_order, orders, stop};

/// The pause outlasts a restart.
#[tokio::test(flavor = "multi_thread")]
async fn p20_pausing_a_consumer_stops_its_deliveries_and_replays_on_every_replica() {
    const ROUTES: &str = "paid:first sent:first";
    let world = World::new(false).await;
    let earlier = world.start("paid:first");
    world.send("sent", 0..5).await;
    until("the letters", async || world.letters().await.len() == 5).await;
    stop(earlier);
    let [first, _second, _third] = [(); 3].map(|()| world.start(ROUTES));
    world.actions().pause(&orders(), None, "a wrong price").await.unwrap();
    sleep(LEASE).await;
    world.send("paid", 5..25).await;
    DeadLetters::new(&world.pool).replay(&Filter::all()).await.unwrap();
    stop(first);
    let _first = world.start(ROUTES);
    sleep(LEASE / 2).await;
    assert_eq!(world.applied("first").await, [0; 0]);

    let replicas = world.replicas().await;
    let pause = &replicas.pauses[0];
    assert_eq!((&*pause.who, &*pause.why), ("a test", "a wrong price"));
    assert_eq!(replicas.consumers(&world.inbox().await)[0].backlog, Some(20));
    world.actions().resume(&orders(), None).await.unwrap();
    world.ends_with("first", 0..25).await;
    let history = world.actions().history(&[], 10).await.unwrap().unwrap();
    let history: Vec<_> = history.iter().map(idem::operator::Record::summary).collect();
    assert_eq!(history, ["resumed `orders`", "paused `orders`"]);
}

/// Returns the world after the pause has ended, and both handlers have got all messages.
async fn pause_a_handler(waits: bool, routes: &str, others_get: usize) -> World {
    let world = World::new(waits).await;
    let _all = [(); 3].map(|()| world.start(routes));
    world.actions().pause(&orders(), Some("second"), "").await.unwrap();
    sleep(LEASE).await;
    world.send("paid", 0..20).await;
    until("the other handler", async || {
        world.applied("first").await.len() == others_get
    })
    .await;
    sleep(LEASE / 2).await;
    assert_eq!(world.applied("second").await, [0; 0]);
    world.actions().resume(&orders(), Some("second")).await.unwrap();
    world.ends_with("second", 0..20).await;
    world.ends_with("first", 0..20).await;
    assert_eq!(world.letters().await, []);
    world
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_a_paused_handlers_messages_wait_in_the_inbox_in_order() {
    let world = pause_a_handler(true, "ordered paid:first paid:second", 20).await;
    assert!(is_in_order(&world.applied("second").await));
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_without_an_inbox_a_paused_handlers_messages_wait_as_dead_letters() {
    pause_a_handler(false, "paid:first paid:second", 20).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn p20_without_an_inbox_a_paused_handlers_ordered_messages_block_their_keys() {
    let world = pause_a_handler(false, "ordered paid:first paid:second", 3).await;
    assert!(is_in_order(&world.applied("second").await));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_pause_with_an_unknown_handler_or_an_overlong_reason_is_refused() {
    let world = World::new(false).await;
    let _process = world.start("paid:first");
    for (handler, why, kind) in [
        ("frist", String::new(), ObjectionKind::Missing),
        ("first", "x".repeat(501), ObjectionKind::Invalid),
    ] {
        let refused = world.actions().pause(&orders(), Some(handler), &why).await;
        assert!(matches!(refused, Err(ActionError::Refused(objection)) if objection.kind == kind));
    }
    assert_eq!(world.replicas().await.pauses, []);
}
