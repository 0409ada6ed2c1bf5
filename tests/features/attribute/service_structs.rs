//! The methods of a struct that holds the pool, and the helpers that they call.

use std::assert_matches;

use idem::idempotent;
use sqlx::{PgConnection, PgPool};

use crate::{committed, database, increment};

struct Billing {
    pool: PgPool,
}

impl Billing {
    #[idempotent(key = "id", consumer = "structs.instrumented", pool = "self.pool")]
    #[tracing::instrument(skip(self, tx))]
    async fn instrumented(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        increment(tx).await
    }
}

#[tokio::test]
async fn p11_instrument_may_skip_a_transaction_that_callers_do_not_pass() {
    let (_fixture, pool) = database().await;
    let billing = Billing { pool };
    assert!(billing.instrumented(1).await.unwrap().is_processed());
    assert!(billing.instrumented(1).await.unwrap().is_duplicate());
    assert_eq!(committed(&billing.pool).await, 1);
}

impl Billing {
    #[idempotent(key = "id", consumer = "structs.gauges", pool = "self.pool")]
    async fn spare_connections(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<u32> {
        tracing::debug!(idle = self.pool.num_idle(), is_closed = self.pool.is_closed());
        increment(tx).await?;
        Ok(self.pool.options().get_max_connections() - self.pool.size())
    }
}

#[tokio::test]
async fn p10_a_body_may_ask_its_pool_for_its_size() {
    let (_fixture, pool) = database().await;
    let billing = Billing { pool };
    let spare = billing.spare_connections(1).await.unwrap().value();
    assert_matches!(spare, Some(..10));
    assert_eq!(committed(&billing.pool).await, 1);
}

trait Context {
    fn tenant(&self) -> &str;
}

impl Context for &str {
    fn tenant(&self) -> &str {
        self
    }
}

struct Event {
    event_id: u32,
}

#[idempotent(key = "(ctx.tenant(), event.event_id)", consumer = "structs.context")]
async fn in_context(tx: &mut PgConnection, ctx: &impl Context, event: &Event) -> sqlx::Result<()> {
    increment(tx).await
}

#[tokio::test]
async fn p11_a_generic_context_may_give_the_key_its_tenant() {
    let (_fixture, pool) = database().await;
    let event = Event { event_id: 1 };
    assert!(in_context(&pool, &"north", &event).await.unwrap().is_processed());
    assert!(in_context(&pool, &"north", &event).await.unwrap().is_duplicate());
    assert!(in_context(&pool, &"south", &event).await.unwrap().is_processed());
    assert_eq!(committed(&pool).await, 2);
}

struct Counters;

impl Counters {
    async fn lock(&self, conn: &mut PgConnection, at_least: i64) -> sqlx::Result<i64> {
        let select = sqlx::query_scalar("SELECT n FROM counter WHERE n >= $1 FOR UPDATE");
        select.bind(at_least).fetch_one(conn).await
    }
}

#[idempotent(key = "id", consumer = "structs.row-lock")]
async fn with_row_lock(tx: &mut PgConnection, counters: &Counters, id: u32) -> sqlx::Result<i64> {
    let conn = &mut *tx;
    let before = counters.lock(conn, 0).await?;
    increment(tx).await?;
    Ok(before)
}

#[tokio::test]
async fn p11_a_repository_may_lock_a_row_through_an_alias_of_the_transaction() {
    let (_fixture, pool) = database().await;
    let deliveries = (0..20).map(|id| with_row_lock(&pool, &Counters, id / 2));
    futures_util::future::try_join_all(deliveries).await.unwrap();
    assert_eq!(committed(&pool).await, 10);
}
