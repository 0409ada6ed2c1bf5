//! Databases in memory, as tests use them. None of them has a name.

use idem::{Error, idempotent};
use sqlx::{SqliteConnection, SqlitePool};

#[idempotent(key = "id", consumer = "in-memory")]
async fn bill(_: &mut SqliteConnection, id: &str) -> Result<(), Error> {
    Ok(())
}

#[idempotent(key = "id", consumer = "in-memory")]
async fn ship(_: &mut SqliteConnection, id: &str) -> Result<(), Error> {
    Ok(())
}

async fn database() -> SqlitePool {
    let pool = SqlitePool::connect("sqlite::memory:").await.unwrap();
    idem::migrate(&pool).await.unwrap();
    pool
}

#[tokio::test]
async fn p18_handlers_with_one_consumer_conflict_only_within_one_database_in_memory() {
    let one = database().await;
    let other = database().await;
    for is_first in [true, false] {
        assert_eq!(bill(&one, "1").await.unwrap().is_processed(), is_first);
        assert_eq!(ship(&other, "1").await.unwrap().is_processed(), is_first);
    }
    let error = ship(&one, "1").await.unwrap_err();
    assert!(matches!(error, Error::SharedConsumer { .. }), "{error}");
}
