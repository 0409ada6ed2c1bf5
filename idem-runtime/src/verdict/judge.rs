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
    /// Reports a failure to the circuit breaker. If that suspects an outage, it changes `failure.reason`.
    pub(crate) fn charge(&self, consumer: &str, message: u64, failure: &mut Failure, now: Instant) -> Charge {
        let mut charge = Charge::default();
        match (failure.reason, failure.symptom) {
            (Reason::Outage, _) => {
                charge.waited = Some(self.breaker.met_outage(consumer, &failure.text, now).min(LONGEST_PAUSE));
            }
            (Reason::Failed | Reason::Permanent, Symptom::Declined) => {
                self.breaker.succeeded(consumer, message, now);
                charge.attempts = 1;
            }
            (Reason::Failed, Symptom::Panicked) | (Reason::Permanent, _) => charge.attempts = 1,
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
            (Reason::InFlight, _) if failure.after.is_some() => self.breaker.excuse(consumer, message, now),
            _ => {}
        }
        charge
    }

    /// Decides whether the message becomes a dead letter, and otherwise how long it waits for its redelivery.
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
            Reason::Failed => self.delay(standing.failures).max(pause),
            _ => pause.max(self.first_delay),
        };
        let after = failure.after.unwrap_or_else(|| self.with_jitter(delay));
        Verdict::Redeliver { after, reason }
    }
}
