//! What a chunk locks on MariaDB while it is being removed.

use std::sync::Arc;
use std::time::Duration;

use idem::{Delivery, InFlight, Outcome, Pruner};
use sqlx::{MySqlPool, Row as _};

use super::db::{self, Conn};
use super::pruner::{WEEK, claim, keys, many, table};

const DAY: f64 = 24.0 * 60.0 * 60.0;

/// A trigger holds up the removal. Meanwhile, claims that stay are not locked, however old they are.
#[tokio::test]
async fn p12_pruning_does_not_lock_the_claims_that_it_keeps() {
    let (_fixture, pool) = table(3).await;
    for key in ["aggregate", "|order", "old 1", "old 2", "old 3"] {
        claim(&pool, "billing", key, 30.0 * DAY).await;
    }
    claim(&pool, "billing", "young", DAY).await;
    sqlx::query(db::VERSION).bind("aggregate").execute(&pool).await.unwrap();
    let mut gate = pool.acquire().await.unwrap();
    let shut = "CREATE TRIGGER gate BEFORE DELETE ON processed_messages FOR EACH ROW DO GET_LOCK(DATABASE(), 60); \
        DO GET_LOCK(DATABASE(), 0)";
    sqlx::raw_sql(shut).execute(&mut *gate).await.unwrap();
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    let running = tokio::spawn(async move { pruner.run_once().await });
    let held_up = "SELECT 1 FROM information_schema.processlist WHERE db = DATABASE() AND state = 'User lock'";
    while sqlx::raw_sql(held_up).fetch_all(&pool).await.unwrap().is_empty() {
        assert!(!running.is_finished(), "the trigger holds it up");
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
    let nothing = async |_: &mut Conn| Ok::<_, idem::Error>(());
    let deliver = |delivery: Delivery<'static>| delivery.in_flight(InFlight::Fail).once(&pool, nothing);
    let next = deliver(Delivery::of("billing", "aggregate").version(8)).await;
    assert_eq!(next.unwrap(), Outcome::Processed(()));
    let action = deliver(Delivery::with_business_key("billing", "new", "order")).await;
    assert_eq!(action.unwrap(), Outcome::Duplicate);
    assert_eq!(
        deliver(Delivery::of("billing", "young")).await.unwrap(),
        Outcome::Duplicate
    );
    assert_eq!(
        deliver(Delivery::of("billing", "fresh")).await.unwrap(),
        Outcome::Processed(())
    );
    assert!(!running.is_finished(), "the chunk was under way all the time");
    let open = "DO RELEASE_LOCK(DATABASE())";
    sqlx::raw_sql(open).execute(&mut *gate).await.unwrap();
    assert_eq!(running.await.unwrap().unwrap().claims, 3);
    assert_eq!(keys(&pool).await, ["aggregate", "fresh", "new", "young", "|order"]);
}

/// How many rows the session has read from indexes so far.
async fn rows_read(pool: &MySqlPool) -> u64 {
    let status = "SHOW SESSION STATUS LIKE 'Handler_read_next'";
    let row = sqlx::raw_sql(status).fetch_one(pool).await.unwrap();
    row.try_get_unchecked::<String, _>(1).unwrap().parse().unwrap()
}

/// Versions and business keys stay, and a pruner does not read them again in every run.
#[tokio::test]
async fn later_pruner_runs_do_not_reread_old_claims_that_are_kept_forever() {
    let (_fixture, pool) = table(1).await;
    many(&pool, "billing", "|order ", 30.0 * DAY, 5000).await;
    let pruner = Pruner::new(&pool).window("billing", WEEK);
    let mut read = Vec::new();
    for _ in 0..3 {
        let before = rows_read(&pool).await;
        pruner.run_once().await.unwrap();
        read.push(rows_read(&pool).await - before);
    }
    assert!(read[0] >= 5000, "{read:?}");
    assert!(read[1] < 100 && read[2] < 100, "{read:?}");
    // It finds claims that have become due since, and those that were locked before.
    claim(&pool, "billing", "old", 7.0 * DAY + 2.0).await;
    tokio::time::sleep(Duration::from_secs(3)).await;
    claim(&pool, "billing", "older", 7.0 * DAY + 1.0).await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(pruner.run_once().await.unwrap().claims >= 1);
}

/// A time limit is meant for interactive statements. And a pruner that hangs, with its machine for example, releases
/// its locks after a minute.
#[tokio::test]
async fn the_pruner_overrides_the_sessions_timeouts_while_it_works_and_then_restores_them() {
    let (fixture, pool) = table(1).await;
    many(&pool, "billing", "old ", 30.0 * DAY, 3).await;
    let own = "CREATE TABLE seen (idle int); \
        CREATE TRIGGER see BEFORE DELETE ON processed_messages FOR EACH ROW INSERT INTO seen VALUES (@@SESSION.wait_timeout); \
        SET max_statement_time = 3, wait_timeout = 1234";
    sqlx::raw_sql(own).execute(&pool).await.unwrap();
    let others = fixture.pool(1).await;
    let mut other = others.acquire().await.unwrap();
    let pausing = Arc::new(tokio::sync::Notify::new());
    let progress = Arc::clone(&pausing);
    let pruner = Pruner::new(&pool).window("billing", WEEK).chunk(1);
    let pruner = pruner.pause(Duration::from_millis(50));
    let pruner = pruner.on_progress(move |_| progress.notify_one());
    let mut run = Box::pin(pruner.run_once());
    // The table is locked between two chunks, so the search for the next one takes longer than the limit.
    let outlasts = async {
        pausing.notified().await;
        let only = pool.acquire().await.unwrap();
        let lock = "LOCK TABLES processed_messages WRITE";
        sqlx::raw_sql(lock).execute(&mut *other).await.unwrap();
        drop(only);
        tokio::time::sleep(Duration::from_secs(4)).await;
    };
    tokio::select! {
        pruned = &mut run => panic!("it waits for the table: {pruned:?}"),
        () = outlasts => {}
    }
    sqlx::raw_sql("UNLOCK TABLES").execute(&mut *other).await.unwrap();
    assert_eq!(run.await.unwrap().claims, 3);
    let idle = "SELECT CAST(idle AS SIGNED), CAST(@@SESSION.wait_timeout AS SIGNED) FROM seen";
    let idle: (i64, i64) = sqlx::query_as(idle).fetch_one(&pool).await.unwrap();
    assert_eq!(idle, (60, 1234));
}
