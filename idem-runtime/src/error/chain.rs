//! Walks the chain of sources of any error.

use std::error::Error;
use std::sync::Arc;

/// Iterates over the error and its sources, each of which is called a *link*. This includes the error inside an I/O
/// error or an `Arc<dyn Error>`, which `source()` skips.
pub(crate) fn links<'e>(error: &'e (dyn Error + 'static)) -> impl Iterator<Item = &'e (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        #[cfg(feature = "sea-orm")]
        if let Some(within) = within_orm(error) {
            return Some(within);
        }
        if let Some(shared) = error.downcast_ref::<Arc<dyn Error + Send + Sync>>() {
            return Some(&**shared);
        }
        if let Some(shared) = error.downcast_ref::<Arc<dyn Error>>() {
            return Some(&**shared);
        }
        let within = error.downcast_ref::<std::io::Error>().and_then(std::io::Error::get_ref);
        match within {
            Some(within) => Some(within),
            None => error.source(),
        }
    })
}

/// Returns the error that a SeaORM error wraps or stands for, in the cases where its `source()` does not.
#[cfg(feature = "sea-orm")]
fn within_orm<'e>(link: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    use sea_orm::{ConnAcquireErr, DbErr, RuntimeErr, TransactionError};

    static TIMED_OUT: sqlx::Error = sqlx::Error::PoolTimedOut;
    static CLOSED: sqlx::Error = sqlx::Error::PoolClosed;

    if let Some(RuntimeErr::SqlxError(error)) = link.downcast_ref() {
        return Some(&**error);
    }
    if let Some(error) = link.downcast_ref::<ConnAcquireErr>() {
        return Some(match error {
            ConnAcquireErr::Timeout => &TIMED_OUT,
            ConnAcquireErr::ConnectionClosed => &CLOSED,
        });
    }
    match downcast::<TransactionError<Box<dyn Error + Send + Sync>>>(link) {
        Some(TransactionError::Connection(error)) => Some(error),
        Some(TransactionError::Transaction(error)) => Some(&**error),
        None => in_transaction_error::<DbErr>(link)
            .or_else(|| in_transaction_error::<sqlx::Error>(link))
            .or_else(|| inventory::iter::<Wrapped>().find_map(|wrapped| (wrapped.unwrap)(link))),
    }
}

#[cfg(feature = "sea-orm")]
fn in_transaction_error<'e, E: Error + 'static>(link: &'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)> {
    match downcast::<sea_orm::TransactionError<E>>(link)? {
        sea_orm::TransactionError::Connection(error) => Some(error),
        sea_orm::TransactionError::Transaction(error) => Some(error),
    }
}

/// Registers an error type `E`, so that the chain goes on through SeaORM's `TransactionError<E>`.
#[doc(hidden)]
pub struct Wrapped {
    #[cfg(feature = "sea-orm")]
    unwrap: for<'e> fn(&'e (dyn Error + 'static)) -> Option<&'e (dyn Error + 'static)>,
}

inventory::collect!(Wrapped);

impl Wrapped {
    #[must_use]
    pub const fn of<E: Error + 'static>() -> Self {
        Self {
            #[cfg(feature = "sea-orm")]
            unwrap: in_transaction_error::<E>,
        }
    }
}

/// Downcasts an error to `E`, also if it is a `Box<E>` or an `Arc<E>`.
pub(crate) fn downcast<'e, E: Error + 'static>(link: &'e (dyn Error + 'static)) -> Option<&'e E> {
    link.downcast_ref::<E>()
        .or_else(|| link.downcast_ref::<Box<E>>().map(|error| &**error))
        .or_else(|| link.downcast_ref::<Arc<E>>().map(|error| &**error))
}
