//! Converts the library's errors into sqlx's, and finds the `Error` behind a handler's error type.

use crate::error::Error;

/// Lets a handler return [`sqlx::Error`]. [`Error::find`] recovers the original error.
///
/// A database or network error stays `sqlx::Error::Database` or `sqlx::Error::Io`, with its code and its constraint,
/// and a pool's error stays `PoolClosed` or `PoolTimedOut`. Everything else is wrapped in `sqlx::Error::Encode` (keys,
/// versions, values) or `sqlx::Error::Configuration`, whose message prefix has no meaning then.
impl From<Error> for sqlx::Error {
    fn from(error: Error) -> Self {
        match error {
            Error::Database {
                source:
                    source @ (sqlx::Error::Database(_)
                    | sqlx::Error::Io(_)
                    | sqlx::Error::PoolClosed
                    | sqlx::Error::PoolTimedOut),
                ..
            } => source,
            Error::InvalidKey(_)
            | Error::InvalidConsumer(_)
            | Error::InvalidVersion(_)
            | Error::InvalidTime(_)
            | Error::InvalidEvent(_)
            | Error::InvalidValue(_) => sqlx::Error::Encode(error.into()),
            _ => sqlx::Error::Configuration(error.into()),
        }
    }
}

/// Lets a handler return SeaORM's error. [`Error::find`] recovers the original error.
#[cfg(feature = "sea-orm")]
impl From<Error> for sea_orm::DbErr {
    fn from(error: Error) -> Self {
        Self::Exec(sea_orm::RuntimeErr::SqlxError(sqlx::Error::from(error).into()))
    }
}

/// An error whose chain of sources can be searched. Implemented for every `std::error::Error`, for `anyhow::Error` and
/// for boxed errors. `Kind` distinguishes these, and is always inferred.
#[diagnostic::on_unimplemented(
    message = "`{Self}` does not say whether it comes from a deadlock or a serialization failure",
    label = "to retry after these, the error must expose its sources",
    note = "implement `std::error::Error` for it (with thiserror: `#[derive(thiserror::Error)]`, and `#[from]` on the database's error); `anyhow::Error` and `Box<dyn Error + Send + Sync>` work as they are",
    note = "if the type wraps `anyhow::Error`, implement `AsRef<dyn std::error::Error + Send + Sync>` for it instead"
)]
pub trait AsError<Kind> {
    /// Borrows the value as a standard error.
    #[doc(hidden)]
    fn as_error(&self) -> &(dyn std::error::Error + 'static);
}

/// Marker types that keep the implementations of [`AsError`] from overlapping.
#[doc(hidden)]
pub(crate) mod kind {
    pub struct Plain;
    pub struct Shared;
    pub struct Boxed;
}

#[diagnostic::do_not_recommend]
impl<E: std::error::Error + 'static> AsError<kind::Plain> for E {
    fn as_error(&self) -> &(dyn std::error::Error + 'static) {
        self
    }
}

/// Covers `anyhow::Error`, and boxes of `dyn Error + Send + Sync`.
#[diagnostic::do_not_recommend]
impl<E: AsRef<dyn std::error::Error + Send + Sync>> AsError<kind::Shared> for E {
    fn as_error(&self) -> &(dyn std::error::Error + 'static) {
        self.as_ref()
    }
}

#[diagnostic::do_not_recommend]
impl AsError<kind::Boxed> for Box<dyn std::error::Error> {
    fn as_error(&self) -> &(dyn std::error::Error + 'static) {
        &**self
    }
}

#[cfg(test)]
mod tests {
    use std::io::ErrorKind;

    use super::*;
    use crate::error::step::Step;

    #[test]
    fn a_network_error_converts_to_an_sqlx_io_error_and_can_be_found_again() {
        let lost = || std::io::Error::new(ErrorKind::ConnectionReset, "by peer");
        let error = Error::database(Step::Claim)(lost().into());
        assert_eq!(
            error.to_string(),
            "could not claim the message: error communicating with database: by peer"
        );
        let error = sqlx::Error::from(error);
        assert!(matches!(&error, sqlx::Error::Io(error) if error.kind() == ErrorKind::ConnectionReset));
        let found = Error::find(&error);
        assert!(matches!(found, Some(Error::Database { step: Step::Claim, .. })));
    }

    #[test]
    fn an_error_without_a_matching_sqlx_variant_is_wrapped_and_can_be_found_again() {
        let error = sqlx::Error::from(Error::database(Step::Begin)(sqlx::Error::WorkerCrashed));
        assert!(matches!(
            Error::find(&error),
            Some(Error::Database {
                step: Step::Begin,
                source: sqlx::Error::WorkerCrashed
            })
        ));
    }

    #[test]
    fn a_pool_timeout_converts_to_pool_timed_out_and_can_be_found_again() {
        let error = Error::database(Step::Acquire)(sqlx::Error::PoolTimedOut);
        assert_eq!(
            error.to_string(),
            "could not take a connection from the pool: pool timed out while waiting for an open connection"
        );
        let error = sqlx::Error::from(error);
        assert!(matches!(error, sqlx::Error::PoolTimedOut));
        assert!(matches!(
            Error::find(&error),
            Some(Error::Database {
                step: Step::Acquire,
                source: sqlx::Error::PoolTimedOut
            })
        ));
    }
}
