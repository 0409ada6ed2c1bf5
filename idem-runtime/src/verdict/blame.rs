//! Decides whether a failure is the message's fault.

use std::error::Error as StdError;
use std::time::Duration;

use crate::codes::Stale;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::chain::{downcast, links};
use crate::error::io::is_unreachable;
use crate::error::mark::{Mark, Says};
use crate::error::step::Step;
use crate::error::transient::{is_conflict, is_transient, stale};
use crate::verdict::circuit::Symptom;
use crate::verdict::group;
use crate::verdict::kind::Reason;
use crate::verdict::policy::{Policy, Rule};

/// What is known about a failure once its error is gone.
pub(crate) struct Failure {
    /// `Failed`, `InFlight`, `Early`, `Outage` or `Permanent`. The circuit breaker may change `Failed`.
    pub(crate) reason: Reason,
    pub(crate) symptom: Symptom,
    /// The delay that the error asks for.
    pub(crate) after: Option<Duration>,
    pub(crate) text: String,
    /// Whether an earlier version is in the dead letters.
    pub(crate) is_behind_letter: bool,
    /// Whether the database takes no writes, as it does not during a failover.
    pub(crate) is_read_only: bool,
}

impl Failure {
    pub(crate) fn of(error: &(dyn StdError + 'static), policy: &Policy) -> Self {
        Self::new(error, Error::find(error), policy)
    }

    /// Judges an error that the body returned. A pool in that error is the body's own, so the policy's rules apply.
    pub(crate) fn of_body(error: &(dyn StdError + 'static), policy: &Policy) -> Self {
        Self::new(error, Error::find_certain(error), policy)
    }

    fn new(error: &(dyn StdError + 'static), library: Option<&Error>, policy: &Policy) -> Self {
        let cause = links(error).find_map(downcast::<Cause>);
        let mark = links(error).find_map(Mark::of);
        let rule = policy.rule(error);
        let excuse = match cause {
            Some(cause) if cause.is_of_order() => Some(Reason::Early),
            // The message waits for another process. As an outage, it would pause the consumer's other messages.
            Some(cause) if cause.is_of_unknown_form() => Some(Reason::InFlight),
            // The next delivery prepares the statement again.
            _ if matches!(stale(error), Some(Stale::Plan | Stale::Unnamed)) => Some(Reason::InFlight),
            _ => library.and_then(excuse),
        };
        let says = mark.and_then(|mark| mark.says);
        let is_declined = matches!(library, Some(Error::EffectFailed { is_declined: true, .. }));
        let symptom = match says {
            _ if is_declined => Symptom::Declined,
            Some(Says::Declined) => Symptom::Declined,
            Some(Says::Panicked) => Symptom::Panicked,
            _ if rule.is_none() && links(error).any(is_unreachable) => Symptom::Unreachable,
            _ => Symptom::Unclear,
        };
        let reason = excuse.unwrap_or_else(|| match rule {
            Some(Rule::GiveUp) => Reason::Permanent,
            None if !is_transient(error) => Reason::Permanent,
            _ if matches!(symptom, Symptom::Declined | Symptom::Panicked) => Reason::Failed,
            Some(Rule::Outage) => Reason::Outage,
            None if says == Some(Says::Outage) || links(error).any(is_of_a_pool) => Reason::Outage,
            Some(Rule::Retry | Rule::RetryAfter(_)) | None => Reason::Failed,
        });
        Self {
            reason,
            symptom,
            after: match rule {
                Some(Rule::RetryAfter(after)) => Some(after),
                _ => mark.and_then(|mark| mark.retry_after),
            },
            text: group::describe(error),
            is_behind_letter: cause.is_some_and(Cause::is_behind_letter),
            is_read_only: stale(error) == Some(Stale::ReadOnly),
        }
    }
}

/// What a failure is due to, as far as that decides how its message waits in an inbox.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Culprit {
    /// The database, which all handlers share, has a passing fault.
    Database,
    /// A query has found no row, which another message may write.
    MissingRow,
    /// Something else, or nothing.
    #[default]
    Other,
}

impl Culprit {
    /// Judges a handler's error.
    #[must_use]
    pub fn of(error: &(dyn StdError + 'static)) -> Self {
        let library = Error::find(error);
        let of_sqlx = links(error).find_map(downcast::<sqlx::Error>);
        let is_of_provider =
            matches!(library, Some(Error::EffectFailed { .. })) || links(error).any(|it| Mark::of(it).is_some());
        match of_sqlx {
            Some(sqlx::Error::RowNotFound) => Self::MissingRow,
            _ if (library.is_some() || of_sqlx.is_some()) && !is_of_provider && is_transient(error) => Self::Database,
            _ => Self::Other,
        }
    }
}

/// The library's errors for which no message is at fault. No rule overrides these.
pub(crate) fn excuse(error: &Error) -> Option<Reason> {
    match error {
        Error::OutOfTurn { .. } => Some(Reason::Early),
        Error::InFlight(_) | Error::Suspended(_) => Some(Reason::InFlight),
        // The message may have caused these errors.
        Error::TransactionLost(_)
        | Error::EffectFailed { .. }
        | Error::OuterTransaction(_)
        | Error::CommitUnknown(_)
        | Error::Database {
            step: Step::Execute | Step::Store | Step::Commit,
            ..
        } => None,
        _ if is_conflict(error) => Some(Reason::InFlight),
        _ => error.is_transient().then_some(Reason::Outage),
    }
}

fn is_of_a_pool(link: &(dyn StdError + 'static)) -> bool {
    matches!(
        downcast(link),
        Some(sqlx::Error::PoolTimedOut | sqlx::Error::PoolClosed)
    )
}
