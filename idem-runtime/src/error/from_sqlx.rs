//! Maps errors of sqlx to errors of the library, depending on the step that failed.

use crate::backend::transactions::Unfinished;
use crate::codes;
use crate::codes::ErrorClass;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::find::carried;
use crate::error::letter::LetterError;
use crate::error::step::Step;
use crate::finding::{Finding, Report};
use crate::message::fingerprint::Comparison;
use crate::message::tombstone::{Tombstone, time_of};

impl Error {
    /// Whether the connection is unusable.
    pub(crate) fn is_disconnected(&self) -> bool {
        matches!(self, Error::Database { source, .. } if codes::of(source) == ErrorClass::Disconnected)
    }

    pub(crate) fn transaction_lost() -> Error {
        Error::TransactionLost(Cause::no_transaction())
    }

    pub(crate) fn database(step: Step) -> impl FnOnce(sqlx::Error) -> Error {
        move |source| carried(|source| Error::Database { step, source }, source)
    }

    pub(crate) fn outer_transaction() -> Error {
        Error::OuterTransaction(Cause::no_transaction())
    }

    pub(crate) fn at_begin(error: sqlx::Error) -> Error {
        match codes::of(&error) {
            // The statement that failed was a SAVEPOINT in the caller's aborted transaction.
            ErrorClass::Aborted => Error::OuterTransaction(error.into()),
            // SQLite waits for its one writer here.
            ErrorClass::LockTimeout => carried(Error::InFlight, error),
            _ => Error::database(Step::Begin)(error),
        }
    }

    /// Fails unless a message's content is that of its stored fingerprint.
    pub(crate) fn unless_same(comparison: Comparison) -> Result<(), Error> {
        match comparison {
            Comparison::Same => Ok(()),
            Comparison::Different => Err(Error::Mismatch),
            Comparison::Unknown => Err(Error::UnknownFingerprint(Cause::unknown_form())),
        }
    }

    pub(crate) fn at_claim(error: sqlx::Error) -> Error {
        if let Some(unfit) = codes::unfit(&error) {
            return Error::Unfit {
                report: Report::of(vec![Finding::of_claim(unfit)]),
                source: error.into(),
            };
        }
        match codes::of(&error) {
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => Error::Schema(error.into()),
            ErrorClass::LockTimeout | ErrorClass::StatementTimeout => carried(Error::InFlight, error),
            _ => Error::database(Step::Claim)(error),
        }
    }

    /// An error on one of the side tables.
    pub(crate) fn at_letters(error: sqlx::Error) -> Error {
        match codes::of(&error) {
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

    /// Another call of this effect may act for this long. The verdict takes its delay from the mark.
    #[cfg(feature = "effects")]
    pub(crate) fn effect_in_flight(effect: &str, rest: std::time::Duration) -> Error {
        let mark = crate::error::mark::Marked::transient(format!("the effect `{effect}` is in flight"));
        carried(Error::InFlight, std::io::Error::other(mark.retry_after(rest)).into())
    }

    /// The process is stopping, so the call is left to the next delivery. That is no fault of the message.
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

    /// The error of a claim that kept losing conflicts until its time was up.
    pub(crate) fn in_flight(self) -> Error {
        match self {
            Error::Database { source, .. } => carried(Error::InFlight, source),
            other => other,
        }
    }

    /// An error while the handler's value was stored.
    pub(crate) fn at_store(error: sqlx::Error) -> Error {
        match codes::of(&error) {
            ErrorClass::Aborted => carried(Error::Aborted, error),
            // These errors come from the seal, which was sent in the same packet.
            ErrorClass::NoTransaction | ErrorClass::DivisionByZero => Error::TransactionLost(error.into()),
            ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => Error::Schema(error.into()),
            _ => Error::database(Step::Store)(error),
        }
    }

    /// An error at the COMMIT of a transaction that is not a delivery's own.
    pub(crate) fn at_outer_commit(unfinished: Unfinished) -> Error {
        // The session is configured so that the state of the transaction cannot be determined: no message is at fault.
        if let Unfinished::Seal(error @ sqlx::Error::Configuration(_)) = unfinished {
            return Error::OuterTransaction(error.into());
        }
        Error::from(unfinished).of_outer()
    }

    /// An error at the end of a transaction that is not a delivery's own.
    pub(crate) fn of_outer(self) -> Error {
        match self {
            Error::Aborted(error) => Error::OuterTransaction(error.into()),
            Error::TransactionLost(cause) => Error::OuterTransaction(cause),
            other => other,
        }
    }

    /// An error of the seal or of RELEASE SAVEPOINT, which run none of the user's code.
    pub(crate) fn at_seal(error: sqlx::Error) -> Error {
        match codes::of(&error) {
            ErrorClass::Aborted => Error::Aborted(error),
            ErrorClass::NoTableOrTransaction | ErrorClass::NoTransaction | ErrorClass::DivisionByZero => {
                Error::TransactionLost(error.into())
            }
            ErrorClass::Disconnected => Error::CommitUnknown(error),
            _ => Error::database(Step::Commit)(error),
        }
    }

    /// Like [`at_seal`](Self::at_seal), if events were written in the seal's packet.
    #[cfg(feature = "outbox")]
    pub(crate) fn at_seal_with_events(error: sqlx::Error) -> Error {
        match codes::of(&error) {
            ErrorClass::Aborted
            | ErrorClass::NoTableOrTransaction
            | ErrorClass::NoTransaction
            | ErrorClass::DivisionByZero
            | ErrorClass::Disconnected => Error::at_seal(error),
            _ => Error::database(Step::Publish)(error),
        }
    }

    /// An error of COMMIT, which may come from a user's deferred constraint or trigger.
    pub(crate) fn at_commit(error: sqlx::Error) -> Error {
        match codes::of(&error) {
            // SQLite has no deferred triggers, so no user code can have raised this.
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

impl From<Unfinished> for Error {
    fn from(unfinished: Unfinished) -> Self {
        match unfinished {
            Unfinished::Events(error) => Error::database(Step::Publish)(error),
            Unfinished::Seal(error) => Error::at_seal(error),
            Unfinished::Unprepared(error) => Error::database(Step::Claim)(error),
            Unfinished::Commit(error) => Error::at_commit(error),
            Unfinished::Lost => Error::transaction_lost(),
            Unfinished::Unknown(error) => Error::CommitUnknown(error),
        }
    }
}
