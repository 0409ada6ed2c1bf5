//! What a message waits for before its handlers are called: its turn, its replicas' reports, and what blocks a call.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use idem::Backend;
use tokio::time::timeout;

use crate::consumer::progress::Phase;
use crate::delivery::context::{Delivery, Interruption};
use crate::delivery::decide::RECHECK;
use crate::delivery::lanes::KeyPermit;
use crate::delivery::replicas::{Need, Turn};
use crate::delivery::state::{Blocker, Wait};

/// Each failure of a key withdraws all of its followers. After this many, a message waits for its turn, so that a key whose
/// messages all fail does not cost a number of calls that grows with their square.
const MOST_WITHDRAWALS: usize = 3;

/// A delivery that waits this long for its process's report makes the health false.
const PATIENCE: Duration = Duration::from_secs(3);

impl<DB: Backend> Delivery<'_, DB> {
    /// Waits in the process until the earlier messages of the key have left it. A follower makes its first call meanwhile.
    pub(super) async fn wait_for_turn(&mut self) -> Result<(), Interruption> {
        self.follow().await;
        // Wait even if the message was cancelled. Otherwise the next message of its key could start while the previous one
        // still runs.
        if let Some(key_permit) = self.key_permit {
            key_permit.wait().await;
        }
        self.check_copy().await?;
        if self.unroutable.is_none() {
            self.tracked.enter(Phase::Ready);
        }
        Ok(())
    }

    /// The address of the message's only handler, if that takes followers. A second handler would get the messages too late.
    pub(super) fn queue(&self) -> Option<usize> {
        match &self.calls[..] {
            [call] if call.target.takes_followers => Some(Arc::as_ptr(&call.target).addr()),
            _ => None,
        }
    }

    /// Calls the handler before the message's predecessor is settled, if the two can share a transaction. Otherwise the call
    /// stays due.
    async fn follow(&mut self) {
        let Some(queue) = self.queue() else { return };
        let Some(settled) = self.key_permit.as_ref().and_then(KeyPermit::settled_predecessor) else {
            return;
        };
        // For the health, a follower is behind its predecessor for as long as that is unsettled.
        let reporter = self.tracked.reporter();
        let leading = settled
            .map(|()| reporter(Phase::Running))
            .then(|()| std::future::pending());
        tokio::select! {
            biased;
            () = self.call_behind(queue) => {}
            never = leading => never,
        }
    }

    async fn call_behind(&mut self, queue: usize) {
        for _ in 0..MOST_WITHDRAWALS {
            let Some(key_permit) = self.key_permit else { return };
            let Some(before) = key_permit.until_queued(queue).await else {
                return;
            };
            // The call that finds out whether an outage is over must not be one that is withdrawn.
            if self.has_outage() {
                return;
            }
            if self.call_when_admitted(Some(before)).await != Err(Interruption::Withdrawn) {
                // The predecessor may still need a place in the limit.
                self.slot = None;
                return;
            }
        }
    }

    fn has_outage(&self) -> bool {
        let Some(inbox) = self.shared.inbox() else { return false };
        let mut handlers = self.calls.iter().filter_map(|call| call.target.consumer());
        handlers.any(|handler| inbox.outages.contains(handler))
    }

    /// Lets go of a copy that is not for this version to deliver.
    async fn check_copy(&self) -> Result<(), Interruption> {
        let (Some(handler), Some(service)) = (&self.copy_for, self.shared.service.get()) else {
            return Ok(());
        };
        self.unless_cancelled(self.until_known(Need::Routes)).await?;
        match service.replicas.turn_of_copy(&self.received, handler) {
            Turn::Ours => return Ok(()),
            Turn::Nobodys => self.send_acknowledgement().await,
            Turn::Theirs => {
                service.store.leave_to_others(handler);
                self.tracked.settled();
                let wait = Wait::for_other_version(RECHECK, self.count.attempt);
                self.upstream.handle.wait_again(wait, None);
            }
        }
        Err(Interruption::ForeignCopy)
    }

    /// Waits until the process knows that its consumer is not paused. A pause ends the session, which cancels the message.
    pub(super) async fn until_unpaused(&self) -> Result<(), Interruption> {
        self.unless_cancelled(self.until_known(Need::Unpaused)).await
    }

    /// Waits until the process may act on what it knows of its replicas.
    pub(super) async fn until_known(&self, need: Need) {
        let Some(replicas) = self.shared.replicas() else { return };
        if replicas.is_known(need) {
            return;
        }
        // The future is boxed. Otherwise every message's task would have its size.
        Box::pin(async {
            if timeout(PATIENCE, replicas.until_known(need)).await.is_ok() {
                return;
            }
            let error = replicas.last_error();
            let error = error.as_deref().unwrap_or("the database did not respond");
            let _hold = self
                .status()
                .hold(&format!("the process cannot report to its replicas: {error}"));
            replicas.until_known(need).await;
        })
        .await;
    }

    /// Blocks a due call if its handler is paused, or waits for an outage to end.
    pub(super) fn block_by_handler(&mut self, index: usize) {
        let call = &mut self.calls[index];
        let Some(handler) = call.target.consumer() else { return };
        if self
            .shared
            .replicas()
            .is_some_and(|replicas| replicas.has_paused(handler))
        {
            call.block(Blocker::Paused, format!("the handler `{handler}` is paused"));
        } else if self.shared.inbox().is_some_and(|inbox| !inbox.outages.admit(handler)) {
            call.block(Blocker::Outage, "its handler waits for an outage to end");
        }
    }
}
