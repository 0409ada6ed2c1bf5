//! The relay loses nothing, wherever it stops.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use idem_tests::Wire;

use super::world::*;

#[tokio::test]
async fn p14_an_event_is_resent_with_the_same_id_if_the_relay_dies_before_deleting_it() {
    let world = World::new().await;
    world.publish("a1 a2").await;
    world.broker.answer_to("a1", Answer::Swallow);
    let killed = start(world.relay().lease(Duration::from_secs(1)));
    world.broker.receives("a1").await;
    drop(killed);
    world.broker.confirm_all();
    let _relay = start(world.relay());
    world.empties().await;
    assert_eq!(world.broker.got(""), ["a1", "a1", "a2"]);
    assert_eq!(world.broker.firsts(""), ["a1", "a2"]);
}

#[tokio::test]
async fn p14_a_broker_outage_or_a_lost_confirmation_does_not_count_as_an_attempt() {
    let world = World::new().await;
    world.publish("a1 a2 b1").await;
    world.broker.answer(|text| {
        if text == "a1" {
            Answer::Unavailable
        } else {
            Answer::Swallow
        }
    });
    let _relay = start(world.relay().attempts(1).timeout(Duration::from_millis(100)));
    let has_retried = async || world.broker.tried("a1").len() > 2 && world.broker.tried("b1").len() > 2;
    until("three tries", has_retried).await;
    assert_eq!((world.count(State::Dead).await, world.broker.tried("a2")), (0, vec![]));
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.firsts("a"), ["a1", "a2"]);
}

#[tokio::test]
async fn p14_the_relay_resumes_sending_after_database_errors() {
    let world = World::new().await;
    let errors = Arc::new(AtomicUsize::new(0));
    let counter = errors.clone();
    world.publish("a1 a2").await;
    world.broker.answer(|_| Answer::Delay);
    let _relay = start(
        world
            .relay()
            .on_error(move |_| _ = counter.fetch_add(1, Ordering::Relaxed)),
    );
    until("a1 on its way", async || world.broker.tried("") == ["a1"]).await;
    world.run("ALTER TABLE outbox RENAME TO elsewhere").await;
    world.broker.confirm_all();
    until("two errors", async || errors.load(Ordering::Relaxed) > 1).await;
    world.run("ALTER TABLE elsewhere RENAME TO outbox").await;
    world.publish("a3").await;
    world.empties().await;
    assert_eq!(world.broker.got(""), ["a1", "a2", "a3"]);
}

/// A server hands out the same positions again after it has lost commits.
#[tokio::test]
async fn p14_no_event_is_lost_when_the_database_reuses_outbox_positions() {
    let world = World::new().await;
    world.publish("a1 a2 a3 b1").await;
    world.broker.answer_to("b1", Answer::Delay);
    let relay = start(world.relay());
    world.reaches(State::Waiting, 1).await;
    relay.rounds.let_cursors_advance().await;
    world
        .run(match WIRE {
            Some(Wire::Postgres) => "DELETE FROM outbox; ALTER TABLE outbox ALTER position RESTART",
            Some(Wire::MySql) => "DELETE FROM outbox; ALTER TABLE outbox AUTO_INCREMENT = 1",
            None => "DELETE FROM outbox; DELETE FROM sqlite_sequence",
        })
        .await;
    world.publish("c1 d1 e1 f1").await;
    assert_eq!(world.rows("outbox WHERE position > 4").await, 0);
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.firsts("").len(), 8);
}

/// Its own events stay in order.
#[tokio::test]
async fn p14_a_slow_key_with_a_long_backlog_does_not_block_other_keys() {
    let world = World::new().await;
    let backlog = numbered("a", 6000);
    world.publish(&backlog.join(" ")).await;
    world.publish("b1").await;
    world.broker.answer_to("a0", Answer::Delay);
    let relay = start(world.relay());
    world.broker.receives("b1").await;
    relay.rounds.let_cursors_advance().await;
    world.broker.confirm_all();
    world.publish("a-last").await;
    world.empties().await;
    assert_eq!(world.broker.got("a"), [backlog, vec!["a-last".to_owned()]].concat());
}

#[tokio::test]
async fn p14_the_relay_keeps_sending_while_another_transaction_holds_an_old_snapshot() {
    let world = World::new().await;
    let mut old = world.pool.begin().await.unwrap();
    sqlx::raw_sql("SELECT count(*) FROM outbox")
        .execute(&mut *old)
        .await
        .unwrap();
    let _relay = start(world.relay());
    for round in numbered("a", 5) {
        world.publish(&round).await;
        world.empties().await;
    }
    assert_eq!(world.broker.got(""), numbered("a", 5));
}

#[tokio::test]
async fn the_number_of_unconfirmed_events_stays_within_the_concurrency_limit() {
    let world = World::new().await;
    world.publish("a1 b1 c1 d1").await;
    world.broker.answer(|_| Answer::Delay);
    let _relay = start(world.relay().concurrency(2));
    until("two on their way", async || world.broker.tried("").len() >= 2).await;
    assert_eq!(world.broker.tried(""), ["a1", "b1"]);
}

#[tokio::test]
async fn keep_sent_retains_sent_events_so_that_they_can_be_resent() {
    const DAY: Duration = Duration::from_hours(24);
    let world = World::new().await;
    world.publish("a1 a2 b1").await;
    assert_eq!(world.relay().keep_sent(DAY).flush().await.unwrap(), 3);
    let sent = Filter::all().state(State::Sent).key("a");
    assert_eq!(world.outbox.list(&sent, 9).await.unwrap()[1].event.payload(), b"a2");
    world
        .run("UPDATE idem_outbox_sent SET sent_at = 1, published_at = 1")
        .await;

    assert_eq!(world.outbox.resend(&Filter::all().key("a")).await.unwrap(), 2);
    world.relay().keep_sent(DAY).flush().await.unwrap();
    assert_eq!(world.broker.got("a"), ["a1", "a2", "a1", "a2"]);
    assert_eq!(world.broker.firsts("").len(), 3);
    assert_eq!(world.count(State::Sent).await, 2, "the old copies are gone");
    assert_eq!(world.outbox.discard(&sent).await.unwrap(), 2);
    assert_eq!(world.count(State::Sent).await, 0);
}

#[tokio::test]
async fn a_relay_returns_an_error_when_its_pool_is_closed() {
    let world = World::new().await;
    let relay = world.relay();
    let (result, ()) = tokio::join!(relay.run(std::future::pending()), world.pool.close());
    assert!(matches!(result, Err(Error::Database { .. })));
}

#[tokio::test]
async fn p14_a_key_that_keeps_failing_as_unavailable_gives_its_concurrency_slot_to_other_keys() {
    let world = World::new().await;
    world.publish("a1 a2 b1").await;
    world.broker.answer_to("a1", Answer::Unavailable);
    let _relay = start(world.relay().attempts(1).concurrency(1));
    world.broker.receives("b1").await;
    world.broker.confirm_all();
    world.empties().await;
    assert_eq!(world.broker.got(""), ["b1", "a1", "a2"]);
}

#[tokio::test]
async fn events_are_sent_even_if_pruning_the_table_of_sent_events_fails() {
    let world = World::new().await;
    world.run("DROP TABLE idem_outbox_sent").await;
    world.publish("a1").await;
    let _relay = start(world.relay().keep_sent(Duration::ZERO));
    world.broker.receives("a1").await;
}
