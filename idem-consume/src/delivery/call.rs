//! Gets a handler's call a place, and runs it.

use std::sync::{Arc, OnceLock};

use futures_util::FutureExt as _;
use idem::Backend;
use idem::internal::{Link, Stage, erased};
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::brokers::INBOX;
use crate::delivery::context::Delivery;
use crate::delivery::decide::{self, Inbox, QUICK_CALL, Waited};
use crate::delivery::entrance::{Entry, HandlerEntrance, Pass, Round};
use crate::delivery::message::MessageContext;
use crate::delivery::record::HandlerCall;
use crate::delivery::replicas::Need;
use crate::delivery::result::{CallResult, Interruption};
use crate::delivery::routing::Target;
use crate::delivery::running::Place;
use crate::delivery::state::{Blocker, CallState, FailureKind};
use crate::delivery::store::Store;
use crate::delivery::workload::Workload;
use crate::health::wait::Why;

/// What is needed to call one handler. It does not borrow the handler's call, whose state others read meanwhile.
pub(super) struct Start<'a, DB: Backend> {
    target: Arc<Target<DB>>,
    holds_up: Option<String>,
    /// Whether no other call of the message has been started in this round.
    is_first: bool,
    may_make_way: bool,
    /// The message's next handler, if it waits for this call.
    pub(super) waiter: Option<&'static str>,
    /// Is set when the call gets its place.
    started_at: &'a OnceLock<Instant>,
}

/// The result of a call, and its place if it still has one.
pub(super) type Called = (CallResult, Option<Arc<Place>>);

/// A call that has got its place.
pub(super) struct AdmittedCall<DB: Backend> {
    pub(super) target: Arc<Target<DB>>,
    holds_up: Option<String>,
    /// Holds the permits during the call, and tracks whether the call runs or waits for a shared transaction.
    pub(super) place: Arc<Place>,
    cancelled: CancellationToken,
    is_follower: bool,
    has_failed: bool,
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
        let Some(mut arrival) = self.arrival.take() else {
            return self.call_due(None).await;
        };

        // Ask for a place after the previous message has, and before the next one does. The first poll does that.
        arrival.wait().await;
        let mut calling = Box::pin(self.call_due(None));
        if let Some(called) = calling.as_mut().now_or_never() {
            return called;
        }
        drop(arrival);
        calling.await
    }

    /// Calls the handlers that are due. `before` links to the previous message of the key, if this call may share that
    /// message's transaction. The last call's place is kept until the message's calls have ended or it begins to wait.
    pub(super) async fn call_due(&mut self, before: Option<Arc<Link>>) -> Result<(), Interruption> {
        self.slot = None;
        self.round_began = Instant::now();
        self.calls.iter_mut().for_each(HandlerCall::count_down);
        if self.calls.iter().all(|call| call.state() != CallState::Due) {
            // Take a place all the same, so that the limit bounds how many messages are being stored in the inbox.
            let entrance = &self.shared.entrance.own;
            let pass = self.enter(entrance, true).await?;
            self.slot = Some(Place::new(entrance, pass, None));
        } else if let [call] = &self.calls[..] {
            let started_at = OnceLock::new();
            let mut start = self.start(call, true, &started_at);
            // A message from the inbox table can wait in its own row, unless that holds up the key for others. Under a
            // limit of one, the inbox has no other way to read past it. A follower must not overtake its predecessor.
            let gains = self.shared.system != INBOX || call.target.is_lagging || self.shared.entrance.own.is_serial;
            start.may_make_way &= gains && before.is_none();
            let (result, place) = self.call_one(start, before).await?;
            self.calls[0].end(result);
            self.slot = place;
        } else {
            // Box the future, because otherwise it would enlarge the task of every message with one handler.
            let mut calls = std::mem::take(&mut self.calls);
            let called = erased(self.call_in_order(&mut calls)).await;
            self.calls = calls;
            self.slot = called?;
        }
        self.was_admitted = true;
        Ok(())
    }

    pub(super) fn start<'s>(
        &self,
        call: &HandlerCall<DB>,
        is_first: bool,
        started_at: &'s OnceLock<Instant>,
    ) -> Start<'s, DB> {
        Start {
            target: Arc::clone(&call.target),
            holds_up: call.holds_up.clone(),
            is_first,
            may_make_way: call.may_make_way && call.target.has_rivals && self.facts().inbox == Inbox::Available,
            // Nobody waits for a copy that has failed before.
            waiter: if self.message.count.attempt == 1 {
                self.next_handler
            } else {
                None
            },
            started_at,
        }
    }

    /// Waits for a place, and calls one handler.
    pub(super) async fn call_one(
        &self,
        start: Start<'_, DB>,
        before: Option<Arc<Link>>,
    ) -> Result<Called, Interruption> {
        let target = &*start.target;
        let entrance = target.entrance.as_ref().unwrap_or(&self.shared.entrance.own);
        let is_follower = before.is_some();
        if let Some(workload) = &entrance.workload {
            self.tracked.is_with(workload.declared, workload.wait_for_rate());
        }

        let pass = if start.may_make_way {
            erased(self.enter_or_make_way(entrance, &start)).await?
        } else {
            Some(self.enter(entrance, start.is_first).await?)
        };
        let Some(pass) = pass else {
            return Ok((CallResult::blocked(Blocker::Busy, "its handler is busy"), None));
        };
        start.started_at.get_or_init(Instant::now);

        if let Some(declared) = target.declared {
            self.tracked.is_with(declared, target.timeout);
        }
        // A follower still counts as waiting behind the previous message in the health check.
        if !is_follower {
            self.tracked.enter(Why::Call);
        }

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

        let place = Place::new(entrance, pass, order);
        let call = AdmittedCall {
            target: start.target,
            holds_up: start.holds_up,
            place: Arc::clone(&place),
            cancelled: self.cancelled.clone(),
            is_follower,
            has_failed: self.has_failed(),
        };
        if call.target.is_lagging && matches!(self.facts().inbox, Inbox::Available | Inbox::Tried) {
            return erased(self.run_lagging(call)).await;
        }
        let result = match start.waiter {
            Some(waiter) => erased(self.run_awaited(call, waiter)).await?,
            None => call.run(&self.message).await?,
        };
        Ok((result, Some(place)))
    }

    /// Whether an earlier call may have failed. A copy that has only waited for a place has had none.
    fn has_failed(&self) -> bool {
        let count = self.message.count;
        count.attempt > 1 || self.copy_for.is_some() && count.is_redelivered
    }

    /// Waits for a place at this entrance, and until the process knows that no operator has paused the consumer.
    async fn enter(&self, entrance: &HandlerEntrance, is_first: bool) -> Result<Pass, Interruption> {
        let entry = Entry {
            round: self.round,
            since: self.round_began,
            has_failed: self.has_failed(),
            is_first,
        };
        let has_shared_rate = entrance.workload.as_deref().and_then(Workload::shared_rate).is_some();
        let is_known = || self.shared.replicas().is_none_or(|all| all.is_known(Need::Unpaused));
        let entering = async {
            loop {
                // A start within a shared rate cannot be saved up, or several calls would begin together after the wait.
                let pass = self.shared.entrance.enter(entrance, entry).await;
                let pass = (!has_shared_rate || is_known()).then_some(pass);
                self.until_known(Need::Unpaused).await;
                if let Some(pass) = pass {
                    return pass;
                }
            }
        };
        // A stop lets a message that has begun go through its other handlers too, unless those are busy.
        let pass = tokio::select! {
            biased;
            () = self.cancelled.cancelled(), if is_first => None,
            pass = entering => pass,
            () = self.cancelled.cancelled().then(|()| sleep(QUICK_CALL)), if !is_first => None,
        };
        pass.ok_or(Interruption::Cancelled)
    }

    /// Like [`enter`](Self::enter), but returns `None` if the call should wait in the inbox instead.
    async fn enter_or_make_way(
        &self,
        entrance: &HandlerEntrance,
        start: &Start<'_, DB>,
    ) -> Result<Option<Pass>, Interruption> {
        let target = &start.target;
        let is_first_try = self.round == Round::First && !target.takes_followers;
        if is_first_try && self.makes_way(target, entrance, Waited::ForKey(self.waited_for_key)) {
            // Storing the copy must not overtake the previous message of the key, which may have been cancelled.
            self.unless_cancelled(self.until_known(Need::Unpaused)).await?;
            return Ok(None);
        }

        let began = Instant::now();
        let making_way = async {
            while !self.makes_way(target, entrance, Waited::ForPlace(began.elapsed())) {
                sleep(QUICK_CALL).await;
            }
        };
        tokio::select! {
            biased;
            pass = self.enter(entrance, start.is_first) => pass.map(Some),
            () = making_way => Ok(None),
        }
    }

    /// Whether a call that has not started keeps other handlers waiting, and can move to the inbox.
    fn makes_way(&self, target: &Target<DB>, entrance: &HandlerEntrance, waited: Waited) -> bool {
        let workload = target.workload();
        let is_throttled = || workload.is_some_and(Workload::is_throttled);
        // Under a limit of one, a call that could start keeps its place in the order.
        if entrance.is_serial && !is_throttled() {
            return false;
        }

        // A lagging call keeps the later messages of its key waiting. The consumer's rate would hold those up anyway.
        let holds_up_key = match waited {
            Waited::ForPlace(time) if target.is_lagging => {
                is_throttled() || time >= QUICK_CALL.saturating_add(self.shared.entrance.spacing())
            }
            _ => false,
        };
        // A busy handler's call takes up the prefetch, while another handler's message could start.
        let holds_up_prefetch = || {
            decide::makes_way(waited, workload.map_or_default(Workload::pressure))
                && entrance.has_idle_place()
                && !self.shared.entrance.holds_all()
        };
        (holds_up_key || holds_up_prefetch()) && self.shared.store().is_some_and(Store::has_room_for_backlog)
    }
}

impl<DB: Backend> AdmittedCall<DB> {
    /// Calls the handler. If the broker connection ends, a running handler may finish, but a call that still waits for a
    /// shared transaction is dropped.
    pub(super) async fn run(self, message: &MessageContext<DB>) -> Result<CallResult, Interruption> {
        let place = &self.place;
        let result = tokio::select! {
            biased;
            result = message.call_unless_blocked(&self.target, self.holds_up.as_deref(), place) => result,
            () = self.cancelled.cancelled().then(|()| place.until(Stage::Queued)) => return Err(Interruption::Cancelled),
            // The previous message did not succeed, so this call has to be made again in its turn.
            () = place.until(Stage::Withdrawn), if self.is_follower => return Err(Interruption::Withdrawn),
        };
        if result.did_nothing {
            place.give_back_turn();
        }

        // Report the result to the entrance, which lets redeliveries use the whole limit while they keep succeeding.
        let has_not_failed = match result.state {
            CallState::Failed(failure) => failure.kind == FailureKind::Snoozed,
            state => matches!(state, CallState::Done | CallState::Blocked(Blocker::Paused)),
        };
        place.entrance.called(self.has_failed, has_not_failed);
        Ok(result)
    }
}
