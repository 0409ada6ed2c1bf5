//! An attempt counts only against an event that is at fault.

use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Mutex};

use idem::outbox::{Outgoing, PublishError, Publisher};

use super::world::*;

/// Fails every call that overlaps with that of the payload `!`, as a broker does that refuses a whole batch.
struct Batching {
    broker: Broker,
    /// How often a call of that payload has begun or ended.
    edges: AtomicUsize,
}

impl Publisher for Batching {
    async fn publish(&self, event: &Outgoing) -> Result<(), PublishError> {
        let edge = usize::from(event.payload() == b"!");
        let before = self.edges.fetch_add(edge, Relaxed);
        tokio::task::yield_now().await;
        if self.edges.fetch_add(edge, Relaxed) != before || before % 2 == 1 {
            return Err(PublishError::refused("the batch has an invalid record"));
        }
        self.broker.publish(event).await
    }
}

/// Those are still sent in order.
#[tokio::test]
async fn p14_a_refused_event_does_not_use_up_the_attempts_of_the_events_batched_with_it() {
    let world = World::new().await;
    let keys = || ('a'..='t').map(String::from);
    let words: Vec<String> = (0..3)
        .flat_map(|number| keys().map(move |key| format!("{key}{number}")))
        .collect();
    world
        .publish(&format!("{} ! {}", words[..5].join(" "), words[5..].join(" ")))
        .await;
    let publisher = Batching {
        broker: world.broker.clone(),
        edges: AtomicUsize::new(0),
    };
    assert_eq!(world.outbox.relay(&publisher).attempts(1).flush().await.unwrap(), 60);
    for key in keys() {
        assert_eq!(world.broker.got(&key), numbered(&key, 3));
    }
    let left = world.outbox.list(&Filter::all(), 9).await.unwrap();
    let left: Vec<_> = left
        .iter()
        .map(|entry| (entry.event.payload(), entry.state, entry.attempts))
        .collect();
    assert_eq!(left, [(&b"!"[..], State::Dead, 1)]);
    assert_eq!(publisher.edges.into_inner(), 4, "once among the others, and once alone");
}

/// Other keys are not held up meanwhile.
#[tokio::test]
async fn p16_a_refused_event_uses_up_no_attempt_while_another_send_is_unconfirmed() {
    let world = World::new().await;
    world.publish("a1 b1").await;
    world.broker.answer(|text| match text {
        "a1" => Answer::Delay,
        "b1" => Answer::Refuse,
        _ => Answer::Confirm,
    });
    let _relay = start(world.relay().attempts(1).timeout(Duration::MAX));
    until("a block", async || world.rows("idem_outbox_blocks").await == 1).await;
    world.publish("c1").await;
    world.broker.receives("c1").await;
    assert_eq!(world.rows("idem_outbox_blocks WHERE attempts > 0").await, 0);
    world.broker.answer_to("b1", Answer::Refuse);
    world.reaches(State::Dead, 1).await;
    assert_eq!(world.broker.got(""), ["c1", "a1"]);
}

/// The error includes the panic's message.
#[tokio::test]
async fn p14_a_publisher_that_panics_for_a_whole_topic_is_treated_as_an_outage() {
    let world = World::new().await;
    world.publish("a1 a2 b1").await;
    world.broker.answer(|text| {
        if text.starts_with('m') {
            Answer::Confirm
        } else {
            Answer::Panic
        }
    });
    let errors = Arc::new(Mutex::new(Vec::new()));
    let heard = Arc::clone(&errors);
    let relay = world
        .relay()
        .on_error(move |error| heard.lock().unwrap().push(error.to_string()));
    let _relay = start(relay.attempts(1));
    until("two blocks", async || {
        world.publish_all([event("m").topic("mail")]).await;
        world.rows("idem_outbox_blocks").await == 2
    })
    .await;
    assert_eq!(world.rows("idem_outbox_blocks WHERE attempts > 0").await, 0);
    let cause = "the broker is unavailable: its publisher has panicked: a bug in the publisher";
    assert_eq!(errors.lock().unwrap()[0], cause);
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(
        [world.broker.got("a"), world.broker.got("b")].concat(),
        ["a1", "a2", "b1"]
    );
}

#[tokio::test]
async fn an_event_is_dead_lettered_if_only_that_event_makes_the_publisher_panic() {
    let world = World::new().await;
    world.publish("a1").await;
    world.broker.answer_to("a1", Answer::Panic);
    let _relay = start(world.relay().attempts(1));
    until("a dead letter", async || {
        world.publish("b").await;
        world.count(State::Dead).await == 1
    })
    .await;
    let letter = world.outbox.list(&Filter::all().key("a"), 1).await.unwrap().remove(0);
    let cause = "the broker refused the event: its publisher has panicked: a bug in the publisher";
    assert_eq!((letter.state, letter.error.as_deref()), (State::Dead, Some(cause)));
}
