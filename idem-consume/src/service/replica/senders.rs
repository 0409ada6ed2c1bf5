//! Logs the warning about routes and senders that miss each other in different processes. `idem status` and the console find
//! the same one in the processes' reports.

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::time::{Duration, Instant};

use idem::Backend;
use idem::health::thresholds::DEPLOY;
use idem::internal::{LEASE, QueueName, UnroutedSender, split_sender};
use idem::replicas::Replicas;
use tokio::time::{sleep, timeout};

use crate::health::finding::Finding;
use crate::service::replica::{Reporter, UNROUTED_SENDER};

/// How often the reports are read while they have such a mismatch.
const RECHECK: Duration = Duration::from_secs(30);

impl<DB: Backend> Reporter<DB> {
    /// Looks for a mismatch now, and once more when this process's deploy must be over. In between and afterwards, it only looks
    /// while there is one, so that a sound service sends nothing for this.
    pub(super) async fn watch_senders(&self) -> ! {
        if !self.member.has_tables() || !self.has_half_of_a_sender() {
            pending::<()>().await;
        }
        let started = Instant::now();
        let mut shown = Vec::new();
        loop {
            let has_mismatch = match self.read_mismatches().await {
                Some(mismatches) => {
                    self.monitor.replace_warnings(&mut shown, findings(&mismatches));
                    !mismatches.is_empty()
                }
                None => self.member.has_tables(),
            };
            match DEPLOY.checked_sub(started.elapsed()) {
                _ if has_mismatch => sleep(RECHECK).await,
                Some(time_left) => sleep(time_left).await,
                None => pending().await,
            }
        }
    }

    /// The senders whose webhooks this process receives. They are remembered, because its server has dropped its routes by the
    /// time of its last report.
    pub(super) fn senders(&self) -> BTreeMap<String, BTreeSet<String>> {
        #[cfg_attr(not(feature = "webhooks"), allow(unused_mut, reason = "there are none"))]
        let mut senders = self.senders.lock();
        #[cfg(feature = "webhooks")]
        for route in crate::inbox::webhook::traffic::Traffic::all(&self.pool) {
            let names = senders.entry(route.inbox.clone()).or_default();
            names.insert(route.sender.clone().unwrap_or_default());
        }
        senders.clone()
    }

    /// Whether this is a web process with a webhook, or a worker with a route for a sender that another process has to receive.
    fn has_half_of_a_sender(&self) -> bool {
        let senders = self.senders();
        if self.consumers.is_empty() {
            return !senders.is_empty();
        }
        self.consumers.iter().any(|reported| {
            let consumer = &reported.peers.own.consumer;
            let Some(inbox) = QueueName::read(&consumer.queue).inbox() else {
                return false;
            };
            let is_own = |name| senders.get(inbox).is_some_and(|own| own.contains(name));
            let patterns = consumer.handlers.iter().flat_map(|handler| &handler.patterns);
            let mut names = patterns.map(|pattern| split_sender(pattern).0);
            names.any(|name| !name.is_empty() && !is_own(name))
        })
    }

    /// Returns this service's mismatches, or `None` if the reports cannot be read.
    async fn read_mismatches(&self) -> Option<Vec<UnroutedSender>> {
        let replicas = timeout(LEASE, Replicas::read(&self.pool)).await.ok()?.ok()?;
        let own = replicas
            .processes
            .iter()
            .find(|process| process.id == self.member.id())?;
        let mut mismatches = replicas.unrouted_senders();
        mismatches.retain(|mismatch| mismatch.service == own.service);
        Some(mismatches)
    }
}

fn findings(mismatches: &[UnroutedSender]) -> Vec<Finding> {
    let warnings = mismatches.iter().filter_map(|mismatch| mismatch.warning.as_ref());
    warnings
        .map(|warning| Finding::warning(UNROUTED_SENDER, &warning.what, &warning.remedy))
        .collect()
}
