//! The health that a running consumer reports, and the state behind it.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, SystemTime};

use idem::health::Condition;
use idem::internal::HealthText;
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::error::{Error, describe};
use crate::health::finding::Finding;
use crate::health::judge::{Verdict, judge_for_all};
use crate::health::meters::{GaugeGuard, Meters};
use crate::health::progress::Progress;
use crate::health::wait::{Source, Wait, Why};
use crate::log::{FailureLog, announce, loop_error};
use crate::stop::Deadline;

/// A consumer's state at one moment.
///
/// | There is a stall at once if | There is one after `stall_after` if |
/// |---|---|
/// | the loop is not running, or not connected | messages wait in the process, and none is settled |
/// | a dead letter cannot be stored | messages wait behind one that does not move, in its key or at the broker |
/// | three connections in a row have soon failed, and settled nothing | messages fail in a suspected outage, and none succeeds |
/// | the broker reports a fault, such as a forbidden group | the broker has messages, but delivers none (after half that time, the loop reconnects) |
///
/// An outage is a stall after ten seconds without a success, or after `stall_after` if that is shorter.
///
/// In a service, a long call alone is no stall. A handler is stuck once its messages have waited for `stall_after` while
/// it has started none, beyond the time that its timeout and rate allow.
///
/// While nothing arrives, the loop asks the broker for its backlog every ten seconds, which also finds a silent
/// connection. Each of the loop's own requests has a deadline, of 40 seconds at most.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Whether the consumer has a connection to the broker.
    pub is_connected: bool,
    /// Whether the consumer has been told to pause, in this process or on all replicas.
    pub is_paused: bool,
    /// How many messages are running, or waiting for their turn or their next attempt.
    pub unsettled: usize,
    /// How many of the unsettled messages wait for an outage to end, or for their dead letter to be stored.
    pub held: usize,
    /// How many acknowledgements are known not to have reached the broker. Their messages return as duplicates.
    pub lost_acknowledgements: usize,
    /// Why the consumer is not healthy, and since when. The reason may quote a handler's error.
    pub stall: Option<Condition>,
    /// A message that has been running or waiting for a long time, or a handler that needs
    /// [attention](Condition::attention). This alone does not make the consumer unhealthy.
    pub wait: Option<Condition>,
    /// The last time that the broker was found to have dropped messages before they were handled.
    pub last_loss: Option<Condition>,
    /// The loop's last error, from which it may have recovered since.
    pub last_error: Option<String>,
    /// Warnings about the consumer's id, order and messages. They do not make it unhealthy. Each is also logged once,
    /// or written to stderr if no `tracing` subscriber would show it.
    pub findings: Vec<Finding>,
}

impl Health {
    /// Whether there is no [`stall`](Self::stall). Use this for readiness and alerts, not for liveness: restarting the
    /// process does not end an outage.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.stall.is_none()
    }
}

/// A consumer's health and pause state, which its main task, its broker connections and every `Control` share.
pub(crate) struct Status {
    pub(crate) consumer: String,
    pub(crate) paused: watch::Sender<PauseState>,
    pub(crate) meters: Meters,
    pub(crate) progress: Progress,
    /// The time at which running deliveries are cancelled. It is set only while the consumer is stopping or pausing.
    pub(crate) deadline: Arc<Deadline>,
    /// The log for handlers' failures, which a service sets. Without a service, the user's closure has to log them.
    pub(crate) failures: OnceLock<FailureLog>,
    /// Set by a test's harness.
    pub(crate) unmarked: OnceLock<Arc<UnmarkedErrors>>,
    notes: Mutex<Notes>,
}

/// The unmarked errors after which messages wait for a retry, by the handler's `consumer` and the message's id.
pub(crate) type UnmarkedErrors = Mutex<BTreeMap<(&'static str, Arc<str>), String>>;

/// Who has paused the consumer.
#[derive(Clone, Copy, Default)]
pub(crate) struct PauseState {
    /// The program, in this process.
    pub(crate) here: bool,
    /// An operator, on all replicas.
    pub(crate) everywhere: bool,
}

impl PauseState {
    pub(crate) fn is_any(self) -> bool {
        self.here || self.everywhere
    }
}

/// The parts of a consumer's health that are not counters or gauges.
struct Notes {
    /// How long messages may wait without progress. `None` while the consumer is not running.
    stall_after: Option<Duration>,
    /// When the consumer last started, ended, connected or disconnected.
    changed: SystemTime,
    /// Whether the messages come from the inbox, which the health then does not call a broker.
    is_inbox: bool,
    sources: Vec<Weak<dyn Source>>,
    last_loss: Option<Condition>,
    last_error: Option<Condition>,
    findings: Vec<Finding>,
    /// The backlog that the broker last reported on the current connection.
    backlog: Option<u64>,
}

impl Notes {
    /// Returns the stall that began at the last change, with the last error if that has occurred since.
    fn with_cause(&self, what: &str) -> Condition {
        match self.last_error.as_ref().filter(|error| error.since >= self.changed) {
            Some(error) => Condition::new(format!("{what}: {}", error.reason), self.changed),
            None => Condition::new(what, self.changed),
        }
    }
}

impl Status {
    pub(crate) fn new(consumer: String) -> Self {
        Self {
            paused: watch::Sender::default(),
            meters: Meters::new(&consumer),
            progress: Progress::default(),
            deadline: Arc::default(),
            failures: OnceLock::new(),
            unmarked: OnceLock::new(),
            notes: Mutex::new(Notes {
                stall_after: None,
                changed: SystemTime::now(),
                is_inbox: false,
                sources: Vec::new(),
                last_loss: None,
                last_error: None,
                findings: Vec::new(),
                backlog: None,
            }),
            consumer,
        }
    }

    /// Creates the status for the consumer's second receive loop, which delivers the messages that wait in the inbox
    /// for a retry. That loop has its own metrics, but pauses together with the main one.
    pub(crate) fn for_copies(&self) -> Self {
        let status = Self {
            paused: self.paused.clone(),
            consumer: self.consumer.clone(),
            unmarked: self.unmarked.clone(),
            ..Self::new(format!("{}/inbox", self.consumer))
        };
        status.failures.get_or_init(FailureLog::default);
        status
    }

    /// Returns the consumer's current health. Its `stall` is the most basic reason why the consumer is unhealthy, if
    /// any.
    pub(crate) fn health(&self) -> Health {
        let notes = self.notes.lock();
        let meters = &self.meters;
        let is_connected = meters.connected.get() == 1;
        let is_paused = self.paused.borrow().is_any();

        let mut verdict = Verdict::default();
        if let Some(stall_after) = notes.stall_after {
            let mut snapshot = self.progress.snapshot(stall_after, notes.is_inbox);
            let sources = notes.sources.iter().filter_map(Weak::upgrade);
            snapshot.others.extend(sources.flat_map(|source| source.waits()));
            verdict = judge_for_all(snapshot);
        }
        let stall = if notes.stall_after.is_none() {
            Some(notes.with_cause("the consumer is not running"))
        } else if is_paused && meters.held.get() == 0 {
            // A pause is deliberate, so it is healthy, unless a message is held up by a failure.
            None
        } else if is_connected {
            verdict.stall
        } else if notes.is_inbox {
            Some(notes.with_cause("cannot read the inbox"))
        } else {
            Some(notes.with_cause("not connected to the broker"))
        };

        Health {
            is_connected,
            is_paused,
            unsettled: meters.unsettled.get(),
            held: meters.held.get(),
            lost_acknowledgements: meters.lost_acknowledgements.get(),
            stall,
            wait: verdict.wait,
            last_loss: notes.last_loss.clone(),
            last_error: notes.last_error.as_ref().map(|error| error.reason.clone()),
            findings: notes.findings.clone(),
        }
    }

    /// Marks the consumer as running, and updates its health metrics every second, until the future is dropped.
    pub(crate) async fn watch(&self, stall_after: Duration, is_inbox: bool, each_second: impl Fn()) -> ! {
        struct RunningGuard<'a>(&'a Status);
        impl Drop for RunningGuard<'_> {
            fn drop(&mut self) {
                self.0.set_stall_after(None);
                self.0.meters.stalled.set(true);
            }
        }

        self.notes.lock().is_inbox = is_inbox;
        self.set_stall_after(Some(stall_after));
        let _running = RunningGuard(self);
        loop {
            self.meters.stalled.set(!self.health().is_healthy());
            self.meters.oldest.set_to(self.oldest().unwrap_or_default().as_secs());
            each_second();
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Includes the source's waits in the health once, for as long as it exists.
    pub(crate) fn observe<S: Source + 'static>(&self, source: &Arc<S>) {
        let sources = &mut self.notes.lock().sources;
        sources.retain(|other| other.strong_count() > 0 && !std::ptr::addr_eq(other.as_ptr(), Arc::as_ptr(source)));
        sources.push(Arc::<S>::downgrade(source));
    }

    /// The time after which a call counts as long.
    pub(crate) fn long_call(&self) -> Duration {
        self.notes.lock().stall_after.unwrap_or(Duration::MAX)
    }

    /// The age of the oldest message in the process.
    pub(crate) fn oldest(&self) -> Option<Duration> {
        self.progress.oldest(self.long_call())
    }

    fn set_stall_after(&self, stall_after: Option<Duration>) {
        let mut notes = self.notes.lock();
        notes.stall_after = stall_after;
        notes.changed = SystemTime::now();
    }

    pub(crate) fn set_connected(&self, is_connected: bool) {
        self.meters.connected.set(is_connected);
        self.notes.lock().changed = SystemTime::now();
        self.set_backlog(None);
    }

    pub(crate) fn set_backlog(&self, backlog: Option<u64>) {
        self.meters.backlog.set_to(backlog.unwrap_or(0));
        self.notes.lock().backlog = backlog;
    }

    pub(crate) fn backlog(&self) -> Option<u64> {
        self.notes.lock().backlog
    }

    pub(crate) fn lose_acknowledgement(&self) {
        self.meters.lost_acknowledgements.increment();
    }

    /// Makes the consumer unhealthy for this reason, until the returned guard is dropped. The guard may be kept across
    /// reconnections.
    pub(crate) fn impair(&self, reason: impl Into<String>) -> Impairment {
        self.add_wait(Why::Fault, HealthText::from(reason.into()))
    }

    /// Records that a fault or an outage keeps a message in the process, and counts it in the `held` gauge, until the
    /// returned guards are dropped.
    pub(crate) fn hold(&self, why: Why, error: &HealthText) -> (GaugeGuard<'_>, Impairment) {
        let reason = error.map(|error| format!("a message is held: {}", &error[..error.floor_char_boundary(500)]));
        let impairment = self.add_wait(why, reason);
        (self.meters.held.count(), impairment)
    }

    /// Shows that a message elsewhere has `waited` for this reason, for as long as it is expected to go on. That is no stall.
    pub(crate) fn note_wait(&self, reason: &str, waited: Duration, goes_on_for: Duration) -> Impairment {
        let now = Instant::now();
        let mut wait = Wait::new(None, Why::Retry, now.checked_sub(waited).unwrap_or(now));
        reason.clone_into(&mut wait.error);
        wait.prolong(goes_on_for);
        let wait = Arc::new(wait);
        self.observe(&wait);
        Impairment { _wait: wait }
    }

    fn add_wait(&self, why: Why, error: HealthText) -> Impairment {
        let mut wait = Wait::new(None, why, Instant::now());
        wait.error = error.full;
        wait.open_error = error.open;
        let wait = Arc::new(wait);
        self.observe(&wait);
        Impairment { _wait: wait }
    }

    /// Reports that the broker has dropped messages that no handler has seen. `what` names them, and the remedy.
    pub(crate) fn report_loss(&self, what: impl Into<String>) {
        let consumer = &self.consumer;
        let loss: String = what.into();
        announce!(ERROR, "the broker has dropped messages", consumer, loss);
        self.meters.losses.increment();
        self.meters
            .last_loss
            .set_to(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_secs());
        self.notes.lock().last_loss = Some(Condition::new(loss, SystemTime::now()));
    }

    /// Logs a warning and adds it to the health's `findings`, unless an equal one is already there. Its text must not
    /// vary from message to message, or the list would grow without bound.
    pub(crate) fn warn(&self, finding: Option<Finding>) {
        let Some(finding) = finding else { return };
        let mut notes = self.notes.lock();
        if !notes.findings.contains(&finding) {
            notes.findings.push(finding.clone());
            drop(notes);
            finding.announce();
        }
    }

    /// Logs and counts an error that the consumer recovers from, and keeps it as the health's `last_error`.
    pub(crate) fn report(&self, error: &Error) {
        self.report_with(describe(error), &[&error.to_string()]);
    }

    pub(crate) fn report_text(&self, error: String) {
        self.report_with(error, &[]);
    }

    /// `own_texts` are the parts of the error that idem has written, whose URLs stay whole.
    fn report_with(&self, error: String, own_texts: &[&str]) {
        self.meters.errors.increment();
        tracing::warn!(target: "idem", consumer = self.consumer, error = loop_error(&error, own_texts), "the consumer's loop met an error");
        self.note_error(error);
    }

    pub(crate) fn note_error(&self, error: String) {
        self.notes.lock().last_error = Some(Condition::new(error, SystemTime::now()));
    }
}

/// A guard that keeps a fault, an outage or a wait in the health until it is dropped.
#[must_use]
pub(crate) struct Impairment {
    _wait: Arc<Wait>,
}
