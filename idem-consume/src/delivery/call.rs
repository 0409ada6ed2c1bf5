//! Calls a message's handlers, and decides what happens after a call that panicked or was cancelled.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use idem::coalescing::{Link, Stage};
use idem::error::Marked;
use idem::failures::Reason;
use idem::{Backend, Received, Verdict};

use crate::consumer::progress::Phase;
use crate::delivery::admission::Round;
use crate::delivery::context::{DEAD_LETTER, Delivery, Interruption, Slot};
use crate::delivery::handler::{AbortCause, HandlerFn, Judgement};
use crate::delivery::place::Place;
use crate::delivery::routing::Target;
use crate::delivery::state::{Blocker, CallState};
use crate::error::describe;
use crate::message::{Message, origin};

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
        self.call_when_admitted(None).await
    }

    /// Waits for a concurrency permit, and calls the handlers that are due. `before` links to the previous message of
    /// the key, if this call may share that message's transaction. If the broker connection ends, a running handler may
    /// finish, but a call that still waits for a shared transaction is dropped.
    pub(super) async fn call_when_admitted(&mut self, before: Option<Arc<Link>>) -> Result<(), Interruption> {
        let gate = &*self.shared.gate;
        let is_follower = before.is_some();
        let has_failed = self.count.attempt > 1 || self.copy_for.is_some();

        // Wait for the permits. A message that has failed before needs a second one, from a smaller limit.
        let permits = self.unless_cancelled(gate.enter(self.round, has_failed)).await?;
        let (pass, failing_permit) = permits.ok_or(Interruption::Cancelled)?;
        self.until_unpaused().await?;

        // A follower still counts as waiting behind the previous message in the health check.
        if !is_follower {
            self.tracked.enter(Phase::Running);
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

        // `place` holds the permits during the call, and tracks whether the call runs or waits for a shared
        // transaction.
        let place = Place::new(&gate.limit, pass, order);

        let cancelled = self.cancelled.clone();
        tokio::select! {
            biased;
            () = self.call_due(&place) => {}
            // The connection has ended. Drop the call, but only while it is queued for a shared transaction.
            () = cancelled.cancelled().then(|()| place.until(Stage::Queued)) => return Err(Interruption::Cancelled),
            // The previous message did not succeed, so this call has to be made again in its turn.
            () = place.until(Stage::Withdrawn), if is_follower => return Err(Interruption::Withdrawn),
        }

        // Report the result to the gate, which lets redeliveries use the whole limit while they keep succeeding.
        let has_not_failed = |state| {
            matches!(
                state,
                CallState::Done | CallState::Parked | CallState::Blocked(Blocker::Paused)
            )
        };
        gate.called(has_failed, self.calls.iter().all(|call| has_not_failed(call.state())));

        // Keep the permits until the message's calls have ended or it begins to wait.
        self.was_admitted = true;
        self.slot = Some(Slot {
            _place: place,
            _share: failing_permit,
        });
        Ok(())
    }

    /// Calls each handler that is due, one after the other. One handler's failure does not skip the others.
    async fn call_due(&mut self, place: &Arc<Place>) {
        for index in 0..self.calls.len() {
            self.calls[index].count_down();
            if self.calls[index].state() == CallState::Due {
                self.block_by_handler(index);
            }
            if self.calls[index].state() == CallState::Due {
                self.call_one(index, place).await;
            }
        }
    }

    /// Calls the message's handler at `index` once, and records the result in that call's state, the metrics and the
    /// log.
    async fn call_one(&mut self, index: usize, place: &Arc<Place>) {
        let target = Arc::clone(&self.calls[index].target);

        // After the last handler, nothing needs the concurrency permit, so the next message may have it as soon as the
        // commit starts.
        if target.releases_at_commit && index + 1 == self.calls.len() {
            place.release_at_commit();
        }

        let message = Message {
            id: Arc::clone(&self.id),
            received: self.received_by(&target),
            workers: self.shared.workers.clone(),
            opened: self.opened.clone(),
        };
        if let Some(handler) = &self.calls[index].holds_up {
            message.mark_as_holding_up(handler);
        }
        let judgement = self.judge(&target.handler, &message, place).await;
        if judgement.may_wait_for_later_message()
            && let Some(caller) = target.consumer()
            // Box the future, because otherwise this rare path would enlarge the task of every message.
            && let Some(handler) = Box::pin(self.next_to_be_held_up(caller)).await
        {
            message.mark_as_holding_up(&handler);
        }
        self.note_call(&target, &judgement, &message);
        let call = &mut self.calls[index];
        call.end(judgement, message.received);

        // With an inbox, outages are tracked for each handler. Let this result begin, prolong or end this handler's.
        if let Some(inbox) = self.shared.inbox()
            && let Some(handler) = target.consumer()
        {
            inbox.outages.note_call(handler, call.state(), call.error());
        }
    }

    /// Counts a handler call in the metrics, and logs it if it failed. A call does not count as failed if it only has
    /// to wait, either for a concurrent delivery of the same message or for a message with an earlier `version`.
    fn note_call(&self, target: &Target<DB>, judgement: &Judgement, message: &Message<DB>) {
        let meters = &self.status().meters;
        let next = match (judgement.verdict, judgement.verdict.reason()) {
            (_, Reason::Done) => {
                meters.succeeded.fetch_add(1, Relaxed);
                return;
            }
            (_, Reason::InFlight | Reason::Early) => return,
            (_, Reason::Outage) => "waits for the outage to end",
            _ if judgement.may_wait_for_later_message() => &message.with_held_up("is tried again"),
            (Verdict::Redeliver { .. }, _) => "is tried again",
            _ => DEAD_LETTER,
        };
        meters.failed.fetch_add(1, Relaxed);
        self.log(
            target.consumer(),
            message,
            message.last_failure().as_deref().unwrap_or(&judgement.error),
            next,
        );
    }

    /// Returns the message as this handler receives it. A routed handler gets its own `Received`, with headers that
    /// name the handler, so that a replay of its dead letter goes to that handler alone.
    fn received_by(&self, target: &Target<DB>) -> Received {
        let Some(declared) = target.declared else {
            return self.received.clone();
        };
        self.received_anew()
            .header(origin::LOOP, self.status().consumer.as_str())
            .header(origin::HANDLER, declared.name)
    }

    /// Calls the handler, and returns the verdict: whether to acknowledge, retry or dead-letter the message. A panic, a
    /// timeout or a lost database connection also results in a verdict.
    async fn judge(&mut self, handler: &HandlerFn<DB>, message: &Message<DB>, place: &Arc<Place>) -> Judgement {
        match self.call_handler(handler, message, place).await {
            Ok(judgement) => judgement,
            // Mark the retry as a redelivery, so that a handler with `attempts` counts the panic as a crash when it is
            // called again.
            Err(AbortCause::Panicked) => {
                self.count.is_redelivered = true;
                Judgement::failed(message, Marked::panicked())
            }
            Err(AbortCause::TimedOut(time)) => {
                let error = format!("the handler was cancelled after its timeout of {time:?}");
                // Box the future, because otherwise this rare path would enlarge the task of every message.
                Box::pin(self.judge_cancelled(handler, message, place, error)).await
            }
            // The call was dropped because its database stopped answering or ended the transaction. `excuse` returns an
            // error if the message cannot be at fault, which then costs no attempt. Otherwise treat it like a timeout.
            Err(AbortCause::Abandoned(why)) => match why.excuse() {
                Some(error) => Judgement::from_result(message, &Err::<(), _>(error)),
                None => Box::pin(self.judge_cancelled(handler, message, place, why.to_string())).await,
            },
        }
    }

    /// Decides whether to retry or dead-letter a message whose handler the consumer has cancelled, for example after a
    /// timeout. The call counts as a failed attempt, unless the database is unreachable, in which case it counts as an
    /// outage.
    async fn judge_cancelled(
        &self,
        handler: &HandlerFn<DB>,
        message: &Message<DB>,
        place: &Arc<Place>,
        error: String,
    ) -> Judgement {
        if message.time_out(&error) {
            // The cancelled handler has `attempts`, so it counts its own failures in the database. Call it once more:
            // it then records this failure, and does not run its body.
            let unrecorded = Marked::outage(format!("{error}, and the database has not recorded that in time"));
            let recorded = self.call_handler(handler, message, place).await;
            return recorded.unwrap_or_else(|_| Judgement::failed(message, unrecorded));
        }
        let error = match self.shared.settlement.probe_database().await {
            Ok(()) => Marked::transient(error),
            Err(cause) => Marked::outage(format!("{error}: {}", describe(&cause))),
        };
        Judgement::failed(message, error)
    }

    /// Calls the handler once, within a tracing span if that feature is on.
    async fn call_handler(
        &self,
        handler: &HandlerFn<DB>,
        message: &Message<DB>,
        place: &Arc<Place>,
    ) -> Result<Judgement, AbortCause> {
        // Pass on a shutdown's deadline, so that the handler begins no external call that it would cut off.
        message.stop_by(Arc::clone(&self.status().deadline) as _);
        let call = handler(message.clone(), Arc::clone(place));
        #[cfg(feature = "opentelemetry")]
        let call = {
            let consumer = &self.status().consumer;
            let span = crate::delivery::otel::span(self.shared.system, consumer, Some(self.count.attempt), message);
            crate::delivery::otel::run(span, call, crate::delivery::otel::error_type)
        };
        #[cfg(all(feature = "tracing", not(feature = "opentelemetry")))]
        let call = {
            let consumer = &self.status().consumer;
            let attempt = self.count.attempt;
            let redelivered = message.is_redelivered();
            let span = tracing::info_span!(target: "idem", "consume", consumer, attempt, redelivered);
            tracing::Instrument::instrument(call, span)
        };
        call.await
    }
}
