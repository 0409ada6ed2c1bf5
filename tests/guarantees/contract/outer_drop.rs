//! P3, P5: in the caller's transaction, some deliveries are dropped and others are not. If `idem::commit` returns `Ok`,
//! everything acknowledged is there.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::cancel::is_done_within;
use super::*;

/// On MySQL, sqlx may wait for an answer that never comes after a statement was cancelled.
async fn unless_it_hangs<F: Future>(may_be_cancelled: bool, future: F) -> Option<F::Output> {
    if db::CANCELLED_IS_UNUSABLE && may_be_cancelled {
        let bound = Duration::from_millis(500);
        tokio::time::timeout(bound, future).await.ok()
    } else {
        Some(future.await)
    }
}

/// The second of three deliveries is dropped at every await point, including its SAVEPOINT and its RELEASE.
#[tokio::test]
async fn p3_dropping_a_delivery_never_silently_undoes_other_deliveries_in_the_outer_transaction() {
    let test = Test::slow(1).await;
    for form in FORMS {
        for answered in [false, true] {
            let mut committed_at = Vec::new();
            for polls in 0.. {
                assert!(polls < 500, "a delivery has an end");
                let [first, second, third] = [1, 2, 3].map(|number| format!("{form:?} {answered} {polls} {number}"));
                let mut held = test.pool.acquire().await.unwrap();
                let mut outer = sqlx::Connection::begin(&mut *held).await.unwrap();
                let outcome = deliver(form, &mut outer, &first, Body::Succeeds).await;
                assert!(outcome.unwrap().is_processed(), "{first}");
                let delivery = deliver(form, &mut outer, &second, Body::Succeeds);
                let done = is_done_within(polls, answered, delivery).await;
                let rest = async {
                    let _ = deliver(form, &mut outer, &third, Body::Succeeds).await?;
                    Ok::<_, Fail>(idem::commit(outer).await?)
                };
                let rest = unless_it_hangs(polls > 0 && !done, rest).await;
                let is_committed = matches!(rest, Some(Ok(())));
                let may_fail = db::CANCELLED_IS_UNUSABLE && !done;
                assert!(is_committed || may_fail, "{third}: {rest:?}");
                if may_fail {
                    held.close_on_drop();
                }
                drop(held);
                test.assert_pool_is_clean(&third).await;
                if rest.is_some() {
                    for message in [&first, &third] {
                        let effects = test.effects_of(message).await;
                        assert_eq!(effects, i64::from(is_committed), "{message}: {rest:?}");
                    }
                }
                for message in [&first, &second, &third] {
                    test.assert_all_or_nothing(message).await;
                    let again = deliver(form, &test.pool, message, Body::Succeeds).await;
                    assert!(again.is_ok(), "{message}: {again:?}");
                    assert_eq!(test.effects_of(message).await, 1, "{message}");
                }
                if is_committed {
                    committed_at.push(polls);
                }
                if done {
                    break;
                }
            }
            assert!(committed_at.len() > 1, "{form:?}: {committed_at:?}");
        }
    }
}

/// A worker that drops nothing shares its pool with others that drop whole outer transactions at every await point.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p3_dropping_an_outer_transaction_does_not_undo_other_work_on_the_pool() {
    // On MySQL, each dropped transaction may cost the pool a place, because sqlx waits there for an answer that never
    // comes.
    let (rounds, places) = if db::CANCELLED_IS_UNUSABLE { (1, 80) } else { (3, 4) };
    let test = Test::slow(places).await;
    let is_over = Arc::new(AtomicBool::new(false));
    let neighbours = [0, 1].map(|neighbour| {
        let pool = test.pool.clone();
        let is_over = Arc::clone(&is_over);
        tokio::spawn(async move {
            for round in 0..rounds {
                for polls in 0.. {
                    let whole = async {
                        let mut outer = pool.begin().await?;
                        for number in 0..2 {
                            let message = format!("neighbour {neighbour} {round} {polls} {number}");
                            let _ = deliver(Form::Once, &mut outer, &message, Body::Succeeds).await?;
                        }
                        Ok::<_, Fail>(idem::commit(outer).await?)
                    };
                    let dropped = idem_tests::cancelled_after(polls, whole);
                    match Box::pin(unless_it_hangs(true, dropped)).await {
                        Some(Some(Ok(()))) => break,
                        _ => assert!(polls < 500, "a transaction has an end"),
                    }
                }
            }
            is_over.store(true, Ordering::Relaxed);
        })
    });
    let mut acknowledged = Vec::new();
    let mut number = 0;
    while !is_over.load(Ordering::Relaxed) || acknowledged.len() < 30 {
        number += 1;
        assert!(number < 2000, "the worker gets on: {}", acknowledged.len());
        let messages = [1, 2, 3].map(|part| format!("worker {number} {part}"));
        let batch = async {
            let mut outer = test.pool.begin().await?;
            for message in &messages {
                let _ = deliver(Form::Connection, &mut outer, message, Body::Succeeds).await?;
            }
            Ok::<_, Fail>(idem::commit(outer).await?)
        };
        match unless_it_hangs(true, batch).await {
            Some(Ok(())) => acknowledged.extend(messages),
            refused => {
                let may_fail = db::CANCELLED_IS_UNUSABLE;
                assert!(may_fail, "{refused:?}");
            }
        }
    }
    for neighbour in neighbours {
        neighbour.await.unwrap();
    }
    for message in &acknowledged {
        assert_eq!(test.effects_of(message).await, 1, "{message}");
    }
    let in_part = "SELECT count(*) FROM effects WHERE message NOT LIKE 'probe%'";
    assert_eq!(test.number(in_part).await, test.claims().await);
}
