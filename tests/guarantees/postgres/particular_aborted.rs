//! P1, P4: an aborted transaction refuses savepoints, and sqlx then rolls back more than the savepoint. What is written
//! afterwards must not be committed.

use idem_tests::cancelled_after;

use crate::contract::kinds::{Act, Kind};
use crate::contract::*;

/// Everything that sets a savepoint: each form of handler, and `idem::savepoint` for `None`.
fn joiners() -> impl Iterator<Item = Option<Form>> {
    FORMS.into_iter().map(Some).chain([None])
}

async fn join(conn: &mut Conn, joiner: Option<Form>) -> Result<(), Fail> {
    match joiner {
        Some(form) => deliver(form, conn, "inner", Body::Succeeds).await.map(drop),
        None => idem::savepoint(conn, async |_: &mut Conn| Ok(())).await,
    }
}

/// Aborts the transaction, tries to join it for this many polls, and ignores every error. Returns whether the attempt
/// came to its end.
async fn careless(conn: &mut Conn, joiner: Option<Form>, polls: usize) -> bool {
    run(conn, "SELECT 1 / 0").await.unwrap_err();
    let result = cancelled_after(polls, Box::pin(join(conn, joiner))).await;
    assert!(!matches!(result, Some(Ok(()))), "{joiner:?}");
    // The first writes may get the errors of statements that were under way.
    for _ in 0..5 {
        effect(conn, "afterwards").await.ok();
    }
    result.is_some()
}

#[tokio::test]
async fn p4_nothing_commits_if_a_handler_continues_after_a_failed_savepoint() {
    let test = Test::slow(1).await;
    for joiner in joiners() {
        for polls in 1.. {
            let what = format!("{joiner:?} dropped after {polls} polls");
            let Claimed::Fresh(mut claim) = idem::claim(&test.pool, "billing", "evt-1").await.unwrap() else {
                panic!("{what}: an earlier claim has stayed");
            };
            let is_done = careless(&mut claim, joiner, polls).await;
            claim.commit().await.expect_err(&what);
            assert_eq!(test.effects_of("afterwards").await, 0, "{what}");
            test.assert_pool_is_clean(&what).await;
            if is_done {
                break;
            }
        }
    }
}

#[tokio::test]
async fn p1_the_connection_is_usable_after_the_caller_rolls_back_an_aborted_transaction() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    for joiner in joiners() {
        let mut outer = sqlx::Connection::begin(&mut *conn).await.unwrap();
        assert!(careless(&mut outer, joiner, usize::MAX).await);
        outer.rollback().await.unwrap();
        assert_eq!(test.effects_of("afterwards").await, 0, "{joiner:?}");
        let message = format!("{joiner:?}");
        effect(&mut conn, &message).await.unwrap();
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
}

/// The body rolls back further than its claim, so the delivery gives the caller's connection up.
#[tokio::test]
async fn p6_cancelling_a_delivery_whose_handler_rolled_back_past_its_claim_leaves_the_pool_clean() {
    let test = Test::new(1).await;
    let acts = [Act::Runs("ROLLBACK TO SAVEPOINT _sqlx_savepoint_1")];
    // How much of an answer has arrived by a poll varies.
    for round in 0..5 {
        for polls in 1.. {
            let what = format!("round {round}, dropped after {polls} polls");
            let mut outer = test.pool.begin().await.unwrap();
            let delivery = Box::pin(Kind::Plain.deliver(&mut outer, &what, &acts));
            let result = cancelled_after(polls, delivery).await;
            let written = effect(&mut outer, &what).await;
            let committed = idem::commit(outer).await;
            test.assert_pool_is_clean(&what).await;
            if written.is_ok() {
                assert!(
                    committed.is_ok(),
                    "{what}: the write went into a transaction that was given up"
                );
                assert_eq!(test.effects_of(&what).await, 1, "{what}");
            }
            if result.is_some() {
                break;
            }
        }
    }
}

/// The part's rollback gets the error of a statement that was cancelled in it.
#[tokio::test]
async fn p5_a_savepoint_whose_rollback_fails_leaves_the_pool_clean() {
    let test = Test::slow(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    let part = idem::savepoint(&mut *outer, async |conn: &mut Conn| {
        cancelled_after(1, run(conn, "SELECT 1 / 0")).await;
        Err::<(), _>(Fail::Refused)
    });
    part.await.unwrap_err();
    effect(&mut outer, "afterwards").await.unwrap_err();
    drop(outer);
    test.assert_pool_is_clean("after the part").await;
}
