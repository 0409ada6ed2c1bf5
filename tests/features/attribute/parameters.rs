//! A parameter that the body does not move lives until the transaction has ended.

use std::cell::Cell;
use std::sync::{Arc, mpsc};

use idem::{Outcome, idempotent};
use sqlx::{PgConnection, PgPool};
use tokio::sync::{Mutex, OwnedMutexGuard};
use tokio::task::JoinSet;

use crate::{count, database, increment};

type Guard = OwnedMutexGuard<u32>;

#[idempotent(key = "id", consumer = "writes")]
async fn writes_guard(tx: &mut PgConnection, id: u32, mut calls: Guard) -> sqlx::Result<()> {
    *calls += 1;
    increment(tx).await
}

#[idempotent(key = "id", consumer = "reads")]
async fn reads_guard(tx: &mut PgConnection, id: u32, calls: Guard) -> sqlx::Result<()> {
    assert_eq!(*calls, 0);
    increment(tx).await
}

#[idempotent(key = "id", consumer = "ignores")]
async fn ignores_guard(tx: &mut PgConnection, id: u32, _: Guard) -> sqlx::Result<()> {
    increment(tx).await
}

struct Locked {
    id: u32,
    calls: Guard,
}

impl Locked {
    #[idempotent(key = "self.id", consumer = "method")]
    async fn method(self, tx: &mut PgConnection) -> sqlx::Result<()> {
        assert_eq!(*self.calls, 0);
        increment(tx).await
    }
}

#[idempotent(key = "id", consumer = "pattern")]
async fn destructures(tx: &mut PgConnection, Locked { id, calls }: Locked) -> sqlx::Result<()> {
    assert_eq!(*calls, 0);
    increment(tx).await
}

#[idempotent(key = "locked.id.to_string()", consumer = "field")]
async fn in_a_field(tx: &mut PgConnection, locked: Locked) -> sqlx::Result<()> {
    assert_eq!(*locked.calls, 0);
    increment(tx).await
}

struct Deposit {
    id: u32,
    account: String,
    _lock: Guard,
}

impl Deposit {
    fn new(id: u32, lock: Guard) -> Self {
        Self {
            id,
            account: "a".to_owned(),
            _lock: lock,
        }
    }
}

#[idempotent(key = "deposit.id", consumer = "moved-field")]
async fn moves_another_field(tx: &mut PgConnection, deposit: Deposit) -> sqlx::Result<()> {
    sqlx::query("SELECT $1").bind(deposit.account).execute(&mut *tx).await?;
    increment(tx).await
}

#[idempotent(key = format!("order-{}", locked.id), consumer = "branch")]
async fn moves_on_another_branch(tx: &mut PgConnection, locked: Locked) -> sqlx::Result<()> {
    if *locked.calls == 0 {
        return increment(tx).await;
    }
    drop(locked);
    Ok(())
}

/// Makes a hundred calls at once, each under the same lock.
async fn assert_no_update_is_lost<F>(call: fn(PgPool, u32, Guard) -> F)
where
    F: Future<Output = sqlx::Result<Outcome<()>>> + Send + 'static,
{
    let (_fixture, pool) = database().await;
    // A slow COMMIT gives the next call time to read the old count, if the lock lets it.
    let slow = "CREATE FUNCTION slow() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(0.005); RETURN NULL; END'; \
        CREATE CONSTRAINT TRIGGER slow AFTER UPDATE ON counter INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION slow()";
    sqlx::raw_sql(slow).execute(&pool).await.unwrap();
    let lock = Arc::new(Mutex::new(0));
    let mut calls = JoinSet::new();
    for id in 0..100 {
        let pool = pool.clone();
        let lock = Arc::clone(&lock);
        calls.spawn(async move { call(pool, id, lock.lock_owned().await).await.unwrap() });
    }
    assert!(calls.join_all().await.iter().all(Outcome::is_processed));
    assert_eq!(count(&mut pool.acquire().await.unwrap()).await.unwrap(), 100);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_among_the_parameters_is_held_until_the_commit() {
    assert_no_update_is_lost(|pool, id, calls| async move { writes_guard(&pool, id, calls).await }).await;
    assert_no_update_is_lost(|pool, id, calls| async move { reads_guard(&pool, id, calls).await }).await;
    assert_no_update_is_lost(|pool, id, calls| async move { ignores_guard(&pool, id, calls).await }).await;
    assert_no_update_is_lost(|pool, id, calls| async move { Locked { id, calls }.method(&pool).await }).await;
    assert_no_update_is_lost(|pool, id, calls| async move { destructures(&pool, Locked { id, calls }).await }).await;
    assert_no_update_is_lost(|pool, id, calls| async move { in_a_field(&pool, Locked { id, calls }).await }).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_guard_is_held_until_the_commit_although_the_body_may_move_its_parameter() {
    assert_no_update_is_lost(|pool, id, lock| async move { moves_another_field(&pool, Deposit::new(id, lock)).await })
        .await;
    assert_no_update_is_lost(
        |pool, id, calls| async move { moves_on_another_branch(&pool, Locked { id, calls }).await },
    )
    .await;
}

/// Is `Send`, but not `Sync`.
struct Order {
    id: String,
    note: Option<String>,
    visits: Cell<u32>,
}

impl Order {
    fn new() -> Self {
        Self {
            id: "a".to_owned(),
            note: Some("b".to_owned()),
            visits: Cell::new(7),
        }
    }

    #[idempotent(key = "self.id", consumer = "owned-self")]
    async fn by_value(self, tx: &mut PgConnection) -> sqlx::Result<u32> {
        increment(tx).await?;
        Ok(self.visits.get())
    }

    #[idempotent(key = "self.id", consumer = "borrowed-self")]
    async fn by_reference(&mut self, tx: &mut PgConnection) -> sqlx::Result<u32> {
        increment(tx).await?;
        Ok(self.visits.get())
    }
}

#[idempotent(key = "order.id", consumer = "owned")]
async fn owned(tx: &mut PgConnection, order: Order, inbox: mpsc::Receiver<u32>) -> sqlx::Result<u32> {
    increment(tx).await?;
    Ok(inbox.try_recv().unwrap_or(order.visits.get()))
}

#[idempotent(key = "order.id.clone()", consumer = "borrowed")]
async fn borrowed(tx: &mut PgConnection, order: &mut Order) -> sqlx::Result<u32> {
    increment(tx).await?;
    Ok(order.visits.get())
}

#[idempotent(key = "order.id.clone()", consumer = "computed-key")]
async fn computed_key(tx: &mut PgConnection, order: Order) -> sqlx::Result<u32> {
    increment(tx).await?;
    Ok(order.visits.get())
}

#[idempotent(key = "order.note.unwrap_or_default()", consumer = "partly-moved")]
async fn partly_moved(tx: &mut PgConnection, order: Order) -> sqlx::Result<u32> {
    assert_eq!(order.visits.get(), 7);
    increment(tx).await?;
    Ok(order.visits.get())
}

#[idempotent(key = "order.id", consumer = "moved")]
async fn moved(tx: &mut PgConnection, order: Order) -> sqlx::Result<u32> {
    increment(tx).await?;
    Ok(order.visits.into_inner())
}

#[tokio::test]
async fn handlers_whose_parameters_are_send_but_not_sync_can_be_spawned() {
    let (_fixture, pool) = database().await;
    let calls = tokio::spawn(async move {
        [
            Order::new().by_value(&pool).await,
            Order::new().by_reference(&pool).await,
            owned(&pool, Order::new(), mpsc::channel().1).await,
            borrowed(&pool, &mut Order::new()).await,
            computed_key(&pool, Order::new()).await,
            partly_moved(&pool, Order::new()).await,
            moved(&pool, Order::new()).await,
        ]
    });
    for outcome in calls.await.unwrap() {
        assert_eq!(outcome.unwrap(), Outcome::Processed(7));
    }
}
