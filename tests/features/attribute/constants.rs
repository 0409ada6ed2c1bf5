//! A consumer's name in a constant.

use idem::idempotent;
use sqlx::PgConnection;

use crate::{committed, database, declaration, increment};

const BILLING: &str = "constants.billing";

struct Shipping;

impl Shipping {
    const NAME: &str = "constants.größe";
}

#[idempotent(key = "id", consumer = "constants.billing", allow_shared_consumer)]
async fn bill_with_literal(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

#[idempotent(key = "id", consumer = BILLING, allow_shared_consumer)]
async fn bill_with_constant(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

#[idempotent(key = "id", consumer = Shipping::NAME, coalesce, backoff = "1s..5s")]
async fn ship(tx: &mut PgConnection, id: u32) -> sqlx::Result<()> {
    increment(tx).await
}

#[tokio::test]
async fn p8_a_constant_names_the_consumer_by_its_value() {
    let (_fixture, pool) = database().await;
    assert!(bill_with_literal(&pool, 1).await.unwrap().is_processed());
    assert!(bill_with_constant(&pool, 1).await.unwrap().is_duplicate());
    assert!(ship(&pool, 1).await.unwrap().is_processed());
    assert!(ship(&pool, 1).await.unwrap().is_duplicate());

    let consumers = sqlx::query_scalar("SELECT consumer FROM processed_messages ORDER BY 1");
    let consumers: Vec<String> = consumers.fetch_all(&pool).await.unwrap();
    assert_eq!(consumers, [BILLING, Shipping::NAME]);
    assert_eq!(committed(&pool).await, 2);
}

#[test]
fn p21_moving_a_name_into_a_constant_changes_no_declaration() {
    assert_eq!(declaration("bill_with_constant"), declaration("bill_with_literal"));
}
