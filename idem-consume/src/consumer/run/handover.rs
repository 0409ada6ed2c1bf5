//! Gives a queue up while this process cannot reach its database, so that another replica can take over.
//!
//! Under an order, the messages that one process holds keep all others from going on. Without its database, that process cannot know
//! whether they still have theirs. So it gives its messages back, and only connects again once it has reported to the database.
//!
//! Each such *handover* costs the held messages a delivery. So it needs a high delivery limit, and a process that has handed
//! messages over does not do so again until it has settled one. A database that keeps coming and going therefore cannot use the limit up.

use std::future::pending;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use idem::Backend;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::Runner;
use crate::delivery::replicas::{Need, Replicas};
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
}

impl Handovers {
    /// Notes that the broker's delivery limit is high enough.
    pub(crate) fn allow(&self) {
        self.is_allowed.store(true, Relaxed);
    }
}

impl<DB: Backend> Runner<DB> {
    /// Completes when the session should give way to other replicas, with the reason.
    pub(super) async fn handover(&self) -> Error {
        let Some(replicas) = self.replicas_for_handover() else {
            return pending().await;
        };
        loop {
            sleep(INTERVAL).await;
            let is_cut_off = timeout(PATIENCE, replicas.until_known(Need::Routes)).await.is_err();
            if is_cut_off && self.holds_up_others() && self.try_hand_over() {
                let error = replicas.last_error();
                let action = "reach the database, so this process leaves its messages to other replicas until it can";
                return Error::cannot(action)(error.unwrap_or_else(|| "the database did not respond".to_owned()));
            }
        }
    }

    /// Waits until this process has its database, if its next session could keep other replicas from reading.
    pub(super) async fn until_fit_to_read(&self) {
        if let Some(replicas) = self.replicas_for_handover()
            && self.holds_up_others()
        {
            replicas.until_known(Need::Routes).await;
        }
    }

    fn replicas_for_handover(&self) -> Option<&dyn Replicas> {
        if self.handovers.is_allowed.load(Relaxed) {
            self.shared.replicas()
        } else {
            None
        }
    }

    fn holds_up_others(&self) -> bool {
        self.is_ordered.load(Relaxed) || self.broker.has_single_reader()
    }

    /// Returns whether the session may give way now. That is free while it has no message, as on a standby.
    fn try_hand_over(&self) -> bool {
        let progress = &self.status().progress;
        if progress.is_empty() {
            return true;
        }
        let mut last = self.handovers.last.lock();
        if last.is_some_and(|last| !progress.has_settled_since(last)) {
            return false;
        }
        *last = Some(Instant::now());
        true
    }
}
