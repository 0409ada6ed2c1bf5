//! Infers from one consumer's successes and failures whether the external service that it calls, its *provider*, is
//! down. The texts of errors play no part.
//!
//! Normally, a failure is presumed to be the message's fault. There are two signs of trouble with the provider: several
//! messages fail in a row, or several succeed after they had failed. A message that fails after such signs is *in
//! doubt* until it succeeds or is dead-lettered. The attempts that were counted against it on that presumption are
//! given back, and its failures only count if there is *proof* that the provider is up.
//!
//! Proof is a run of new messages that succeed, because only new messages are a fair sample. Retried messages are not:
//! a poison message fails while the provider is up, and one of many waiting messages gets through while it is almost
//! down.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

/// How many new messages have to succeed in a row to prove that the external service which the consumer calls (its
/// provider) is up. With fewer, a provider that fails often would pass too easily. With more, there would rarely be
/// proof when a tenth of the messages always fail.
const PROOF: u32 = 5;

/// For how long the external service is still distrusted after the last sign of trouble, so that a service which goes
/// up and down counts as one outage.
const DISTRUST: Duration = Duration::from_mins(10);

/// A failing message is forgotten after this long without another failure, because another process has probably
/// finished it.
const STALE: Duration = Duration::from_hours(1);

/// The most failing messages that a circuit tracks. It is bounded because producers control how many there are.
pub(crate) const CAPACITY: usize = 10_000;

/// What the type of an error says about the provider that the message needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Symptom {
    /// The provider may be up or down.
    Unclear,
    /// No connection could be made. The provider is down, or the message names a bad host.
    Unreachable,
    /// The provider answered with a refusal, so it is up.
    Declined,
    /// A request got no answer. The provider may have acted on it, so it must not be repeated for as long as an outage lasts.
    Unanswered,
    /// A unique constraint was violated, perhaps only because another delivery inserted the row a moment earlier.
    UniqueViolation,
    /// Nothing says what the error means, and the policy retries it.
    Unmarked,
    /// The handler is at fault, whatever the provider does.
    Panicked,
}

/// The circuit breaker's settings, from the policy.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Limits {
    /// How many messages have to fail in a row, or recover, before an outage is suspected.
    pub(crate) threshold: u32,
    /// For how long a message's failures may go uncounted, while there is no proof that the external service is up.
    pub(crate) proof_timeout: Duration,
}

/// How a failure changes the message's count of attempts, and how long the message has been waiting.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Charge {
    /// What to add to the message's failures. Negative if attempts are given back.
    pub(crate) attempts: i64,
    /// For how long the message has waited for an outage to end, or for proof that there is none. `None` if it is not
    /// waiting.
    pub(crate) waited: Option<Duration>,
    /// How many of the message's failures counted, or `None` if all did. This corrects the broker's own count.
    pub(crate) counted: Option<u32>,
}

/// Whose fault a failure is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ruling {
    Counts,
    Undecided,
    Outage,
}

#[derive(Default)]
pub(crate) struct Circuit {
    failing: HashMap<u64, Message>,
    /// The messages that were redelivered only because an effect was still in flight.
    excused: HashSet<u64>,
    /// How many messages succeeded. Comparing two readings tells whether any succeeded in between.
    successes: u64,
    /// How many new messages have succeeded since any message failed for the first time, or recovered.
    streak: u32,
    /// How many messages have failed since the last success, not counting those that are believed to be poison.
    in_a_row: u32,
    /// How many signs of an outage there have been, such as messages that failed and then succeeded, and when the last
    /// one was.
    signs: Option<(u32, Instant)>,
}

#[derive(Clone, Copy)]
struct Message {
    first: Instant,
    last: Instant,
    /// The circuit's `successes` at the last failure.
    successes: u64,
    failures: u32,
    /// How often the message failed since any message last succeeded, plus one if it was already failing before.
    rounds: u32,
    /// How many of the message's failures counted as attempts: `proven` with proof that the external service was up,
    /// and `presumed` without.
    proven: u32,
    presumed: u32,
    is_in_doubt: bool,
    is_unreachable: bool,
    /// Whether the message's last failure was not counted as an attempt, because it may be due to an outage.
    waits: bool,
}

impl Circuit {
    /// Records that the provider answered the message with this hash.
    pub(crate) fn succeeded(&mut self, id: u64, now: Instant) {
        self.successes = self.successes.wrapping_add(1);
        self.in_a_row = 0;
        self.excused.remove(&id);
        self.streak = self.streak.saturating_add(1);
        if self.failing.remove(&id).is_some() {
            self.streak = 0;
            self.add_signs(1, now);
        }
    }

    /// Records a transient failure of the message with the hash `id`, and decides whether it counts as an attempt or
    /// may be due to an outage of the external service that the handler calls. Returns that ruling, and how it changes
    /// the message's count of attempts.
    ///
    /// A failure is normally *presumed* to be the message's fault. Once an outage is suspected, the message is *in
    /// doubt*. Its failures then count only if they are *proven*: several new messages have just succeeded in a row.
    pub(crate) fn failed(&mut self, id: u64, symptom: Symptom, limits: Limits, now: Instant) -> (Ruling, Charge) {
        let is_unreachable = symptom == Symptom::Unreachable;
        let known = self.failing.remove(&id);
        let mut message = known.unwrap_or(Message::new(now));

        // True for the message's first failure, and if any message has succeeded since its previous one.
        let follows_success = known.is_none_or(|known| known.successes != self.successes);
        // Count the message's failures since that success, plus one if it was already failing before it.
        message.rounds = match known {
            None => 1,
            Some(_) if follows_success => 2,
            Some(known) => known.rounds.saturating_add(1),
        };

        // A new message has failed, which ends the run of new messages that succeeded.
        if known.is_none() {
            self.streak = 0;
        }
        // If several messages cannot connect, do not take other messages' successes as proof that the external service
        // is up. Those messages may not need the same host.
        let has_company = is_unreachable && self.has_unreachable(limits.threshold - 1, now);
        let is_proven = follows_success && self.streak >= PROOF && !has_company;
        let waited = now.saturating_duration_since(message.first);

        // Do not wait for proof forever, or a message that always fails would never become a dead letter.
        let must_count = is_proven || waited >= limits.proof_timeout;

        // Suspect an outage if there are enough recent signs of one, such as messages that failed and then succeeded.
        message.is_in_doubt |= has_company || self.signs(now) >= limits.threshold;

        // Count the messages that have failed since the last success, each once. Leave out those that are believed to
        // be at fault themselves.
        if follows_success && !must_count && (known.is_none() || message.is_in_doubt) {
            self.in_a_row = self.in_a_row.saturating_add(1);
        }

        // Enough messages have failed in a row to open the circuit. Record that as enough signs of an outage, so that
        // the service is still distrusted for a while after the next success.
        if self.is_open(limits) {
            self.add_signs(limits.threshold, now);
            message.is_in_doubt = true;
        }

        // Decide whether this failure counts only with proof that the external service is up. That is so if an outage
        // is suspected. It is also so for a single message that cannot connect, until its first proven failure, because
        // retrying such a call does no harm.
        let needs_proof = message.is_in_doubt || is_unreachable && message.proven == 0;
        let counts = must_count || !needs_proof;

        // The failures that were counted without proof may have been due to the outage, so refund their attempts.
        let given_back = if message.is_in_doubt {
            std::mem::take(&mut message.presumed)
        } else {
            0
        };

        // Store the message's new state.
        message.failures = message.failures.saturating_add(1);
        message.proven = message.proven.saturating_add(must_count.into());
        message.presumed = message.presumed.saturating_add((counts && !must_count).into());
        message.last = now;
        message.successes = self.successes;
        message.is_unreachable = is_unreachable;
        message.waits = !counts;
        self.remember(id, message, now);

        let ruling = if counts {
            Ruling::Counts
        } else if self.is_open(limits) && !message.makes_room() {
            // The consumer holds on to the message during the outage. Now and then (`makes_room`) it is returned to the
            // broker instead, so that new messages, whose success would close the circuit, can get in.
            Ruling::Outage
        } else {
            Ruling::Undecided
        };

        // The broker counts every delivery. If some of those were not attempts, report the true count.
        let counted = message.proven.saturating_add(message.presumed);
        let differs_from_broker = counted < message.failures || self.excused.contains(&id);
        let charge = Charge {
            attempts: i64::from(counts) - i64::from(given_back),
            waited: if needs_proof { Some(waited) } else { None },
            counted: if differs_from_broker { Some(counted) } else { None },
        };
        (ruling, charge)
    }

    /// Records that the broker counted a delivery of this message which was not an attempt.
    pub(crate) fn excuse(&mut self, id: u64) {
        if self.excused.len() >= CAPACITY {
            self.excused.clear();
        }
        self.excused.insert(id);
    }

    pub(crate) fn is_open(&self, limits: Limits) -> bool {
        self.in_a_row >= limits.threshold
    }

    fn signs(&self, now: Instant) -> u32 {
        let recent = self
            .signs
            .filter(|(_, last)| now.saturating_duration_since(*last) < DISTRUST);
        recent.map_or(0, |(signs, _)| signs)
    }

    fn add_signs(&mut self, signs: u32, now: Instant) {
        self.signs = Some((self.signs(now).saturating_add(signs), now));
    }

    /// Whether at least this many messages cannot connect.
    fn has_unreachable(&self, messages: u32, now: Instant) -> bool {
        let unreachable = self
            .failing
            .values()
            .filter(|message| message.is_unreachable && !message.is_stale(now));
        unreachable.take(messages as usize).count() == messages as usize
    }

    /// Stores the state of a failing message. If the map is full, it keeps the messages whose failures are not being
    /// counted because of a possible outage, even if the new one then does not fit. Otherwise a flood of such messages
    /// would evict each other, and none would reach the end of its wait.
    fn remember(&mut self, id: u64, message: Message, now: Instant) {
        if self.failing.len() >= CAPACITY {
            self.failing.retain(|_, known| known.waits && !known.is_stale(now));
        }
        if self.failing.len() < CAPACITY {
            self.failing.insert(id, message);
        }
    }

    #[cfg(test)]
    pub(crate) fn remembered(&self) -> usize {
        self.failing.len()
    }
}

impl Message {
    fn new(now: Instant) -> Self {
        Self {
            first: now,
            last: now,
            successes: 0,
            failures: 0,
            rounds: 0,
            proven: 0,
            presumed: 0,
            is_in_doubt: false,
            is_unreachable: false,
            waits: false,
        }
    }

    /// Whether to return the message to the broker although the circuit is open. If the consumer held on to all failing
    /// messages, those that always fail could fill the broker's prefetch, and keep out the new messages whose success
    /// would close the circuit. Brokers count each return, so this is only true when `rounds` is 2, 8, 32 and so on.
    fn makes_room(&self) -> bool {
        self.rounds.is_power_of_two() && self.rounds.trailing_zeros() % 2 == 1
    }

    fn is_stale(&self, now: Instant) -> bool {
        now.saturating_duration_since(self.last) >= STALE
    }
}
