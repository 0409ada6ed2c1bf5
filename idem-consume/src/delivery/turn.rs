//! Holds a message back until its handlers may be called: until the earlier messages with its ordering key are
//! finished, and the process has recently read the status of the service's other processes.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::Backend;
use tokio::time::{Instant, timeout};

use crate::delivery::context::Delivery;
use crate::delivery::lanes::KeyPermit;
use crate::delivery::replicas::Need;
use crate::delivery::result::Interruption;
use crate::delivery::state::{CallState, Turn, Wait};
use crate::delivery::workload::Workload;
use crate::health::wait::Why;

/// How often a message tries to share a transaction with the previous message of its key, before it just waits for that
/// message to finish. Each failure cancels the handler calls of all later messages of the key. Without this bound, a
/// key whose messages all fail would cost a quadratic number of calls.
const MOST_WITHDRAWALS: usize = 3;

/// The process regularly writes its status to the database and reads that of its replicas. If a delivery waits this
/// long for the next such update, the consumer becomes unhealthy.
const PATIENCE: Duration = Duration::from_secs(3);

impl<DB: Backend> Delivery<'_, DB> {
    /// Waits until the earlier messages with the same ordering key have left the process. If the message can share a
    /// transaction with the previous one, its handler is already called during this wait.
    pub(super) async fn wait_for_turn(&mut self) -> Result<(), Interruption> {
        let arrived = Instant::now();
        // A message that cannot start now does not keep the later arrivals from asking for a place.
        let is_behind = self.key_permit.as_ref().is_some_and(KeyPermit::is_behind);
        if (is_behind || self.unroutable.is_some())
            && let Some(mut arrival) = self.arrival.take()
        {
            arrival.wait().await;
        }
        self.follow().await;
        // Messages that have shared a transaction are kept together, and not each in its turn. If that is interrupted, it is tried
        // again before the acknowledgement.
        if matches!(&self.calls[..], [call] if call.state() == CallState::Done) {
            self.keep().await.ok();
        }
        // Wait even if the message was cancelled. Otherwise the next message of its key could start while the previous one
        // still runs.
        if let Some(key_permit) = self.key_permit {
            key_permit.wait().await;
        }
        self.waited_for_key = arrived.elapsed();
        if self.unroutable.is_none() {
            self.tracked.enter(Why::Place);
        }
        Ok(())
    }

    /// Identifies the queue in which this message may wait to share a transaction with the previous message of its key.
    /// Each handler has one such queue, so the result is the handler's address. Returns `None` if the handler does not
    /// allow this, or if the message has a second handler, which would get the messages too late.
    pub(super) fn queue(&self) -> Option<usize> {
        match &self.calls[..] {
            [call] if call.target.takes_followers => Some(Arc::as_ptr(&call.target).addr()),
            _ => None,
        }
    }

    /// Calls the handler before the previous message of the key has finished, if the two messages can share a
    /// transaction. Otherwise this does nothing, and the handler is called later in the normal way.
    async fn follow(&mut self) {
        let Some(queue) = self.queue() else { return };
        let Some(settled) = self.key_permit.as_ref().and_then(KeyPermit::settled_predecessor) else {
            return;
        };
        // Mark this message as running only once the previous message of its key has finished. Until then, the health
        // check sees it as waiting.
        let reporter = self.tracked.reporter();
        let leading = settled.map(|()| reporter(Why::Call)).then(|()| std::future::pending());
        tokio::select! {
            biased;
            () = self.call_behind(queue) => {}
            never = leading => never,
        }
    }

    /// Calls the handler as soon as the previous message of the key is waiting in the handler's queue for a shared
    /// transaction. If that message fails, this call is cancelled to keep the order, and is tried again up to
    /// `MOST_WITHDRAWALS` times in all.
    async fn call_behind(&mut self, queue: usize) {
        for _ in 0..MOST_WITHDRAWALS {
            let Some(key_permit) = self.key_permit else { return };
            let Some(before) = key_permit.until_queued(queue).await else {
                return;
            };
            // Do not call the handler early while it has an outage. Only one call is let through to test whether the
            // outage is over, and an early call could be cancelled by the failure of the previous message.
            if self.has_outage() {
                return;
            }
            // A lagging call that has to wait for its own limit or rate moves to the inbox, which a follower cannot.
            let target = &self.calls[0].target;
            if target.is_lagging && target.workload().is_some_and(Workload::is_throttled) {
                return;
            }
            if self.call_due(Some(before)).await != Err(Interruption::Withdrawn) {
                // Release the concurrency permit, because the previous message of the key may still need one to finish.
                self.slot = None;
                return;
            }
        }
    }

    fn has_outage(&self) -> bool {
        let mut handlers = self.calls.iter().filter_map(|call| call.target.consumer());
        handlers.any(|handler| self.shared.outages().contains(handler))
    }

    /// Finds out which version of the service has to deliver this message, which is a copy from the inbox.
    pub(super) async fn check_turn(&mut self) -> Result<(), Interruption> {
        let mut turn = Turn::Ours;
        if let Some((replicas, handler)) = self.shared.replicas().zip(self.copy_for.as_ref()) {
            // Wait until we have recent knowledge of the other running versions' routes.
            self.unless_cancelled(self.until_known(Need::Routes)).await?;
            turn = replicas.turn_of_copy(&self.message.received, handler);
        }
        self.turn = Some(turn);
        Ok(())
    }

    /// Puts a copy back into the inbox, and stops fetching its handler's rows for a few seconds, so that another version
    /// of the service gets them. That counts as progress for the health check.
    pub(super) fn leave_to_others(&self, wait: Wait) {
        if let Some((store, handler)) = self.shared.store().zip(self.copy_for.as_ref()) {
            store.leave_to_others(handler, Duration::ZERO);
        }
        self.tracked.settled();
        self.upstream.handle.wait_again(wait, None);
    }

    /// Waits until the process has recently confirmed in the database that no operator has paused the consumer. If one
    /// has, the consumer disconnects from the broker, and this fails with `Cancelled`.
    pub(super) async fn until_unpaused(&self) -> Result<(), Interruption> {
        self.unless_cancelled(self.until_known(Need::Unpaused)).await
    }

    /// Waits until the process has read its replicas' status from the database recently enough to rely on the fact that
    /// `need` names. A long wait makes the consumer unhealthy.
    pub(super) async fn until_known(&self, need: Need) {
        let Some(replicas) = self.shared.replicas() else { return };
        if replicas.is_known(need) {
            return;
        }
        // Box the future, because otherwise this rare wait would enlarge the task of every message.
        Box::pin(async {
            if timeout(PATIENCE, replicas.until_known(need)).await.is_ok() {
                return;
            }
            let error = replicas.last_error();
            let error = error.as_deref().unwrap_or("the database did not respond");
            let _hold = self.status().hold(
                Why::Fault,
                &format!("the process cannot report to its replicas: {error}").into(),
            );
            replicas.until_known(need).await;
        })
        .await;
    }
}
