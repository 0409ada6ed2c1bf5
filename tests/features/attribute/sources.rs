//! Pools behind an `Arc` or a reference.

use std::sync::Arc;

use idem::{Received, idempotent};
use sqlx::{PgConnection, PgPool};

use crate::{committed, database, increment};

#[idempotent(key = "id", consumer = "sources")]
async fn add(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

#[idempotent(key = "id", consumer = "sources.arc", pool = "pool")]
async fn add_in_arc(pool: &Arc<PgPool>, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

struct Borrower<'a> {
    pool: &'a PgPool,
    shared: &'a Arc<PgPool>,
}

impl Borrower<'_> {
    #[idempotent(key = "id", consumer = "sources.borrowed", pool = "&self.pool")]
    async fn add(&self, tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
        increment(tx).await
    }
}

#[tokio::test]
async fn p11_a_caller_may_pass_a_pool_behind_an_arc_or_a_reference() {
    let (_fixture, pool) = database().await;
    let shared = Arc::new(pool.clone());
    let borrower = Borrower {
        pool: &pool,
        shared: &shared,
    };

    assert!(add(&shared, 1).await.unwrap().is_processed());
    assert!(add(&borrower.pool, 1).await.unwrap().is_duplicate());
    assert!(add(&borrower.shared, 1).await.unwrap().is_duplicate());
    let spawned = tokio::spawn(async move { add(&shared, 2).await });
    assert!(spawned.await.unwrap().unwrap().is_processed());
    assert_eq!(committed(&pool).await, 2);
}

#[tokio::test]
async fn p11_the_argument_pool_may_name_an_arc_or_a_reference() {
    let (_fixture, pool) = database().await;
    let shared = Arc::new(pool.clone());
    let borrower = Borrower {
        pool: &pool,
        shared: &shared,
    };

    assert!(add_in_arc(&shared, 1).await.unwrap().is_processed());
    assert!(add_in_arc(&shared, 1).await.unwrap().is_duplicate());
    assert!(borrower.add(1).await.unwrap().is_processed());
    assert!(borrower.add(1).await.unwrap().is_duplicate());
    assert_eq!(committed(&pool).await, 2);
}

#[tokio::test]
async fn p11_a_received_message_may_be_delivered_on_a_pool_in_an_arc() {
    let (_fixture, pool) = database().await;
    let shared = Arc::new(pool);
    let received = Received::new("{}");

    assert!(add(received.on(&shared), 1).await.unwrap().is_processed());
    assert!(add(received.on(&shared), 1).await.unwrap().is_duplicate());
    assert_eq!(committed(&shared).await, 1);
}
