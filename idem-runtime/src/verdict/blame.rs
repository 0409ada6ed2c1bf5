//! Decides whether a failure is the message's fault.

use std::error::Error as StdError;
use std::time::Duration;

use sqlx::error::DatabaseError;

use crate::error::Error;
use crate::error::advice::LASTING_WRITE;
use crate::error::cause::Cause;
use crate::error::chain::{downcast, links};
use crate::error::io::is_unreachable;
use crate::error::mark::{Mark, Says};
use crate::error::step::Step;
use crate::error::transient::{is_conflict, is_permanent_by_default, is_transient, is_unanswered, refusal, stale};
use crate::util::codes::Stale;
use crate::verdict::circuit::Symptom;
use crate::verdict::group;
use crate::verdict::kind::Reason;
use crate::verdict::policy::{Policy, Rule};
use crate::verdict::received::Received;

/// The classification of a failure, which can be kept after the error itself is dropped.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Failure {
    /// `Failed`, `InFlight`, `Early`, `Outage`, `Snoozed` or `Permanent`. The circuit breaker may change `Failed`.
    pub(crate) reason: Reason,
    pub(crate) symptom: Symptom,
    /// The delay that the error asks for.
    pub(crate) after: Option<Duration>,
    pub(crate) text: String,
    /// Whether an earlier version is in the dead letters.
    pub(crate) is_behind_letter: bool,
    /// Whether the database refused a write, as it does during a failover.
    pub(crate) is_read_only: bool,
    /// Whether the connection to the database broke.
    pub(crate) is_disconnected: bool,
    /// Whether the policy wants this permanent failure retried, provided that something counts the attempts.
    may_use_attempts: bool,
}

impl Failure {
    pub(crate) fn from_error(error: &(dyn StdError + 'static), policy: &Policy) -> Self {
        Self::new(error, Error::find(error), policy)
    }

    /// Classifies an error that the body returned. A pool error in it comes from the body's own pool, so the policy's
    /// rules apply to it.
    pub(crate) fn from_body_error(error: &(dyn StdError + 'static), policy: &Policy) -> Self {
        Self::new(error, Error::find_certain(error), policy)
    }

    /// Classifies an error: whether it costs the message an attempt (`reason`), and what it shows about the external
    /// service that the handler calls (`symptom`). `library` is idem's own error, if `error` contains one.
    fn new(error: &(dyn StdError + 'static), library: Option<&Error>, policy: &Policy) -> Self {
        // Search the error and its sources (`links`) for a cause that idem attached, and for a mark that classifies the
        // error, such as one from `Marked::declined`. Then look for a rule of the policy that matches it.
        let cause = links(error).find_map(downcast::<Cause>);
        let mark = links(error).find_map(Mark::from_link);
        let rule = policy.rule(error);

        // First look for causes that are never the message's fault, and so cost it no attempt. The user's rules in the
        // policy cannot override these.
        let excuse = if cause.is_some_and(Cause::is_of_order) {
            // The message overtook another one, or an earlier version of its key is dead-lettered.
            Some(Reason::Early)
        } else if cause.is_some_and(Cause::is_of_unknown_form)
            || matches!(stale(error), Some(Stale::Plan | Stale::Unnamed))
        {
            // Redeliver without counting an attempt. A stored fingerprint in an unknown encoding has to wait for a
            // process with a newer release, and an outdated prepared statement is prepared again by the next delivery.
            // `Outage` would be wrong, because it pauses the consumer's other messages.
            Some(Reason::InFlight)
        } else {
            // Some of idem's own errors, such as a lost connection before the handler ran, are no message's fault.
            library.and_then(excuse)
        };

        // Find out what the error shows about the external service. The circuit breaker needs that.
        let says = mark.and_then(|mark| mark.says);
        let is_declined = matches!(library, Some(Error::EffectFailed { is_declined: true, .. }));
        let symptom = if is_declined || matches!(says, Some(Says::Declined | Says::Snoozed)) {
            Symptom::Declined
        } else if says == Some(Says::Panicked) {
            Symptom::Panicked
        } else if rule.is_none() && links(error).any(is_unreachable) {
            Symptom::Unreachable
        } else if rule.is_none() && is_unanswered(error) {
            Symptom::Unanswered
        } else if rule.is_none() && refusal(error).is_some_and(DatabaseError::is_unique_violation) {
            Symptom::UniqueViolation
        } else {
            Symptom::Unclear
        };

        // Unless the failure is excused, the policy's rule decides. Without a rule, the error itself does.
        let reason = excuse.unwrap_or_else(|| match rule {
            _ if says == Some(Says::Snoozed) && policy.has_inbox => Reason::Snoozed,
            Some(Rule::GiveUp) => Reason::Permanent,
            None if !is_transient(error) => Reason::Permanent,
            // A provider's refusal or a panic counts as an attempt, even if one of the user's rules calls the error an
            // outage.
            Some(Rule::Outage) | None if matches!(symptom, Symptom::Declined | Symptom::Panicked) => Reason::Failed,
            Some(Rule::Outage) => Reason::Outage,
            // The error is marked as an outage, or a connection pool has timed out or is closed.
            None if says == Some(Says::Outage) || links(error).any(is_of_a_pool) => Reason::Outage,
            Some(Rule::Retry | Rule::RetryAfter(_)) | None => Reason::Failed,
        });
        Self {
            reason,
            symptom,
            after: match rule {
                Some(Rule::RetryAfter(after)) if reason != Reason::Snoozed => Some(after),
                _ => mark.and_then(|mark| mark.retry_after),
            },
            text: group::describe_failure(error),
            is_behind_letter: cause.is_some_and(Cause::is_behind_letter),
            is_read_only: stale(error) == Some(Stale::ReadOnly),
            is_disconnected: stale(error) == Some(Stale::Link) || matches!(library, Some(Error::CommitUnknown(_))),
            may_use_attempts: policy.retries_unmarked
                && excuse.is_none()
                && rule.is_none()
                && is_permanent_by_default(error),
        }
    }

    /// Applies [`Policy::retry_unmarked_errors`]. Call this only if the failure is going to be counted.
    pub(crate) fn retry_if_unmarked(&mut self, received: &Received) {
        let mut trail = received.trail();
        if self.may_use_attempts && trail.has_lasting_write {
            trail.advice = Some(LASTING_WRITE);
        } else if self.may_use_attempts {
            trail.has_unmarked_error = true;
            self.reason = Reason::Failed;
            self.symptom = Symptom::Unmarked;
        }
    }
}

/// Whether the error names its own retry delay, as one for an HTTP response with `Retry-After` does.
#[must_use]
pub fn asks_for_delay(error: &(dyn StdError + 'static)) -> bool {
    let mark = links(error).find_map(Mark::from_link);
    mark.is_some_and(|mark| mark.retry_after.is_some())
}

/// The cause of a failure, as far as it decides how the message waits in an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Culprit {
    /// The database, which all handlers share, has a transient fault.
    Database,
    /// A query found no row. Another message may still write that row.
    MissingRow,
    /// Something else, or nothing.
    #[default]
    Other,
}

impl Culprit {
    /// Like [`of`](Self::of), but takes a violated foreign key for a missing row if the policy retries unmarked errors.
    pub(crate) fn under(policy: &Policy, error: &(dyn StdError + 'static)) -> Self {
        if policy.retries_unmarked && refusal(error).is_some_and(DatabaseError::is_foreign_key_violation) {
            return Self::MissingRow;
        }
        Self::of(error)
    }

    /// Judges a handler's error.
    #[must_use]
    pub fn of(error: &(dyn StdError + 'static)) -> Self {
        let library = Error::find(error);
        let of_sqlx = links(error).find_map(downcast::<sqlx::Error>);
        let is_of_provider = matches!(library, Some(Error::EffectFailed { .. }))
            || links(error).any(|link| Mark::from_link(link).is_some());

        if matches!(of_sqlx, Some(sqlx::Error::RowNotFound)) {
            Self::MissingRow
        } else if (library.is_some() || of_sqlx.is_some()) && !is_of_provider && is_transient(error) {
            Self::Database
        } else {
            Self::Other
        }
    }
}

/// Returns the reason to report if no message is at fault for this error of the library. No rule overrides it.
pub(crate) fn excuse(error: &Error) -> Option<Reason> {
    match error {
        Error::OutOfTurn { .. } => Some(Reason::Early),
        Error::InFlight(_) | Error::Suspended(_) => Some(Reason::InFlight),
        Error::ClaimCommitted { .. } => Some(Reason::Permanent),
        // These errors are not excused, because the message or its handler may have caused them.
        Error::TransactionLost(_)
        | Error::EffectFailed { .. }
        | Error::OuterTransaction(_)
        | Error::CommitUnknown(_)
        | Error::Database {
            step: Step::Execute | Step::Store | Step::Commit,
            ..
        } => None,
        // After a deadlock or a serialization failure, another delivery was in the way. Any other transient error means
        // that the database is unavailable.
        other => {
            if is_conflict(other) {
                Some(Reason::InFlight)
            } else if other.is_transient() {
                Some(Reason::Outage)
            } else {
                None
            }
        }
    }
}

fn is_of_a_pool(link: &(dyn StdError + 'static)) -> bool {
    matches!(
        downcast(link),
        Some(sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed)
    )
}
