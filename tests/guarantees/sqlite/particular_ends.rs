//! P1: SQLite ends a transaction by itself, and a body ignores that error and continues to write. None of its writes
//! may stay.

use idem_tests::cancelled_after;

use crate::contract::kinds::{Act, KINDS, Kind, SOURCES};
use crate::contract::*;

const TABLES: &str = "CREATE TABLE one (id integer PRIMARY KEY ON CONFLICT ROLLBACK); INSERT INTO one VALUES (1); \
    CREATE TABLE two (id integer PRIMARY KEY); INSERT INTO two VALUES (1); \
    CREATE TRIGGER guard BEFORE INSERT ON two WHEN NEW.id > 100 BEGIN SELECT RAISE(ROLLBACK, 'over the limit'); END";

/// The ways in which SQLite ends a transaction.
const ENDS: [&str; 5] = [
    "INSERT OR ROLLBACK INTO two VALUES (1)",
    "UPDATE OR ROLLBACK two SET id = 1 WHERE id = 2",
    "INSERT INTO one VALUES (1)",
    "INSERT INTO two VALUES (101)",
    "INSERT INTO two VALUES (8), (9), (102)",
];

#[tokio::test]
async fn p1_writes_after_sqlite_ended_the_transaction_are_not_committed() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, TABLES).await.unwrap();
    run(&mut conn, "INSERT INTO two VALUES (2)").await.unwrap();
    drop(conn);
    for from in SOURCES {
        for kind in KINDS {
            for ends in ENDS {
                for (index, acts) in [
                    &[Act::Drops(ends), Act::Writes][..],
                    &[Act::Writes, Act::Drops(ends), Act::Writes, Act::Writes],
                    &[Act::Drops(ends), Act::Runs("DELETE FROM two WHERE id = 7")],
                    &[Act::Drops(ends)],
                ]
                .into_iter()
                .enumerate()
                {
                    let message = format!("{from:?} {kind:?} {ends} {index}");
                    from.assert_nothing_stays(&test, kind, &message, acts).await;
                }
            }
        }
    }
}

/// The body begins another transaction in its place.
#[tokio::test]
async fn p1_a_transaction_that_a_handler_begins_after_losing_the_original_is_not_committed() {
    let test = Test::new(1).await;
    run(&mut test.pool.acquire().await.unwrap(), TABLES).await.unwrap();
    for from in SOURCES {
        for kind in [Kind::Plain, Kind::Careless, Kind::Replay, Kind::Batch] {
            for again in ["BEGIN", "BEGIN IMMEDIATE", "SAVEPOINT mine"] {
                let message = format!("{from:?} {kind:?} {again}");
                let acts = [Act::Drops(ENDS[0]), Act::Runs(again), Act::Writes];
                from.assert_nothing_stays(&test, kind, &message, &acts).await;
            }
        }
    }
}

/// The library leaves a hook on the connection, which its holder uses for other things between deliveries.
#[tokio::test]
async fn p11_the_callers_own_writes_commit_normally_between_deliveries() {
    let test = Test::new(1).await;
    run(&mut test.pool.acquire().await.unwrap(), TABLES).await.unwrap();
    let mut held = test.pool.acquire().await.unwrap();
    for kind in KINDS {
        for acts in [&[Act::Writes][..], &[Act::Drops(ENDS[0]), Act::Writes]] {
            let message = format!("{kind:?} {}", acts.len());
            let result = kind.deliver(&mut *held, &message, acts).await;
            assert_eq!(result.is_ok(), acts.len() == 1, "{message}: {result:?}");
            let between = format!("between {message}");
            effect(&mut held, &between).await.unwrap();
            let mut own = sqlx::Connection::begin(&mut *held).await.unwrap();
            effect(&mut own, &between).await.unwrap();
            own.commit().await.unwrap();
            assert_eq!(test.effects_of(&between).await, 2, "{message}");
        }
    }
}

/// The worker thread is still busy when the part fails, so it has yet to roll back for the cancelled `begin`.
#[tokio::test]
async fn p1_a_savepoint_failing_after_a_cancelled_begin_keeps_the_callers_transaction_open() {
    const SLOW: &str = "WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 300000) \
        SELECT count(*) FROM s";
    let test = Test::new(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    let part = idem::savepoint(&mut *outer, async |conn: &mut Conn| {
        cancelled_after(1, run(conn, SLOW)).await;
        cancelled_after(1, sqlx::Connection::begin(conn)).await;
        Err::<(), _>(Fail::Refused)
    });
    part.await.unwrap_err();
    effect(&mut outer, "after").await.unwrap();
    drop(outer);
    test.assert_pool_is_clean("after the part").await;
    assert_eq!(test.effects_of("after").await, 0, "it was committed by itself");
}

/// The cancelled `begin` takes the part's level with it. One more rollback would take the forgotten level, and the
/// delivery would then commit without that level's write.
#[tokio::test]
async fn p1_a_leaked_transaction_fails_the_delivery_even_after_a_cancelled_savepoint() {
    const SLOW: &str = "WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < 300000) \
        SELECT count(*) FROM s";
    let test = Test::new(1).await;
    let delivered = idem::once(&test.pool, "billing", "evt-1", async |conn: &mut Conn| {
        std::mem::forget(sqlx::Connection::begin(&mut *conn).await?);
        effect(conn, "evt-1").await?;
        let reached = tokio::sync::Notify::new();
        let part = idem::savepoint(conn, async |conn: &mut Conn| {
            cancelled_after(1, run(conn, SLOW)).await;
            cancelled_after(1, sqlx::Connection::begin(conn)).await;
            reached.notify_one();
            std::future::pending::<Result<(), Fail>>().await
        });
        tokio::select! {
            ended = part => ended,
            () = reached.notified() => Ok(()),
        }
    });
    delivered.await.unwrap_err();
    assert_eq!(test.effects_of("evt-1").await, 0);
    test.assert_pool_is_clean("after the delivery").await;
}
