//! Keeps a message for the handlers that this process does not call: those of another version, and those that are paused.

use std::time::Duration;

use idem::Backend;
use tokio::time::{sleep, timeout};

use crate::consumer::progress::Phase;
use crate::delivery::Delivery;
use crate::delivery::admission::next_pause;
use crate::delivery::calls::{HandlerCall, Obstacle};
use crate::delivery::park::{Parcel, Purpose};
use crate::delivery::replicas::{Need, Recipient, Turn};
use crate::delivery::state::Wait;
use crate::error::{Error, describe};

/// A delivery that waits this long for its process's report makes the health false.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long a copy that is for another version, or a message whose handler is paused, waits before it is looked at again.
const SOON: Duration = Duration::from_secs(1);

impl<DB: Backend> Delivery<'_, DB> {
    /// Waits until what the process knows of its replicas is current, and meets the need.
    async fn current(&self, need: Need) {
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
            let status = &self.shared.settlement.status;
            let _held = status.hold(&format!("the process cannot report to its replicas: {error}"));
            replicas.until_known(need).await;
        })
        .await;
    }

    /// Waits until the process knows that its consumer is not paused. A pause ends the session, which cancels the message.
    pub(super) async fn until_unpaused(&self) -> Option<()> {
        self.unless_cancelled(self.current(Need::Unpaused)).await
    }

    /// Leaves the handler uncalled if an operator has paused it, and returns whether they have.
    pub(super) fn is_paused_by_operator(&mut self, call: &mut HandlerCall<DB>) -> bool {
        let (Some(replicas), Some(handler)) = (self.shared.replicas(), call.target.consumer()) else {
            return false;
        };
        if !replicas.has_paused(handler) {
            return false;
        }
        let why = format!("the handler `{handler}` is paused");
        call.put_off(Obstacle::Operator, SOON, &why, self.received.clone());
        // Without an inbox, only the process can keep a message's place in an order.
        if self.shared.inbox().is_none() && self.key.is_none() {
            call.hand_over();
            self.paused.push(handler);
        }
        true
    }

    /// Whether this process should deliver a waiting copy. If not, the copy is settled or returned.
    pub(super) async fn takes_copy(&self, handler: &str) -> Option<()> {
        self.unless_cancelled(self.current(Need::Routes)).await?;
        let Some(service) = self.shared.service.get() else {
            return Some(());
        };
        match service.replicas.turn_of_copy(&self.received, handler) {
            Turn::Ours => return Some(()),
            Turn::Nobodys => self.acknowledge().await,
            Turn::Theirs => {
                service.store.leave_to_others(handler);
                self.tracked.settled();
                self.upstream
                    .handle
                    .wait_again(Wait::for_other_version(SOON, self.count.attempt), None);
            }
        }
        None
    }

    /// Stores the message for each handler that it is owed to. This has to come before any acknowledgement. Returns whether
    /// the message is only for other versions' handlers, and so needs no dead letter.
    pub(super) async fn hand_over(&self) -> Option<bool> {
        let Some(replicas) = self.shared.replicas().filter(|_| !self.is_copy) else {
            return Some(false);
        };
        self.tracked.enter(Phase::Settling);
        self.current(Need::Routes).await;
        let mut owed = replicas.recipients(&self.received);
        let is_theirs = owed.iter().any(|it| it.offered_to.is_none());
        owed.extend(self.paused.iter().map(|handler| Recipient {
            handler: (*handler).to_owned(),
            offered_to: None,
            has_inbox: false,
        }));
        for owed in &owed {
            Box::pin(self.store_for(owed)).await?;
        }
        Some(is_theirs && replicas.has_no_route(&self.received))
    }

    /// Holds the message until it is stored.
    async fn store_for(&self, owed: &Recipient) -> Option<()> {
        let settlement = &self.shared.settlement;
        let (mut pauses, mut held) = (0, None);
        loop {
            // Messages for other versions must not take more connections than this version's would.
            let permit = self.unless_cancelled(self.shared.gate.limit.enter()).await?;
            let parcel = Parcel {
                handler: &owed.handler,
                message: &self.received,
                sent: self.count.sent,
                key: self.key.as_deref(),
                purpose: Purpose::HandOver {
                    has_inbox: owed.has_inbox,
                    offered_to: owed.offered_to.as_deref(),
                },
            };
            let error = match timeout(settlement.deadline, self.shared.store()?.put(parcel)).await {
                Ok(Ok(())) => return Some(()),
                Ok(Err(error)) => error,
                Err(late) => describe(&Error::cannot("store a message for another replica")(late)),
            };
            drop(permit);
            settlement.status.report_text(error.clone());
            held = held.or_else(|| Some(settlement.status.hold(&error)));
            self.unless_cancelled(sleep(next_pause(&mut pauses))).await?;
        }
    }
}
