//! Decides what to tell the broker about a handler's result.

use std::borrow::Cow;
use std::error::Error as StdError;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::time::Instant;

use crate::error::Error;
use crate::error::committed::CommittedClaim;
use crate::error::convert::AsError;
use crate::verdict::blame::{Culprit, Failure};
use crate::verdict::judge::Standing;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::policy::Policy;
use crate::verdict::received::Received;
use crate::verdict::telemetry;
use crate::verdict::trail::Note;

impl Received {
    /// What to tell the broker about a handler's result. Ask right after each handler; if several get the message,
    /// acknowledge it only if every verdict says so. For a [`batch`](crate::batch()), ask each message about its own
    /// result.
    ///
    /// A handler with `attempts` has counted for itself. For any other, the broker's [`attempt`](Self::attempt) is
    /// compared with [`Policy::attempts`].
    ///
    /// The broker's count includes deliveries during an outage or a wait for an effect. A process leaves out those that
    /// it has excused itself, but only until it restarts. Only `attempts` leaves out all of them.
    pub fn verdict<T: Handled, E: AsError<Kind>, Kind>(&self, result: &Result<T, E>) -> Verdict {
        self.decide(result, |_| true, |failure| self.judged(failure))
    }

    /// Like [`verdict`](Self::verdict), if only one handler got this delivery and `result` is its unchanged result. A
    /// verdict that the handler already reached is then used without comparing the errors.
    #[doc(hidden)]
    pub fn verdict_of_handler<T: Handled, E: AsError<Kind>, Kind>(&self, result: &Result<T, E>) -> Verdict {
        // Unless the body has failed, an error that looks like the handler's own is one of idem's, such as an invalid key,
        // which `#[error(transparent)]` hides.
        let may_be_unmarked =
            |error: &(dyn StdError + 'static)| self.trail().has_failed_body || Error::find(error).is_some();
        self.decide(result, may_be_unmarked, |_| {
            Some(self.notes().last()?.judged.as_ref()?.1)
        })
    }

    /// For a consumer's loop: the cause of a handler's failure, by this delivery's policy.
    #[doc(hidden)]
    #[must_use]
    pub fn culprit(&self, error: &(dyn StdError + 'static)) -> Culprit {
        // Such a call returns one of idem's transient errors, although the database has just answered.
        if self.trail().has_recorded_abort {
            return Culprit::Other;
        }
        Culprit::under(&self.0.policy, error)
    }

    /// Turns a handler's result into a verdict, and reports it to the circuit breaker and the metrics. A handler with
    /// `attempts` has already judged its own failure: `reached` returns that verdict, if there is one.
    fn decide<T: Handled, E: AsError<Kind>, Kind>(
        &self,
        result: &Result<T, E>,
        may_be_unmarked: impl FnOnce(&(dyn StdError + 'static)) -> bool,
        reached: impl FnOnce(&Failure) -> Option<Verdict>,
    ) -> Verdict {
        let policy = &self.0.policy;

        // Identify the message by the consumer and the key of the last handler that was called with it. If none was
        // called, use a hash of the payload.
        let noted = self.notes().last().map(|note| (note.consumer.clone(), note.message));
        let (consumer, message) = noted.unwrap_or_else(|| (String::new(), hash(self.payload())));
        let verdict = match result {
            Ok(handled) => {
                self.succeeded(&consumer, message, handled);
                Verdict::Acknowledge { reason: Reason::Done }
            }
            // A redelivery would be a duplicate, so nothing may ask for one. With `attempts`, the letter is already stored.
            Err(error) if self.reports_committed_claim(&consumer, error.as_error()) => {
                let reason = Reason::Permanent;
                match reached(&Failure::from_error(error.as_error(), policy)) {
                    Some(stored @ Verdict::Acknowledge { .. }) => stored,
                    _ => Verdict::DeadLetter { reason },
                }
            }
            Err(error) => {
                let mut failure = Failure::from_error(error.as_error(), policy);
                reached(&failure).unwrap_or_else(|| {
                    // Nobody has judged this failure yet. Count the message's failures by the broker's deliveries,
                    // unless the circuit breaker knows that fewer of them were attempts.
                    if self.0.attempt.is_some() && may_be_unmarked(error.as_error()) {
                        failure.retry_if_unmarked(self);
                    }
                    let charge = policy.charge(&consumer, message, &mut failure, Instant::now());
                    let failures = self.delivery_count().min(charge.counted.unwrap_or(u32::MAX));
                    let standing = Standing {
                        failures,
                        limit: policy.attempts,
                        age: self.0.age,
                    };
                    self.policy_of(&consumer).judge(&failure, charge, standing)
                })
            }
        };
        telemetry::verdict(&consumer, verdict);
        verdict
    }

    /// Whether a handler failed after it had committed its claim, which is then noted for the dead letter. Either the error
    /// says so, or this consumer's handler has noted it, in case its error type has kept only a text.
    fn reports_committed_claim(&self, consumer: &str, error: &(dyn StdError + 'static)) -> bool {
        let Some(claim) = CommittedClaim::find(error) else {
            return self.has_committed_claim(consumer);
        };
        self.note_committed_claim(claim);
        true
    }

    pub(crate) fn note_committed_claim(&self, claim: CommittedClaim) {
        let claims = &mut self.trail().committed_claims;
        if !claims.contains(&claim) {
            claims.push(claim);
        }
    }

    pub(crate) fn has_committed_claim(&self, consumer: &str) -> bool {
        let trail = self.trail();
        trail.committed_claims.iter().any(|claim| claim.consumer == consumer)
    }

    /// Finds the verdict that a handler with `attempts` already reached. The caller may have passed a different error,
    /// so the verdict is only used if the error's text matches, or if it is a redelivery, which is always safe.
    ///
    /// The text is all that links the two errors. The handler's error has the user's type, in which nothing can be
    /// stored, and a closure may wrap it or turn it into a string before it asks for the verdict.
    fn judged(&self, failure: &Failure) -> Option<Verdict> {
        let notes = self.notes();
        let judged = notes.iter().filter_map(|note| note.judged.as_ref());
        let fitting = judged
            .filter(|(text, verdict)| matches!(verdict, Verdict::Redeliver { .. }) || failure.text.contains(text));
        fitting
            .map(|(_, verdict)| *verdict)
            .min_by_key(|verdict| match verdict {
                Verdict::Redeliver { .. } => 0,
                Verdict::DeadLetter { .. } => 1,
                Verdict::Acknowledge { .. } => 2,
            })
    }

    /// In a replay, whether handlers were called, and none of them found the message to be new.
    pub(crate) fn was_only_duplicate(&self) -> bool {
        let was_fresh = self.trail().was_fresh;
        !was_fresh && !self.notes().is_empty()
    }

    /// Replaces what is known about the delivery to this consumer.
    pub(crate) fn note(&self, consumer: &str, message: u64, judged: Option<(String, Verdict)>) {
        let mut notes = self.notes();
        notes.retain(|note| (note.consumer.as_str(), note.message) != (consumer, message));
        let consumer = consumer.to_owned();
        notes.push(Note {
            consumer,
            message,
            judged,
            has_succeeded: false,
        });
    }

    /// Reports a success to the circuit breaker, at most once. A handler with `attempts` calls this itself, and
    /// `verdict` then calls it again.
    pub(crate) fn succeeded(&self, consumer: &str, message: u64, handled: &impl Handled) {
        let is_known = (self.notes().iter_mut())
            .find(|note| (note.consumer.as_str(), note.message) == (consumer, message))
            .is_some_and(|note| std::mem::replace(&mut note.has_succeeded, true));
        if !is_known && handled.has_run() {
            self.0.policy.breaker.succeeded(consumer, message, Instant::now());
        }
    }

    /// Returns the policy for this consumer's handler, with the handler's own `backoff` if it has one.
    pub(crate) fn policy_of(&self, consumer: &str) -> Cow<'_, Policy> {
        let backoff = self.trail().settings.and_then(|settings| settings.backoff_of(consumer));
        match backoff {
            Some((first, longest)) => Cow::Owned(self.0.policy.clone().backoff(first, longest).immediate(0)),
            None => Cow::Borrowed(&self.0.policy),
        }
    }
}

/// What a handler returns on success: an [`Outcome`](crate::Outcome), a [`BatchOutcome`](crate::BatchOutcome), or `()`.
pub trait Handled {
    /// Whether the body ran. A duplicate does not show that an outage is over.
    fn has_run(&self) -> bool;

    /// For a batch, the positions of the messages that were processed.
    #[doc(hidden)]
    fn fresh_of_batch(&self) -> &[usize] {
        &[]
    }
}

impl Handled for () {
    fn has_run(&self) -> bool {
        true
    }
}

/// Hashes a message's identity for the circuit breaker. At worst, a collision makes it misjudge an attempt.
pub(crate) fn hash(message: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    message.hash(&mut hasher);
    hasher.finish()
}
