//! P4, P16: `SELECT *` after another connection has added a column, which makes sqlx's worker thread panic.

use std::time::Duration;

use crate::contract::*;

const SELECT: &str = "SELECT * FROM prices";

/// With `needs_row`, the missing result makes the body fail. Otherwise the body takes it for an empty table.
async fn read(tx: &mut Conn, needs_row: bool) -> Result<(), Fail> {
    effect(tx, "read").await?;
    if needs_row {
        sqlx::query(SELECT).fetch_one(tx).await?;
    } else {
        sqlx::query(SELECT).fetch_all(tx).await?;
    }
    Ok(())
}

#[idempotent(key = "message", consumer = "prices", allow_shared_consumer)]
async fn plain(#[tx] tx: &mut Conn, message: &str, needs_row: bool) -> Result<(), Fail> {
    read(tx, needs_row).await
}

#[idempotent(key = "message", consumer = "prices", allow_shared_consumer, replay)]
async fn storing(#[tx] tx: &mut Conn, message: &str, needs_row: bool) -> Result<(), Fail> {
    read(tx, needs_row).await
}

async fn deliver_by(way: &str, pool: &Pool<Db>, needs_row: bool) -> Result<Outcome<()>, Fail> {
    match way {
        "attribute" => plain(pool, "evt-1", needs_row).await,
        "replay" => storing(pool, "evt-1", needs_row).await,
        "once" => idem::once(pool, "prices", "evt-1", async |tx| read(tx, needs_row).await).await,
        _ => {
            let mut outer = idem::begin(pool).await?;
            let outcome = plain(&mut outer, "evt-1", needs_row).await?;
            outer.commit().await?;
            Ok(outcome)
        }
    }
}

async fn assert_transient_and_unlocked(needs_row: bool) {
    // A command is only lost if it is sent before the thread has ended, which does not happen every time.
    for way in ["attribute", "replay", "once", "joined"].repeat(10) {
        let test = Test::new(1).await;
        let other = test.fixture.pool(1).await;
        let table = "CREATE TABLE prices (cents int); INSERT INTO prices VALUES (1)";
        sqlx::raw_sql(table).execute(&other).await.unwrap();
        sqlx::query(SELECT).fetch_all(&test.pool).await.unwrap();
        let alter = "ALTER TABLE prices ADD COLUMN currency text";
        sqlx::raw_sql(alter).execute(&other).await.unwrap();

        let delivery = Box::pin(deliver_by(way, &test.pool, needs_row));
        let ended = tokio::time::timeout(Duration::from_secs(30), delivery).await;
        let error = ended.expect(way).unwrap_err();
        assert!(error.is_transient(), "{way}: {error:?}");
        assert_eq!(error.to_string().contains("`SELECT *`"), needs_row, "{way}: {error}");

        // Another connection gets the write lock, and the pool has replaced its own.
        assert!(on_connection(&other, "other", Body::Succeeds).await.is_ok(), "{way}");
        let again = Box::pin(deliver_by(way, &test.pool, needs_row)).await;
        assert_eq!(again.unwrap(), Outcome::Processed(()), "{way}");
        assert_eq!(test.effects_of("read").await, 1, "{way}");
    }
}

#[tokio::test]
async fn p4_a_body_that_fails_because_its_connection_has_crashed_gets_a_transient_error() {
    assert_transient_and_unlocked(true).await;
}

#[tokio::test]
async fn p16_a_body_that_succeeds_although_its_connection_has_crashed_gets_a_transient_error() {
    assert_transient_and_unlocked(false).await;
}
