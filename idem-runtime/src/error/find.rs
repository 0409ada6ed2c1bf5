//! Recovers the library's error from a user's error that wraps it.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::{fmt, io};

use sqlx::error::{DatabaseError, ErrorKind};

use crate::error::chain::{downcast, links};
use crate::error::{Error, pool};

impl Error {
    /// Finds the library's error in the chain of sources of any error: your own, one from `anyhow`, a box, or the
    /// [`sqlx::Error`] of a handler that returns this type. Use it to distinguish [`InFlight`](Error::InFlight) or
    /// [`Mismatch`](Error::Mismatch) from other errors if your own type does not.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// fn answer(error: &(dyn std::error::Error + 'static)) -> u16 {
    ///     match idem::Error::find(error) {
    ///         Some(idem::Error::InFlight(_)) => 409,
    ///         Some(idem::Error::Mismatch) => 422,
    ///         _ if idem::is_transient(error) => 503,
    ///         _ => 400,
    ///     }
    /// }
    ///
    /// let of_a_handler = sqlx::Error::from(idem::Error::Mismatch);
    /// assert_eq!(answer(&of_a_handler), 422);
    /// // `anyhow::Error` and boxes lend the error that they hold:
    /// let boxed: Box<dyn std::error::Error + Send + Sync> = of_a_handler.into();
    /// assert_eq!(answer(&*boxed), 422);
    /// ```
    ///
    /// A variant with `#[error(transparent)]` removes what it holds from the chain. Behind such a variant, this finds
    /// only errors that were caused by a database error or a broken connection, and not those without a source, such as
    /// `Mismatch`.
    ///
    /// [`sqlx::Error::PoolClosed`] and [`sqlx::Error::PoolTimedOut`] cannot say whose pool they came from. Both are
    /// found as [`Database`](Error::Database) with [`Step::Acquire`](crate::error::Step::Acquire), also if the body
    /// returned them.
    #[must_use]
    pub fn find<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e Error> {
        Error::find_certain(error).or_else(|| pool::error(error))
    }

    /// Like [`find`](Self::find), but ignores `PoolClosed` and `PoolTimedOut`, which may come from a pool that the
    /// handler's body used.
    pub(crate) fn find_certain<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e Error> {
        links(error).find_map(Error::from_link)
    }

    /// Returns the library's error if this one error of a source chain is that error, or carries it.
    pub(crate) fn from_link<'e>(link: &'e (dyn StdError + 'static)) -> Option<&'e Error> {
        if let Some(EndedEarly(error)) = link.downcast_ref() {
            return Some(error);
        }
        downcast(link).or_else(|| within(link))
    }
}

/// Carries a library error inside an sqlx error. [`Error::find`] finds it where the handler's error type has no room
/// for it: in a [`sqlx::Error`], and behind `#[error(transparent)]`. For all other code it is the database or network
/// error that it wraps, with the same code, constraint and type.
struct Carrier(Error);

/// The source of [`Error::ClaimCommitted`]. It holds a copy of that error, which `#[error(transparent)]` would hide. The
/// handler's own error cannot be the source, because it may be transient.
#[derive(Debug, thiserror::Error)]
#[error("the transaction ended before the handler did")]
pub(super) struct EndedEarly(pub(super) Error);

/// Builds a library error with `make`, and embeds a second one in its sqlx `source`, so that [`Error::find`] still
/// finds it after a conversion to `sqlx::Error`. Only database and I/O errors have room for that.
pub(crate) fn carried(make: impl Fn(sqlx::Error) -> Error, source: sqlx::Error) -> Error {
    let source = match source {
        sqlx::Error::Database(error) => {
            let inner = sqlx::Error::Database(error);
            sqlx::Error::Database(Box::new(Carrier(make(inner))))
        }
        sqlx::Error::Io(error) => {
            let kind = error.kind();
            sqlx::Error::Io(io::Error::new(kind, Carrier(make(error.into()))))
        }
        other => other,
    };
    make(source)
}

/// Returns the library's error if this error is a [`Carrier`], by itself or boxed as a database error.
fn within<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e Error> {
    let carrier = match error.downcast_ref::<Box<dyn DatabaseError>>() {
        Some(database) => {
            let database: &(dyn StdError + 'static) = &**database;
            database.downcast_ref()
        }
        None => error.downcast_ref(),
    };
    carrier.map(|Carrier(error)| error)
}

impl Carrier {
    fn source(&self) -> Option<&sqlx::Error> {
        match &self.0 {
            Error::Database { source, .. }
            | Error::InFlight(source)
            | Error::Aborted(source)
            | Error::CommitUnknown(source) => Some(source),
            _ => None,
        }
    }

    fn database(&self) -> Option<&dyn DatabaseError> {
        self.source().and_then(sqlx::Error::as_database_error)
    }
}

impl StdError for Carrier {
    fn source(&self) -> Option<&(dyn StdError + 'static)> {
        self.as_error().source()
    }
}

impl fmt::Debug for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.as_error(), f)
    }
}

impl fmt::Display for Carrier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self.as_error(), f)
    }
}

impl DatabaseError for Carrier {
    fn message(&self) -> &str {
        self.database().map_or("", DatabaseError::message)
    }

    fn code(&self) -> Option<Cow<'_, str>> {
        self.database()?.code()
    }

    fn constraint(&self) -> Option<&str> {
        self.database()?.constraint()
    }

    fn table(&self) -> Option<&str> {
        self.database()?.table()
    }

    fn kind(&self) -> ErrorKind {
        self.database().map_or(ErrorKind::Other, DatabaseError::kind)
    }

    fn as_error(&self) -> &(dyn StdError + Send + Sync + 'static) {
        match self.source() {
            Some(sqlx::Error::Database(error)) => error.as_error(),
            Some(sqlx::Error::Io(error)) => error,
            _ => &self.0,
        }
    }

    fn as_error_mut(&mut self) -> &mut (dyn StdError + Send + Sync + 'static) {
        match &mut self.0 {
            Error::Database {
                source: sqlx::Error::Database(error),
                ..
            }
            | Error::InFlight(sqlx::Error::Database(error))
            | Error::Aborted(sqlx::Error::Database(error))
            | Error::CommitUnknown(sqlx::Error::Database(error)) => error.as_error_mut(),
            other => other,
        }
    }

    fn into_error(self: Box<Self>) -> Box<dyn StdError + Send + Sync + 'static> {
        match self.0 {
            Error::Database {
                source: sqlx::Error::Database(error),
                ..
            }
            | Error::InFlight(sqlx::Error::Database(error))
            | Error::Aborted(sqlx::Error::Database(error))
            | Error::CommitUnknown(sqlx::Error::Database(error)) => error.into_error(),
            other => Box::new(other),
        }
    }
}
