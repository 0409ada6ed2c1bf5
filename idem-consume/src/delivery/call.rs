//! Gets each of a message's calls a place, and runs the calls so that a slow one does not hold up the others.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt as _, StreamExt as _};
use idem::Backend;
use idem::coalescing::{Link, Stage};
use tokio::time::{Instant, sleep, sleep_until};

use crate::brokers::INBOX;
use crate::consumer::progress::Phase;
use crate::delivery::admission::{Entry, HandlerEntrance, Pass, Round};
use crate::delivery::calls::{CallResult, HandlerCall};
use crate::delivery::context::{Delivery, Interruption};
use crate::delivery::decide::{self, BUSY_WAIT, HEAD_START, Inbox, Waited};
use crate::delivery::place::Place;
use crate::delivery::replicas::Need;
use crate::delivery::routing::Target;
use crate::delivery::state::{Blocker, CallState};
use crate::delivery::store::Store;

/// What is needed to call one handler. It does not borrow the handler's call, whose state others read meanwhile.
struct Start<DB: Backend> {
    target: Arc<Target<DB>>,
    holds_up: Option<String>,
    /// Whether no other call of the message has been started in this round.
    is_first: bool,
    may_make_way: bool,
}

/// The result of a call, and its place if it got one.
type Called = (CallResult, Option<Arc<Place>>);

/// Something that has happened to the call with this index.
enum Event {
    Called(usize, Result<Called, Interruption>),
    /// The inbox has stored a copy for the call, or has refused to.
    Parked(usize, bool),
}

impl<DB: Backend> Delivery<'_, DB> {
    /// Calls each of the message's handlers that is due and not blocked, once. The earlier messages with the same
    /// ordering key have left the process by now.
    pub(super) async fn call(&mut self) -> Result<(), Interruption> {
        self.block_by_order().await?;
        // If the message is a copy from the inbox table and its handler is blocked, return without waiting for a
        // permit, so that the row goes straight back to the inbox. Otherwise it would use up concurrency and rate limit
        // that other keys need.
        if self.copy_for.is_some() && !self.states().contains(&CallState::Due) {
            self.was_admitted = true;
            return Ok(());
        }
        self.call_due(None).await
    }

    /// Calls the handlers that are due. `before` links to the previous message of the key, if this call may share that
    /// message's transaction. The last call's place is kept until the message's calls have ended or it begins to wait.
    pub(super) async fn call_due(&mut self, before: Option<Arc<Link>>) -> Result<(), Interruption> {
        self.slot = None;
        self.calls.iter_mut().for_each(HandlerCall::count_down);
        if self.calls.iter().all(|call| call.state() != CallState::Due) {
            // Take a place all the same, so that the limit bounds how many messages are being stored in the inbox.
            let entrance = &self.shared.entrance.own;
            let pass = self.enter(entrance, true).await?;
            self.slot = Some(Place::new(entrance, pass, None));
        } else if let [call] = &self.calls[..] {
            // A message from the inbox table has nothing to gain from a copy there, because its own row can wait.
            let start = self.start(call, true, self.shared.system != INBOX && before.is_none());
            let (result, place) = self.call_one(start, before).await?;
            self.calls[0].end(result);
            self.slot = place;
        } else {
            // Box the future, because otherwise it would enlarge the task of every message with one handler.
            let mut calls = std::mem::take(&mut self.calls);
            let called = Box::pin(self.call_several(&mut calls)).await;
            self.calls = calls;
            self.slot = called?;
        }
        self.was_admitted = true;
        Ok(())
    }

    /// Starts the calls that are due in their order, each when the previous one has ended or has had its head start. One
    /// handler's failure does not skip the others. Returns the place of the call that ends last.
    async fn call_several(&self, calls: &mut [HandlerCall<DB>]) -> Result<Option<Arc<Place>>, Interruption> {
        let is_due = |index: &usize| calls[*index].state() == CallState::Due;
        let mut unstarted: Vec<usize> = (0..calls.len()).rev().filter(is_due).collect();
        let mut events = FuturesUnordered::<BoxFuture<'_, Event>>::new();
        let mut running: Vec<usize> = Vec::new();
        let mut latest = None;
        let mut head_start_ends = Instant::now();
        let mut offered_to_inbox = vec![false; calls.len()];
        let mut ended = Ok(None);

        loop {
            let is_late = Instant::now() >= head_start_ends;
            let has_latest_ended = latest.is_none_or(|latest| !running.contains(&latest));
            if (is_late || has_latest_ended)
                && let Some(index) = unstarted.pop()
            {
                let start = self.start(&calls[index], latest.is_none(), true);
                let called = self.call_one(start, None);
                events.push(called.map(move |called| Event::Called(index, called)).boxed());
                running.push(index);
                latest = Some(index);
                head_start_ends = Instant::now() + HEAD_START;
                continue;
            }

            // Calls that have to wait must not wait for a slow call too, so they move to the inbox now.
            if is_late && !running.is_empty() {
                let states: Vec<CallState> = calls.iter().map(HandlerCall::state).collect();
                for (index, wait) in decide::park_beside_long_call(&states, &self.facts()) {
                    if !std::mem::replace(&mut offered_to_inbox[index], true) {
                        let handler = calls[index].target.consumer();
                        let error = calls[index].failure().map(str::to_owned);
                        events.push(Box::pin(async move {
                            let stored = self.store_copy(handler, wait, error.as_deref()).await;
                            Event::Parked(index, stored.is_ok())
                        }));
                    }
                }
            }

            let event = tokio::select! {
                biased;
                event = events.next() => event,
                () = sleep_until(head_start_ends), if !is_late => continue,
            };
            match event {
                None => return ended,
                Some(Event::Parked(index, is_stored)) => calls[index].park(is_stored),
                Some(Event::Called(index, called)) => {
                    running.retain(|other| *other != index);
                    match called {
                        Ok((result, place)) => {
                            calls[index].end(result);
                            if ended.is_ok() && unstarted.is_empty() && events.is_empty() {
                                ended = Ok(place);
                            }
                        }
                        // Let the running calls finish, but start no more.
                        Err(interruption) => {
                            unstarted.clear();
                            ended = Err(interruption);
                        }
                    }
                    if let Some(declared) = running.first().and_then(|index| calls[*index].target.declared) {
                        self.tracked.is_with(declared.name);
                    }
                }
            }
        }
    }

    fn start(&self, call: &HandlerCall<DB>, is_first: bool, may_make_way: bool) -> Start<DB> {
        Start {
            target: Arc::clone(&call.target),
            holds_up: call.holds_up.clone(),
            is_first,
            may_make_way: may_make_way
                && call.may_make_way
                && call.target.has_rivals
                && self.facts().inbox == Inbox::Available,
        }
    }

    /// Waits for a place, and calls one handler. If the broker connection ends, a running handler may finish, but a call
    /// that still waits for a place or for a shared transaction is dropped.
    async fn call_one(&self, start: Start<DB>, before: Option<Arc<Link>>) -> Result<Called, Interruption> {
        let target = &*start.target;
        let entrance = target.entrance.as_ref().unwrap_or(&self.shared.entrance.own);
        let is_follower = before.is_some();
        if let Some(workload) = &entrance.workload {
            self.tracked.is_with(workload.declared.name);
            self.tracked.excuse(workload.wait_for_rate());
        }

        let pass = if start.may_make_way {
            Box::pin(self.enter_or_make_way(entrance, &start)).await?
        } else {
            Some(self.enter(entrance, start.is_first).await?)
        };
        let Some(pass) = pass else {
            return Ok((CallResult::blocked(Blocker::Busy, "its handler is busy"), None));
        };

        // A follower still counts as waiting behind the previous message in the health check.
        if !is_follower {
            self.tracked.enter(Phase::Running);
        }
        self.tracked
            .excuse(target.declared.and_then(|declared| declared.timeout));

        // If the handler shares transactions, give it this message's position among those of its key.
        let order = self.key_permit.as_ref().zip(self.queue()).map(|(permit, queue)| {
            // Let the key's next message share this message's transaction only on the first try. A retry may well fail
            // again, which would cancel the next message's call too.
            let invitation = match self.round {
                Round::First => Some(permit.invitation(queue)),
                Round::Retry => None,
            };
            (permit.position(before), invitation)
        });

        // `place` holds the permits during the call, and tracks whether the call runs or waits for a shared
        // transaction.
        let place = Place::new(entrance, pass, order);
        let result = tokio::select! {
            biased;
            result = self.call_unless_blocked(target, start.holds_up.as_deref(), &place) => result,
            // The connection has ended. Drop the call, but only while it is queued for a shared transaction.
            () = self.cancelled.cancelled().then(|()| place.until(Stage::Queued)) => return Err(Interruption::Cancelled),
            // The previous message did not succeed, so this call has to be made again in its turn.
            () = place.until(Stage::Withdrawn), if is_follower => return Err(Interruption::Withdrawn),
        };

        // Report the result to the entrance, which lets redeliveries use the whole limit while they keep succeeding.
        let has_not_failed = matches!(result.state, CallState::Done | CallState::Blocked(Blocker::Paused));
        entrance.called(self.has_failed(), has_not_failed);
        Ok((result, Some(place)))
    }

    fn has_failed(&self) -> bool {
        self.count.attempt > 1 || self.copy_for.is_some()
    }

    /// Waits for a place at this entrance, and until the process knows that no operator has paused the consumer.
    async fn enter(&self, entrance: &HandlerEntrance, is_first: bool) -> Result<Pass, Interruption> {
        let entry = Entry {
            round: self.round,
            has_failed: self.has_failed(),
            is_paced: is_first,
        };
        let entering = async {
            let pass = self.shared.entrance.enter(entrance, entry).await;
            self.until_known(Need::Unpaused).await;
            pass
        };
        // A stop lets a message that has begun go through its other handlers too, unless those are busy.
        let pass = tokio::select! {
            biased;
            () = self.cancelled.cancelled(), if is_first => None,
            pass = entering => pass,
            () = self.cancelled.cancelled().then(|()| sleep(HEAD_START)), if !is_first => None,
        };
        pass.ok_or(Interruption::Cancelled)
    }

    /// Like [`enter`](Self::enter), but returns `None` if the call should wait in the inbox instead.
    async fn enter_or_make_way(
        &self,
        entrance: &HandlerEntrance,
        start: &Start<DB>,
    ) -> Result<Option<Pass>, Interruption> {
        let is_first_try = self.round == Round::First && !start.target.takes_followers;
        if is_first_try && self.makes_way(entrance, Waited::ForKey(self.waited_for_key)) {
            // Storing the copy must not overtake the previous message of the key, which may have been cancelled.
            self.unless_cancelled(self.until_known(Need::Unpaused)).await?;
            return Ok(None);
        }

        let began = Instant::now();
        let making_way = async {
            while !self.makes_way(entrance, Waited::ForPlace(began.elapsed())) {
                sleep(BUSY_WAIT / 2).await;
            }
        };
        tokio::select! {
            biased;
            pass = self.enter(entrance, start.is_first) => pass.map(Some),
            () = making_way => Ok(None),
        }
    }

    /// Whether the handler is busy, while another handler's message could start if it reached the process.
    fn makes_way(&self, entrance: &HandlerEntrance, waited: Waited) -> bool {
        let pressure = entrance.workload.as_ref().map(|workload| workload.pressure());
        decide::makes_way(waited, pressure.unwrap_or_default())
            && entrance.has_idle_place()
            && !self.shared.entrance.holds_all()
            && self.shared.store().is_some_and(Store::has_room_for_backlog)
    }
}
