//! Decides from a failure whether the message is acknowledged, retried or dead-lettered.

use std::time::{Duration, Instant};

use crate::verdict::blame::Failure;
use crate::verdict::circuit::{Charge, Ruling, Symptom};
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::policy::Policy;

/// The longest pause between retries during a known outage. It bounds how long the end of an outage goes unnoticed.
const LONGEST_PAUSE: Duration = Duration::from_secs(30);

/// The longest pause while the database is read-only. A failover is soon over, and a try only costs one statement.
const LONGEST_FAILOVER_PAUSE: Duration = Duration::from_secs(5);

/// How close a message is to becoming a dead letter.
#[derive(Clone, Copy)]
pub(crate) struct Standing {
    /// The message's failures, including the current one.
    pub(crate) failures: u32,
    pub(crate) limit: u32,
    pub(crate) age: Duration,
}

impl Policy {
    /// Decides whether a failure counts as one of the message's attempts, and reports it to the consumer's circuit
    /// breaker, which watches for outages of the external service that the handler calls. `message` is a hash that
    /// identifies the message.
    ///
    /// Returns what to add to the message's attempts, and how long it has waited for an outage to end; by default,
    /// nothing and no wait. If the breaker suspects an outage, this also changes `failure.reason`.
    pub(crate) fn charge(&self, consumer: &str, message: u64, failure: &mut Failure, now: Instant) -> Charge {
        let mut charge = Charge::default();
        match (failure.reason, failure.symptom) {
            // The error itself shows an outage, so it costs no attempt. The outage's duration so far sets the pause
            // before the next try.
            (Reason::Outage, _) => {
                charge.waited = Some(self.breaker.met_outage(consumer, &failure.text, now).min(LONGEST_PAUSE));
            }
            // The external service answered, and declined the call. That costs the message an attempt, but it also
            // shows that the service is up, so the breaker counts it as a success.
            (Reason::Failed | Reason::Permanent, Symptom::Declined) => {
                self.breaker.succeeded(consumer, message, now);
                charge.attempts = 1;
            }
            // A panic, an unanswered request or an unmarked or permanent error costs an attempt, and tells the breaker nothing.
            (Reason::Failed, Symptom::Panicked | Symptom::Unanswered | Symptom::Unmarked) | (Reason::Permanent, _) => {
                charge.attempts = 1;
            }
            // Either the message or the service may be at fault. The breaker decides, from how other messages fare.
            (Reason::Failed, _) => {
                let (ruling, breaker_charge) =
                    self.breaker
                        .failed(consumer, message, &failure.text, failure.symptom, self.limits, now);
                charge = breaker_charge;
                failure.reason = match ruling {
                    Ruling::Counts => Reason::Failed,
                    Ruling::Undecided => Reason::Undecided,
                    Ruling::Outage => Reason::Outage,
                };
            }
            // The delivery only has to wait for an external call that is still running. The broker counts it all the
            // same, so tell the breaker to leave it out of this message's attempts.
            (Reason::InFlight, _) if failure.after.is_some() => self.breaker.excuse(consumer, message, now),
            // The message conflicted with another delivery, came before an earlier version, or has snoozed.
            _ => {}
        }
        charge
    }

    /// Decides whether the message becomes a dead letter, and otherwise how long it waits for its redelivery.
    ///
    /// `charge` is the result of [`charge`](Self::charge) for this failure. `standing` has the message's age, its
    /// failures so far, and their limit.
    pub(crate) fn judge(&self, failure: &Failure, charge: Charge, standing: Standing) -> Verdict {
        let reason = match failure.reason {
            Reason::Failed if standing.failures >= standing.limit => Reason::Exhausted,
            Reason::Failed if self.max_age.is_some_and(|age| standing.age > age) => Reason::TooOld,
            reason => reason,
        };
        // During a possible outage, pause for as long as the message has waited so far, which doubles the pause each
        // time, up to `longest`. After the first minutes, pause for a tenth of the wait instead. That bounds the number
        // of calls if there is no outage, and the message itself always fails.
        let longest = if failure.is_read_only {
            LONGEST_FAILOVER_PAUSE
        } else {
            LONGEST_PAUSE
        };
        let pause = charge.waited.map(|waited| waited.min(longest).max(waited / 10));
        let pause = pause.unwrap_or_default();
        let delay = match reason {
            Reason::Permanent | Reason::Exhausted | Reason::TooOld => return Verdict::DeadLetter { reason },
            // The failure counted as an attempt, so the backoff grows with the number of failures.
            Reason::Failed => self.delay(standing.failures).max(pause),
            // The failure did not count, so the backoff does not grow.
            _ => pause.max(self.first_delay),
        };

        // A delay that the error or a rule asks for replaces the computed one.
        let after = failure.after.unwrap_or_else(|| self.with_jitter(delay));
        Verdict::Redeliver { after, reason }
    }
}
