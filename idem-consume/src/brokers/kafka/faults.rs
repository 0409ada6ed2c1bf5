//! Tracks what keeps a member from working. The client retries everything by itself, so few faults end a session.
//! Instead, each fault makes the health false once it has lasted for too long.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use crate::consumer::control::{Impairment, Status};

/// How long a step may fail or take, which covers the election of a leader.
pub(super) const TOLERANCE: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    Join,
    /// The client never says that a refusal has ended, so this fault ends when it is no longer repeated.
    Receive,
    Probe,
    Commit,
    /// The loop cannot see that one partition stands still while others move.
    Advance,
    /// To the client, a partition ends where its first open transaction begins.
    Transaction,
}

struct Fault {
    due: Instant,
    repeated: Instant,
    reason: String,
    shown: Option<Impairment>,
}

pub(super) struct Faults {
    status: Arc<Status>,
    /// `None` once the session has ended, since threads that outlive it must not change the next session's health.
    state: Mutex<Option<FaultState>>,
}

#[derive(Default)]
struct FaultState {
    faults: BTreeMap<Step, Fault>,
    is_down: bool,
}

impl Faults {
    pub(super) fn new(status: &Arc<Status>) -> Self {
        Self {
            status: Arc::clone(status),
            state: Mutex::new(Some(FaultState::default())),
        }
    }

    /// Requires the step to succeed within this time. A step that is tried again keeps its first deadline.
    pub(super) fn set_deadline(&self, step: Step, within: Duration, reason: &str) {
        if let Some(state) = &mut *self.state() {
            state.faults.entry(step).or_insert_with(|| Fault {
                due: Instant::now() + within,
                repeated: Instant::now(),
                reason: reason.to_owned(),
                shown: None,
            });
        }
    }

    /// Says why a step that has a deadline has failed.
    pub(super) fn explain(&self, step: Step, reason: String) {
        if let Some(fault) = self.state().as_mut().and_then(|state| state.faults.get_mut(&step)) {
            fault.repeated = Instant::now();
            if fault.reason != reason {
                fault.shown = fault.shown.as_ref().map(|_| self.status.impair(&reason));
                fault.reason = reason;
            }
        }
    }

    pub(super) fn clear(&self, step: Step) {
        if let Some(state) = &mut *self.state() {
            state.faults.remove(&step);
        }
    }

    /// Brings the health up to date. Each thread calls this, since any of them may be waiting for a broker.
    pub(super) fn review(&self) {
        let mut state = self.state();
        let Some(FaultState { faults, .. }) = &mut *state else {
            return;
        };
        let is_joined = !faults.contains_key(&Step::Join);
        faults.retain(|step, fault| !(*step == Step::Receive && is_joined && fault.repeated.elapsed() > TOLERANCE));
        for fault in faults.values_mut() {
            if fault.shown.is_none() && fault.due <= Instant::now() {
                fault.shown = Some(self.status.impair(&fault.reason));
            }
        }
    }

    pub(super) fn set_down(&self, is_down: bool) {
        if let Some(state) = &mut *self.state()
            && std::mem::replace(&mut state.is_down, is_down) != is_down
        {
            self.status.set_connected(!is_down);
        }
    }

    /// Whether no broker answers.
    pub(super) fn is_down(&self) -> bool {
        self.state().as_ref().is_some_and(|state| state.is_down)
    }

    pub(super) fn end(&self) {
        self.state().take();
    }

    fn state(&self) -> MutexGuard<'_, Option<FaultState>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
