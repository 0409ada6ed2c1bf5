//! P4: handlers can mark their errors as transient or permanent; without a mark, the chain of sources decides.

use std::error::Error as StdError;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use idem::error::Marked;

use crate::contract::*;

/// Another service's answer, whose sources say nothing.
#[derive(Debug, thiserror::Error)]
#[error("HTTP {0}")]
struct Http(u16);

#[derive(Debug, thiserror::Error)]
enum Billing {
    #[error("delivery: {0}")]
    Delivery(#[from] idem::Error),
    #[error("database: {0}")]
    Database(#[from] sqlx::Error),
    #[error("the payment service: {0}")]
    Payments(#[from] Http),
    #[error("marked: {0}")]
    Marked(#[from] Marked),
    #[error("no price")]
    NoPrice,
}

impl idem::error::Transience for Billing {
    fn is_transient(&self) -> Option<bool> {
        match self {
            // This contradicts the chain of sources.
            Self::Database(sqlx::Error::RowNotFound) => Some(true),
            Self::Database(sqlx::Error::PoolTimedOut) | Self::NoPrice => Some(false),
            Self::Payments(Http(status)) => Some(*status >= 500),
            Self::Delivery(_) | Self::Database(_) | Self::Marked(_) => None,
        }
    }
}

/// An error whose author forgot that the library's errors pass through it, too.
#[derive(Debug, thiserror::Error)]
enum Careless {
    #[error("delivery: {0}")]
    Delivery(#[from] idem::Error),
    #[error(transparent)]
    Within(#[from] Billing),
}

impl idem::error::Transience for Careless {
    fn is_transient(&self) -> Option<bool> {
        match self {
            Self::Within(error) => error.is_transient(),
            Self::Delivery(_) => Some(false),
        }
    }
}

idem::transience!(Billing, Careless);

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Transparent(#[from] Marked);

#[derive(Debug, thiserror::Error)]
#[error("around")]
struct Around<E: StdError + 'static>(#[source] E);

#[derive(Debug, thiserror::Error)]
#[error("around")]
struct AroundAny(#[source] anyhow::Error);

/// Checks the verdict through every wrapper that a handler's error may have.
#[track_caller]
fn assert_verdict<E: StdError + Send + Sync + 'static>(expected: bool, error: impl Fn() -> E) {
    assert_eq!(idem::is_transient(&error()), expected, "{:?}", error());
    let wrapped: [Box<dyn StdError + Send + Sync>; 7] = [
        Box::new(Around(error())),
        Box::new(Around(Box::new(error()))),
        Box::new(Around(Arc::new(error()))),
        Box::new(AroundAny(error().into())),
        Box::new(Around(io::Error::other(error()))),
        Box::new(Around(sqlx::Error::Decode(error().into()))),
        anyhow::Error::from(error()).context("with context").into(),
    ];
    for error in wrapped {
        assert_eq!(idem::is_transient(&*error), expected, "{error:?}");
    }
}

#[test]
fn p4_an_error_marked_transient_or_permanent_stays_so_inside_every_error_wrapper() {
    assert_verdict(true, || Billing::Payments(Http(503)));
    assert_verdict(false, || Billing::Payments(Http(404)));
    assert_verdict(false, || Billing::NoPrice);
    assert_verdict(true, || Careless::Within(Billing::Payments(Http(503))));
    assert_verdict(true, || Marked::transient(Http(503)));
    assert_verdict(false, || Marked::permanent(Http(503)));
    assert_verdict(true, || Billing::Marked(Marked::transient("the tide is out")));
    assert_verdict(true, || Transparent(Marked::transient(Http(503))));
    assert_verdict(false, || Transparent(Marked::permanent(Http(503))));
    // Without a mark, nothing changes.
    assert_verdict(false, || Http(503));
}

#[test]
fn p4_marking_an_error_transient_or_permanent_overrides_the_classification_of_its_source() {
    assert_verdict(true, || Billing::Database(sqlx::Error::RowNotFound));
    assert_verdict(false, || Billing::Database(sqlx::Error::PoolTimedOut));
    assert!(idem::is_transient(&Billing::Database(sqlx::Error::PoolClosed)));
    let lost = || io::Error::from(io::ErrorKind::ConnectionReset);
    assert_verdict(false, || Marked::permanent(lost()));
    assert_verdict(true, || Marked::transient(sqlx::Error::RowNotFound));
    // Of two marks, the outermost counts.
    assert_verdict(true, || Marked::transient(Marked::permanent(Http(1))));
    assert_verdict(false, || Marked::permanent(Billing::Payments(Http(503))));
}

/// A mark around a whole function, or a match arm for all other variants, must not send a message in flight to the dead
/// letters.
#[test]
fn p4_wrapping_an_idem_error_as_transient_or_permanent_does_not_change_its_classification() {
    let lost = || idem::Error::CommitUnknown(sqlx::Error::WorkerCrashed);
    assert_verdict(true, || Careless::Delivery(lost()));
    assert_verdict(true, || Marked::permanent(lost()));
    assert_verdict(true, || Marked::permanent(sqlx::Error::from(lost())));
    assert_verdict(false, || Careless::Delivery(idem::Error::Mismatch));
    assert_verdict(false, || Marked::transient(idem::Error::Mismatch));
}

#[tokio::test]
async fn p4_a_timeout_error_is_transient() {
    let waits = async || {
        let never = std::future::pending::<()>();
        let limited = tokio::time::timeout(Duration::from_millis(1), never).await;
        limited.unwrap_err()
    };
    let elapsed = waits().await;
    assert!(idem::is_transient(&elapsed));
    assert!(idem::is_transient(&Around(waits().await)));
    assert!(idem::is_transient(&io::Error::from(waits().await)));
    let any = anyhow::Error::from(waits().await).context("the payment service");
    assert!(idem::is_transient(&*any));
    assert!(!idem::is_transient(&Marked::permanent(elapsed)));
}

/// A mark does not change the error's text, and the marked error can be taken out again.
#[test]
fn an_error_marked_transient_or_permanent_keeps_its_text_and_can_be_unwrapped() {
    let marked = Marked::transient(Http(503));
    assert_eq!(marked.to_string(), "HTTP 503");
    let links = std::iter::successors(Some(&marked as &dyn StdError), |&error| error.source());
    assert!(links.last().unwrap().is::<Http>());
    assert!(marked.into_inner().is::<Http>());
}

#[idempotent(key = "message", consumer = "billing", allow_shared_consumer)]
async fn charges(#[tx] tx: &mut Conn, message: &str, status: u16) -> Result<(), Billing> {
    effect(tx, message).await?;
    if status == 200 {
        Ok(())
    } else {
        Err(Http(status).into())
    }
}

#[tokio::test]
async fn p4_a_handler_can_mark_http_503_as_transient_and_404_as_permanent() {
    let test = Test::new(1).await;
    for (status, expected) in [(503, true), (404, false)] {
        let error = charges(&test.pool, "evt-1", status).await.unwrap_err();
        assert_eq!(idem::is_transient(&error), expected, "{status}");
        assert_eq!(test.effects_of("evt-1").await, 0);
    }
    let error = charges(&test.pool, "", 200).await.unwrap_err();
    assert!(!idem::is_transient(&error), "{error:?}");
    assert!(charges(&test.pool, "evt-1", 200).await.unwrap().is_processed());
}

/// `retry` still retries a marked conflict, unless the handler has marked it as permanent.
#[tokio::test]
async fn p4_a_conflict_is_retried_unless_it_is_marked_as_permanent() {
    let test = Test::new(2).await;
    let mut conn = test.pool.acquire().await.unwrap();
    run(&mut conn, db::SNAPSHOTS).await.unwrap();
    run(&mut conn, db::CONFLICTS).await.unwrap();
    drop(conn);
    for (is_transient, expected) in [(true, 3), (false, 1)] {
        let mut runs = 0;
        let others = test.fixture.pool(2).await;
        let result: Result<(), Marked> = idem::retry(2, || {
            runs += 1;
            let pool = &test.pool;
            let others = &others;
            async move {
                let mut conn = pool.acquire().await.unwrap();
                run(&mut conn, db::SNAPSHOTS).await.unwrap();
                let mut tx = sqlx::Connection::begin(&mut *conn).await.unwrap();
                effect(&mut tx, "evt-1").await.unwrap();
                let lost = db::conflict(others, &mut tx).await.unwrap_err();
                tx.rollback().await.ok();
                Err(if is_transient {
                    Marked::transient(lost)
                } else {
                    Marked::permanent(lost)
                })
            }
        })
        .await;
        assert!(result.is_err());
        assert_eq!(runs, expected);
    }
}
