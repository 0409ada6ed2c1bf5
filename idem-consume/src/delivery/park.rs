//! Stores a message in the database for the handlers that cannot process it now, so that the original can be
//! acknowledged at the broker.

use idem::Backend;
use idem::internal::erased;
use tokio::time::{sleep, timeout};

use crate::delivery::context::Delivery;
use crate::delivery::decide::HandOver;
use crate::delivery::entrance::next_pause;
use crate::delivery::record::HandlerCall;
use crate::delivery::replicas::{Need, Recipient, Replicas};
use crate::delivery::result::Interruption;
use crate::delivery::state::{Blocker, CallState, Wait, WaitReason};
use crate::delivery::store::{NewCopy, Parcel, Purpose, Store};
use crate::error::{Error, Resubscribe, describe};
use crate::health::wait::Why;

/// Why one try to store a message or a dead letter did not succeed.
pub(super) enum StoreError {
    Failed(String),
    Interrupted(Interruption),
}

impl From<Interruption> for StoreError {
    fn from(interruption: Interruption) -> Self {
        Self::Interrupted(interruption)
    }
}

impl From<Error> for StoreError {
    fn from(error: Error) -> Self {
        Self::Failed(describe(&error))
    }
}

impl<DB: Backend> Delivery<'_, DB> {
    /// Tries once to store a copy of the message in the inbox for each of these calls. If the inbox refuses, the calls are
    /// retried as without an inbox: they may well succeed before the inbox has room again.
    pub(super) async fn park(&mut self, waits: Vec<(usize, Wait)>) {
        self.has_tried_inbox = true;
        // After a snooze, nothing is wrong, so let other messages run meanwhile. Their copies can then share a statement.
        if waits.iter().all(|(_, wait)| wait.reason == WaitReason::Snoozed) {
            self.slot = None;
        }
        let stored = self.store_copies(copies_of(&self.calls, &waits)).await;
        for (index, _) in waits {
            self.calls[index].park(stored.is_ok());
        }
        self.inbox_error = stored.err().or(self.inbox_error.take());
    }

    pub(super) async fn store_copies(&self, copies: Option<Vec<NewCopy>>) -> Result<(), String> {
        let (Some(store), Some(copies)) = (self.shared.store(), copies) else {
            return Err("the source has no inbox".to_owned());
        };
        store.put(self.parcel(Purpose::Wait(copies))).await
    }

    pub(super) fn parcel<'p>(&'p self, purpose: Purpose<'p>) -> Parcel<'p> {
        Parcel {
            message: &self.message.received,
            sent: self.message.count.sent,
            // If the message has given up its place in its key's order, its copies get no ordering key either.
            key: self.key_permit.as_ref().map(|permit| &permit.key[..]),
            purpose,
        }
    }

    /// Ends the message's calls, and carries out its [`HandOver`].
    pub(super) async fn hand_over(&mut self, ends_pause: bool) -> Result<(), Interruption> {
        if ends_pause {
            self.shared.entrance.open();
        }
        self.slot = None;
        self.hold = None;

        // A message without a route has had no call, so nothing has checked for a pause yet.
        if self.unroutable.is_some() {
            self.until_unpaused().await?;
        }
        self.hand_over = self.store_for_others().await?;
        Ok(())
    }

    /// Stores the message in the database for each handler that this process will not call.
    async fn store_for_others(&self) -> Result<HandOver, Interruption> {
        // Store nothing for a copy from the inbox. It is meant for one handler only, and this step already ran for the
        // original message.
        if self.copy_for.is_some() {
            return Ok(HandOver::Done);
        }
        let Some(service) = self.shared.service.get() else {
            return Ok(HandOver::Done);
        };

        // Wait for recent knowledge of the other versions' routes, and list the handlers that only they have.
        self.tracked.enter(Why::Settlement);
        self.until_known(Need::Routes).await;
        let mut recipients = self.recipients_in_order(&*service.replicas)?;

        // `offered_to` marks a version whose routes we cannot evaluate, and which gets the message just in case. Any
        // other recipient certainly has a route for it.
        let is_theirs = recipients.iter().any(|recipient| recipient.offered_to.is_none());

        // Add our own paused handlers. Without an inbox, each gets a dead letter that is marked for replay.
        for call in &self.calls {
            if call.state() == CallState::Blocked(Blocker::Paused)
                && let Some(handler) = call.target.consumer()
            {
                recipients.push(Recipient {
                    handler: handler.to_owned(),
                    offered_to: None,
                    has_inbox: false,
                });
            }
        }

        // Store the message for each recipient, and retry until that succeeds.
        for recipient in &recipients {
            // Box the future, because otherwise this rare path would enlarge the task of every message.
            erased(self.until_stored(|_| self.hand_over_once(&*service.store, recipient))).await?;
        }
        if is_theirs && service.replicas.has_no_route(&self.message.received) {
            return Ok(HandOver::DoneForOthersOnly);
        }
        if self.calls.is_empty() && self.unroutable.is_none() {
            (service.count_ignored)(&self.message.received);
        }
        Ok(HandOver::Done)
    }

    /// Returns the handlers that only other running versions of the service have for this message. If one of them could
    /// get this message ahead of an earlier one with the same key, ends the broker connection instead.
    ///
    /// That can happen because a message that was acknowledged before the handler was known may still be redelivered:
    /// Kafka's offset may be stuck behind a slow record, and any broker may miss an acknowledgement. The new handler
    /// has never processed that message, and would apply it late. After reconnecting, the consumer gets all such
    /// messages again, and stores them for the handler in their order.
    fn recipients_in_order(&self, replicas: &dyn Replicas) -> Result<Vec<Recipient>, Interruption> {
        let session = &self.upstream.session;
        // Read the generation, a counter of changes to the replicas' routes, both before and after reading the routes,
        // because they may change at any time.
        session.note_generation(replicas.generation());
        let recipients = replicas.recipients(&self.message.received);
        let is_ordered = self.message.key.is_some() && recipients.iter().any(|recipient| recipient.has_inbox);
        if is_ordered && session.has_settled_before(replicas.generation()) {
            session.end(Error::cannot("hand a message over to a new handler")(Resubscribe));
            return Err(Interruption::Cancelled);
        }
        Ok(recipients)
    }

    async fn hand_over_once(&self, store: &dyn Store, recipient: &Recipient) -> Result<(), StoreError> {
        // Take a concurrency permit, so that storing messages for other versions uses no more connections than handling
        // them would.
        let _permit = self.unless_cancelled(self.shared.entrance.take_own_places()).await?;
        let parcel = Parcel {
            key: self.message.key.as_deref(),
            ..self.parcel(Purpose::HandOver(recipient))
        };
        let stored = timeout(self.shared.settlement.deadline, store.put(parcel)).await;
        let stored = stored.map_err(Error::cannot("store a message for another replica"))?;
        stored.map_err(StoreError::Failed)
    }

    /// Retries `store` with backoff until it succeeds, and keeps the message in the process meanwhile. The argument of
    /// `store` says whether an earlier try failed. From the first failure on, the consumer is unhealthy.
    pub(super) async fn until_stored<T, F>(&self, store: impl Fn(bool) -> F) -> Result<T, Interruption>
    where
        F: Future<Output = Result<T, StoreError>>,
    {
        let mut pauses = 0;
        let mut hold = None;
        loop {
            let error = match store(hold.is_some()).await {
                Ok(value) => return Ok(value),
                Err(StoreError::Interrupted(interruption)) => return Err(interruption),
                Err(StoreError::Failed(error)) => error,
            };
            hold.get_or_insert_with(|| self.status().hold(Why::Fault, &error.as_str().into()));
            self.status().report_text(error);
            self.unless_cancelled(sleep(next_pause(&mut pauses))).await?;
        }
    }
}

/// Describes the copies for the calls with these indexes. Returns `None` for a closure, which cannot have a copy.
pub(super) fn copies_of<DB: Backend>(calls: &[HandlerCall<DB>], waits: &[(usize, Wait)]) -> Option<Vec<NewCopy>> {
    let copy = |&(index, wait): &(usize, Wait)| {
        Some(NewCopy {
            handler: calls[index].target.consumer()?,
            wait,
            error: calls[index].failure().map(str::to_owned),
        })
    };
    waits.iter().map(copy).collect()
}
