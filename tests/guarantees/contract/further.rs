//! P3: a body rolls back to the caller's savepoint, whose name may by then belong to another one.

use super::kinds::{Act, From, KINDS, Kind};
use super::*;

/// The delivery's own savepoint in the caller's transaction, and those around it.
const BACK: [&str; 3] = [
    "ROLLBACK TO SAVEPOINT _sqlx_savepoint_1",
    "ROLLBACK TO SAVEPOINT _sqlx_savepoint_2",
    "ROLLBACK TO SAVEPOINT _sqlx_savepoint_3",
];

/// The caller's earlier deliveries in its transaction, which leave savepoints with sqlx's names behind.
#[derive(Debug, Clone, Copy)]
enum Before {
    Nothing,
    One,
    OneThatFailed,
    ADuplicate,
}

/// Whatever exists after the body's rollback, no delivery is `Ok` if nothing of it stays, and no commit is `Ok` without
/// what was acknowledged before.
#[tokio::test]
async fn p3_work_undone_by_a_rollback_to_the_callers_savepoint_is_never_reported_as_committed() {
    let test = Test::new(1).await;
    let known = deliver(Form::Once, &test.pool, "known", Body::Succeeds).await;
    assert!(known.unwrap().is_processed());
    let befores = [Before::Nothing, Before::One, Before::OneThatFailed, Before::ADuplicate];
    for kind in KINDS {
        for before in befores {
            for depth in 1..=2 {
                for back in BACK {
                    for writes in [false, true] {
                        assert_honest(&test, kind, before, depth, back, writes).await;
                    }
                }
            }
        }
    }
}

async fn assert_honest(test: &Test, kind: Kind, before: Before, depth: usize, back: &str, writes: bool) {
    let what = format!("{kind:?} {before:?} {depth} {} {writes}", &back[back.len() - 1..]);
    let [earlier, message] = ["earlier", "message"].map(|name| format!("{name} {what}"));
    let mut outer = test.pool.begin().await.unwrap();
    effect(&mut outer, &format!("outer {what}")).await.unwrap();
    let mut acknowledged = vec![format!("outer {what}")];
    let mut deliveries = async |conn: &mut Transaction<'_, Db>| {
        match before {
            Before::Nothing => {}
            Before::One => {
                let outcome = deliver(Form::Once, &mut *conn, &earlier, Body::Succeeds).await;
                assert!(outcome.unwrap().is_processed(), "{what}");
                acknowledged.push(earlier.clone());
            }
            Before::OneThatFailed => {
                let failed = deliver(Form::Once, &mut *conn, &earlier, Body::Fails).await;
                assert!(failed.is_err(), "{what}");
            }
            Before::ADuplicate => {
                let outcome = deliver(Form::Once, &mut *conn, "known", Body::Panics).await;
                assert_eq!(outcome.unwrap(), Outcome::Duplicate, "{what}");
            }
        }
        let mut acts = vec![Act::Writes, Act::Runs(back)];
        if writes {
            acts.push(Act::Writes);
        }
        let result = kind.deliver(&mut *conn, &message, &acts).await;
        if result.is_ok() {
            acknowledged.push(message.clone());
        }
        result
    };
    let mut is_committed = true;
    let result = if depth == 1 {
        deliveries(&mut outer).await
    } else {
        let mut nested = sqlx::Acquire::begin(&mut outer).await.unwrap();
        let result = deliveries(&mut nested).await;
        is_committed = nested.commit().await.is_ok();
        result
    };
    is_committed &= idem::commit(outer).await.is_ok();
    test.assert_pool_is_clean(&what).await;
    // A part may roll back to either of its own two savepoints, which only undoes its own writes.
    let is_own = kind == Kind::Part && BACK[depth..].contains(&back);
    if is_own && is_committed {
        assert_eq!(test.effects_of(&message).await, i64::from(writes), "{what}");
    }
    if is_committed {
        for name in acknowledged.iter().filter(|name| !is_own || **name != message) {
            let effects = test.effects_of(name).await;
            assert!(effects > 0, "{what}: {name:?} is not there: {result:?}");
        }
    }
    for name in [&earlier, &message] {
        let mut again = deliver(Form::Once, &test.pool, name, Body::Succeeds).await;
        // sqlx 0.9.0 still counts a transaction that SQLite has ended; this delivery closes its connection.
        let is_on_0_9_0 = std::env::var("IDEM_TEST_SQLX").is_ok_and(|oldest| oldest == "0.9.0");
        if is_on_0_9_0 && matches!(again, Err(Fail::Delivery(Error::OuterTransaction(_)))) {
            again = deliver(Form::Once, &test.pool, name, Body::Succeeds).await;
        }
        let is_there = is_committed && acknowledged.contains(name);
        let expected = if is_there {
            Outcome::Duplicate
        } else {
            Outcome::Processed(7)
        };
        assert_eq!(again.unwrap(), expected, "{what}: {name}: {result:?}");
    }
    assert_eq!(test.effects_of(&earlier).await, 1, "{what}");
}

/// The body uses the name of the caller's own savepoint while another with that name is left behind: the delivery fails
/// each time.
#[tokio::test]
async fn p3_a_delivery_fails_if_its_handler_rolls_back_to_a_savepoint_before_the_claim() {
    let test = Test::new(1).await;
    for kind in KINDS {
        for fails in [false, true] {
            let [earlier, message] = ["earlier", "message"].map(|name| format!("{name} {kind:?} {fails}"));
            let mut outer = test.pool.begin().await.unwrap();
            let body = if fails { Body::Fails } else { Body::Succeeds };
            let first = deliver(Form::Connection, &mut outer, &earlier, body).await;
            assert_eq!(first.is_ok(), !fails);
            let acts = [Act::Writes, Act::Runs(BACK[0])];
            let result = kind.deliver(&mut outer, &message, &acts).await;
            let error = result.expect_err(&message);
            assert!(error.is_transient(), "{message}: {error:?}");
            let committed = idem::commit(outer).await;
            let effects = test.effects_of(&earlier).await;
            let expected = i64::from(committed.is_ok() && !fails);
            assert_eq!(effects, expected, "{earlier}: {committed:?}");
            assert_eq!(test.effects_of(&message).await, 0, "{message}");
            test.assert_pool_is_clean(&message).await;
            let (again, _) = From::Pool.deliver(&test, kind, &message, &[Act::Writes]).await;
            assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        }
    }
}

/// The rollback takes an earlier delivery along. An even earlier one has left a savepoint with sqlx's name behind.
#[tokio::test]
async fn p3_the_outer_commit_fails_if_a_handler_rolled_back_to_the_callers_savepoint() {
    let test = Test::new(1).await;
    for kind in KINDS {
        let [first, second, third] = [1, 2, 3].map(|number| format!("{kind:?} {number}"));
        let mut outer = idem::begin(&test.pool).await.unwrap();
        for (message, then) in [(&first, "SAVEPOINT mine"), (&second, "SELECT 1")] {
            let outcome = deliver(Form::Once, &mut outer, message, Body::Succeeds).await;
            assert!(outcome.unwrap().is_processed(), "{message}");
            run(&mut outer, then).await.unwrap();
        }
        let acts = [Act::Writes, Act::Runs("ROLLBACK TO SAVEPOINT mine")];
        kind.deliver(&mut outer, &third, &acts).await.expect_err(&third);
        outer.commit().await.expect_err(&second);
        test.assert_pool_is_clean(&third).await;
        assert_eq!(test.claims().await, 0, "{kind:?}");
    }
}
