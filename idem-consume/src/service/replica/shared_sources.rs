//! Logs the warnings about other processes that read this one's sources with other handlers. `idem status` and the console
//! find the same ones in the processes' reports.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Instant;

use idem::Backend;
use idem::health::thresholds::DEPLOY;
use idem::internal::LEASE;
use idem::replicas::Replicas;
use idem::retention::handlers;
use tokio::time::{sleep, timeout};

use crate::health::finding::Finding;
use crate::service::replica::{EVERY, Reporter, SHARED_SOURCE};

impl<DB: Backend> Reporter<DB> {
    /// Reads all processes' reports, and warns of those that may lose this one's messages, or the other way round. Returns
    /// `false` if they cannot be read.
    pub(super) async fn check_sources(&self) -> bool {
        if self.consumers.is_empty() {
            return true;
        }
        let Ok(Ok(replicas)) = timeout(LEASE, Replicas::read(&self.pool)).await else {
            return false;
        };
        for shared in replicas.shared_sources() {
            if shared.processes.contains(&self.member.id()) {
                let finding = Finding::warning(SHARED_SOURCE, shared.warning.what, &shared.warning.remedy);
                self.monitor.warn(&finding);
            }
        }
        true
    }

    /// Repeats the check when a replica with other routes appears, and again while one runs. It sends nothing otherwise.
    pub(super) async fn watch_sources(&self) -> Infallible {
        let mut checked = BTreeSet::new();
        let mut checked_at = Instant::now();
        loop {
            sleep(EVERY).await;
            let peers = self.consumers.iter().map(|consumer| &consumer.peers);
            let others: BTreeSet<i64> = peers.flat_map(|peers| peers.live_replicas()).collect();
            // One of the warnings is only due after two processes have run side by side for longer than a deploy.
            let is_due = !others.is_empty() && checked_at.elapsed() >= DEPLOY;
            if (is_due || !others.is_subset(&checked)) && self.check_sources().await {
                checked = others;
                checked_at = Instant::now();
            }
        }
    }

    /// The handlers that this binary contains, and that only other processes route on one of its sources.
    pub(super) fn unrouted_handlers(&self) -> Vec<String> {
        let mut unrouted = BTreeSet::new();
        for peers in self.consumers.iter().map(|consumer| &consumer.peers) {
            for other in &peers.view().others {
                let contained = handlers().map(|handler| handler.consumer);
                unrouted.extend(contained.filter(|name| other.has(name) && !peers.own.has(name)));
            }
        }
        unrouted.into_iter().map(str::to_owned).collect()
    }
}
