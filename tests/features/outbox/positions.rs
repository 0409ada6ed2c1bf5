//! Positions that go back under a running relay, as after `TRUNCATE`, a restore or a failover that loses commits.

use std::time::SystemTime;

use super::world::*;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test]
async fn p14_a_keys_events_stay_in_order_when_the_outbox_is_truncated_under_a_running_relay() {
    let world = World::new().await;
    world.publish("b1 b2 b3 b4 b5").await;
    let relay = start(world.relay());
    world.empties().await;
    relay.rounds.let_cursors_advance().await;
    world.truncate(1).await;
    world.publish(&numbered("a", 8).join(" ")).await;
    world.empties().await;
    assert_eq!(world.broker.firsts("a"), numbered("a", 8));
}

#[tokio::test]
async fn p14_after_a_truncate_an_event_reusing_an_unconfirmed_events_row_id_is_sent() {
    let world = World::new().await;
    world.publish("b1 c1").await;
    world.broker.answer_to("c1", Answer::Delay);
    let relay = start(world.relay().timeout(HOUR).lease(Duration::from_secs(3)));
    world.reaches(State::Waiting, 1).await;
    relay.rounds.let_cursors_advance().await;
    world.truncate(2).await;
    world.publish("a1 a2").await;
    world.empties().await;
    assert_eq!(world.broker.firsts("a"), ["a1", "a2"]);
}

#[tokio::test]
async fn p14_after_a_truncate_an_event_reusing_a_dead_or_delayed_events_row_id_is_sent() {
    let world = World::new().await;
    let next_hour = SystemTime::now() + HOUR;
    world
        .publish_all([
            event("a-dead"),
            event("b-later").not_before(next_hour),
            event("c-later").not_before(next_hour),
        ])
        .await;
    world.broker.answer_to("a-dead", Answer::Refuse);
    let relay = start(world.relay().attempts(1));
    until("three blocks", async || world.rows("idem_outbox_blocks").await == 3).await;
    relay.rounds.let_cursors_advance().await;
    world.truncate(1).await;
    world.publish("a1 b1 d1 a2 b2 d2").await;
    until("all events", async || world.rows("outbox").await == 0).await;
    for key in ["a", "b", "d"] {
        assert_eq!(world.broker.firsts(key), [format!("{key}1"), format!("{key}2")]);
    }
}
