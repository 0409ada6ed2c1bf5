//! Decides from a chain of errors whether a redelivery may succeed, and which messages of a batch a failure concerns.

use std::error::Error as StdError;

use sqlx::error::DatabaseError;

use crate::error::cause::Cause;
use crate::error::chain::{downcast, links};
#[cfg(feature = "sea-orm")]
use crate::error::hidden;
use crate::error::io::is_transient_io;
use crate::error::step::Step;
use crate::error::{Error, mark, pool, unanswered};
use crate::util::codes;
use crate::util::codes::{ErrorClass, Stale};

/// Whether the same message may succeed when it is delivered again. Pass `&error` for your own type, and `&*error` for an
/// `anyhow::Error` or a box.
///
/// The first of the following that is found anywhere in the chain of sources decides:
///
/// 1. an [`Error`] of the library, which knows what became of the delivery, and is never overridden by a mark around
///    it;
/// 2. your outermost mark: a [`Marked`](crate::error::Marked) error, or an error type with
///    [`Transience`](crate::error::Transience). `Marked` does not override a closed or exhausted pool;
/// 3. a [`sqlx::Error`] or a database's own error;
/// 4. tokio's `Elapsed`, or an I/O error of the network or of a resource that has run out, such as a failed DNS lookup,
///    too many open files or a full disk. These are transient, and so is a request of reqwest or hyper that has timed out,
///    or whose peer has hung up;
/// 5. a transient error that `idem-sea-orm` has returned, inside a wrapper that prints it but does not name it as its
///    source, such as `TransactionError`.
///
/// An error with none of these in its chain is the handler's own verdict on the message, and permanent.
///
/// ```
/// # extern crate idem_runtime as idem;
/// assert!(idem::is_transient(&sqlx::Error::PoolTimedOut));
///
/// // `anyhow::Error` and boxes are not errors themselves, but lend the one they hold:
/// let boxed: Box<dyn std::error::Error + Send + Sync> = sqlx::Error::PoolTimedOut.into();
/// assert!(idem::is_transient(&*boxed));
///
/// // Another service is down, and nothing in the chain says so:
/// let marked = idem::error::Marked::transient("503 Service Unavailable");
/// assert!(idem::is_transient(&marked));
/// ```
///
/// | transient | permanent |
/// |---|---|
/// | deadlock, serialization failure, lock or statement timeout, busy | unique, foreign key, not-null or check violation |
/// | connection lost or refused, timeout, server shutting down, pool exhausted or closed | invalid key, invalid consumer |
/// | read-only server or session, too many connections, disk full, full NOTIFY queue; savepoint gone | division by zero, value out of range, syntax error |
/// | permission denied; a table, column, type, function, enum value or partition that is missing or not what the statement expects (a deploy ahead of its migration). SQLite does not distinguish these from a syntax error, except for the table of claims | no such row (`RowNotFound`), and any error of your own without a mark |
/// | any claim that fails for a reason other than its key: a rule, a trigger, a lost index, a read-only session | a packet larger than MySQL's `max_allowed_packet`, if the server reports it |
///
/// A transient error may still occur every time, for example if nobody runs the migration or grants the permission, so
/// let the broker limit the number of redeliveries. The same goes for permanent errors that look like a broken
/// connection: sqlx also returns `Protocol` for a statement with more than 65,535 parameters, and a server may simply
/// hang up on an oversized packet. Mark such errors where you expect them.
///
/// With thiserror, keep the [`sqlx::Error`] in the chain: `#[error("database: {0}")] Database(#[from] sqlx::Error)`.
/// With `#[error(transparent)]` only its own source remains, and some of its variants, such as
/// [`WorkerCrashed`](sqlx::Error::WorkerCrashed), have none. An [`Error`] and a [`Marked`](crate::error::Marked) may be
/// transparent. A type with `Transience` may not; otherwise the `Transience` of the enclosing type must return its
/// verdict.
#[must_use]
pub fn is_transient(error: &(dyn StdError + 'static)) -> bool {
    match origin(error) {
        Origin::Delivery(error) => error.is_transient(),
        Origin::Cause | Origin::Network | Origin::Unanswered => true,
        Origin::Marked(is_transient) => is_transient,
        Origin::Sqlx(error) => codes::classify(error).is_transient(),
        Origin::Database(error) => codes::classify_database(error).is_transient(),
        Origin::Own => hidden_class(error).is_some(),
    }
}

/// Like [`is_transient`], for the error of an effect's call. There, the kind of `Failed` says what a missing answer means.
pub(crate) fn is_transient_in_effect(error: &(dyn StdError + 'static)) -> bool {
    is_transient(error) && !is_unanswered(error)
}

/// Whether the error is transient only because an HTTP request got no answer.
pub(crate) fn is_unanswered(error: &(dyn StdError + 'static)) -> bool {
    matches!(origin(error), Origin::Unanswered)
}

/// Whether the error is permanent only because nothing says otherwise. idem's own errors and a user's marks do say so.
pub(crate) fn is_permanent_by_default(error: &(dyn StdError + 'static)) -> bool {
    let is_unmarked = match origin(error) {
        Origin::Own | Origin::Sqlx(_) | Origin::Database(_) => true,
        // These steps run the handler's own statements, deferred constraints and triggers.
        Origin::Delivery(Error::Database {
            step: Step::Commit | Step::Execute,
            ..
        }) => links(error).find_map(mark::verdict) != Some(false),
        _ => false,
    };
    is_unmarked && !is_transient(error)
}

/// Returns the database's refusal of the handler's writes, unless a mark says what it means.
pub(crate) fn refusal<'e>(error: &'e (dyn StdError + 'static)) -> Option<&'e dyn DatabaseError> {
    match origin(error) {
        Origin::Delivery(Error::Database {
            step: Step::Commit | Step::Execute,
            source,
        })
        | Origin::Sqlx(source) => source.as_database_error(),
        Origin::Database(error) => Some(error),
        _ => None,
    }
}

/// Lets [`is_transient`] recognise this error inside a wrapper that hides its source.
#[cfg(feature = "sea-orm")]
#[doc(hidden)]
pub fn remember_if_transient(error: &sqlx::Error) {
    if is_conflict(error) {
        hidden::remember(error, ErrorClass::Conflict);
    } else if is_transient(error) {
        hidden::remember(error, ErrorClass::Transient);
    }
}

/// Returns the class of a transient error from `idem-sea-orm` that a wrapper prints, but does not name as its source.
#[cfg(feature = "sea-orm")]
fn hidden_class(error: &(dyn StdError + 'static)) -> Option<ErrorClass> {
    hidden::class(links(error).last()?)
}

#[cfg(not(feature = "sea-orm"))]
fn hidden_class(_: &dyn StdError) -> Option<ErrorClass> {
    None
}

impl Error {
    /// Whether the same message may succeed when it is delivered again, without changes to the message or the handler.
    /// If so, let the broker redeliver it; if not, send it to the dead letters.
    ///
    /// Decided by the error's type and the database's code (SQLSTATE, errno), never by the text of an error.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        match self {
            Error::InvalidKey(_)
            | Error::InvalidConsumer(_)
            | Error::InvalidVersion(_)
            | Error::InvalidValue(_)
            | Error::InvalidTime(_)
            | Error::InvalidEvent(_)
            | Error::Expired { .. }
            | Error::TooFarAhead { .. }
            | Error::Combination(_)
            | Error::Publisher(_)
            | Error::Mismatch
            | Error::EffectUncertain { .. }
            | Error::EffectTooOld { .. }
            | Error::EffectResult { .. }
            | Error::GivenUp { .. }
            | Error::ClaimCommitted { .. }
            | Error::Isolation
            | Error::Aborted(_) => false,
            Error::EffectFailed { source, .. } => is_transient_in_effect(&**source),
            Error::Letter(error) => error.is_transient(),
            Error::OutOfTurn { .. }
            | Error::UnknownFingerprint(_)
            | Error::Suspended(_)
            | Error::NoDay { .. }
            | Error::NotTried(_)
            | Error::Schema(_)
            | Error::Unfit { .. }
            | Error::SharedConsumer { .. }
            | Error::InFlight(_)
            | Error::TransactionLost(_)
            | Error::OuterTransaction(_)
            | Error::CommitUnknown(_)
            // A failure in these steps does not depend on the message, so it is always transient.
            | Error::Database {
                step: Step::Acquire | Step::Begin | Step::Letters | Step::Outbox,
                ..
            } => true,
            // These steps run idem's own SQL. A failure is therefore transient, since it would hit every message,
            // unless a value from this message caused it.
            Error::Database {
                step: Step::Claim | Step::Store | Step::Publish,
                source,
            } => !codes::lies_in_the_values(source),
            Error::Database {
                step: Step::Commit,
                source,
            } => {
                // At COMMIT, a missing savepoint can only come from a user's trigger, because the library checks its
                // own savepoints earlier. So that error is not transient here.
                let is_users = codes::classify(source) == ErrorClass::NoTransaction;
                codes::is_of_commit(source) || codes::classify(source).is_transient() && !is_users
            }
            Error::Database { source, .. } => codes::classify(source).is_transient(),
        }
    }
}

/// Whether the transaction lost a conflict with another one, by a serialization failure or a deadlock, and the handler
/// did not mark the error as permanent.
pub(crate) fn is_conflict(error: &(dyn StdError + 'static)) -> bool {
    let fault = match origin(error) {
        // Treat `CommitUnknown` like any other database error here. It only has a conflict's code if a cluster reports
        // after COMMIT that it aborted the transaction. A retry is safe: its claim shows whether the commit took
        // effect.
        Origin::Delivery(Error::Database { source, .. } | Error::CommitUnknown(source)) | Origin::Sqlx(source) => {
            codes::classify(source)
        }
        Origin::Database(error) => codes::classify_database(error),
        Origin::Marked(true) => match in_the_database(error) {
            Some(Origin::Sqlx(source)) => codes::classify(source),
            Some(Origin::Database(error)) => codes::classify_database(error),
            _ => hidden_class(error).unwrap_or(ErrorClass::Transient),
        },
        Origin::Own => hidden_class(error).unwrap_or(ErrorClass::Permanent),
        _ => return false,
    };
    fault == ErrorClass::Conflict
}

/// Returns what is wrong with the connection that gave this error, such as a broken link or an outdated prepared
/// statement. Returns `None` if the connection is not the cause.
pub(crate) fn stale(error: &(dyn StdError + 'static)) -> Option<Stale> {
    match in_the_database(error)? {
        Origin::Sqlx(error) => codes::stale(error),
        Origin::Database(error) => codes::stale_of_database(error),
        _ => None,
    }
}

/// Whether nothing in the chain of sources says what kind of failure this is, so that it counts as permanent.
pub(crate) fn has_no_known_cause(error: &(dyn StdError + 'static)) -> bool {
    matches!(origin(error), Origin::Own) && hidden_class(error).is_none()
}

/// Whether the body dropped a database error that aborted the transaction.
#[cfg(feature = "testing")]
pub(crate) fn is_aborted(error: &(dyn StdError + 'static)) -> bool {
    matches!(origin(error), Origin::Delivery(Error::Aborted(_)))
}

/// Whether the database seems reachable after an error, and so whether it makes sense to try another message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reach {
    /// Another message may well succeed.
    There,
    /// A pool ran out of connections. That may be an outage, or only concern another pool that the handler uses.
    InDoubt,
    /// The library's own steps failed before the body, so every message would fail.
    Gone,
}

/// Judges from one message's error whether the database is still reachable for the next message.
///
/// An error in the handler's body never counts as `Gone`. A message may break its connection every time, and the
/// messages after it would then never be tried. If the database really is gone, the next message fails before its body.
pub(crate) fn reach(error: &(dyn StdError + 'static)) -> Reach {
    match origin(error) {
        Origin::Delivery(
            Error::Database {
                step: Step::Acquire, ..
            }
            | Error::Schema(_)
            | Error::Unfit { .. }
            | Error::NotTried(_),
        ) => Reach::Gone,
        Origin::Delivery(Error::Database {
            step: Step::Begin | Step::Claim,
            source,
        }) if codes::classify(source) == ErrorClass::Disconnected => Reach::Gone,
        Origin::Sqlx(sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed) => Reach::InDoubt,
        _ => Reach::There,
    }
}

/// Like [`reach`], for the error of a whole batch. A failed claim does not count as `Gone` here, because the batch's
/// statement may just be larger than the server accepts.
pub(crate) fn reach_of_batch(error: &(dyn StdError + 'static)) -> Reach {
    match origin(error) {
        Origin::Delivery(Error::Database { step: Step::Claim, .. }) => Reach::There,
        _ => reach(error),
    }
}

/// What an error originates from, by its chain of sources.
enum Origin<'e> {
    /// An error of the library.
    Delivery(&'e Error),
    /// The cause of a library error that `#[error(transparent)]` left out of the chain.
    Cause,
    /// The handler's own mark, which says whether the error is transient.
    Marked(bool),
    Sqlx(&'e sqlx::Error),
    /// What remains of a `sqlx::Error` behind `#[error(transparent)]`.
    Database(&'e dyn DatabaseError),
    /// A connection error, a timeout, or a resource that has run out.
    Network,
    /// An HTTP request that has timed out, or whose peer has hung up.
    Unanswered,
    /// The handler's own error.
    Own,
}

/// Finds the error in a source chain that decides whether the whole is transient, in the order that [`is_transient`]
/// documents.
fn origin<'e>(error: &'e (dyn StdError + 'static)) -> Origin<'e> {
    // idem's own errors come first, wherever they are in the chain.
    for link in links(error) {
        if let Some(error) = Error::from_link(link) {
            return Origin::Delivery(error);
        }
        // A `Cause` marks a transient error of idem. It comes before the underlying database error in the chain, so
        // finding it first overrides that error's classification.
        if link.is::<Cause>() {
            return Origin::Cause;
        }
    }
    // Classify a pool's timeout or closure as sqlx's error, even if the user wrapped it in a `Marked`, because it may
    // come from idem's own pool. Only an error type that implements `Transience` can override this, since such a type
    // can tell its own pools apart.
    if let Some(source) = pool::source(error) {
        return links(error)
            .find_map(mark::type_verdict)
            .map_or(Origin::Sqlx(source), Origin::Marked);
    }

    // Next comes what the user has said explicitly, by wrapping the error or through its type.
    if let Some(is_transient) = links(error).find_map(mark::verdict) {
        return Origin::Marked(is_transient);
    }

    // Then an error of the database, and then a network error or a timeout. Anything else is the handler's own.
    in_the_database(error).unwrap_or_else(|| {
        if links(error).any(|link| is_transient_io(link) || is_elapsed(link)) {
            Origin::Network
        } else if links(error).any(unanswered::is_unanswered) {
            Origin::Unanswered
        } else {
            Origin::Own
        }
    })
}

/// Finds an sqlx error in a source chain, or else the database error that remains of one behind a transparent wrapper.
fn in_the_database<'e>(error: &'e (dyn StdError + 'static)) -> Option<Origin<'e>> {
    if let Some(error) = links(error).find_map(downcast) {
        return Some(Origin::Sqlx(error));
    }
    let database = links(error).find_map(|link| link.downcast_ref::<Box<dyn DatabaseError>>());
    database.map(|error| Origin::Database(&**error))
}

/// Detects `tokio::time::error::Elapsed` by its `Debug` and `Display` output. idem does not depend on tokio, and users
/// who need an optional feature for this would not know to enable it. Any other error that prints both texts is a
/// timeout as well.
fn is_elapsed(link: &(dyn StdError + 'static)) -> bool {
    link.to_string() == "deadline has elapsed" && format!("{link:?}") == "Elapsed(())"
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::message::key::InvalidKey;

    #[test]
    fn p4_a_transient_error_is_recognised_inside_a_wrapper() {
        #[derive(Debug, thiserror::Error)]
        enum Mine {
            #[error("delivery")]
            Delivery(#[from] Error),
            #[error("no such account")]
            NoAccount,
        }
        #[derive(Debug, thiserror::Error)]
        #[error(transparent)]
        struct Transparent(#[from] Error);

        let lost = || Error::transaction_lost();
        let empty = || Error::InvalidKey(InvalidKey::Empty { part: 1 });
        assert!(is_transient(&Mine::from(lost())));
        assert!(!is_transient(&Mine::from(empty())));
        assert!(!is_transient(&Mine::NoAccount));
        assert!(is_transient(&Transparent(lost())));
        assert!(!is_transient(&Transparent(empty())));
        assert!(is_transient(&Transparent(Error::NotTried(Cause::out_of_reach()))));
        let missing = Error::Schema(sqlx::Error::RowNotFound.into());
        assert!(is_transient(&Transparent(missing)));
        assert!(is_transient(&sqlx::Error::from(lost())));
        assert!(!is_transient(&sqlx::Error::from(empty())));
        assert!(is_transient(&sqlx::Error::from(Error::CommitUnknown(
            sqlx::Error::WorkerCrashed
        ))));
        assert!(!is_transient(&sqlx::Error::RowNotFound));
        let boxed: Box<dyn std::error::Error + Send + Sync> = lost().into();
        assert!(is_transient(&*boxed));
    }
}
