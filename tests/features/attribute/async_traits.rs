//! Methods that `#[async_trait]` rewrites before the attribute sees them.

use std::sync::Arc;

use async_trait::async_trait;
use idem::{Outcome, idempotent};
use sqlx::{PgConnection, PgPool, Postgres, Transaction};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::{committed, count, database, declaration, increment};

struct Order {
    id: u32,
    items: u32,
}

struct Json<T>(T);

struct Billing {
    pool: PgPool,
    most_items: u32,
}

#[async_trait]
trait Consumer: Send + Sync {
    async fn with_pool(&self, order: &Order, note: &str) -> sqlx::Result<()>;

    async fn with_outcome(&self, order: Json<Order>, extra: u32) -> sqlx::Result<Outcome<u32>>;

    async fn on_connection(&self, conn: &mut PgConnection, order: &Order) -> sqlx::Result<()>;

    async fn in_transaction(&self, tx: &mut Transaction<'_, Postgres>, order: &Order) -> sqlx::Result<()>;

    async fn instrumented_above(&self, order: &Order) -> sqlx::Result<()>;

    async fn instrumented_below(&self, order: &Order) -> sqlx::Result<()>;

    async fn guarded(self: Arc<Self>, id: u32, guard: OwnedMutexGuard<()>) -> sqlx::Result<()>;

    #[idempotent(key = "order.id", consumer = "traits.provided")]
    async fn provided(&self, tx: &mut PgConnection, order: &Order) -> sqlx::Result<i64> {
        increment(tx).await?;
        count(tx).await
    }
}

#[async_trait]
impl Consumer for Billing {
    #[idempotent(key = "(order.id, note)", consumer = "traits.pool", pool = "self.pool", keep_type)]
    async fn with_pool(&self, tx: &mut Transaction<'_, Postgres>, order: &Order, note: &str) -> sqlx::Result<()> {
        increment(tx).await?;
        if order.items > self.most_items {
            return Err(sqlx::Error::RowNotFound);
        }
        Ok(())
    }

    #[idempotent(
        key = "order.id",
        consumer = "traits.moved",
        pool = "self.pool",
        allow_shared_consumer
    )]
    async fn with_outcome(&self, tx: &mut PgConnection, Json(order): Json<Order>, mut extra: u32) -> sqlx::Result<u32> {
        assert!(order.items <= self.most_items);
        increment(tx).await?;
        extra += order.items;
        Ok(extra)
    }

    #[idempotent(key = "order.id", consumer = "traits.connection", keep_type)]
    async fn on_connection(&self, conn: &mut PgConnection, order: &Order) -> sqlx::Result<()> {
        increment(conn).await
    }

    #[idempotent(key = "order.id", consumer = "traits.transaction", keep_type)]
    async fn in_transaction(&self, tx: &mut Transaction<'_, Postgres>, order: &Order) -> sqlx::Result<()> {
        increment(tx).await
    }

    #[tracing::instrument(skip_all, fields(most = self.most_items), err)]
    #[idempotent(key = "order.id", consumer = "traits.above", pool = "self.pool", keep_type)]
    async fn instrumented_above(&self, tx: &mut PgConnection, order: &Order) -> sqlx::Result<()> {
        assert!(order.items <= self.most_items);
        increment(tx).await?;
        Ok(())
    }

    #[idempotent(key = "order.id", consumer = "traits.below", pool = "self.pool", keep_type)]
    #[tracing::instrument(skip(self, tx, order), fields(most = self.most_items), err)]
    async fn instrumented_below(&self, tx: &mut PgConnection, order: &Order) -> sqlx::Result<()> {
        increment(tx).await
    }

    #[idempotent(key = "id", consumer = "traits.guarded", pool = "self.pool", keep_type)]
    async fn guarded(self: Arc<Self>, tx: &mut PgConnection, id: u32, _: OwnedMutexGuard<()>) -> sqlx::Result<()> {
        increment(tx).await
    }
}

impl Billing {
    #[idempotent(
        key = "order.id",
        consumer = "traits.moved",
        pool = "self.pool",
        allow_shared_consumer
    )]
    async fn inherent(&self, tx: &mut PgConnection, Json(order): Json<Order>, mut extra: u32) -> sqlx::Result<u32> {
        assert!(order.items <= self.most_items);
        increment(tx).await?;
        extra += order.items;
        Ok(extra)
    }
}

const ORDER: Order = Order { id: 1, items: 2 };

fn billing(pool: &PgPool) -> Billing {
    Billing {
        pool: pool.clone(),
        most_items: 5,
    }
}

fn consumer(pool: &PgPool) -> Arc<dyn Consumer> {
    Arc::new(billing(pool))
}

#[tokio::test]
async fn p11_a_method_with_a_pool_rolls_back_a_failure_and_skips_a_duplicate() {
    let (_fixture, pool) = database().await;
    let consumer = consumer(&pool);

    let too_large = Order { items: 6, ..ORDER };
    consumer.with_pool(&too_large, "paid").await.unwrap_err();
    assert_eq!(committed(&pool).await, 0);
    consumer.with_pool(&ORDER, "paid").await.unwrap();
    consumer.with_pool(&ORDER, "paid").await.unwrap();
    assert_eq!(committed(&pool).await, 1);
}

#[tokio::test]
async fn p21_moving_the_attribute_into_the_trait_keeps_the_claims_and_the_declaration() {
    let (_fixture, pool) = database().await;
    let consumer = consumer(&pool);

    let before = billing(&pool).inherent(Json(ORDER), 10).await;
    assert_eq!(before.unwrap(), Outcome::Processed(12));
    let again = consumer.with_outcome(Json(ORDER), 10).await;
    assert_eq!(again.unwrap(), Outcome::Duplicate);
    let next = consumer.with_outcome(Json(Order { id: 2, ..ORDER }), 10).await;
    assert_eq!(next.unwrap(), Outcome::Processed(12));
    assert_eq!(declaration("with_outcome"), declaration("inherent"));
}

#[tokio::test]
async fn p11_a_method_that_takes_a_connection_commits_on_it() {
    let (_fixture, pool) = database().await;
    let consumer = consumer(&pool);
    let mut conn = pool.acquire().await.unwrap();

    consumer.on_connection(&mut conn, &ORDER).await.unwrap();
    consumer.on_connection(&mut conn, &ORDER).await.unwrap();
    assert_eq!(
        consumer.provided(&mut conn, &ORDER).await.unwrap(),
        Outcome::Processed(2)
    );
    assert_eq!(consumer.provided(&mut conn, &ORDER).await.unwrap(), Outcome::Duplicate);
    assert_eq!(committed(&pool).await, 2);
}

#[tokio::test]
async fn p1_a_method_that_gets_the_callers_transaction_commits_with_it_or_not_at_all() {
    let (_fixture, pool) = database().await;
    let consumer = consumer(&pool);

    let mut outer = pool.begin().await.unwrap();
    consumer.in_transaction(&mut outer, &ORDER).await.unwrap();
    consumer.on_connection(&mut outer, &ORDER).await.unwrap();
    outer.rollback().await.unwrap();
    assert_eq!(committed(&pool).await, 0);

    for _ in 0..2 {
        let mut outer = pool.begin().await.unwrap();
        consumer.in_transaction(&mut outer, &ORDER).await.unwrap();
        consumer.on_connection(&mut outer, &ORDER).await.unwrap();
        outer.commit().await.unwrap();
    }
    assert_eq!(committed(&pool).await, 2);
}

#[tokio::test]
async fn p11_instrument_may_stand_above_or_below_the_attribute() {
    let (_fixture, pool) = database().await;
    let consumer = consumer(&pool);
    for _ in 0..2 {
        consumer.instrumented_above(&ORDER).await.unwrap();
        consumer.instrumented_below(&ORDER).await.unwrap();
    }
    assert_eq!(committed(&pool).await, 2);
}

#[tokio::test]
async fn p11_a_guard_that_the_body_never_names_is_held_until_the_delivery_ends() {
    let (_fixture, pool) = database().await;
    let mutex = Arc::new(Mutex::new(()));

    let delivery = consumer(&pool).guarded(1, mutex.clone().lock_owned().await);
    let spawned = tokio::spawn(delivery);
    let _next_holder = mutex.lock().await;
    assert_eq!(committed(&pool).await, 1);
    spawned.await.unwrap().unwrap();
}
