//! Pauses a handler that has met an outage, while the other handlers go on. Only a consumer with an inbox can do that.
//!
//! An outage is taken to be no wider than its evidence. A failure only counts against the whole handler if the message is
//! new to it, and no other message has succeeded since the call began. Any other failure holds up only its own key.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use idem::health::Condition;
use tokio::time::Instant;

use crate::delivery::decide::{LONGEST_PAUSE, RECHECK};
use crate::delivery::result::CallResult;
use crate::delivery::state::{Blocker, CallState, Culprit, FailureKind};
use crate::health::status::{Impairment, Status};

/// This many new messages may fail in a row before the next one has to wait.
const FREE_PROBES: u32 = 3;
/// The pause after the next new message has failed. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// If new messages fail, the consumer becomes unhealthy once the handler has had no success for this long.
const QUIET_WITH_EVIDENCE: Duration = Duration::from_secs(10);
/// The same, if only messages fail that other messages have overtaken.
const QUIET_WITHOUT_EVIDENCE: Duration = Duration::from_mins(10);

/// The most failing messages that are remembered for a handler.
const MOST_FAILING: usize = 10_000;

/// The outages of one consumer's handlers.
pub(crate) struct Outages {
    status: Arc<Status>,
    by_handler: Mutex<BTreeMap<&'static str, History>>,
}

/// One call of a handler, whose result says something about an outage.
pub(crate) struct Probe<'a> {
    pub(crate) handler: &'static str,
    pub(crate) message_id: &'a str,
    pub(crate) started: Instant,
}

#[derive(Default)]
struct History {
    last_success: Option<Instant>,
    /// The hashes of the ids of the messages whose last call may have met an outage.
    failing: HashSet<u64>,
    /// Whether the circuit breaker may still report an outage of this handler.
    is_suspected: bool,
    outage: Option<Outage>,
}

/// The failures since a handler's last success. They are forgotten when a call gets through, or no message waits.
struct Outage {
    error: String,
    /// How many of the failures count against the whole handler. Without any, its calls are not held back.
    evidence: u32,
    /// When the next message may be called that has not failed yet.
    new_at: Instant,
    /// When the next message may be called that has failed.
    retry_at: Instant,
    /// Whether messages that have not failed may be waiting in the inbox.
    may_have_new: bool,
    impairment: Option<Impairment>,
}

impl Outages {
    pub(crate) fn new(status: Arc<Status>) -> Self {
        Self {
            status,
            by_handler: Mutex::default(),
        }
    }

    /// Decides whether the handler may be called now. During an outage, one new message and one that has failed are let
    /// through at a time, so a message that keeps failing never takes the turn of a new one.
    ///
    /// If that call hangs, the next new one is let through soon, provided that the handler `leaves_place` to the others.
    pub(crate) fn admit(&self, probe: &Probe<'_>, leaves_place: impl FnOnce() -> bool) -> Result<(), Blocker> {
        let mut handlers = self.lock();
        let Some(History { failing, outage, .. }) = handlers.get_mut(probe.handler) else {
            return Ok(());
        };
        let Some(outage) = outage.as_mut().filter(|outage| outage.evidence > 0) else {
            return Ok(());
        };

        let now = probe.started;
        if failing.contains(&probe.hash()) {
            if outage.retry_at > now {
                // The inbox delivers the messages that have not failed first, so none of those is left.
                outage.may_have_new &= outage.new_at > now;
                return Err(Blocker::RepeatedOutage);
            }
            outage.retry_at = now + LONGEST_PAUSE;
            return Ok(());
        }

        outage.may_have_new = true;
        if outage.new_at > now {
            return Err(Blocker::Outage);
        }
        let shortest = if leaves_place() { RECHECK } else { LONGEST_PAUSE };
        outage.new_at = now + outage.pause_of_new().max(shortest);
        Ok(())
    }

    /// Whether [`admit`](Self::admit) would refuse all of the handler's messages that wait in the inbox.
    pub(crate) fn refuses(&self, handler: &str) -> bool {
        let now = Instant::now();
        let handlers = self.lock();
        let outage = handlers.get(handler).and_then(|history| history.outage.as_ref());
        outage.is_some_and(|outage| {
            outage.evidence > 0 && outage.retry_at > now && (outage.new_at > now || !outage.may_have_new)
        })
    }

    pub(crate) fn contains(&self, handler: &str) -> bool {
        self.lock().get(handler).is_some_and(|history| history.outage.is_some())
    }

    /// Whether an outage holds back the calls of the whole handler.
    pub(crate) fn slows(&self, handler: &str) -> bool {
        let handlers = self.lock();
        let outage = handlers.get(handler).and_then(|history| history.outage.as_ref());
        outage.is_some_and(|outage| outage.evidence > 0)
    }

    pub(crate) fn has_just_succeeded(&self, handler: &str) -> bool {
        let last_success = self.lock().get(handler).and_then(|history| history.last_success);
        last_success.is_some_and(|success| success.elapsed() < QUIET_WITH_EVIDENCE)
    }

    /// Whether other messages show that the handler works.
    pub(crate) fn works(&self, handler: &str) -> bool {
        self.lock().get(handler).is_some_and(History::works)
    }

    /// Begins, prolongs or ends the handler's outage, depending on how this call ended.
    pub(super) fn note_call(&self, probe: &Probe<'_>, result: &CallResult) {
        let mut handlers = self.lock();
        let history = handlers.entry(probe.handler).or_default();
        let CallState::Failed(failure) = result.state else {
            history.last_success = Some(Instant::now());
            history.is_suspected = false;
            return history.end_outage(probe);
        };
        match (failure.kind, failure.culprit) {
            // Do not treat `RowNotFound` as an outage, although the circuit breaker reports a run of such errors as
            // one. Pausing the handler would hold up the messages that write the missing rows.
            (_, Culprit::MissingRow) | (FailureKind::Error | FailureKind::Early, _) => history.end_outage(probe),
            (FailureKind::Outage, Culprit::Other) => history.note_outage(probe, failure.after, result),
            (FailureKind::Undecided, Culprit::Other) => {
                history.note_failing(probe);
                history.try_again();
            }
            (FailureKind::Outage | FailureKind::Undecided | FailureKind::InFlight, _) => history.try_again(),
        }
        history.update_health(probe.handler, &self.status);
    }

    /// Ends each outage whose pause is over, if no message waits in the inbox for its handler. Only a call of the
    /// handler would end the outage otherwise, and none may ever come. Updates the health for the others.
    ///
    /// Returns the handlers that may have met an outage, and have none now.
    pub(crate) fn end_idle(&self, has_copies: impl Fn(&str) -> bool) -> Vec<&'static str> {
        let mut recovered = Vec::new();
        for (&handler, history) in self.lock().iter_mut() {
            if !has_copies(handler) {
                history.outage.take_if(|outage| outage.retry_at <= Instant::now());
                if history.outage.is_none() && std::mem::take(&mut history.is_suspected) {
                    recovered.push(handler);
                }
            }
            history.update_health(handler, &self.status);
        }
        recovered
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<&'static str, History>> {
        self.by_handler.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Probe<'_> {
    fn hash(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.message_id)
    }
}

impl History {
    fn works(&self) -> bool {
        let quiet = match &self.outage {
            Some(outage) if outage.evidence > 0 => QUIET_WITH_EVIDENCE,
            _ => QUIET_WITHOUT_EVIDENCE,
        };
        self.last_success.is_some_and(|success| success.elapsed() < quiet)
    }

    /// Remembers that the message has failed. Returns whether it had not before.
    fn note_failing(&mut self, probe: &Probe<'_>) -> bool {
        self.is_suspected = true;
        if self.failing.len() >= MOST_FAILING {
            self.failing.clear();
        }
        self.failing.insert(probe.hash())
    }

    /// Notes a call that has met an outage. The pause is capped, so that one message's `Retry-After` cannot stop all other
    /// messages for long.
    fn note_outage(&mut self, probe: &Probe<'_>, pause: Duration, result: &CallResult) {
        let now = Instant::now();
        let pause = pause.min(LONGEST_PAUSE);
        let is_new = self.note_failing(probe);
        let outage = self.outage.get_or_insert_with(|| Outage {
            error: result.error[..result.error.floor_char_boundary(500)].to_owned(),
            evidence: 0,
            new_at: now,
            retry_at: now,
            may_have_new: true,
            impairment: None,
        });

        outage.retry_at = now + pause;
        if is_new && self.last_success.is_none_or(|success| success < probe.started) {
            outage.evidence = outage.evidence.saturating_add(1);
            // A provider that has refused several new messages in a row means its delay for all of them.
            outage.new_at = if result.asks_for_delay && outage.evidence >= FREE_PROBES {
                now + pause
            } else {
                now + outage.pause_of_new().min(pause)
            };
        }
    }

    /// Shortens the handler's pause, because its latest call did not show whether the outage is over.
    fn try_again(&mut self) {
        if let Some(outage) = &mut self.outage {
            let soon = Instant::now() + RECHECK;
            outage.new_at = outage.new_at.min(soon);
            outage.retry_at = outage.retry_at.min(soon);
        }
    }

    fn end_outage(&mut self, probe: &Probe<'_>) {
        self.outage = None;
        if !self.failing.is_empty() {
            self.failing.remove(&probe.hash());
        }
    }

    /// Makes the consumer unhealthy until the outage ends, unless other messages show that the handler works.
    fn update_health(&mut self, handler: &str, status: &Status) {
        if self.works() {
            return;
        }
        if let Some(Outage { error, impairment, .. }) = &mut self.outage {
            impairment.get_or_insert_with(|| {
                let reason = format!("`{handler}` waits for an outage to end: {error}");
                let mut condition = Condition::new(reason, SystemTime::now());
                condition.handler = Some(handler.to_owned());
                condition.is_outage = true;
                status.impair_with(condition)
            });
        }
    }
}

impl Outage {
    /// The pause between two messages that have not failed yet.
    fn pause_of_new(&self) -> Duration {
        match self.evidence.checked_sub(FREE_PROBES) {
            Some(doublings) => (FIRST_PAUSE * 2_u32.pow(doublings.min(10))).min(LONGEST_PAUSE),
            None => Duration::ZERO,
        }
    }
}
