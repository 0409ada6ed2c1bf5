//! Tracks what each unacknowledged message is waiting for.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::health::thresholds::MOMENT;
use idem::internal::HealthText;
use idem::retention::Handler as Declared;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::health::judge::Snapshot;
use crate::health::wait::{Wait, Why, later};

/// Tracks the messages in the process, and when one was last *settled*: acknowledged, or otherwise dealt with in a way
/// that counts as progress.
#[derive(Clone, Default)]
pub(crate) struct Progress(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    messages: BTreeMap<u64, Entry>,
    arrivals: u64,
    last_settled: Option<Instant>,
    backlog: Option<Wait>,
    /// The messages that have left the process to wait for a retry.
    returned: Option<Wait>,
}

struct Entry {
    wait: Wait,
    id: Option<Arc<str>>,
    sent: SystemTime,
    /// Whether the last call used up no attempt, and so could repeat forever. Further calls then explain no wait.
    is_repeating: bool,
}

impl Progress {
    /// Tracks a message that has arrived, until the result is dropped.
    pub(crate) fn track(&self, key: Option<Vec<u8>>, sent: SystemTime) -> ProgressHandle {
        let mut wait = Wait::new(None, Why::Key, Instant::now());
        wait.key = key;
        let mut state = self.0.lock();
        state.arrivals += 1;
        let number = state.arrivals;
        state.messages.insert(
            number,
            Entry {
                wait,
                id: None,
                sent,
                is_repeating: false,
            },
        );
        let progress = self.clone();
        ProgressHandle { progress, number }
    }

    /// Records whether messages may wait at the broker: it has said so, or there is no connection on which to ask.
    ///
    /// An overdue message in the process counts as a part of that backlog. Otherwise each failed connection would start
    /// its wait anew, and messages that are redelivered again and again would look like progress.
    pub(crate) fn note_backlog(&self, may_exist: bool) {
        let mut state = self.0.lock();
        let now = Instant::now();
        let mut overdue = state.waits();
        overdue.retain(|wait| wait.why != Why::Key && !wait.is_with_handler() && wait.until <= now);
        if may_exist {
            let due = overdue.iter().map(|wait| wait.until).fold(now, Instant::min);
            let since = due.max(state.last_settled.unwrap_or(due));
            state.backlog.get_or_insert(Wait::new(None, Why::Backlog, since));
        } else if overdue.is_empty() {
            state.backlog = None;
        }
    }

    pub(crate) fn has_settled_since(&self, time: Instant) -> bool {
        self.0.lock().last_settled.is_some_and(|settled| settled > time)
    }

    /// The age of the oldest message in the process. One that has been in a routed handler for `long_call` does not
    /// count, because a long call alone is no backlog.
    pub(crate) fn oldest(&self, long_call: Duration) -> Option<Duration> {
        let state = self.0.lock();
        let counts = |entry: &&Entry| !(entry.is_in_handler() && entry.wait.since.elapsed() >= long_call);
        let sent = state.messages.values().filter(counts).map(|entry| entry.sent).min()?;
        Some(sent.elapsed().unwrap_or_default())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.lock().messages.is_empty()
    }

    /// Returns how many messages need no place at the moment.
    pub(crate) fn resting(&self) -> usize {
        let is_resting = |entry: &&Entry| matches!(entry.wait.why, Why::Retry | Why::Settlement);
        self.0.lock().messages.values().filter(is_resting).count()
    }

    pub(super) fn snapshot(&self, stall_after: Duration, is_inbox: bool) -> Snapshot {
        let mut state = self.0.lock();
        Snapshot {
            messages: state.waits(),
            others: state.backlog.iter().chain(&state.returned).cloned().collect(),
            last_settled: state.last_settled,
            now: Instant::now(),
            stall_after,
            is_inbox,
        }
    }
}

impl State {
    /// Returns each message's wait. The redelivery of a message that is still in its handler is no further work, so its
    /// wait only begins when that call has ended.
    fn waits(&mut self) -> Vec<Wait> {
        let now = Instant::now();
        let mut calls = HashMap::new();
        let mut waits = Vec::new();
        for entry in self.messages.values_mut() {
            if let Some(handler) = calls.get(&entry.id)
                && (entry.wait.handler.is_none() || entry.wait.handler == *handler)
            {
                entry.wait.since = now;
                entry.wait.prolong(Duration::ZERO);
                continue;
            }
            let mut wait = entry.wait.clone();
            if entry.is_repeating && wait.why != Why::Settlement {
                // A repeating message only has time left while it waits for another process's call.
                wait.why = if wait.until > now { Why::Call } else { Why::Retry };
            } else if entry.is_in_handler() {
                calls.insert(entry.id.clone(), wait.handler);
            }
            waits.push(wait);
        }
        waits
    }
}

impl Entry {
    fn enter(&mut self, why: Why) {
        let now = Instant::now();
        let wait = &mut self.wait;
        // Until the first call starts, the message does not count as holding up its key.
        if wait.error.is_empty() && wait.why <= Why::Place {
            wait.since = now;
        }
        if wait.why == Why::Key {
            wait.until = wait.until.max(now);
        }
        // A call's timeout covers only the first moment of the settlement.
        if why == Why::Settlement && wait.why != why && !self.is_repeating {
            wait.until = wait.until.clamp(now, now + MOMENT);
        }
        wait.why = why;
    }

    fn is_in_handler(&self) -> bool {
        self.wait.handler.is_some() && self.wait.why == Why::Call
    }
}

/// The handle through which a delivery says what its message waits for. Dropping it stops tracking the message.
pub(crate) struct ProgressHandle {
    progress: Progress,
    number: u64,
}

impl ProgressHandle {
    pub(crate) fn identify(&self, id: &Arc<str>) {
        self.change(|entry| entry.id = Some(Arc::clone(id)));
    }

    pub(crate) fn enter(&self, why: Why) {
        self.change(|entry| entry.enter(why));
    }

    /// Like [`enter`](Self::enter), for a future that cannot borrow the delivery.
    pub(crate) fn reporter(&self) -> impl Fn(Why) + use<> {
        let progress = self.progress.clone();
        let number = self.number;
        move |why| {
            if let Some(entry) = progress.0.lock().messages.get_mut(&number) {
                entry.enter(why);
            }
        }
    }

    /// Notes the routed handler that the message waits for or is in, and how long its rate or timeout lets that take.
    pub(crate) fn is_with(&self, declared: &Declared, time: Option<Duration>) {
        self.change(|entry| {
            entry.wait.handler = Some(declared.name);
            entry.wait.consumer = Some(declared.consumer);
            if !entry.is_repeating {
                entry.wait.prolong(time.unwrap_or_default());
            }
        });
    }

    /// Records the error of the message's last call. Repeated failures are expected for `time` after the first.
    pub(crate) fn failed(&self, error: &HealthText, time: Option<Duration>) {
        self.change(|entry| {
            entry.wait.set_error(error);
            if !std::mem::replace(&mut entry.is_repeating, true) {
                entry.wait.until = later(Instant::now(), time.unwrap_or_default());
            }
        });
    }

    /// Notes that the message is not expected to move for this long.
    pub(crate) fn allow_delay(&self, time: Duration) {
        self.change(|entry| {
            entry.wait.until = later(Instant::now(), time);
            entry.is_repeating = false;
        });
    }

    /// Notes that the message no longer blocks the later messages of its key.
    pub(crate) fn leave_lane(&self) {
        self.change(|entry| entry.wait.key = None);
    }

    /// Records that the message was settled, which counts as progress for the whole consumer.
    pub(crate) fn settled(&self) {
        let mut state = self.progress.0.lock();
        state.last_settled = Some(Instant::now());
        state.backlog = None;
    }

    /// Notes that the message was returned to the broker or the inbox for `time`. This does not count as progress.
    pub(crate) fn returned(&self, error: &HealthText, time: Duration) {
        let now = Instant::now();
        let returned = &mut self.progress.0.lock().returned;
        returned.take_if(|earlier| earlier.until <= now);
        let wait = returned.get_or_insert(Wait::new(None, Why::Retry, now));
        wait.set_error(error);
        wait.prolong(time);
    }

    fn change(&self, change: impl FnOnce(&mut Entry)) {
        if let Some(entry) = self.progress.0.lock().messages.get_mut(&self.number) {
            change(entry);
        }
    }
}

impl Drop for ProgressHandle {
    fn drop(&mut self) {
        self.progress.0.lock().messages.remove(&self.number);
    }
}
