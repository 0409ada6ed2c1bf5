//! Maps errors of sqlx to errors of the library, depending on the step that failed.

use crate::backend::transactions::CommitFailure;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::find::carried;
use crate::error::letter::LetterError;
use crate::error::step::Step;
use crate::message::fingerprint::Comparison;
use crate::message::tombstone::{Tombstone, time_of};
use crate::util::codes;
use crate::util::codes::ErrorClass;
use crate::util::finding::{Finding, Report};

impl Error {
    /// Whether the connection is unusable.
    pub(crate) fn is_disconnected(&self) -> bool {
        matches!(self, Error::Database { source, .. } if codes::classify(source) == ErrorClass::Disconnected)
    }

    /// Whether a commit that has failed with this error has certainly not run its COMMIT.
    pub(crate) fn is_before_commit(&self) -> bool {
        let is_at_commit = matches!(
            self,
            Error::CommitUnknown(_) | Error::Database { step: Step::Commit, .. }
        );
        !is_at_commit && !self.is_disconnected()
    }

    pub(crate) fn transaction_lost() -> Error {
        Error::TransactionLost(Cause::no_transaction())
    }

    /// Returns a function for `map_err` that wraps an sqlx error in [`Error::Database`], with the step that failed.
    pub(crate) fn database(step: Step) -> impl FnOnce(sqlx::Error) -> Error {
        move |source| carried(|source| Error::Database { step, source }, source)
    }

    pub(crate) fn outer_transaction() -> Error {
        Error::OuterTransaction(Cause::no_transaction())
    }

    /// Converts an error from opening a delivery's transaction or savepoint.
    pub(crate) fn at_begin(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            // The delivery tried to set a SAVEPOINT in the caller's transaction, which an earlier error had aborted.
            ErrorClass::Aborted => Error::OuterTransaction(error.into()),
            // Report a lock timeout as "another worker is busy". SQLite has one writer at a time, so a delivery waits
            // for other workers at BEGIN, and not when it inserts its claim.
            ErrorClass::LockTimeout => carried(Error::InFlight, error),
            _ => Error::database(Step::Begin)(error),
        }
    }

    /// Fails unless the comparison found that a message's content matches its stored fingerprint.
    pub(crate) fn unless_same(comparison: Comparison) -> Result<(), Error> {
        match comparison {
            Comparison::Same => Ok(()),
            Comparison::Different => Err(Error::Mismatch),
            Comparison::Unknown => Err(Error::UnknownFingerprint(Cause::unknown_form())),
        }
    }

    /// Converts an error from inserting a claim. A timeout means that another worker holds the message.
    pub(crate) fn at_claim(error: sqlx::Error) -> Error {
        if let Some(unfit) = codes::unfit(&error) {
            return Error::Unfit {
                report: Report::new(vec![Finding::for_claim(unfit)]),
                source: error.into(),
            };
        }
        match codes::classify(&error) {
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => Error::Schema(error.into()),
            ErrorClass::LockTimeout | ErrorClass::StatementTimeout => carried(Error::InFlight, error),
            _ => Error::database(Step::Claim)(error),
        }
    }

    /// Converts an error from the tables for attempts, dead letters or effects.
    pub(crate) fn at_letters(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => LetterError::NoTables(error.into()).into(),
            ErrorClass::LockTimeout => carried(Error::InFlight, error),
            _ => Error::database(Step::Letters)(error),
        }
    }

    #[cfg(feature = "outbox")]
    pub(crate) fn at_outbox(error: sqlx::Error) -> Error {
        Error::database(Step::Outbox)(error)
    }

    #[cfg(feature = "outbox")]
    pub(crate) fn at_replicas(error: sqlx::Error) -> Error {
        Error::database(Step::Replicas)(error)
    }

    pub(crate) fn at_inbox(error: sqlx::Error) -> Error {
        Error::database(Step::Inbox)(error)
    }

    pub(crate) fn at_finished(error: sqlx::Error) -> Error {
        Error::database(Step::Finished)(error)
    }

    /// Builds the error for an effect whose earlier call may still be running for the time `rest`. The error asks for a
    /// retry after that time.
    #[cfg(feature = "effects")]
    pub(crate) fn effect_in_flight(effect: &str, rest: std::time::Duration) -> Error {
        let mark = crate::error::mark::Marked::transient(format!("the effect `{effect}` is in flight"));
        carried(Error::InFlight, std::io::Error::other(mark.retry_after(rest)).into())
    }

    /// Builds the error for an effect that was not called because the process is stopping. The next delivery makes the
    /// call, and the message is not at fault.
    #[cfg(feature = "effects")]
    pub(crate) fn effect_put_off(effect: &str) -> Error {
        let why = format!("the effect `{effect}` was not called");
        carried(
            Error::InFlight,
            std::io::Error::new(std::io::ErrorKind::Interrupted, why).into(),
        )
    }

    #[cfg(feature = "effects")]
    pub(crate) fn is_of_effect(&self) -> bool {
        matches!(
            self,
            Error::EffectFailed { .. }
                | Error::EffectUncertain { .. }
                | Error::EffectTooOld { .. }
                | Error::EffectResult { .. }
        )
    }

    pub(crate) fn given_up(tombstone: Tombstone) -> Error {
        Error::GivenUp {
            attempts: tombstone.attempts,
            first_at: time_of(tombstone.first_at),
            is_discarded: tombstone.is_discarded,
        }
    }

    /// Turns a database error into [`Error::InFlight`], for a claim that kept losing conflicts until its time was up.
    pub(crate) fn in_flight(self) -> Error {
        match self {
            Error::Database { source, .. } => carried(Error::InFlight, source),
            other => other,
        }
    }

    /// Converts an error from storing the handler's value.
    pub(crate) fn at_store(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            ErrorClass::Aborted => carried(Error::Aborted, error),
            // These errors mean that the transaction was lost. They come from the check that the transaction is still
            // the one that inserted the claim, which is sent in the same round trip as the value.
            ErrorClass::NoTransaction | ErrorClass::DivisionByZero => Error::TransactionLost(error.into()),
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => Error::Schema(error.into()),
            _ => Error::database(Step::Store)(error),
        }
    }

    /// Converts an error from committing the caller's transaction, which deliveries have joined.
    pub(crate) fn at_outer_commit(unfinished: CommitFailure) -> Error {
        // The check before COMMIT could not determine the transaction's state, because of the session's configuration.
        // No message is at fault for that, so return a transient error.
        if let CommitFailure::Seal(error @ sqlx::Error::Configuration(_)) = unfinished {
            return Error::OuterTransaction(error.into());
        }
        Error::from(unfinished).for_outer_transaction()
    }

    /// Adapts an error for the caller's transaction: if that was aborted or lost, the error becomes
    /// [`Error::OuterTransaction`].
    pub(crate) fn for_outer_transaction(self) -> Error {
        match self {
            Error::Aborted(error) => Error::OuterTransaction(error.into()),
            Error::TransactionLost(cause) => Error::OuterTransaction(cause),
            other => other,
        }
    }

    /// Converts an error from RELEASE SAVEPOINT or from the seal, the check before COMMIT that the transaction still
    /// holds the claim. Neither runs the user's code, so the error's code can be trusted.
    pub(crate) fn at_seal(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            ErrorClass::Aborted => Error::Aborted(error),
            ErrorClass::NoTableOrTransaction | ErrorClass::NoTransaction | ErrorClass::DivisionByZero => {
                Error::TransactionLost(error.into())
            }
            ErrorClass::Disconnected => Error::CommitUnknown(error),
            _ => Error::database(Step::Commit)(error),
        }
    }

    /// Like [`at_seal`](Self::at_seal), for a step that does not divide. A division by zero then comes from the rest of a
    /// stream that the body has dropped.
    pub(crate) fn at_unread_result(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            ErrorClass::DivisionByZero => Error::database(Step::Commit)(error),
            _ => Error::at_seal(error),
        }
    }

    /// Like [`at_seal`](Self::at_seal), for a round trip that also inserted events into the outbox. An error that the
    /// check before COMMIT cannot cause is attributed to that INSERT.
    #[cfg(feature = "outbox")]
    pub(crate) fn at_seal_with_events(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            ErrorClass::Aborted
            | ErrorClass::NoTableOrTransaction
            | ErrorClass::NoTransaction
            | ErrorClass::DivisionByZero
            | ErrorClass::Disconnected => Error::at_seal(error),
            _ => Error::database(Step::Publish)(error),
        }
    }

    /// Converts an error from COMMIT, which may come from a user's deferred constraint or trigger.
    pub(crate) fn at_commit(error: sqlx::Error) -> Error {
        match codes::classify(&error) {
            // SQLite says that no transaction is open, so it was lost. The error cannot come from the user's SQL,
            // because SQLite has no deferred triggers that would run at COMMIT.
            ErrorClass::NoTableOrTransaction => Error::TransactionLost(error.into()),
            ErrorClass::Disconnected => Error::CommitUnknown(error),
            _ => Error::database(Step::Commit)(error),
        }
    }

    /// Whether the connection still works, but returned the answer to another statement.
    pub(crate) fn is_out_of_step(&self) -> bool {
        matches!(
            self,
            Error::Database {
                source: sqlx::Error::Protocol(_),
                ..
            } | Error::CommitUnknown(sqlx::Error::Protocol(_))
        )
    }
}

impl From<CommitFailure> for Error {
    fn from(unfinished: CommitFailure) -> Self {
        match unfinished {
            CommitFailure::Events(error) => Error::database(Step::Publish)(error),
            CommitFailure::Seal(error) => Error::at_seal(error),
            CommitFailure::Unprepared(error) => Error::database(Step::Claim)(error),
            CommitFailure::Commit(error) => Error::at_commit(error),
            CommitFailure::Lost => Error::transaction_lost(),
            CommitFailure::Unknown(error) => Error::CommitUnknown(error),
        }
    }
}
