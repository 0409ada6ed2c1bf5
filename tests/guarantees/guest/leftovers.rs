//! Savepoints that share their names, and COMMITs that have replaced ROLLBACKs, never keep the wrong work.

use idem::failures::Filter;
use idem::{DeadLetters, Worker, idempotent};
use idem_tests::Fixture;
use sqlx::{AssertSqlSafe, Database as _, Pool};
use tokio::sync::Barrier;

use super::{Conn, Db};

async fn database(connections: u32) -> (Fixture<Db>, Pool<Db>) {
    let fixture = Fixture::<Db>::new().await;
    let pool = fixture.pool(connections).await;
    DeadLetters::new(&pool).migrate().await.unwrap();
    let tables = "CREATE TABLE work (n integer); \
        CREATE TABLE accounts (id integer PRIMARY KEY, n integer); INSERT INTO accounts VALUES (0, 0), (1, 0)";
    sqlx::raw_sql(tables).execute(&pool).await.unwrap();
    (fixture, pool)
}

/// The number of writes and of claims.
async fn committed(fixture: &Fixture<Db>) -> (i64, i64) {
    let counts = sqlx::query_as("SELECT (SELECT count(*) FROM work), (SELECT count(*) FROM processed_messages)");
    counts.fetch_one(&fixture.pool(1).await).await.unwrap()
}

/// Fails for each fourth id.
#[idempotent(key = "id", consumer = "inner")]
async fn inner(#[tx] tx: &mut Conn, id: u32) -> sqlx::Result<()> {
    sqlx::raw_sql("INSERT INTO work VALUES (1)").execute(tx).await?;
    if id % 4 == 3 {
        Err(sqlx::Error::RowNotFound)
    } else {
        Ok(())
    }
}

#[tokio::test]
async fn p1_a_thousand_deliveries_in_one_transaction_commit_exactly_those_that_succeed() {
    let (fixture, pool) = database(1).await;
    let mut tx = idem::begin(&pool).await.unwrap();
    for id in 0..1000 {
        assert_eq!(inner(&mut tx, id).await.is_err(), id % 4 == 3);
        if id % 100 == 0 {
            assert!(inner(&mut tx, 0).await.unwrap().is_duplicate());
        }
    }
    tx.commit().await.unwrap();
    assert_eq!(committed(&fixture).await, (750, 750));
}

#[idempotent(key = "id", consumer = "outer", allow_shared_consumer)]
async fn swallows_deadlock(#[tx] tx: &mut Conn, id: u32, both: &Barrier) -> sqlx::Result<()> {
    let update = |id: u32| sqlx::raw_sql(AssertSqlSafe(format!("UPDATE accounts SET n = n + 1 WHERE id = {id}")));
    update(id).execute(&mut *tx).await?;
    both.wait().await;
    update(1 - id).execute(&mut *tx).await.ok();
    inner(tx, id).await.ok();
    Ok(())
}

#[tokio::test]
async fn p3_a_handler_that_swallows_a_deadlock_and_then_calls_another_commits_nothing() {
    let (fixture, pool) = database(2).await;
    let both = Barrier::new(2);
    let (first, second) = tokio::join!(swallows_deadlock(&pool, 0, &both), swallows_deadlock(&pool, 1, &both));
    assert!(first.is_ok() != second.is_ok(), "{first:?} {second:?}");
    assert_eq!(committed(&fixture).await, (1, 2));
}

/// PostgreSQL checks for such a transaction when a worker begins, and MySQL before the library's own statements.
#[tokio::test]
async fn p1_a_transaction_that_someone_has_left_on_a_connection_is_rolled_back() {
    let (fixture, pool) = database(1).await;
    sqlx::raw_sql("BEGIN; INSERT INTO work VALUES (1)")
        .execute(&pool)
        .await
        .unwrap();
    if Db::NAME == "MySQL" {
        assert!(
            DeadLetters::new(&pool)
                .list(&Filter::all(), 1)
                .await
                .unwrap()
                .is_empty()
        );
    }
    assert!(inner(&mut Worker::new(&pool), 0).await.unwrap().is_processed());
    assert_eq!(committed(&fixture).await, (1, 1));
}
