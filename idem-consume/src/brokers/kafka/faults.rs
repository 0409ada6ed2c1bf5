//! Tracks the faults that keep a group member from working. librdkafka retries everything by itself, so few faults make
//! the consumer reconnect. Instead, a fault makes the consumer unhealthy once it has lasted too long.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::health::status::{Impairment, Status};

/// How long an operation may fail or hang before the consumer is unhealthy. This leaves time for a leader election.
pub(super) const TOLERANCE: Duration = Duration::from_secs(10);

/// Something that the Kafka consumer has to do, and whose failure makes it unhealthy. Each operation has at most one
/// fault at a time.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Operation {
    /// Joining the consumer group.
    Join,
    /// Receiving records. librdkafka never reports that a refusal has ended, so this fault is cleared once the error
    /// stops recurring.
    Receive,
    /// Asking the brokers for the topic and its end offsets.
    Probe,
    /// Committing offsets.
    Commit,
    /// Getting past a slow record. This is tracked here because the consumer loop cannot see that one partition is
    /// stuck while others move.
    Advance,
    /// Getting past a producer's open transaction. To the client, the partition just seems to end where that
    /// transaction begins.
    Transaction,
}

/// An operation that is pending or failing.
struct Fault {
    /// When the fault starts to make the consumer unhealthy.
    due: Instant,
    /// When the operation last failed.
    repeated: Instant,
    reason: String,
    /// Keeps the consumer unhealthy. `None` until the fault is due.
    shown: Option<Impairment>,
}

pub(super) struct Faults {
    status: Arc<Status>,
    /// `None` once this connection to Kafka has ended. Threads that outlive it must not change the health of the next
    /// connection.
    state: Mutex<Option<FaultState>>,
}

#[derive(Default)]
struct FaultState {
    faults: BTreeMap<Operation, Fault>,
    is_down: bool,
}

impl Faults {
    pub(super) fn new(status: &Arc<Status>) -> Self {
        Self {
            status: Arc::clone(status),
            state: Mutex::new(Some(FaultState::default())),
        }
    }

    /// Makes the consumer unhealthy, with `reason`, unless `clear` is called within this time. A retried operation
    /// keeps its first deadline.
    pub(super) fn set_deadline(&self, operation: Operation, within: Duration, reason: &str) {
        if let Some(state) = &mut *self.state.lock() {
            state.faults.entry(operation).or_insert_with(|| Fault {
                due: Instant::now() + within,
                repeated: Instant::now(),
                reason: reason.to_owned(),
                shown: None,
            });
        }
    }

    /// Records that the operation failed again, and replaces the reason that the health shows. Does nothing unless the
    /// operation has a deadline.
    pub(super) fn explain(&self, operation: Operation, reason: String) {
        if let Some(fault) = self
            .state
            .lock()
            .as_mut()
            .and_then(|state| state.faults.get_mut(&operation))
        {
            fault.repeated = Instant::now();
            if fault.reason != reason {
                fault.shown = fault.shown.as_ref().map(|_| self.status.impair(&reason));
                fault.reason = reason;
            }
        }
    }

    /// Records that the operation succeeded.
    pub(super) fn clear(&self, operation: Operation) {
        if let Some(state) = &mut *self.state.lock() {
            state.faults.remove(&operation);
        }
    }

    /// Shows the overdue faults in the health, and drops a `Receive` fault that stopped recurring. Several threads call
    /// this, since any one of them may be blocked on a broker.
    pub(super) fn review(&self) {
        let mut state = self.state.lock();
        let Some(FaultState { faults, .. }) = &mut *state else {
            return;
        };
        let is_joined = !faults.contains_key(&Operation::Join);
        faults.retain(|operation, fault| {
            !(*operation == Operation::Receive && is_joined && fault.repeated.elapsed() > TOLERANCE)
        });
        for fault in faults.values_mut() {
            if fault.shown.is_none() && fault.due <= Instant::now() {
                fault.shown = Some(self.status.impair(&fault.reason));
            }
        }
    }

    /// Records whether all brokers are unreachable, which the health shows as being disconnected.
    pub(super) fn set_down(&self, is_down: bool) {
        if let Some(state) = &mut *self.state.lock()
            && std::mem::replace(&mut state.is_down, is_down) != is_down
        {
            self.status.set_connected(!is_down);
        }
    }

    /// Whether the member is in its group, and no rebalance is under way.
    pub(super) fn is_joined(&self) -> bool {
        let state = self.state.lock();
        state
            .as_ref()
            .is_some_and(|state| !state.faults.contains_key(&Operation::Join))
    }

    /// Whether no broker answers.
    pub(super) fn is_down(&self) -> bool {
        self.state.lock().as_ref().is_some_and(|state| state.is_down)
    }

    /// Clears all faults when the session ends, and ignores later ones.
    pub(super) fn end(&self) {
        self.state.lock().take();
    }
}
