//! The errors of a consumer itself, such as invalid settings or a failed connection, as opposed to those of its
//! handlers.

use std::error::Error as StdError;

pub(crate) use idem::internal::{describe, describe_failure};

#[cfg(feature = "schedule")]
pub(crate) type BoxedError = Box<dyn StdError + Send + Sync>;

/// An error that prevents a consumer from starting, or that it recovers from while it runs. Handler errors are not
/// included: they become verdicts.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The consumer's settings are invalid.
    #[error("{0}")]
    Settings(String),

    /// The broker is unreachable, or has refused something.
    #[error("cannot {action}")]
    Broker {
        /// The operation that failed.
        action: String,
        /// The client's error.
        #[source]
        source: Box<dyn StdError + Send + Sync>,
    },

    /// The table of dead letters cannot be used.
    #[error("cannot store dead letters")]
    Letters(#[source] idem::Error),

    /// A service cannot create or check its tables.
    #[error("cannot use the database")]
    Database(#[source] idem::Error),
}

/// The error with which a connection to the broker asks to be replaced, for example to change its prefetch. The
/// consumer reconnects at once, and counts no failure.
#[derive(Debug, thiserror::Error)]
#[error("that needs a new session")]
pub(crate) struct Resubscribe;

impl Error {
    pub(crate) fn is_resubscribe(&self) -> bool {
        matches!(self, Self::Broker { source, .. } if source.is::<Resubscribe>())
    }

    /// Wraps the error of a query with which a service checks its database.
    pub(crate) fn at_check(source: sqlx::Error) -> Self {
        let step = idem::error::Step::Doctor;
        Self::Database(idem::Error::Database { step, source })
    }

    /// Returns a function for `map_err` that says why no connection to this kind of broker can succeed.
    #[cfg(any(
        feature = "kafka",
        feature = "nats",
        feature = "rabbitmq",
        feature = "redis",
        feature = "sqs"
    ))]
    pub(crate) fn impossible<E: std::fmt::Display>(broker: &'static str) -> impl FnOnce(E) -> Self {
        move |reason| Self::Settings(format!("the settings for {broker} cannot work: {reason}"))
    }

    /// Returns a function for `map_err` that wraps a broker client's error in one that reads "cannot ACTION".
    pub(crate) fn cannot<E>(action: impl Into<String>) -> impl FnOnce(E) -> Self
    where
        E: Into<Box<dyn StdError + Send + Sync>>,
    {
        |source| Self::Broker {
            action: action.into(),
            source: source.into(),
        }
    }
}
