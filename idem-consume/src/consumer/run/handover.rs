//! Gives a queue up while this process cannot reach its database, so that another replica can take over.
//!
//! Under an order, the messages that one process holds keep all others from going on. Without its database, that process cannot know
//! whether they still have theirs. So it gives its messages back, if it has last seen another process running.
//!
//! Each such *handover* costs the held messages a delivery, and exposes them to the broker's limits on waiting messages. So it needs a
//! broker that can spare both, and a process that has handed messages over does not do so again until it has settled one. A database
//! that keeps coming and going therefore cannot use a delivery limit up.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem::Backend;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Runner;
use crate::delivery::replicas::Need;
use crate::delivery::workload::Workload;
use crate::error::Error;

/// How long a process keeps its queue after its lease has expired. By then, the other replicas count it as silent.
const PATIENCE: Duration = Duration::from_secs(10);

/// How often the lease is looked at.
const INTERVAL: Duration = Duration::from_secs(1);

/// What a consumer remembers about its handovers.
#[derive(Default)]
pub(crate) struct Handovers {
    is_allowed: AtomicBool,
    /// When messages were last handed over.
    last: Mutex<Option<Instant>>,
    /// Whether the last session has ended in a handover.
    is_pending: AtomicBool,
}

impl Handovers {
    /// Notes that the broker's settings are safe for handovers.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(true, Relaxed);
    }
}

impl<DB: Backend> Runner<DB> {
    /// Completes when the session should give way to other replicas, with the reason.
    pub(super) async fn handover(&self) -> Error {
        let is_allowed = self.handovers.is_allowed.load(Relaxed);
        let Some(replicas) = self.shared.replicas().filter(|_| is_allowed) else {
            return pending().await;
        };
        loop {
            sleep(INTERVAL).await;
            let is_cut_off = timeout(PATIENCE, replicas.until_known(Need::Routes)).await.is_err();
            if is_cut_off && replicas.has_others() && self.holds_up_others() && self.may_hand_over() {
                break;
            }
        }
        *self.handovers.last.lock() = Some(Instant::now());
        self.handovers.is_pending.store(true, Relaxed);

        let error = replicas.last_error();
        let action = "reach the database, so this process leaves its messages to other replicas";
        Error::cannot(action)(error.unwrap_or_else(|| "the database did not respond".to_owned()))
    }

    /// After a handover, waits until this process has its database again, because its next session could take the messages back.
    ///
    /// A broker with a single reader puts that session behind the others instead. If they have lost the database too, the messages then
    /// come back to this process, where they cannot expire.
    pub(super) async fn finish_handover(&self) {
        if self.handovers.is_pending.swap(false, Relaxed)
            && !self.broker.has_single_reader()
            && let Some(replicas) = self.shared.replicas()
        {
            replicas.until_known(Need::Routes).await;
        }
    }

    fn holds_up_others(&self) -> bool {
        let is_exclusive = self.is_ordered.load(Relaxed) || self.broker.has_single_reader();
        is_exclusive && !self.status().progress.is_empty()
    }

    fn may_hand_over(&self) -> bool {
        let last = *self.handovers.last.lock();
        let has_settled = last.is_none_or(|last| self.status().progress.has_settled_since(last));

        // Only this process may know the outcome of a call that cannot be repeated. Another one would make its message a dead letter
        // and go on, so that this one would commit it out of order.
        let is_unrepeatable =
            |workload: &Arc<Workload>| workload.declared.has_unrepeatable_effect() && !workload.running().is_empty();
        has_settled && !self.workloads.iter().any(is_unrepeatable)
    }
}
