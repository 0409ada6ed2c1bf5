//! Watches over the copies that wait for an earlier handler of their message.
//!
//! A backlog has thousands of them, and a timer in each would rewrite them all again and again. So they are stored with a
//! long delay, and one query finds those that may go. A copy that is woken still checks for itself whether it has to wait.

use idem::Backend;
use idem::internal::Siblings;
use idem::internal::backoff::Pacing;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::delivery::decide::{LONGEST_PAUSE, RECHECK};
use crate::delivery::replicas::Replicas as _;
use crate::error::Error;
use crate::inbox::waits::Waits;

impl<DB: Backend> Waits<DB> {
    /// Until `stop`, wakes the copies that no longer have to wait for an earlier handler.
    pub(crate) async fn watch_siblings(&self, stop: &CancellationToken) {
        const CHECK: &str = "check the messages that wait for another handler";
        let mut pacing = Pacing::new(50, LONGEST_PAUSE);
        while stop
            .run_until_cancelled(self.may_have_siblings.notified())
            .await
            .is_some()
        {
            let began = Instant::now();
            let checked = timeout(LONGEST_PAUSE, self.check_siblings())
                .await
                .map_err(Error::cannot(CHECK));
            if let Err(error) = checked.and_then(|checked| checked.map_err(Error::cannot(CHECK))) {
                self.status.report(&error);
            }
            let pause = pacing.pause_after(began.elapsed()).max(RECHECK);
            stop.run_until_cancelled(sleep(pause)).await;
        }
    }

    async fn check_siblings(&self) -> Result<(), idem::Error> {
        let long_call = self.status.long_call();
        let mut working = self.handlers.clone();
        working.retain(|handler| !self.peers.has_paused(handler) && !self.outages.slows(handler));
        let mut hung = Vec::new();
        for workload in &self.workloads {
            hung.extend(workload.long_rows(long_call));
            if workload.is_held_back(None, long_call) {
                working.retain(|handler| *handler != workload.declared.consumer);
            }
        }

        let orders: Vec<_> = self
            .handler_orders
            .iter()
            .filter(|order| working.contains(&order.earlier))
            .collect();
        let siblings = Siblings {
            handlers: &self.handlers,
            orders: &orders,
            hung: &hung,
            due_after: LONGEST_PAUSE,
        };
        let Some(released) = self.queue.released_by_siblings(&siblings).await? else {
            return Ok(());
        };
        self.may_have_siblings.notify_one();
        if !released.is_empty() {
            self.queue.wake_held_up(released).await?;
            self.stored.notify_one();
        }
        Ok(())
    }
}
