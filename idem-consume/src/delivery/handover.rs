//! Keeps a message for the handlers that this process does not call: those of another version, and those that are paused.

use std::sync::Arc;
use std::time::Duration;

use idem::failures::ID_HEADER;
use idem::inbox::{NewRow, Queue, State, Wait, lane};
use idem::{Backend, DeadLetters, Received};
use tokio::time::{sleep, timeout};

use crate::brokers::INBOX;
use crate::consumer::progress::Phase;
use crate::delivery::Delivery;
use crate::delivery::admission::next_pause;
use crate::delivery::calls::{HandlerCall, Obstacle};
use crate::error::{Error, describe};
use crate::message::origin;
use crate::replicas::{Owed, Turn, View};

/// A delivery that waits this long for its process's report makes the health false.
const PATIENCE: Duration = Duration::from_secs(3);

/// How long a copy that is for another version, or a message whose handler is paused, waits before it is looked at again.
const SOON: Duration = Duration::from_secs(1);

const REASON: &str = "the message has not failed; it waits until a process can run its handler";

impl<DB: Backend> Delivery<'_, DB> {
    /// Waits until what the process knows of its replicas is current, and meets the condition.
    async fn current(&self, is_wanted: fn(&View) -> bool) -> Option<Arc<View>> {
        let peers = self.shared.peers.get()?;
        let is_ready = |view: &Arc<View>| view.is_current() && is_wanted(view);
        let view = peers.view();
        if is_ready(&view) {
            return Some(view);
        }
        // The future is boxed. Otherwise every message's task would have its size.
        Box::pin(async {
            let mut changes = peers.view.subscribe();
            if let Ok(view) = timeout(PATIENCE, changes.wait_for(is_ready)).await {
                return Some(Arc::clone(&*view.ok()?));
            }
            let error = peers.view().error.clone();
            let error = error.as_deref().unwrap_or("the database did not respond");
            let status = &self.shared.settlement.status;
            let _held = status.hold(&format!("the process cannot report to its replicas: {error}"));
            Some(Arc::clone(&*changes.wait_for(is_ready).await.ok()?))
        })
        .await
    }

    /// Waits until the process knows that its consumer is not paused. A pause ends the session, which cancels the message.
    pub(super) async fn until_unpaused(&self) -> Option<()> {
        self.unless_cancelled(self.current(|view| !view.is_paused))
            .await
            .map(drop)
    }

    /// Leaves the handler uncalled if an operator has paused it, and returns whether they have.
    pub(super) fn is_paused_by_operator(&mut self, call: &mut HandlerCall<DB>) -> bool {
        let (Some(peers), Some(handler)) = (self.shared.peers.get(), call.target.consumer()) else {
            return false;
        };
        if !peers.view.borrow().paused_handlers.contains(handler) {
            return false;
        }
        let why = format!("the handler `{handler}` is paused");
        call.put_off(Obstacle::Operator, SOON, &why, self.received.clone());
        // Without an inbox, only the process can keep a message's place in an order.
        if self.shared.waits.get().is_none() && self.key.is_none() {
            call.hand_over();
            self.paused.push(handler);
        }
        true
    }

    /// Whether this process should deliver a waiting copy. If not, the copy is settled or returned.
    pub(super) async fn takes_copy(&self, handler: &str) -> Option<()> {
        let Some((view, peers)) = self
            .unless_cancelled(self.current(|_| true))
            .await?
            .zip(self.shared.peers.get())
        else {
            return Some(());
        };
        let offered_to = origin::text(&self.received, origin::OFFERED_TO);
        match peers.turn(&view, &self.received, Some(handler), offered_to) {
            Turn::Ours => return Some(()),
            Turn::Nobodys => self.acknowledge().await,
            Turn::Theirs => {
                self.shared.waits.get()?.leave_to_others(handler);
                self.tracked.settled();
                self.upstream.handle.wait_again(handed_over(SOON, self.count.attempt));
            }
        }
        None
    }

    /// Stores the message for each handler that it is owed to. This has to come before any acknowledgement. Returns whether
    /// the message is only for other versions' handlers, and so needs no dead letter.
    pub(super) async fn hand_over(&self) -> Option<bool> {
        let Some(peers) = self.shared.peers.get().filter(|_| !self.is_copy) else {
            return Some(false);
        };
        self.tracked.enter(Phase::Settling);
        let mut owed = peers.owed(&*self.current(|_| true).await?, &self.received);
        let is_theirs = owed.iter().any(|it| it.offered_to.is_none());
        owed.extend(self.paused.iter().map(|handler| Owed {
            handler: (*handler).to_owned(),
            offered_to: None,
            has_inbox: false,
        }));
        for owed in &owed {
            Box::pin(self.store_for(owed)).await?;
        }
        Some(is_theirs && peers.leads_to(&self.received, None) == Some(false))
    }

    /// Holds the message until it is stored.
    async fn store_for(&self, owed: &Owed) -> Option<()> {
        let settlement = &self.shared.settlement;
        let (mut pauses, mut held) = (0, None);
        loop {
            // Messages for other versions must not take more connections than this version's would.
            let permit = self.unless_cancelled(self.shared.gate.limit.enter()).await?;
            let storing = async { self.store_once(owed).await.map_err(Error::Database) };
            let Err(error) = settlement.in_time("store a message for another replica", storing).await else {
                return Some(());
            };
            drop(permit);
            settlement.status.report(&error);
            held = held.or_else(|| Some(settlement.status.hold(&describe(&error))));
            self.unless_cancelled(sleep(next_pause(&mut pauses))).await?;
        }
    }

    async fn store_once(&self, owed: &Owed) -> Result<(), idem::Error> {
        let (pool, name) = (self.shared.workers.pool(), &self.shared.settlement.status.consumer);
        let mut headers = self.received.headers().to_vec();
        if let Some(reading) = &owed.offered_to {
            // A version that reads messages differently has to find the id itself.
            headers.retain(|(name, _)| name != ID_HEADER);
            headers.push((origin::OFFERED_TO.to_owned(), reading.clone().into_bytes()));
        }
        if owed.has_inbox {
            let shown = [ID_HEADER, origin::TOPIC].map(|name| origin::text(&self.received, name).unwrap_or_default());
            let content = (self.received.payload(), &headers[..], self.count.sent);
            let lane = self.key.as_ref().map(|key| lane(name, &owed.handler, key));
            let copy = NewRow::copy(&owed.handler, shown, content, lane, handed_over(Duration::ZERO, 1));
            if copy.bytes() <= NewRow::MAX_BYTES {
                let copy = copy.has_waited(self.shared.system == INBOX);
                return Queue::new(pool, name).put(&[copy]).await;
            }
        }
        let add = |received: Received, (name, value)| received.header(name, value);
        let letter = (headers.into_iter().fold(Received::new(self.received.payload()), add))
            .header(origin::LOOP, name.as_str())
            .header(origin::HANDLER, origin::ANY_FUNCTION)
            .header(origin::HANDED_OVER, "true");
        DeadLetters::new(pool).hand_over(&owed.handler, &letter, REASON).await
    }
}

fn handed_over(after: Duration, attempt: u32) -> Wait {
    Wait {
        state: State::Ready,
        after,
        attempt,
        error: None,
        holds_key: true,
    }
}
