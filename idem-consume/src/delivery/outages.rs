//! Each handler's failures since its last success, which the health reads. With an inbox, they also pause a handler
//! that has met an outage, while the other handlers go on.
//!
//! An outage is taken to be no wider than its evidence. A failure only counts against the whole handler if the message is
//! new to it, and no other message has succeeded since the call began. Any other failure holds up only its own key.

use std::collections::{BTreeMap, HashSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::time::Duration;

use idem::health::thresholds::{ISOLATED_OUTAGE, OUTAGE, STALL};
use idem::internal::HealthText;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::delivery::decide::{LONGEST_PAUSE, RECHECK};
use crate::delivery::error_run::ErrorRun;
use crate::delivery::result::CallResult;
use crate::delivery::state::{Blocker, CallState, Culprit, FailureKind};
use crate::health::wait::{Source, Wait, Why};

/// This many new messages may fail in a row before the next one has to wait.
const FREE_PROBES: u32 = 3;
/// The pause after the next new message has failed. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_millis(250);

/// Stands for the messages that wait at the broker, whose doubt any acknowledgement ends.
pub(super) const ANY_HANDLER: &str = "";

/// The most failing messages that are remembered for a handler.
const MOST_FAILING: usize = 10_000;

/// The outages of one consumer's handlers.
#[derive(Default)]
pub(crate) struct Outages {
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
    /// The failures that have used up no attempt. The circuit breaker may report them as an outage.
    failures: Option<Wait>,
    doubt: Option<Wait>,
    /// The failures that have used up an attempt.
    errors: Option<ErrorRun>,
    outage: Option<Outage>,
}

/// The failures since a handler's last success. They are forgotten when a call gets through, or no message waits.
struct Outage {
    wait: Wait,
    /// How many of the failures count against the whole handler. Without any, its calls are not held back.
    evidence: u32,
    /// When the next message may be called that has not failed yet.
    new_at: Instant,
    /// When the next message may be called that has failed.
    retry_at: Instant,
    /// Whether messages that have not failed may be waiting in the inbox.
    may_have_new: bool,
}

impl Outages {
    /// Decides whether the handler may be called now. During an outage, one new message and one that has failed are let
    /// through at a time, so a message that keeps failing never takes the turn of a new one.
    ///
    /// If that call hangs, the next new one is let through soon, provided that the handler `leaves_place` to the others.
    pub(crate) fn admit(&self, probe: &Probe<'_>, leaves_place: impl FnOnce() -> bool) -> Result<(), Blocker> {
        let mut handlers = self.by_handler.lock();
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
        let handlers = self.by_handler.lock();
        let outage = handlers.get(handler).and_then(|history| history.outage.as_ref());
        outage.is_some_and(|outage| {
            outage.evidence > 0 && outage.retry_at > now && (outage.new_at > now || !outage.may_have_new)
        })
    }

    pub(crate) fn contains(&self, handler: &str) -> bool {
        self.by_handler
            .lock()
            .get(handler)
            .is_some_and(|history| history.outage.is_some())
    }

    /// Whether an outage holds back the calls of the whole handler.
    pub(crate) fn slows(&self, handler: &str) -> bool {
        let handlers = self.by_handler.lock();
        let outage = handlers.get(handler).and_then(|history| history.outage.as_ref());
        outage.is_some_and(|outage| outage.evidence > 0)
    }

    pub(crate) fn has_just_succeeded(&self, handler: &str) -> bool {
        let last_success = self
            .by_handler
            .lock()
            .get(handler)
            .and_then(|history| history.last_success);
        last_success.is_some_and(|success| success.elapsed() < OUTAGE)
    }

    /// Whether other messages show that the handler works.
    pub(crate) fn works(&self, handler: &str) -> bool {
        self.by_handler.lock().get(handler).and_then(History::works_until) > Some(Instant::now())
    }

    /// Records how a routed handler's call has ended.
    pub(super) fn note_call(&self, probe: &Probe<'_>, result: &CallResult) {
        let mut handlers = self.by_handler.lock();
        let history = handlers.entry(probe.handler).or_default();
        let CallState::Failed(failure) = result.state else {
            history.last_success = Some(Instant::now());
            history.failures = None;
            history.doubt = None;
            // Neither a duplicate nor a dead letter shows that the handler works.
            if result.state == CallState::Done && !result.did_nothing {
                history.errors = None;
            }
            return;
        };
        if failure.kind != FailureKind::Undecided {
            history.doubt = None;
        }
        // The next call is likely to take as long as this one.
        let time = failure.after.saturating_add(probe.started.elapsed());
        match failure.kind {
            FailureKind::Outage | FailureKind::Undecided => {
                add_failure(&mut history.failures, Why::Failures, probe.handler, &result.error, time);
            }
            FailureKind::Error => {
                history.errors.take_if(|run| has_lapsed(&run.wait));
                let run = history.errors.get_or_insert_with(|| ErrorRun::new(probe.handler));
                run.add(probe.hash(), failure, result, time);
            }
            FailureKind::InFlight | FailureKind::Early | FailureKind::Snoozed => {}
        }
    }

    /// Records that a message has left the process for `time`, after a failure that may be an outage.
    pub(super) fn note_doubt(&self, handler: &'static str, error: &HealthText, time: Duration) {
        let mut handlers = self.by_handler.lock();
        let doubt = &mut handlers.entry(handler).or_default().doubt;
        add_failure(doubt, Why::Doubt, handler, error, time);
    }

    pub(super) fn note_acknowledgement(&self) {
        self.by_handler.lock().remove(ANY_HANDLER);
    }

    /// Begins, prolongs or ends the handler's outage, depending on how this call ended.
    pub(super) fn pace(&self, probe: &Probe<'_>, result: &CallResult) {
        let mut handlers = self.by_handler.lock();
        let history = handlers.entry(probe.handler).or_default();
        let CallState::Failed(failure) = result.state else {
            return history.end_outage(probe);
        };
        match (failure.kind, failure.culprit) {
            // Do not treat `RowNotFound` as an outage, although the circuit breaker reports a run of such errors as
            // one. Pausing the handler would hold up the messages that write the missing rows.
            (_, Culprit::MissingRow) | (FailureKind::Error | FailureKind::Early | FailureKind::Snoozed, _) => {
                history.end_outage(probe);
            }
            (FailureKind::Outage, Culprit::Other) => history.note_outage(probe, failure.after, result),
            (FailureKind::Undecided, Culprit::Other) => {
                history.note_failing(probe);
                history.try_again();
            }
            (FailureKind::Outage | FailureKind::Undecided | FailureKind::InFlight, _) => history.try_again(),
        }
    }

    /// Ends each outage whose pause is over, if no message waits in the inbox for its handler. Only a call of the
    /// handler would end the outage otherwise, and none may ever come.
    ///
    /// Returns the handlers that may have met an outage, and have none now.
    pub(crate) fn end_idle(&self, has_copies: impl Fn(&str) -> bool) -> Vec<&'static str> {
        let mut recovered = Vec::new();
        for (&handler, history) in self.by_handler.lock().iter_mut() {
            if handler != ANY_HANDLER && !has_copies(handler) {
                history.doubt = None;
                history.errors.take_if(|run| run.wait.until <= Instant::now());
                history.outage.take_if(|outage| outage.retry_at <= Instant::now());
                if history.outage.is_none() && history.failures.take().is_some() {
                    recovered.push(handler);
                }
            }
        }
        recovered
    }
}

impl Source for Outages {
    fn waits(&self) -> Vec<Wait> {
        let mut waits = Vec::new();
        for history in self.by_handler.lock().values() {
            let failures = history.failures.iter().chain(&history.doubt);
            waits.extend(failures.filter(|wait| !has_lapsed(wait)).cloned());
            waits.extend(
                history
                    .errors
                    .iter()
                    .filter_map(ErrorRun::report)
                    .filter(|wait| !has_lapsed(wait)),
            );
            if let Some(Outage { wait, .. }) = &history.outage {
                let until = history.works_until().unwrap_or(wait.since);
                waits.push(Wait { until, ..wait.clone() });
            }
        }
        waits
    }
}

/// Begins or continues a run of failures, whose next result is due after `time`.
fn add_failure(run: &mut Option<Wait>, why: Why, handler: &'static str, error: &HealthText, time: Duration) {
    run.take_if(|wait| has_lapsed(wait));
    let wait = run.get_or_insert(Wait::new(Some(handler), why, Instant::now()));
    wait.set_error(error);
    wait.prolong(time);
}

/// Whether the failed messages should long have come back, so that another process must have received them.
fn has_lapsed(wait: &Wait) -> bool {
    wait.until.elapsed() >= STALL
}

impl Probe<'_> {
    fn hash(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self.message_id)
    }
}

impl History {
    /// Until when the last success outweighs the failures.
    fn works_until(&self) -> Option<Instant> {
        let quiet = match &self.outage {
            Some(outage) if outage.evidence > 0 => OUTAGE,
            _ => ISOLATED_OUTAGE,
        };
        Some(self.last_success? + quiet)
    }

    /// Remembers that the message has failed. Returns whether it had not before.
    fn note_failing(&mut self, probe: &Probe<'_>) -> bool {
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
            wait: Wait::new(Some(probe.handler), Why::Outage, now),
            evidence: 0,
            new_at: now,
            retry_at: now,
            may_have_new: true,
        });

        outage.wait.set_error(&result.error);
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_suspected_outage_ends_when_its_messages_have_left_the_inbox_but_not_while_one_is_at_the_broker() {
        let outages = Outages::default();
        let give_back = |handler| outages.note_doubt(handler, &"refused".into(), Duration::from_hours(1));
        give_back("mails");
        give_back("payments");
        outages.end_idle(|handler| handler == "payments");
        assert_eq!(outages.waits().len(), 1);
        outages.end_idle(|handler| handler == "shipping");
        assert_eq!(outages.waits().len(), 0);

        give_back(ANY_HANDLER);
        outages.end_idle(|_| false);
        assert_eq!(outages.waits().len(), 1);
    }
}
