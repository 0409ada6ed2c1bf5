//! The caller's transactions that were opened by `idem::begin`.

use idem::Isolation;
use idem_tests::poll_times;

use super::*;

#[tokio::test]
async fn p1_deliveries_in_an_outer_transaction_take_effect_when_it_commits() {
    let test = Test::new(2).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = idem::begin(&test.pool).await.unwrap();
        effect(&mut outer, &format!("outer {message}")).await.unwrap();
        for (body, expected) in [
            (Body::Succeeds, Outcome::Processed(7)),
            (Body::Panics, Outcome::Duplicate),
        ] {
            let outcome = deliver(form, &mut outer, &message, body).await;
            assert_eq!(outcome.unwrap(), expected);
        }
        let fails = format!("{message} fails");
        let failed = deliver(form, &mut outer, &fails, Body::Fails).await;
        assert!(matches!(failed, Err(Fail::Refused)), "{failed:?}");
        assert_eq!(test.effects_of(&message).await, 0, "not committed yet");
        outer.commit().await.unwrap();
        assert_eq!(test.effects_of(&message).await, 1);
        assert_eq!(test.effects_of(&fails).await, 0);
        assert_eq!(test.effects_of(&format!("outer {message}")).await, 1);
        let outcome = deliver(form, &test.pool, &message, Body::Panics).await;
        assert_eq!(outcome.unwrap(), Outcome::Duplicate);
    }
    test.assert_pool_is_clean("committed").await;
}

#[tokio::test]
async fn p1_rolling_back_or_dropping_an_outer_transaction_undoes_its_claims() {
    let test = Test::new(1).await;
    for form in FORMS {
        for rolls_back in [false, true] {
            let message = format!("{form:?} {rolls_back}");
            let mut outer = idem::begin(&test.pool).await.unwrap();
            let outcome = deliver(form, &mut outer, &message, Body::Succeeds).await;
            assert!(outcome.unwrap().is_processed());
            if rolls_back {
                outer.rollback().await;
            } else {
                drop(outer);
            }
            test.assert_pool_is_clean(&message).await;
            assert_eq!(test.effects_of(&message).await, 0);
            let outcome = deliver(form, &test.pool, &message, Body::Succeeds).await;
            assert!(outcome.unwrap().is_processed());
        }
    }
}

#[tokio::test]
async fn p1_the_callers_connection_returns_to_autocommit_after_an_outer_transaction_ends() {
    let test = Test::new(1).await;
    let mut held = test.pool.acquire().await.unwrap();
    for (index, commits) in [true, false, true].into_iter().enumerate() {
        let message = format!("held {index}");
        let mut outer = if index == 2 {
            idem::begin(&mut *held).await.unwrap()
        } else {
            idem::begin(&mut held).await.unwrap()
        };
        let outcome = deliver(FORMS[0], &mut outer, &message, Body::Succeeds).await;
        assert!(outcome.unwrap().is_processed());
        if commits {
            outer.commit().await.unwrap();
        } else {
            outer.rollback().await;
        }
        effect(&mut held, &format!("after {message}")).await.unwrap();
        assert_eq!(test.effects_of(&message).await, i64::from(commits));
        assert_eq!(test.effects_of(&format!("after {message}")).await, 1);
    }
    drop(held);
    test.assert_pool_is_clean("held").await;
}

/// It cannot be nested: its commit would only release a savepoint.
#[tokio::test]
async fn p1_begin_is_refused_inside_another_transaction() {
    let test = Test::new(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    for _ in 0..2 {
        let error = idem::begin(&mut outer).await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error}");
        let error = idem::begin(&mut *outer).await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error}");
    }
    effect(&mut outer, "unharmed").await.unwrap();
    idem::commit(outer).await.unwrap();
    assert_eq!(test.effects_of("unharmed").await, 1);
    let mut outer = idem::begin(&test.pool).await.unwrap();
    let error = idem::begin(&mut outer).await.unwrap_err();
    assert!(matches!(error, Error::OuterTransaction(_)), "{error}");
    outer.rollback().await;
    test.assert_pool_is_clean("refused").await;
}

/// If the transaction was ended and begun anew by hand, it is not the one with the deliveries.
#[tokio::test]
async fn p1_commit_fails_if_the_outer_transaction_was_replaced_by_a_new_transaction() {
    let test = Test::new(1).await;
    for form in FORMS {
        let message = format!("{form:?}");
        let mut outer = idem::begin(&test.pool).await.unwrap();
        let outcome = deliver(form, &mut outer, &message, Body::Succeeds).await;
        assert!(outcome.unwrap().is_processed());
        let replaced = sqlx::raw_sql("ROLLBACK; BEGIN").execute(&mut *outer).await;
        // A refusal by the fence is just as good.
        if replaced.is_ok() {
            effect(&mut outer, &format!("after {message}")).await.ok();
        }
        let error = outer.commit().await.unwrap_err();
        assert!(matches!(error, Error::OuterTransaction(_)), "{error}");
        assert!(error.is_transient(), "{error}");
        test.assert_pool_is_clean(&message).await;
        assert_eq!(test.effects_of(&message).await, 0);
        assert_eq!(test.effects_of(&format!("after {message}")).await, 0);
    }
}

/// As with a time limit around everything.
#[tokio::test]
async fn p5_an_outer_transaction_dropped_at_any_point_leaves_the_pool_clean() {
    let test = Test::slow(1).await;
    for answered in [false, true] {
        let mut polls = 0;
        loop {
            let message = format!("{answered} {polls}");
            let mut unit = Box::pin(async {
                let mut outer = idem::begin(&test.pool).await.unwrap();
                effect(&mut outer, &message).await.unwrap();
                let delivered = format!("delivered {message}");
                let _ = deliver(FORMS[0], &mut outer, &delivered, Body::Succeeds).await.unwrap();
                outer.commit().await.unwrap();
            });
            let is_done = poll_times(polls, unit.as_mut()).await.is_some();
            if answered && !is_done {
                tokio::time::sleep(std::time::Duration::from_millis(3)).await;
            }
            drop(unit);
            test.assert_pool_is_clean(&message).await;
            let effects = test.effects_of(&message).await;
            let delivered = test.effects_of(&format!("delivered {message}")).await;
            assert_eq!(effects, delivered, "all or nothing: {message}");
            if is_done {
                assert_eq!(effects, 1, "{message}");
                break;
            }
            polls += 1;
            assert!(polls < 500, "it has an end");
        }
    }
}

#[tokio::test]
async fn p1_begin_with_runs_the_outer_transaction_at_the_given_isolation_level() {
    let test = Test::new(1).await;
    let mut outer = idem::delivery::begin_with(&test.pool, Isolation::Serializable)
        .await
        .unwrap();
    let outcome = deliver(FORMS[0], &mut outer, "level", Body::Succeeds).await;
    assert!(outcome.unwrap().is_processed());
    assert_eq!(db::level(&mut outer).await.unwrap(), "serializable");
    outer.commit().await.unwrap();
    assert_eq!(test.effects_of("level").await, 1);
    test.assert_pool_is_clean("level").await;
}
