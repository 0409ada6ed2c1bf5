//! Logs the warnings about other processes that read this one's sources with other handlers. `idem status` and the console
//! find the same ones in the processes' reports.

use idem::Backend;
use idem::internal::LEASE;
use idem::replicas::Replicas;
use tokio::time::timeout;

use crate::health::finding::Finding;
use crate::service::replica::{Reporter, SHARED_SOURCE};

impl<DB: Backend> Reporter<DB> {
    /// Reads all processes' reports, and warns of those that may lose this one's messages, or the other way round.
    pub(super) async fn check_sources(&self) {
        if self.consumers.is_empty() {
            return;
        }
        let Ok(Ok(replicas)) = timeout(LEASE, Replicas::read(&self.pool)).await else {
            return;
        };
        for shared in replicas.shared_sources() {
            if shared.processes.contains(&self.member.id()) {
                let finding = Finding::warning(SHARED_SOURCE, shared.warning.what, &shared.warning.remedy);
                self.monitor.warn(&finding);
            }
        }
    }
}
