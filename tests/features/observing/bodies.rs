//! Whether a body's error is transient, for each sort of error type that a handler may have.

use std::error::Error;

use idem::idempotent;
use sqlx::Error::{PoolTimedOut, RowNotFound};
use sqlx::SqliteConnection;

use crate::sqlite::events::set_up;

#[derive(Debug, thiserror::Error)]
#[error("wrapped")]
enum Wraps {
    Delivery(#[from] idem::Error),
    Database(#[from] sqlx::Error),
}

#[derive(Debug, thiserror::Error)]
#[error("judged")]
enum Judges {
    Delivery(#[from] idem::Error),
    Busy,
}

impl idem::error::Transience for Judges {
    fn is_transient(&self) -> Option<bool> {
        Some(true)
    }
}

idem::transience!(Judges);

struct NoError;

impl From<idem::Error> for NoError {
    fn from(_: idem::Error) -> Self {
        Self
    }
}

/// Has no `'static` bound.
#[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
async fn generic<E: Error + From<idem::Error>>(_: &mut SqliteConnection, id: u8, error: E) -> Result<(), E> {
    Err(error)
}

#[idempotent(key = "id", consumer = "billing", allow_shared_consumer)]
async fn borrows<'a>(_: &mut SqliteConnection, id: u8, error: &'a Wraps) -> Result<(), Box<dyn Error + 'a>> {
    Err(error.into())
}

macro_rules! cases {
    ($($name:ident: $type:ty { $($error:expr => $transient:expr),* })*) => {$(
        #[tokio::test]
        async fn $name() {
            #[idempotent(key = id, consumer = "billing", allow_shared_consumer)]
            async fn fails(_: &mut SqliteConnection, id: u8, error: $type) -> Result<(), $type> {
                Err(error)
            }

            let (watch, _fixture, pool) = set_up().await;
            $(
                assert!(fails(&pool, 1, $error).await.is_err());
                assert!(!watch.failure("body", $transient).contains_key("error"));
            )*
        }
    )*};
}

cases! {
    the_log_shows_whether_a_sqlx_error_is_transient:
        sqlx::Error { PoolTimedOut => Some(true), RowNotFound => Some(false) }
    the_log_shows_whether_an_anyhow_error_is_transient:
        anyhow::Error { PoolTimedOut.into() => Some(true), RowNotFound.into() => Some(false) }
    the_log_shows_whether_a_boxed_error_is_transient:
        Box<dyn Error> { PoolTimedOut.into() => Some(true) }
    the_log_shows_whether_a_boxed_send_sync_error_is_transient:
        Box<dyn Error + Send + Sync + 'static> { PoolTimedOut.into() => Some(true) }
    the_log_shows_whether_a_custom_error_wrapping_sqlx_is_transient:
        Wraps { PoolTimedOut.into() => Some(true), RowNotFound.into() => Some(false) }
    the_log_uses_a_custom_errors_own_transience_impl:
        Judges { Judges::Busy => Some(true) }
    the_log_omits_transience_for_a_type_that_does_not_implement_error:
        NoError { NoError => None }
}

#[tokio::test]
async fn a_failure_is_logged_even_if_the_handlers_error_type_is_generic_or_borrowed() {
    let (watch, _fixture, pool) = set_up().await;
    generic(&pool, 1, Wraps::from(PoolTimedOut)).await.unwrap_err();
    watch.failure("body", Some(true));
    borrows(&pool, 1, &PoolTimedOut.into()).await.unwrap_err();
    watch.failure("body", None);
}
