//! The policy for failing messages: attempts, delays, rules for errors, and the circuit breaker's settings.

use std::error::Error as StdError;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use crate::error::chain::{downcast, links};
use crate::util::backoff::Backoff;
use crate::util::codes::refusal::Refusal;
use crate::verdict::breaker::{Breaker, Outage};
use crate::verdict::circuit::Limits;
use crate::verdict::new_group::{FirstLetter, NewGroupHook};

/// How often a failing message is tried, how long it waits in between, and which errors are outages.
///
/// Build one at start-up, and give it to each message with [`Received::policy`](crate::Received::policy). A policy
/// holds the circuit breaker's state, which its clones share.
///
/// ```
/// # extern crate idem_runtime as idem;
/// # #[derive(Debug, thiserror::Error)] #[error("HTTP {0}")] struct HttpError(u16);
/// use std::time::Duration;
/// use idem::failures::Rule;
///
/// let policy = idem::Policy::new()
///     .backoff(Duration::from_secs(2), Duration::from_mins(10))
///     .on::<HttpError>(|error| match error.0 {
///         502..=504 => Some(Rule::Outage),
///         500 => Some(Rule::Retry),
///         _ => None,
///     });
///
/// // For each message from the broker:
/// let received = idem::Received::new(r#"{"id": "evt-1"}"#).policy(&policy);
/// ```
///
/// # The circuit breaker
///
/// The breaker decides whether a transient failure counts as an attempt, if the error does not say whose fault it is.
/// It looks at what happens to the consumer's other messages in this process, and never compares the texts of errors.
///
/// 1. Normally, a failure counts.
/// 2. The breaker sees *trouble* when three different messages fail without a success between them, or when three
///    succeed after they had failed. The first case also opens the circuit, which pauses the consumer until a message
///    is processed or declined.
/// 3. A message that fails within ten minutes of trouble is *in doubt* until it is settled. It gets its earlier
///    attempts back.
/// 4. The failure of a message in doubt only counts if there is *proof* that the provider is up: the last five new
///    messages have succeeded, one of them since this message last failed, and no other message has recovered
///    meanwhile. A duplicate proves nothing.
/// 5. After [`longest_outage`](Self::longest_outage), the failures count without proof. Until then, the message's delay
///    doubles up to 30 seconds. Later it is a tenth of the time that the message has waited, up to the policy's longest
///    delay.
///
/// Proof needs new messages. So while the circuit is open, a message that keeps failing now and then gets the reason
/// `Undecided` instead of `Outage`. Return it to the broker, so that a new message can take its place.
///
/// A failed DNS lookup, a refused connection, reqwest's `connect_timeout`, an unreachable host and too many open files are
/// *failures to connect*. One such message pauses nothing. It waits for proof once, and its failures count from then on. While three or more
/// messages cannot connect, none of their failures count, even if other messages succeed. If your messages name their
/// own hosts, as webhooks do, treat these errors like any others: `policy.on::<std::io::Error>(|_| Some(Rule::Retry))`.
///
/// The breaker never sees a request of reqwest that times out, or a peer without TLS that closes the connection before it
/// answers. Each of those counts, because the peer may have acted on the request. It does see a reset, a response that is cut
/// short, and a TLS peer that just closes, so those can repeat a request for hours. If that would do harm, make the call an
/// effect.
///
/// If the body loses its connection to the database, and the database accepts a new one at the first try, there is no
/// outage: the body has broken its own connection.
///
/// A restart forgets all doubt, and the wait for proof starts again. The breaker remembers 10,000 failing messages for
/// each of 1,000 consumers. Further messages count as new each time they fail.
///
/// # What the breaker cannot tell apart
///
/// Mark outages and declines wherever you can recognise them. Otherwise these cases remain:
///
/// | Case | What happens |
/// |---|---|
/// | One or two messages meet an outage, and use up their attempts before a third arrives. | They become dead letters, unless they cannot connect. More `attempts` or a longer backoff give the third message time to arrive. |
/// | The provider is down, and most messages do not need it. | Those that need it become dead letters, unless they cannot connect. Give them a consumer of their own. |
/// | The provider fails at random. | Five new messages can succeed by chance, so a dead letter is rare but possible, more so with few `attempts`. |
/// | A bad message is in doubt and the queue falls idle, or half of all messages are bad. | The bad messages wait for proof, for up to 12 hours. |
/// | Bad messages keep new ones out: they fill the prefetch twice over, or once on Kafka or under an `Order`. | The consumer reports an outage, and waits for 12 hours. A longer run of them takes that long several times. |
#[derive(Clone)]
#[must_use]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Policy {
    pub(crate) attempts: u32,
    pub(crate) max_age: Option<Duration>,
    pub(crate) limits: Limits,
    pub(crate) give_up_within: Option<Duration>,
    immediate: u32,
    /// How often the delay doubles from one attempt to the next.
    doublings: u32,
    pub(crate) first_delay: Duration,
    pub(crate) longest_delay: Duration,
    jitter: u8,
    /// Whether the user has chosen the delays.
    has_own_delays: bool,
    has_own_jitter: bool,
    rules: Vec<FindRule>,
    is_patient: bool,
    pub(crate) retries_unmarked: bool,
    /// Whether retries wait in the inbox, where a message can snooze.
    pub(crate) has_inbox: bool,
    pub(crate) on_new_group: Option<Arc<NewGroupHook>>,
    pub(crate) breaker: Arc<Breaker>,
}

type FindRule = Arc<dyn Fn(&(dyn StdError + 'static)) -> Option<Rule> + Send + Sync>;

/// How to treat an error: see [`Policy::on`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Rule {
    /// Redeliver after the policy's delay, and count an attempt unless the circuit breaker suspects an outage.
    Retry,
    /// Like [`Retry`](Self::Retry), after this delay, such as a provider's `Retry-After`.
    RetryAfter(Duration),
    /// Redeliver for as long as it takes, and count nothing.
    Outage,
    /// Dead-letter the message immediately.
    GiveUp,
}

impl Policy {
    /// Creates the policy for a loop of your own, whose delays are short: ten attempts take about four minutes. Each
    /// method states its default, and [`Policy`] has an example. Each new policy has its own circuit breaker.
    ///
    /// Where retries wait in a service's inbox, a policy that sets no delays gets those of [`patient`](Self::patient).
    pub fn new() -> Self {
        Self {
            attempts: 10,
            max_age: None,
            limits: Limits {
                threshold: 3,
                proof_timeout: Duration::from_hours(12),
            },
            give_up_within: None,
            immediate: 1,
            doublings: 1,
            first_delay: Duration::from_secs(1),
            longest_delay: Duration::from_mins(5),
            jitter: 50,
            has_own_delays: false,
            has_own_jitter: false,
            rules: Vec::new(),
            is_patient: false,
            retries_unmarked: false,
            has_inbox: false,
            on_new_group: None,
            breaker: Arc::default(),
        }
    }

    /// The default of a service's routes, and of other consumers with an inbox, where a wait costs nothing. It differs
    /// from [`new`](Self::new) in this:
    ///
    /// - The delays are about 2 seconds, 16 seconds, 2 minutes, and from then on 10 minutes. So five attempts span
    ///   more than ten minutes.
    /// - `sqlx::Error::RowNotFound` is retried, because the message may have overtaken the one that writes the row.
    /// - A missing table or column is an outage, because a migration may be late.
    pub fn patient() -> Self {
        Self::new().with_patience()
    }

    /// Adds the rules of [`patient`](Self::patient), and its delays unless the user has chosen others.
    fn with_patience(mut self) -> Self {
        self.is_patient = true;
        if !self.has_own_delays {
            self.immediate = 0;
            self.first_delay = Duration::from_secs(2);
            self.longest_delay = Duration::from_mins(10);
            self.doublings = 3;
            if !self.has_own_jitter {
                self.jitter = 10;
            }
        }
        self
    }

    /// The limit for handlers without their own `attempts`, compared with the broker's count
    /// ([`Received::attempt`](crate::Received::attempt)). Every message gets at least one. Default: 10.
    pub fn attempts(mut self, attempts: u32) -> Self {
        self.attempts = attempts;
        self
    }

    /// Retries every error that is not known to be permanent, until the message's attempts are used up. That is the default
    /// wherever retries wait in a service's inbox. Anywhere else, an error that idem does not recognise as transient makes a
    /// dead letter at once, because a broker's delivery limit could lose a message that is retried.
    ///
    /// ```
    /// # extern crate idem_runtime as idem;
    /// use idem::{Policy, Received, Verdict, error::Marked};
    ///
    /// let policy = Policy::new().retry_unmarked_errors();
    /// let received = Received::new("{}").attempt(1).policy(&policy);
    ///
    /// let unavailable: Result<(), _> = Err(std::io::Error::other("503 Service Unavailable"));
    /// assert!(matches!(received.verdict(&unavailable), Verdict::Redeliver { .. }));
    /// let refused: Result<(), _> = Err(Marked::permanent("no such account"));
    /// assert!(matches!(received.verdict(&refused), Verdict::DeadLetter { .. }));
    /// ```
    ///
    /// This covers your own errors, those of any client, and the database's refusals of your statements, also at COMMIT.
    /// Each such failure counts as an attempt, and the circuit breaker never sees it. A bad message holds up its ordering
    /// key until its last attempt. In an inbox, a violated foreign key waits like a missing row.
    ///
    /// These still end a message at once: [`Marked::permanent`](crate::error::Marked::permanent), a type's
    /// [`Transience`](crate::error::Transience), [`Rule::GiveUp`], a payload that idem cannot decode, and idem's own
    /// permanent errors. Effects, endpoints, replays, `retries` and [`is_transient`](crate::is_transient) keep their rules.
    ///
    /// Something has to count the attempts: a service, the handler's `attempts`, or the broker through
    /// [`Received::attempt`](crate::Received::attempt). Otherwise this has no effect, because the retries would never end.
    pub fn retry_unmarked_errors(mut self) -> Self {
        self.retries_unmarked = true;
        self
    }

    /// Dead-letters a message that fails when it is older than this, even if it has attempts left. Its age is
    /// [`Received::age`](crate::Received::age) or, under `attempts`, the time since its first counted failure if that
    /// is longer. Default: no limit.
    pub fn max_age(mut self, age: Duration) -> Self {
        self.max_age = Some(age);
        self
    }

    /// How many redeliveries happen without a delay. Default: 1.
    pub fn immediate(mut self, redeliveries: u32) -> Self {
        self.immediate = redeliveries;
        self.has_own_delays = true;
        self
    }

    /// The first delay, which doubles with each attempt up to `longest`. Default: 1 second and 5 minutes.
    ///
    /// This replaces the whole schedule of [`patient`](Self::patient), whose delays grow eightfold.
    pub fn backoff(mut self, first: Duration, longest: Duration) -> Self {
        self.first_delay = first;
        self.longest_delay = longest;
        self.doublings = 1;
        self.has_own_delays = true;
        self
    }

    /// Shortens each delay by a random share of up to this many percent (at most 100), so that messages that failed
    /// together do not return together. Default: 50.
    pub fn jitter(mut self, percent: u8) -> Self {
        self.jitter = percent.min(100);
        self.has_own_jitter = true;
        self
    }

    /// Adds a rule for errors that have an `E` in their chain of sources. Rules are asked in the order in which they
    /// were added. If all return `None`, [`is_transient`](crate::is_transient) decides.
    ///
    /// No rule can blame a message for being in flight or early, or for a database that fails before the body. A closed
    /// or exhausted pool counts as such a failure, unless a handler with `attempts` knows that its body returned it.
    pub fn on<E: StdError + 'static>(mut self, rule: impl Fn(&E) -> Option<Rule> + Send + Sync + 'static) -> Self {
        self.rules
            .push(Arc::new(move |error| links(error).filter_map(downcast).find_map(&rule)));
        self
    }

    /// Suspects an outage once this many different messages (at least two) fail in a row with transient errors, cannot
    /// connect, or succeed after they had failed. Failures then only count while new messages succeed. Default: 3.
    pub fn outage_after(mut self, messages: u32) -> Self {
        self.limits.threshold = messages.max(2);
        self
    }

    /// How long a message may wait out a suspected outage, from its first failure in this process, before its failures
    /// count anyway. Without an end, poison in an idle queue would never be dead-lettered. Default: 12 hours.
    pub fn longest_outage(mut self, time: Duration) -> Self {
        self.limits.proof_timeout = time;
        self
    }

    /// Never infers an outage from the number of failing messages. Errors that say so themselves still are outages, and
    /// a message that cannot connect still waits until others succeed.
    pub fn without_breaker(self) -> Self {
        self.outage_after(u32::MAX)
    }

    /// How old a delivery may be when it dead-letters its message. The age must be shorter than claims are kept: see
    /// [`LetterError::TooLate`](crate::error::LetterError::TooLate). The handler's `redelivery` applies if it is
    /// shorter. Default: that `redelivery`, and otherwise an hour.
    ///
    /// If you give the pruner a shorter window at run time than the handler declares, set this below that window. A
    /// body that takes longer than this age is never dead-lettered. If the body has not run, the age is also at most
    /// the difference between the handler's `retain` and `redelivery`.
    pub fn give_up_within(mut self, age: Duration) -> Self {
        self.give_up_within = Some(age);
        self
    }

    /// Calls this after a letter was stored whose consumer had none of its group, for example to page someone. Letters
    /// that are stored at the same moment may each count as the first, and a crash may lose the call.
    ///
    /// Each type of message that has no route is a group of its own. In an hour, a process calls the hook for at most ten
    /// such types from one source. Tenants that share a policy also share that limit.
    pub fn on_new_group(mut self, hook: impl Fn(&FirstLetter<'_>) + Send + Sync + 'static) -> Self {
        self.on_new_group = Some(Arc::new(NewGroupHook::new(hook)));
        self
    }

    /// The outages that this policy's deliveries have met, oldest first, for a health check. A consumer has at most
    /// one, which lasts until it next processes a message, or its provider declines one. In a service with an inbox, it
    /// also ends once other processes have finished the messages that waited.
    #[must_use]
    pub fn outages(&self) -> Vec<Outage> {
        self.breaker.outages()
    }

    /// Ends the consumer's outage, because no message waits for it any more.
    #[doc(hidden)]
    pub fn end_outage(&self, consumer: &str) {
        self.breaker.end_outage(consumer);
    }

    /// Adapts the policy to a consumer whose retries wait in the inbox.
    #[doc(hidden)]
    pub fn for_inbox(mut self) -> Self {
        self.has_inbox = true;
        self.with_patience().retry_unmarked_errors()
    }

    /// Returns the limit of attempts and the longest delay, from which `idem-consume` computes a redelivery window.
    #[doc(hidden)]
    #[must_use]
    pub fn bounds(&self) -> (u32, Duration) {
        (self.attempts, self.longest_delay)
    }

    /// Returns the first of the user's rules that matches the error. If none does, the rules of
    /// [`patient`](Self::patient) apply, if they are turned on.
    pub(crate) fn rule(&self, error: &(dyn StdError + 'static)) -> Option<Rule> {
        if let Some(rule) = self.rules.iter().find_map(|rule| rule(error)) {
            return Some(rule);
        }
        if !self.is_patient {
            return None;
        }

        // Retry if a row is missing, because another message may still write it. Treat a missing table as an outage,
        // because a migration may still create it.
        let patient_rule = |error: &sqlx::Error| {
            if matches!(error, sqlx::Error::RowNotFound) {
                return Some(Rule::Retry);
            }
            let refusal = Refusal::of(error.as_database_error()?)?;
            if refusal == Refusal::NoTable {
                Some(Rule::Outage)
            } else {
                None
            }
        };

        // Try these rules on each `sqlx::Error` among the error and its sources.
        links(error).filter_map(downcast).find_map(patient_rule)
    }

    /// The delay after this many failures, without jitter.
    pub(crate) fn delay(&self, failures: u32) -> Duration {
        match failures.saturating_sub(1).checked_sub(self.immediate) {
            Some(steps) => {
                Backoff::new(self.first_delay, self.longest_delay).delay(steps.saturating_mul(self.doublings))
            }
            None => Duration::ZERO,
        }
    }

    pub(crate) fn with_jitter(&self, delay: Duration) -> Duration {
        let delay = delay.min(self.longest_delay);
        delay.saturating_sub(delay / 1000 * fastrand::u32(0..=u32::from(self.jitter) * 10))
    }
}

impl Default for Policy {
    fn default() -> Self {
        Self::new()
    }
}

impl fmt::Debug for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Policy")
            .field("attempts", &self.attempts)
            .field("max_age", &self.max_age)
            .field("immediate", &self.immediate)
            .field("backoff", &(self.first_delay, self.longest_delay))
            .finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn p19_the_patient_policy_spreads_five_attempts_over_at_least_ten_minutes_despite_jitter() {
        let policy = Policy::patient();
        let delays = [1, 2, 3, 4].map(|failures| policy.delay(failures).as_secs());
        assert_eq!(delays, [2, 16, 128, 600]);
        assert!(delays.iter().sum::<u64>() * u64::from(100 - policy.jitter) / 100 >= 600);
    }

    #[test]
    fn p15_a_policy_for_an_inbox_gets_the_patient_delays_unless_it_has_its_own() {
        let delays = |policy: Policy| [1, 2, 3].map(|failures| policy.clone().for_inbox().delay(failures).as_secs());
        assert_eq!(delays(Policy::new().on_new_group(|_| {})), [2, 16, 128]);
        let minute = Duration::from_mins(1);
        assert_eq!(delays(Policy::new().backoff(minute, minute)), [0, 60, 60]);
    }
}
