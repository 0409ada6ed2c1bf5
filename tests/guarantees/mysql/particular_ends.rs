//! P1: the server ends a transaction by itself, and a body ignores that error and continues to write. None of its
//! writes may stay.

use std::sync::Arc;

use tokio::sync::Barrier;

use crate::contract::kinds::From;
use crate::contract::*;
use crate::particular::{create_locks, deadlock, opponent};

/// What a body writes after a deadlock.
const WRITES: [&[&str]; 4] = [
    &["INSERT INTO effects (message) VALUES (?)"],
    &[
        "INSERT INTO effects (message) VALUES (?)",
        "INSERT INTO effects (message) VALUES (?)",
    ],
    &[
        "SELECT count(*) FROM effects WHERE message <> ?",
        "INSERT INTO effects (message) VALUES (?)",
    ],
    // In a new transaction, which is not the delivery's.
    &["BEGIN", "INSERT INTO effects (message) VALUES (?)"],
];

#[derive(Debug, Clone, Copy)]
enum Kind {
    Connection,
    Transaction,
    Replay,
    Batch,
    Once,
}

const KINDS: [Kind; 5] = [
    Kind::Connection,
    Kind::Transaction,
    Kind::Replay,
    Kind::Batch,
    Kind::Once,
];

/// One side of the deadlock, and what it does next.
struct Swallowing<'a> {
    barrier: &'a Barrier,
    writes: &'a [&'static str],
    is_victim: &'a mut bool,
}

impl Swallowing<'_> {
    async fn run(self, tx: &mut Conn, message: &str) -> Result<u64, Fail> {
        effect(tx, message).await?;
        *self.is_victim = deadlock(tx, self.barrier).await.is_err();
        for sql in self.writes {
            if sql.contains('?') {
                sqlx::query(*sql).bind(message).execute(&mut *tx).await.ok();
            } else {
                run(tx, *sql).await.ok();
            }
        }
        Ok(7)
    }
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_connection(#[tx] tx: &mut Conn, message: &str, body: Swallowing<'_>) -> Result<u64, Fail> {
    body.run(tx, message).await
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn on_transaction(tx: &mut Transaction<'_, Db>, message: &str, body: Swallowing<'_>) -> Result<u64, Fail> {
    body.run(tx, message).await
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer, replay)]
async fn replay(#[tx] tx: &mut Conn, message: &str, body: Swallowing<'_>) -> Result<u64, Fail> {
    body.run(tx, message).await
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    each = "message in messages"
)]
async fn batch(
    #[tx] tx: &mut Conn,
    messages: Vec<&'static str>,
    message: &str,
    body: Swallowing<'_>,
) -> Result<u64, Fail> {
    let _ = messages;
    body.run(tx, message).await
}

async fn deliver<'c>(
    kind: Kind,
    source: impl idem::Source<'c, Database = Db>,
    message: &str,
    body: Swallowing<'_>,
) -> Result<(), Fail> {
    match kind {
        Kind::Connection => on_connection(source, message, body).await.map(drop),
        Kind::Transaction => on_transaction(source, message, body).await.map(drop),
        Kind::Replay => replay(source, message, body).await.map(drop),
        Kind::Batch => batch(source, vec!["a", "b"], message, body).await.map(drop),
        Kind::Once => {
            let done = db::once(source, "billing", message, async |tx: &mut Conn| {
                body.run(tx, message).await
            });
            done.await.map(drop)
        }
    }
}

/// Delivers until the body was the victim of a deadlock. Returns the result of that delivery.
async fn deliver_a_victim(
    test: &Test,
    from: From,
    kind: Kind,
    message: &str,
    writes: &[&'static str],
) -> (String, Result<(), Fail>) {
    for attempt in 0..20 {
        let message = format!("{message} {attempt}");
        let barrier = Arc::new(Barrier::new(2));
        let other = opponent(&test.pool, &barrier);
        let mut is_victim = false;
        let body = Swallowing {
            barrier: &barrier,
            writes,
            is_victim: &mut is_victim,
        };
        let result = match from {
            From::Pool => deliver(kind, &test.pool, &message, body).await,
            From::Held => {
                let mut held = test.pool.acquire().await.unwrap();
                deliver(kind, &mut held, &message, body).await
            }
            From::Plain => {
                let mut held = test.pool.acquire().await.unwrap();
                deliver(kind, &mut *held, &message, body).await
            }
            From::Joined => {
                let mut outer = idem::begin(&test.pool).await.unwrap();
                let result = deliver(kind, &mut outer, &message, body).await;
                assert!(outer.commit().await.is_err() || !is_victim, "{message}");
                result
            }
        };
        other.await.unwrap().ok();
        if is_victim {
            return (message, result);
        }
        let mut conn = test.pool.acquire().await.unwrap();
        run(&mut conn, db::FORGET).await.unwrap();
    }
    panic!("{message}: a deadlock is made now and then")
}

async fn assert_nothing_stays(sources: &[From], writes: &[&[&'static str]]) {
    let test = Test::new(3).await;
    create_locks(&test.pool).await;
    for from in sources {
        for kind in KINDS {
            for (index, writes) in writes.iter().enumerate() {
                let what = format!("{from:?} {kind:?} {index}");
                let (message, result) = deliver_a_victim(&test, *from, kind, &what, writes).await;
                let error = result.expect_err(&message);
                assert!(error.is_transient(), "{message}: {error:?}");
                assert_eq!(test.effects_of(&message).await, 0, "{message}: {error:?}");
                test.assert_pool_is_clean(&message).await;
                let again = crate::contract::deliver(Form::Once, &test.pool, &message, Body::Succeeds);
                assert_eq!(again.await.unwrap(), Outcome::Processed(7), "{message}");
                assert_eq!(test.effects_of(&message).await, 1, "{message}");
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_writes_after_an_ignored_deadlock_are_not_committed() {
    assert_nothing_stays(&[From::Pool, From::Held, From::Plain], &WRITES).await;
}

/// In a transaction that `idem::begin` has opened. In one of sqlx's own, the first statement is committed: see the
/// documentation of the limits.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_writes_after_an_ignored_deadlock_in_an_outer_transaction_are_not_committed() {
    assert_nothing_stays(&[From::Joined], &WRITES).await;
}

/// As sqlx does it: ROLLBACK after the server has already rolled back.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn p1_the_caller_can_roll_back_the_outer_transaction_after_a_delivery_deadlocks() {
    let test = Test::new(3).await;
    create_locks(&test.pool).await;
    let mut times = 0;
    for attempt in 0..20 {
        let barrier = Arc::new(Barrier::new(2));
        let other = opponent(&test.pool, &barrier);
        let mut outer = test.pool.begin().await.unwrap();
        let message = format!("message {attempt}");
        let mine = crate::contract::deliver(Form::Once, &mut outer, &message, Body::Succeeds);
        assert!(mine.await.unwrap().is_processed());
        let lost = db::once(&mut outer, "deadlocks", &message, async |tx: &mut Conn| {
            deadlock(tx, &barrier).await?;
            Ok::<_, Fail>(7)
        });
        times += i32::from(lost.await.is_err());
        other.await.unwrap().ok();
        outer.rollback().await.unwrap();
        test.assert_pool_is_clean(&message).await;
        assert_eq!(test.effects_of(&message).await, 0, "{message}");
        if times > 2 {
            return;
        }
    }
    panic!("a deadlock is made now and then");
}

/// sqlx rolls the whole transaction back when a nested `begin()` is dropped half-way.
#[tokio::test]
async fn p1_writes_after_a_cancelled_nested_begin_are_not_committed() {
    let test = Test::slow(1).await;
    let result = db::once(&test.pool, "billing", "evt-1", async |tx: &mut Conn| {
        let nested = idem_tests::cancelled_after(1, sqlx::Connection::begin(&mut *tx)).await;
        assert!(nested.is_none());
        drop(nested);
        for _ in 0..3 {
            effect(tx, "evt-1").await.ok();
        }
        Ok::<_, Fail>(7)
    });
    assert!(result.await.unwrap_err().is_transient());
    test.assert_pool_is_clean("cancelled").await;
    assert_eq!(test.effects_of("evt-1").await, 0);
}

/// sqlx queues a ROLLBACK TO for a savepoint that is dropped during its RELEASE, and the next statement gets its error.
#[tokio::test]
async fn p1_a_failed_savepoint_rollback_in_a_handler_does_not_end_the_callers_transaction() {
    let test = Test::new(1).await;
    let mut outer = test.pool.begin().await.unwrap();
    effect(&mut outer, "before").await.unwrap();
    let delivery = db::once(&mut outer, "billing", "evt-1", async |conn: &mut Conn| {
        let mut nested = sqlx::Connection::begin(conn).await?;
        run(&mut nested, "RELEASE SAVEPOINT _sqlx_savepoint_2").await?;
        Err::<(), _>(Fail::Refused)
    });
    delivery.await.unwrap_err();
    effect(&mut outer, "after").await.unwrap();
    assert_eq!(test.effects_of("after").await, 0, "it was committed by itself");
    idem::commit(outer).await.unwrap();
    assert_eq!((test.effects_of("before").await, test.claims().await), (1, 0));
}
