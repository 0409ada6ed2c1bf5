//! P1: a body that goes on after it has cancelled sqlx's nested `begin()`.
//!
//! sqlx's depth is then one too low. So the next commit releases a savepoint that the body does not own, and the next
//! savepoint takes that one's name.

use idem::Tx;
use idem_tests::cancelled_after;
use sqlx::Connection;

use super::*;

/// What a body does after its write.
#[derive(Debug, Clone, Copy)]
pub(super) enum Step {
    Writes,
    /// Cancels a `begin()`.
    Cancels,
    /// Cancels a `begin()` inside a nested transaction, and commits that transaction.
    CancelsAndCommits,
    /// Rolls a nested transaction back, which leaves its savepoint on the server.
    RollsBack,
    /// Runs an `idem::savepoint` that succeeds.
    Saves,
}

use Step::{Cancels, CancelsAndCommits, RollsBack, Saves, Writes};

const ONE_CANCEL: [&[Step]; 6] = [
    &[Cancels],
    &[Cancels, Writes, RollsBack],
    &[Cancels, Writes, Saves],
    &[CancelsAndCommits],
    &[CancelsAndCommits, RollsBack],
    &[CancelsAndCommits, Saves],
];

const TWO_CANCELS: [&[Step]; 3] = [
    &[Cancels, Cancels],
    &[Cancels, Writes, CancelsAndCommits, RollsBack],
    &[CancelsAndCommits, CancelsAndCommits, Saves],
];

/// Whether each cancelled `begin()` lowers sqlx's depth by two, as it does with sqlx 0.9.0 on PostgreSQL.
pub(super) fn loses_two_levels() -> bool {
    db::ABORTS && std::env::var("IDEM_TEST_SQLX").is_ok_and(|oldest| oldest == "0.9.0")
}

async fn cancel_begin(conn: &mut Conn) -> Result<(), Fail> {
    // SQLite may be too fast for a future to be dropped half-way.
    while let Some(nested) = cancelled_after(1, conn.begin()).await {
        nested?.commit().await?;
    }
    Ok(())
}

pub(super) async fn take_steps(conn: &mut Conn, message: &str, steps: &[Step]) -> Result<(), Fail> {
    effect(conn, message).await?;
    for step in steps {
        match step {
            Writes => effect(conn, message).await?,
            Cancels => cancel_begin(conn).await?,
            CancelsAndCommits => {
                let mut nested = conn.begin().await?;
                cancel_begin(&mut nested).await?;
                nested.commit().await?;
            }
            RollsBack => conn.begin().await?.rollback().await?,
            Saves => idem::savepoint(&mut *conn, async |_: &mut Conn| Ok::<_, Fail>(())).await?,
        }
    }
    Ok(())
}

/// How a savepoint ends after its steps.
#[derive(Debug, Clone, Copy, PartialEq)]
enum End {
    ReturnsOk,
    ReturnsErr,
    IsDropped,
}

const ENDS: [End; 3] = [End::ReturnsOk, End::ReturnsErr, End::IsDropped];

/// Takes the steps in a savepoint, between two writes of its own.
#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn in_savepoint(tx: &mut Tx<'_, Db>, message: &str, steps: &[Step], end: End) -> Result<(), Fail> {
    // On PostgreSQL, this leaves an older savepoint with the same name as the next one.
    tx.savepoint(async |_: &mut Conn| Ok::<_, Fail>(())).await?;
    effect(tx, &format!("{message} before")).await?;

    let (done, is_done) = tokio::sync::oneshot::channel();
    let name = format!("{message} part");
    let part = tx.savepoint(async |conn: &mut Conn| {
        take_steps(conn, &name, steps).await?;
        match end {
            End::ReturnsOk => Ok(()),
            End::ReturnsErr => Err(Fail::Refused),
            End::IsDropped => {
                done.send(()).unwrap();
                std::future::pending().await
            }
        }
    });
    tokio::select! {
        result = part => assert!(result.is_err(), "{message}: sqlx has rolled back a part of it"),
        Ok(()) = is_done => {}
    }

    effect(tx, &format!("{message} after")).await?;
    Ok(())
}

/// Asserts that nothing of the savepoint is committed, and the writes around it only if the delivery succeeded. Returns
/// whether it did.
async fn assert_savepoint_is_undone(test: &Test, steps: &[Step], end: End) -> bool {
    let message = format!("{steps:?} {end:?}");
    let result = in_savepoint(&test.pool, &message, steps, end).await;
    test.assert_pool_is_clean(&message).await;
    assert_eq!(test.effects_of(&format!("{message} part")).await, 0, "{message}");
    for what in ["before", "after"] {
        let effects = test.effects_of(&format!("{message} {what}")).await;
        assert_eq!(effects, i64::from(result.is_ok()), "{message} {what}: {result:?}");
    }
    result.is_ok()
}

#[tokio::test]
async fn p1_a_savepoint_is_undone_after_a_cancelled_begin_and_the_rest_commits() {
    let test = Test::slow(1).await;
    for steps in ONE_CANCEL {
        for end in ENDS {
            let is_processed = assert_savepoint_is_undone(&test, steps, end).await;
            // On SQLite, a drop cannot read sqlx's depth, and so rolls back one level too many.
            let is_lost = (end == End::IsDropped && db::COMMITS_ARE_REFUSED) || loses_two_levels();
            assert_eq!(is_processed, !is_lost, "{steps:?} {end:?}");
        }
    }
}

#[tokio::test]
async fn p1_a_delivery_fails_after_two_cancelled_begins_in_a_savepoint() {
    let test = Test::slow(1).await;
    for steps in TWO_CANCELS {
        for end in ENDS {
            let is_processed = assert_savepoint_is_undone(&test, steps, end).await;
            assert!(!is_processed, "{steps:?} {end:?}");
        }
    }
}

/// Takes the steps in a delivery that joins a transaction, and fails. Returns whether that transaction then committed.
async fn fail_in_outer(test: &Test, message: &str, steps: &[Step]) -> bool {
    let mut outer = test.pool.begin().await.unwrap();
    effect(&mut outer, &format!("{message} outer")).await.unwrap();
    let delivery = db::once(&mut outer, "billing", message, async |conn: &mut Conn| {
        take_steps(conn, message, steps).await?;
        Err::<(), _>(Fail::Refused)
    });
    delivery.await.unwrap_err();
    idem::commit(outer).await.is_ok()
}

#[tokio::test]
async fn p1_a_joined_delivery_that_fails_after_a_cancelled_begin_leaves_no_claim() {
    let test = Test::slow(1).await;
    let mut cases: Vec<&[Step]> = vec![&[Cancels]];
    // With two levels lost, the body's commit would be that of the outer transaction, which nothing can prevent.
    if !loses_two_levels() {
        cases.push(&[CancelsAndCommits]);
        cases.push(&[CancelsAndCommits, RollsBack]);
        cases.push(&[CancelsAndCommits, Saves]);
    }
    for steps in cases {
        let message = format!("{steps:?}");
        let is_committed = fail_in_outer(&test, &message, steps).await;
        let of_outer = test.effects_of(&format!("{message} outer")).await;
        assert_eq!(of_outer, i64::from(is_committed), "{message}");
        test.assert_pool_is_clean(&message).await;

        let again = on_connection(&test.pool, &message, Body::Succeeds).await;
        assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
        assert_eq!(test.effects_of(&message).await, 1, "{message}");
    }
}

/// PostgreSQL cannot tell what remains of the outer transaction, and gives it up.
#[tokio::test]
async fn p1_the_outer_transaction_commits_if_a_joined_delivery_fails_right_after_a_cancelled_begin() {
    let test = Test::slow(1).await;
    let is_committed = fail_in_outer(&test, "evt-1", &[Cancels]).await;
    assert_eq!(is_committed, !db::ABORTS);
}

/// The first message of the batch is a duplicate, so its claim says nothing about the batch's rollback.
#[tokio::test]
async fn p1_a_joined_batch_that_fails_after_a_cancelled_begin_ends_like_a_single_delivery() {
    let test = Test::slow(1).await;
    let mut cases: Vec<(&[Step], bool)> = vec![(&[Cancels], !db::ABORTS)];
    if !loses_two_levels() {
        cases.push((&[CancelsAndCommits, RollsBack], db::COMMITS_ARE_REFUSED));
    }
    for (steps, commits) in cases {
        let messages = [1, 2, 3].map(|number| format!("{steps:?} {number}"));
        let first = on_connection(&test.pool, &messages[0], Body::Succeeds).await;
        assert!(first.unwrap().is_processed());

        let mut outer = test.pool.begin().await.unwrap();
        let mut batch = db::batch("billing");
        for message in &messages {
            db::push(&mut batch, message);
        }
        let mut claim = batch.claim(&mut outer).await.unwrap().claim.unwrap();
        take_steps(&mut claim, &messages[1], steps).await.unwrap();
        claim.rollback().await;
        assert_eq!(idem::commit(outer).await.is_ok(), commits, "{steps:?}");

        test.assert_pool_is_clean(&messages[0]).await;
        for message in &messages[1..] {
            let again = on_connection(&test.pool, message, Body::Succeeds).await;
            assert_eq!(again.unwrap(), Outcome::Processed(7), "{message}");
            assert_eq!(test.effects_of(message).await, 1, "{message}");
        }
    }
}
