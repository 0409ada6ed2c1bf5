//! `Cause`: the source that marks a library error as transient, even if a wrapper hides the error itself.

/// The source of a library error that is transient, whatever the underlying database error says. It holds that database
/// error, if there was one.
///
/// A cause is in the chain of sources so that [`is_transient`](crate::is_transient) finds it even behind
/// `#[error(transparent)]`, which removes the library's own error from the chain. All causes are transient.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub struct Cause(Why);

#[derive(Debug, thiserror::Error)]
enum Why {
    #[error("{0}")]
    Database(#[source] sqlx::Error),
    #[error("{0}")]
    Said(&'static str),
    #[error("a message of `{0}` is running alone")]
    BehindSuspect(String),
    #[error("messages overtake each other")]
    Order,
    #[error("an earlier version is in the dead letters")]
    BehindLetter,
    #[error("the stored form is not known")]
    UnknownForm,
}

impl Cause {
    pub(crate) fn no_transaction() -> Self {
        Self(Why::Said("the connection is no longer in the transaction"))
    }

    pub(crate) fn out_of_order() -> Self {
        Self(Why::Order)
    }

    pub(crate) fn behind_letter() -> Self {
        Self(Why::BehindLetter)
    }

    /// Whether the message came too early: it overtook another message, or an earlier version is dead-lettered.
    pub(crate) fn is_of_order(&self) -> bool {
        matches!(self.0, Why::Order | Why::BehindLetter)
    }

    pub(crate) fn is_behind_letter(&self) -> bool {
        matches!(self.0, Why::BehindLetter)
    }

    pub(crate) fn unknown_form() -> Self {
        Self(Why::UnknownForm)
    }

    pub(crate) fn is_of_unknown_form(&self) -> bool {
        matches!(self.0, Why::UnknownForm)
    }

    pub(crate) fn suspended() -> Self {
        Self(Why::Said("other deliveries did not end in time"))
    }

    pub(crate) fn behind_suspect(consumer: String) -> Self {
        Self(Why::BehindSuspect(consumer))
    }

    pub(crate) fn too_late() -> Self {
        Self(Why::Said("the redelivery window is over"))
    }

    pub(crate) fn no_day() -> Self {
        Self(Why::Said("the day has no partition"))
    }

    pub(crate) fn unfit() -> Self {
        Self(Why::Said("the database is not set up as required"))
    }

    pub(crate) fn shared_consumer() -> Self {
        Self(Why::Said("another handler may have made the claim"))
    }

    pub(crate) fn out_of_reach() -> Self {
        Self(Why::Said("the database could not be reached"))
    }
}

impl From<sqlx::Error> for Cause {
    fn from(error: sqlx::Error) -> Self {
        Self(Why::Database(error))
    }
}
