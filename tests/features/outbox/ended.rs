//! No event is published in a caller's transaction that the database has ended.

use idem_tests::{Wire, cancelled_after};
use sqlx::{AssertSqlSafe, Connection as _};

use super::world::*;

type Connection = <Db as sqlx::Database>::Connection;

const DEADLOCK: &str = "a deadlock";

/// What ends or aborts a transaction without sqlx noticing.
const ENDINGS: &[&str] = match WIRE {
    Some(Wire::Postgres) => &["ROLLBACK", "COMMIT", "SELECT 1 / 0"],
    Some(Wire::MySql) => &[
        DEADLOCK,
        "ROLLBACK",
        "COMMIT",
        "CREATE TABLE IF NOT EXISTS other (id int)",
    ],
    None => &["ROLLBACK", "COMMIT", "INSERT OR ROLLBACK INTO orders VALUES (1, 0)"],
};

async fn shop() -> World {
    let world = World::new().await;
    world
        .run("CREATE TABLE orders (id int PRIMARY KEY, amount int); INSERT INTO orders VALUES (1, 0), (2, 0)")
        .await;
    world
}

async fn run(conn: &mut Connection, sql: &str) -> sqlx::Result<()> {
    sqlx::raw_sql(AssertSqlSafe(sql)).execute(conn).await.map(drop)
}

async fn end(world: &World, conn: &mut Connection, ending: &str) {
    let change = |id| format!("UPDATE orders SET amount = amount + 1 WHERE id = {id}");
    let first = change(1);
    let second = change(2);
    run(conn, &first).await.unwrap();
    if ending != DEADLOCK {
        run(conn, ending).await.ok();
        return;
    }
    // InnoDB rolls back the transaction that has written less.
    let mut rival = world.pool.begin().await.unwrap();
    run(&mut rival, &[second.as_str(); 50].join("; ")).await.unwrap();
    let (lost, won) = tokio::join!(run(conn, &second), run(&mut rival, &first));
    assert_eq!(lost.unwrap_err().as_database_error().unwrap().code().unwrap(), "40001");
    won.unwrap();
    rival.rollback().await.unwrap();
}

#[tokio::test]
async fn p14_publishing_fails_in_a_sqlx_transaction_that_the_database_has_ended() {
    let world = shop().await;
    for ending in ENDINGS {
        let pool = world.fixture.pool(1).await;
        let mut transaction = pool.begin().await.unwrap();
        end(&world, &mut transaction, ending).await;
        let result = idem::publish(&mut transaction, event("a1")).await;
        assert!(
            matches!(result, Err(Error::OuterTransaction(_))),
            "{ending}: {result:?}"
        );
        transaction.commit().await.ok();
        assert_eq!(world.rows("outbox").await, 0, "{ending}");
    }
}

#[super::only_on(mysql)]
#[tokio::test]
async fn p14_with_autocommit_off_publishing_succeeds_until_the_database_ends_the_transaction() {
    let world = shop().await;
    for ending in ENDINGS {
        let mut conn = world.pool.acquire().await.unwrap().detach();
        run(&mut conn, "SET autocommit = 0").await.unwrap();
        let mut transaction = conn.begin().await.unwrap();
        idem::publish(&mut transaction, event("a1")).await.unwrap();
        end(&world, &mut transaction, ending).await;
        let result = idem::publish(&mut transaction, event("a2")).await;
        assert!(
            matches!(result, Err(Error::OuterTransaction(_))),
            "{ending}: {result:?}"
        );
    }
}

#[tokio::test]
async fn p14_publishing_fails_in_an_idem_transaction_that_the_database_has_ended() {
    let world = shop().await;
    for ending in ENDINGS {
        let mut outer = idem::begin(&world.pool).await.unwrap();
        end(&world, &mut outer, ending).await;
        let result = idem::publish(&mut outer, event("a1")).await;
        assert!(
            matches!(result, Err(Error::OuterTransaction(_))),
            "{ending}: {result:?}"
        );
        outer.commit().await.unwrap_err();
        assert_eq!(world.rows("outbox").await, 0, "{ending}");
    }
}

#[tokio::test]
async fn p14_a_handler_called_in_an_already_ended_transaction_publishes_nothing() {
    let world = shop().await;
    for ending in ENDINGS {
        let pool = world.fixture.pool(1).await;
        let mut transaction = pool.begin().await.unwrap();
        end(&world, &mut transaction, ending).await;
        let error = ship(&mut transaction, "m1", "a1", "").await.unwrap_err();
        assert!(idem::is_transient(&*error), "{ending}: {error}");
        transaction.commit().await.ok();

        let mut outer = idem::begin(&world.pool).await.unwrap();
        end(&world, &mut outer, ending).await;
        // The handler's `Ok` would be provisional.
        ship(&mut outer, "m1", "a1", "").await.ok();
        outer.commit().await.unwrap_err();
        assert_eq!(
            (world.rows("outbox").await, world.rows("processed_messages").await),
            (0, 0),
            "{ending}"
        );
    }
}

#[tokio::test]
async fn p14_commit_fails_and_publishes_nothing_if_the_transaction_was_ended_and_restarted() {
    let world = shop().await;
    for ending in ENDINGS {
        let mut outer = idem::begin(&world.pool).await.unwrap();
        end(&world, &mut outer, ending).await;
        // With `autocommit` off, MySQL begins one by itself.
        let begin = if matches!(WIRE, Some(Wire::MySql)) {
            "SELECT * FROM orders"
        } else {
            "BEGIN"
        };
        run(&mut outer, begin).await.ok();
        idem::publish(&mut outer, event("a1")).await.ok();
        outer.commit().await.unwrap_err();
        assert_eq!(world.rows("outbox").await, 0, "{ending}");
    }
}

#[tokio::test]
async fn p14_events_and_writes_commit_together_even_if_a_nested_begin_is_cancelled() {
    let world = shop().await;
    for polls in 1.. {
        let pool = world.fixture.pool(1).await;
        let mut transaction = pool.begin().await.unwrap();
        run(
            &mut transaction,
            &format!("INSERT INTO orders VALUES ({}, 0)", 2 + polls),
        )
        .await
        .unwrap();
        let has_ended = cancelled_after(polls, transaction.begin()).await.is_some();
        if idem::publish(&mut transaction, event("a1")).await.is_ok() {
            transaction.commit().await.ok();
        } else {
            drop(transaction);
            // The proof has left the session as it was.
            run(&mut pool.acquire().await.unwrap(), "UPDATE orders SET amount = 0")
                .await
                .unwrap();
        }
        assert_eq!(
            world.rows("outbox").await,
            world.rows("orders WHERE id > 2").await,
            "{polls}"
        );
        if has_ended {
            return assert_ne!(world.rows("outbox").await, 0);
        }
    }
}

#[tokio::test]
async fn publishing_does_not_interfere_with_the_callers_savepoints() {
    let world = World::new().await;
    let mut outer = idem::begin(&world.pool).await.unwrap();
    run(&mut outer, "SAVEPOINT mine").await.unwrap();
    idem::publish(&mut outer, event("a1")).await.unwrap();
    run(&mut outer, "ROLLBACK TO SAVEPOINT mine").await.unwrap();
    let mut nested = outer.begin().await.unwrap();
    idem::publish(&mut nested, event("a2")).await.unwrap();
    nested.commit().await.unwrap();
    outer.commit().await.unwrap();
    assert_eq!(world.flush().await, ["a2"]);
}
