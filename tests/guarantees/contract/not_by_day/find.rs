//! P4: the library's error is found inside whatever error a handler returns, and judged there as on its own.

use std::error::Error as StdError;

use crate::contract::in_flight::start;
use crate::contract::*;

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    in_flight = "fail",
    fingerprint = "content"
)]
async fn plain(#[tx] tx: &mut Conn, message: &str, content: &str) -> Result<(), sqlx::Error> {
    let _ = content;
    effect(tx, message).await
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    in_flight = "fail",
    fingerprint = "content"
)]
async fn any(#[tx] tx: &mut Conn, message: &str, content: &str) -> anyhow::Result<()> {
    let _ = content;
    Ok(effect(tx, message).await?)
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    in_flight = "fail",
    fingerprint = "content"
)]
async fn boxed(#[tx] tx: &mut Conn, message: &str, content: &str) -> Result<(), Box<dyn StdError + Send + Sync>> {
    let _ = content;
    Ok(effect(tx, message).await?)
}

/// An enum that boxes errors too large for a `Result`.
#[derive(Debug, thiserror::Error)]
enum Small {
    #[error("delivery: {0}")]
    Delivery(#[source] Box<idem::Error>),
    #[error("database: {0}")]
    Database(#[from] sqlx::Error),
}

impl From<idem::Error> for Small {
    fn from(error: idem::Error) -> Self {
        Self::Delivery(Box::new(error))
    }
}

#[idempotent(
    key = "message",
    consumer = "billing",
    allow_shared_consumer,
    in_flight = "fail",
    fingerprint = "content"
)]
async fn small(#[tx] tx: &mut Conn, message: &str, content: &str) -> Result<(), Small> {
    let _ = content;
    Ok(effect(tx, message).await?)
}

/// Wraps the error of a handler that returns sqlx's error, as the user's own repository may.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Within(#[from] sqlx::Error);

/// Delivers the message with each kind of error type, and passes on the error.
async fn each(test: &Test, content: &str, message: &str, ask: fn(&(dyn StdError + 'static))) {
    let error = plain(&test.pool, message, content).await.unwrap_err();
    ask(&error);
    ask(&Within(error));
    ask(&*any(&test.pool, message, content).await.unwrap_err());
    let error = any(&test.pool, message, content).await.unwrap_err();
    ask(&*error.context("with context"));
    ask(&*boxed(&test.pool, message, content).await.unwrap_err());
    ask(&small(&test.pool, message, content).await.unwrap_err());
}

#[tokio::test]
async fn p9_an_in_flight_error_is_found_inside_every_handler_error_type() {
    let test = Test::new(2).await;
    let first = start(&test.pool, "evt-1").await;
    each(&test, "a", "evt-1", |error| {
        let found = idem::Error::find(error);
        assert!(matches!(found, Some(Error::InFlight(_))), "{error:?}");
        assert!(idem::is_transient(error), "{error:?}");
    })
    .await;
    drop(first);
}

#[tokio::test]
async fn p4_a_mismatch_error_is_found_inside_every_handler_error_type() {
    let test = Test::new(1).await;
    assert!(plain(&test.pool, "evt-1", "a").await.unwrap().is_processed());
    each(&test, "b", "evt-1", |error| {
        let found = idem::Error::find(error);
        assert!(matches!(found, Some(Error::Mismatch)), "{error:?}");
        assert!(!idem::is_transient(error), "{error:?}");
    })
    .await;
}

#[tokio::test]
async fn p4_other_library_errors_are_found_inside_every_handler_error_type() {
    let test = Test::new(1).await;
    each(&test, "a", "", |error| {
        let found = idem::Error::find(error);
        assert!(matches!(found, Some(Error::InvalidKey(_))), "{error:?}");
        assert!(!idem::is_transient(error), "{error:?}");
    })
    .await;
    test.pool.close().await;
    each(&test, "a", "evt-1", |error| {
        let found = idem::Error::find(error);
        assert!(
            matches!(
                found,
                Some(Error::Database {
                    step: idem::error::Step::Acquire,
                    source: sqlx::Error::PoolClosed
                })
            ),
            "{error:?}"
        );
        assert!(idem::is_transient(error), "{error:?}");
    })
    .await;
}

/// An error from the body itself is not the library's, and is returned unchanged.
#[tokio::test]
async fn p4_a_handler_error_is_not_mistaken_for_a_library_error() {
    let test = Test::new(1).await;
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, "CREATE TABLE once (id int PRIMARY KEY)").await.unwrap();
    drop(conn);
    let result = db::once(&test.pool, "billing", "evt-1", async |tx: &mut Conn| {
        run(tx, "INSERT INTO once VALUES (1), (1)").await
    })
    .await;
    let error = result.unwrap_err();
    assert!(idem::Error::find(&error).is_none());
    assert!(error.as_database_error().unwrap().is_unique_violation());
    assert!(!idem::is_transient(&error));
}
