//! `Policy::retry_unmarked_errors` in a loop of one's own.

use idem::error::{Marked, Transience};
use idem::failures::Rule;

use super::passing::{AMPLE, peer, request};
use super::world::*;

const ALL_ATTEMPTS: [Reason; 3] = [Reason::Failed, Reason::Failed, Reason::GivenUp];

async fn retrying() -> World {
    let mut world = World::new().await;
    world.policy = Policy::new().attempts(3).retry_unmarked_errors();
    world
}

#[idempotent(key = "id", consumer = "unmarked", attempts = 3)]
async fn fail_with(#[tx] _: &mut Conn, id: &str, error: anyhow::Error) -> anyhow::Result<()> {
    Err(error)
}

async fn reason_for(world: &World, id: &str, error: impl Into<anyhow::Error>) -> Reason {
    let received = world.received(id).attempt(1);
    let result = Box::pin(fail_with(received.on(&world.pool), id, error.into())).await;
    received.verdict(&result).reason()
}

#[tokio::test]
async fn p15_own_errors_http_statuses_and_violated_constraints_use_all_attempts_without_opening_the_circuit() {
    let world = retrying().await;
    let deferred = if world.fixture.url.starts_with("mysql") { "" } else { "DEFERRABLE INITIALLY DEFERRED" };
    world.run("CREATE TABLE parents (id integer PRIMARY KEY)").await;
    world.run(&format!("CREATE TABLE children (id integer NOT NULL, FOREIGN KEY (id) REFERENCES parents (id) {deferred})")).await;
    let url = peer("HTTP/1.1 503 Service Unavailable\r\ncontent-length: 0\r\n\r\n", false).await;
    for expected in ALL_ATTEMPTS {
        assert_eq!(world.deliver("own", "refuse").await, expected);
        assert_eq!(world.deliver("null", "INSERT INTO children VALUES (NULL)").await, expected);
        assert_eq!(world.deliver("orphan", "INSERT INTO children VALUES (1)").await, expected);
        assert_eq!(world.deliver("twice", "INSERT INTO parents VALUES (2), (2)").await, expected);
        assert_eq!(reason_for(&world, "503", request(&url, AMPLE).await.unwrap_err()).await, expected);
        assert!(world.policy.outages().is_empty());
    }
    let attempts: Vec<_> = world.list().await.iter().map(|letter| letter.attempts).collect();
    assert_eq!(attempts, [3; 5]);
    assert_eq!(world.effects().await, NONE);
}

#[derive(Debug, thiserror::Error)]
#[error("the account is closed")]
struct Closed;

impl Transience for Closed {
    fn is_transient(&self) -> Option<bool> {
        Some(false)
    }
}
idem::transience!(Closed);

#[tokio::test]
async fn p15_a_mark_a_type_a_rule_a_bad_payload_and_an_invalid_key_still_end_a_message_at_once() {
    let mut world = retrying().await;
    world.policy = world.policy.clone().on::<std::fmt::Error>(|_| Some(Rule::GiveUp));
    assert_eq!(reason_for(&world, "mark", Marked::permanent("no")).await, Reason::GivenUp);
    assert_eq!(reason_for(&world, "type", Closed).await, Reason::GivenUp);
    assert_eq!(reason_for(&world, "rule", std::fmt::Error).await, Reason::GivenUp);
    assert_eq!(reason_for(&world, "payload", world.received("{").json::<u8>().unwrap_err()).await, Reason::GivenUp);
    assert_eq!(reason_for(&world, "", anyhow::anyhow!("never returned")).await, Reason::Permanent);
}

#[super::only_on(sqlite)]
#[test]
fn p15_without_attempts_an_unmarked_error_is_retried_only_if_the_broker_counts() {
    let policy = Policy::new().attempts(3).retry_unmarked_errors();
    let reason = |received: Received| received.policy(&policy).verdict(&Err::<(), _>(std::fmt::Error)).reason();
    assert_eq!(reason(Received::new("a")), Reason::Permanent);
    assert_eq!(reason(Received::new("a").redelivered(true)), Reason::Permanent);
    assert_eq!(reason(Received::new("a").attempt(2)), Reason::Failed);
    assert_eq!(reason(Received::new("a").attempt(3)), Reason::Exhausted);
}

#[tokio::test]
async fn p15_a_replay_that_fails_with_an_unmarked_error_leaves_its_dead_letter() {
    let world = retrying().await;
    for expected in ALL_ATTEMPTS {
        assert_eq!(world.deliver("a", "refuse").await, expected);
    }
    world.mark().await;
    let worker = DeadLetters::worker(&world.pool).policy(&world.policy);
    let worker = worker.on("billing", async |letter| bill(letter.source(), "a", "refuse").await);
    assert_eq!(tally(worker.run_once().await), [0, 1, 0]);
    let letter = world.only_letter().await;
    assert_eq!((letter.state, letter.attempts), (State::Dead, 4));
}
