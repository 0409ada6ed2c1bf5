//! P5: a delivery that is dropped while it waits for another one of its message leaves no trace on its caller's
//! connection.

use std::time::Duration;

use idem::InFlight;
use tokio::time::timeout;

use crate::contract::in_flight::start;
use crate::contract::*;

/// Long enough for a busy machine to see the wait and drop it, and short enough to wait for its end.
pub(crate) const SHORT: InFlight = InFlight::Within(Duration::from_secs(3));

const BOUNDS: [InFlight; 3] = [InFlight::Wait, SHORT, InFlight::Within(Duration::from_mins(1))];

/// Waits in the claim, and is dropped there.
async fn wait_and_drop<'c>(
    test: &Test,
    source: impl idem::Source<'c, Database = Db>,
    message: &str,
    in_flight: InFlight,
) {
    let delivery = db::of("billing", message).in_flight(in_flight);
    let waiting = delivery.claim(source);
    tokio::select! {
        claimed = waiting => panic!("{message}: {:?}", claimed.map(|_| ())),
        () = test.until_one_waits() => {}
    }
}

impl Test {
    async fn until_one_waits(&self) {
        while self.number(db::WAITS_FOR_ROWS).await == 0 {
            tokio::task::yield_now().await;
        }
    }
}

/// An operator who has aborted `idem forget` relies on the claim: without it, a redelivery is applied twice.
#[tokio::test]
async fn cancelling_a_claim_removal_while_it_waits_for_a_lock_removes_nothing() {
    let test = Test::new(3).await;
    let operator = idem::operator::Operator::new(&test.pool);
    let table = idem::operator::Table::Plain;
    let mut holder = test.pool.begin().await.unwrap();
    let claim = "INSERT INTO processed_messages (consumer, message_id) VALUES ('operator', 'evt-2')";
    run(&mut test.pool.acquire().await.unwrap(), claim).await.unwrap();
    let found = operator.find(table, "operator", "evt-2").await.unwrap();
    let lock = "SELECT 1 FROM processed_messages WHERE consumer = 'operator' AND message_id = 'evt-2' FOR UPDATE";
    run(&mut holder, lock).await.unwrap();
    tokio::select! {
        removed = operator.forget(&found[0]) => panic!("{removed:?}"),
        () = test.until_one_waits() => {}
    }
    holder.commit().await.unwrap();
    test.assert_pool_is_clean("dropped").await;
    assert_eq!(operator.find(table, "operator", "evt-2").await.unwrap().len(), 1);
}

/// The server keeps waiting until the other delivery ends. Then the connection works as before: with the session's own
/// settings, and in no transaction.
#[tokio::test]
async fn p5_cancelling_a_wait_for_another_delivery_leaves_the_callers_connection_unchanged() {
    for in_flight in BOUNDS {
        assert_no_mark_on_a_held_connection(in_flight, true).await;
    }
}

/// Without a verdict, the server's wait ends at its time limit, and there is no one left to receive the error.
pub(crate) async fn assert_no_mark_on_a_held_connection(in_flight: InFlight, has_verdict: bool) {
    let test = Test::new(2).await;
    let message = format!("{in_flight:?} {has_verdict}");
    let first = start(&test.pool, &message).await;
    let mut held = test.pool.acquire().await.unwrap();
    let before = settings(&mut held).await.unwrap();
    wait_and_drop(&test, &mut *held, &message, in_flight).await;
    let mut first = Some(first);
    if has_verdict && let Some(first) = first.take() {
        first.commit().await.unwrap();
    }
    let after = heard(has_verdict, settings(&mut held).await);
    let after = match after {
        Some(after) => after,
        None => settings(&mut held).await.unwrap(),
    };
    assert_eq!(after, before, "{message}");
    if let Some(first) = first.take() {
        first.commit().await.unwrap();
    }
    let outcome = deliver(Form::Once, &mut *held, &message, Body::Panics).await;
    assert_eq!(outcome.unwrap(), Outcome::Duplicate, "{message}");
    let fresh = format!("fresh {message}");
    let outcome = deliver(Form::Once, &mut *held, &fresh, Body::Succeeds).await;
    assert_eq!(outcome.unwrap(), Outcome::Processed(7), "{message}");
    assert_eq!(test.effects_of(&fresh).await, 1, "{message}");
    if db::CANCELLED_IS_UNUSABLE {
        held.close_on_drop();
    }
    drop(held);
    test.assert_pool_is_clean(&message).await;
}

#[tokio::test]
async fn p5_cancelling_a_wait_for_another_delivery_leaves_the_outer_transaction_unchanged() {
    for in_flight in BOUNDS {
        assert_no_mark_in_an_outer_transaction(in_flight, true).await;
    }
}

async fn assert_no_mark_in_an_outer_transaction(in_flight: InFlight, has_verdict: bool) {
    let test = Test::new(2).await;
    let message = format!("{in_flight:?} {has_verdict}");
    let first = start(&test.pool, &message).await;
    let mut held = test.pool.acquire().await.unwrap();
    let before = settings(&mut held).await.unwrap();
    let mut outer = sqlx::Connection::begin(&mut *held).await.unwrap();
    let mine = format!("mine {message}");
    let outcome = deliver(Form::Once, &mut outer, &mine, Body::Succeeds).await;
    assert!(outcome.unwrap().is_processed(), "{message}");
    wait_and_drop(&test, &mut outer, &message, in_flight).await;
    let mut first = Some(first);
    if has_verdict && let Some(first) = first.take() {
        first.commit().await.unwrap();
    }
    let next = format!("next {message}");
    if heard(has_verdict, effect(&mut outer, &next).await).is_none() {
        effect(&mut outer, &next).await.unwrap();
    }
    if let Some(first) = first.take() {
        first.commit().await.unwrap();
    }
    let again = deliver(Form::Once, &mut outer, &message, Body::Panics).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate, "{message}");
    idem::commit(outer).await.unwrap();
    // If MySQL has ended the wait with no one left to receive the error, its time limit stays set: such a connection
    // must be closed.
    if has_verdict || test.number(db::WAITS_A_SECOND).await == 0 {
        assert_eq!(settings(&mut held).await.unwrap(), before, "{message}");
    }
    assert_eq!(test.effects_of(&next).await, 1, "{message}");
    assert_eq!(test.effects_of(&mine).await, 1, "{message}");
    if db::CANCELLED_IS_UNUSABLE {
        held.close_on_drop();
    }
    drop(held);
    test.assert_pool_is_clean(&message).await;
    let again = deliver(Form::Once, &test.pool, &mine, Body::Succeeds).await;
    assert!(again.is_ok(), "{message}: {again:?}");
    assert_eq!(test.effects_of(&mine).await, 1, "{message}");
}

/// The answer to the statement after a dropped wait. If the server ended that wait itself, the statement may get that
/// error instead of its own answer, once.
fn heard<T>(has_verdict: bool, answer: Result<T, sqlx::Error>) -> Option<T> {
    match answer {
        Ok(answer) => Some(answer),
        Err(error) => {
            assert!(!has_verdict && idem::is_transient(&error), "{error:?}");
            None
        }
    }
}

/// The session's own time limits, as text.
async fn settings(conn: &mut Conn) -> Result<String, sqlx::Error> {
    let row = sqlx::raw_sql(db::SETTINGS).fetch_one(conn).await?;
    sqlx::Row::try_get(&row, 0)
}

/// A time limit around the caller's whole transaction, including its BEGIN, does not use up a place in the pool.
#[tokio::test]
async fn p5_dropping_an_outer_transaction_while_its_delivery_waits_leaks_no_pool_slot() {
    assert_costs_no_place(true).await;
}

async fn assert_costs_no_place(has_verdict: bool) {
    let test = Test::new(4).await;
    let mut held = Vec::new();
    for round in 0..2 {
        let message = format!("{round}");
        let first = start(&test.pool, &message).await;
        let whole = async {
            let mut outer = test.pool.begin().await.unwrap();
            let other = format!("other {message}");
            let _ = deliver(Form::Once, &mut outer, &other, Body::Succeeds).await;
            wait_and_drop(&test, &mut outer, &message, SHORT).await;
        };
        whole.await;
        if has_verdict {
            first.commit().await.unwrap();
        } else {
            held.push(first);
        }
    }
    if !has_verdict {
        while test.number(db::WAITS_FOR_ROWS).await > 0 {
            tokio::task::yield_now().await;
        }
    }
    held.clear();
    // All places are free, although the server may keep waiting until the limit.
    let all = async { test.assert_pool_is_clean("dropped").await };
    timeout(Duration::from_secs(15), all).await.unwrap();
}

/// Without a verdict, the next statement gets the wait's error, once.
#[tokio::test]
async fn p5_a_cancelled_wait_that_later_times_out_leaves_the_pool_and_transaction_usable() {
    assert_costs_no_place(false).await;
    assert_no_mark_in_an_outer_transaction(SHORT, false).await;
}
