//! An event that fails holds up its own key, and no other.

use super::world::*;

const HOUR: Duration = Duration::from_hours(1);

#[tokio::test]
async fn p14_later_events_of_a_key_wait_while_the_broker_refuses_an_earlier_event() {
    let world = World::new().await;
    let events = numbered("a", 700);
    world.publish(&events.join(" ")).await;
    world.broker.answer_to("a1", Answer::Refuse);
    let pause = Duration::from_millis(50);
    let relay = start(world.relay().attempts(u32::MAX).backoff(pause, pause));
    until("three refusals", async || world.broker.tried("a1").len() >= 3).await;
    relay.rounds.let_cursors_advance().await;
    assert_eq!(world.broker.got(""), ["a0"]);
    world.broker.confirm_all();
    world.broker.receives("a1").await;
    world.publish("a-last").await;
    world.empties().await;
    assert_eq!(world.broker.got(""), [events, vec!["a-last".to_owned()]].concat());
}

/// Other keys are not held up.
#[tokio::test]
async fn p14_a_refused_event_is_retried_with_backoff_and_then_dead_lettered() {
    const COLUMNS: &str = "key_hash, id, aggregatetype, aggregateid, type, payload, headers, published_at";
    let world = World::new().await;
    world.publish("a1").await;
    world.publish(&["a2"; 100].join(" ")).await;
    for _ in 0..10 {
        let copies = format!("INSERT INTO outbox ({COLUMNS}) SELECT {COLUMNS} FROM outbox WHERE position > 1");
        world.run(&copies).await;
    }
    world.publish("b1").await;
    world.broker.answer_to("a1", Answer::Refuse);
    let _relay = start(world.relay().attempts(3).backoff(HOUR, 9 * HOUR));
    world.broker.receives("b1").await;

    let first = Filter::all().positions([1]);
    let entry = async || world.outbox.list(&first, 1).await.unwrap().remove(0);
    for attempts in 1..=2 {
        until("a refusal", async || entry().await.attempts == attempts).await;
        let entry = entry().await;
        let pause = entry.due_at.unwrap().duration_since(std::time::SystemTime::now());
        assert_eq!(pause.unwrap().as_secs().div_ceil(3600), u64::from(attempts));
        assert_eq!((entry.state, entry.holds_key), (State::Refused, true));
        world.run("UPDATE idem_outbox_blocks SET due_at = 0").await;
    }
    until("a dead letter", async || entry().await.state == State::Dead).await;
    let error = entry().await.error.unwrap();
    assert_eq!(error, "the broker refused the event: no queue takes it");

    world.publish("a3 b2").await;
    world.broker.receives("b2").await;
    assert_eq!(world.broker.tried("a"), ["a1"; 3]);
    assert_eq!(world.outbox.count(&Filter::all().key("a")).await.unwrap(), 102_402);
    let status = world.outbox.status().await.unwrap();
    assert_eq!((status.dead, status.held_keys, status.refused), (1, 1, 0));
    assert!(status.oldest.is_some());
}

#[tokio::test]
async fn p14_a_blocked_key_resumes_in_order_once_its_dead_letter_is_retried_or_discarded() {
    let world = World::new().await;
    world.publish("a1 a2 b1 b2").await;
    world.broker.answer(|_| Answer::Refuse);
    let relay = start(world.relay().attempts(1));
    world.reaches(State::Dead, 2).await;
    relay.rounds.let_cursors_advance().await;
    world.broker.confirm_all();
    let dead = Filter::all().state(State::Dead);
    assert_eq!(world.outbox.retry(&Filter::all().key("a")).await.unwrap(), 1);
    assert_eq!(world.outbox.discard(&dead.key("b")).await.unwrap(), 1);
    until("no blocks", async || world.rows("idem_outbox_blocks").await == 0).await;
    world.publish("a3 b3").await;
    world.empties().await;
    assert_eq!(world.broker.got("a"), ["a1", "a2", "a3"]);
    assert_eq!(world.broker.got("b"), ["b2", "b3"]);
}

#[tokio::test]
async fn a_dead_lettered_event_does_not_block_its_key_if_its_topic_is_configured_to_continue() {
    let world = World::new().await;
    let events = [event("a1").topic("mail"), event("a2"), event("b1"), event("b2")];
    world.publish_all(events).await;
    world.broker.answer(|text| {
        if text.ends_with('1') {
            Answer::Refuse
        } else {
            Answer::Confirm
        }
    });
    world.relay().attempts(1).go_on("mail").flush().await.unwrap();
    assert_eq!(world.flush().await, ["a2"]);
    assert_eq!(world.count(State::Dead).await, 2);

    world.broker.confirm_all();
    assert_eq!(world.outbox.retry(&Filter::all().topic("mail")).await.unwrap(), 1);
    assert_eq!(world.flush().await, ["a2", "a1"]);
}

#[tokio::test]
async fn p14_an_event_older_than_max_age_is_dead_lettered_instead_of_sent() {
    let world = World::new().await;
    world.publish("a1 a2 a3").await;
    world
        .run("UPDATE outbox SET published_at = published_at - 73 * 3600000")
        .await;
    assert_eq!(world.flush().await, NONE);
    let letters = world.outbox.list(&Filter::all().state(State::Dead), 9).await.unwrap();
    assert!(
        letters[0].error.as_ref().unwrap().contains("more than 3d"),
        "{letters:?}"
    );

    // The next one is just as old.
    assert_eq!(world.outbox.discard(&Filter::all().positions([1])).await.unwrap(), 1);
    assert_eq!(world.flush().await, NONE);

    let id = world.outbox.list(&Filter::all(), 1).await.unwrap()[0]
        .event
        .id()
        .parse()
        .unwrap();
    assert_eq!(world.outbox.retry(&Filter::all().ids([id])).await.unwrap(), 1);
    assert_eq!(world.flush().await, ["a2", "a3"]);
}

#[tokio::test]
async fn an_event_with_corrupt_headers_is_dead_lettered() {
    let world = World::new().await;
    world.publish("a1 b1").await;
    world.run("UPDATE outbox SET headers = '[' WHERE position = 1").await;
    world.relay().attempts(1).flush().await.unwrap();
    assert_eq!(world.broker.got(""), ["b1"]);
    assert_eq!(world.count(State::Dead).await, 1);
}

#[tokio::test]
async fn discarding_all_events_of_a_blocked_key_sends_none_of_them() {
    let world = World::new().await;
    world.publish(&numbered("a", 4000).join(" ")).await;
    world.broker.answer_to("a0", Answer::Refuse);
    let _relay = start(world.relay().attempts(1));
    world.reaches(State::Dead, 1).await;
    assert_eq!(world.outbox.discard(&Filter::all().key("a")).await.unwrap(), 4000);
    world.empties().await;
    assert_eq!(world.broker.got(""), NONE);
}
