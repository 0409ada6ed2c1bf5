//! Calls a message's handlers, and judges a call that has panicked or was cancelled.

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
use crate::delivery::handler::{Aborted, Handler, Judged};
use crate::delivery::place::Place;
use crate::delivery::routing::Target;
use crate::delivery::state::{Blocker, CallState};
use crate::error::describe;
use crate::message::{Message, origin};

impl<DB: Backend> Delivery<'_, DB> {
    /// Makes one round of calls, in the message's turn.
    pub(super) async fn call(&mut self) -> Result<(), Interruption> {
        self.block_by_order().await?;
        // A copy that is held up goes straight back, so that it takes nothing from the limit and the rate of other keys.
        if self.copy_for.is_some() && !self.states().contains(&CallState::Due) {
            self.was_admitted = true;
            return Ok(());
        }
        self.call_when_admitted(None).await
    }

    /// Waits for a place in the limit, and calls the handlers. A follower comes with the link to its predecessor. After a
    /// cancellation, a handler that is at work may finish, but not one that waits in its queue.
    pub(super) async fn call_when_admitted(&mut self, before: Option<Arc<Link>>) -> Result<(), Interruption> {
        let gate = &*self.shared.gate;
        let is_follower = before.is_some();
        let has_failed = self.count.attempt > 1 || self.copy_for.is_some();
        let permits = self.unless_cancelled(gate.enter(self.round, has_failed)).await?;
        let (pass, share) = permits.ok_or(Interruption::Cancelled)?;
        self.until_unpaused().await?;
        if !is_follower {
            self.tracked.enter(Phase::Running);
        }
        let order = self.key_permit.as_ref().zip(self.queue()).map(|(permit, queue)| {
            // A retry may well fail again, and would take its followers with it.
            let invitation = match self.round {
                Round::First => Some(permit.invitation(queue)),
                Round::Retry => None,
            };
            (permit.position(before), invitation)
        });
        let place = Place::new(&gate.limit, pass, order);
        let cancelled = self.cancelled.clone();
        tokio::select! {
            biased;
            () = self.call_due(&place) => {}
            () = cancelled.cancelled().then(|()| place.until(Stage::Queued)) => return Err(Interruption::Cancelled),
            () = place.until(Stage::Withdrawn), if is_follower => return Err(Interruption::Withdrawn),
        }
        let is_fine = |state| {
            matches!(
                state,
                CallState::Done | CallState::Parked | CallState::Blocked(Blocker::Paused)
            )
        };
        gate.called(has_failed, self.calls.iter().all(|call| is_fine(call.state())));
        self.was_admitted = true;
        self.slot = Some(Slot {
            _place: place,
            _share: share,
        });
        Ok(())
    }

    /// Calls each handler that is due, whatever has become of the others.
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

    async fn call_one(&mut self, index: usize, place: &Arc<Place>) {
        let target = Arc::clone(&self.calls[index].target);
        let message = Message {
            id: Arc::clone(&self.id),
            received: self.received_by(&target),
            workers: self.shared.workers.clone(),
            opened: self.opened.clone(),
        };
        let judged = self.judge(&target.handler, &message, place).await;
        self.note_call(&target, &judged, &message);
        let call = &mut self.calls[index];
        call.end(judged, message.received);
        if let (Some(inbox), Some(handler)) = (self.shared.inbox(), target.consumer()) {
            inbox.outages.note_call(handler, call.state(), call.error());
        }
    }

    /// Counts a call, and logs it if it has failed. A wait for another delivery, or for an earlier version, is no failure.
    fn note_call(&self, target: &Target<DB>, judged: &Judged, message: &Message<DB>) {
        let meters = &self.status().meters;
        let next = match (judged.verdict, judged.verdict.reason()) {
            (_, Reason::Done) => {
                meters.succeeded.fetch_add(1, Relaxed);
                return;
            }
            (_, Reason::InFlight | Reason::Early) => return,
            (_, Reason::Outage) => "waits for the outage to end",
            (Verdict::Redeliver { .. }, _) => "is tried again",
            _ => DEAD_LETTER,
        };
        meters.failed.fetch_add(1, Relaxed);
        self.log(
            target.consumer(),
            message,
            message.last_failure().as_deref().unwrap_or(&judged.error),
            next,
        );
    }

    /// A routed handler gets a delivery of its own, whose headers lead the replay of its letter back to it alone.
    fn received_by(&self, target: &Target<DB>) -> Received {
        let Some(declared) = target.declared else {
            return self.received.clone();
        };
        self.received_anew()
            .header(origin::LOOP, self.status().consumer.as_str())
            .header(origin::HANDLER, declared.name)
    }

    async fn judge(&mut self, handler: &Handler<DB>, message: &Message<DB>, place: &Arc<Place>) -> Judged {
        match self.call_handler(handler, message, place).await {
            Ok(judged) => judged,
            // A handler with `attempts` also finds a panic to be a crash when it is called again.
            Err(Aborted::Panicked) => {
                self.count.is_redelivered = true;
                Judged::failed(message, Marked::panicked())
            }
            Err(Aborted::TimedOut(time)) => {
                let error = format!("the handler was cancelled after its timeout of {time:?}");
                // The future is boxed. Otherwise every message's task would have its size.
                Box::pin(self.judge_cancelled(handler, message, place, error)).await
            }
            Err(Aborted::Abandoned(why)) => match why.excuse() {
                Some(error) => Judged::of(message, &Err::<(), _>(error)),
                None => Box::pin(self.judge_cancelled(handler, message, place, why.to_string())).await,
            },
        }
    }

    /// A call that the loop has cancelled is a failed attempt, unless the database is to blame.
    async fn judge_cancelled(
        &self,
        handler: &Handler<DB>,
        message: &Message<DB>,
        place: &Arc<Place>,
        error: String,
    ) -> Judged {
        if message.time_out(&error) {
            // A handler with `attempts` records the failure in this call, and does not run its body.
            let unrecorded = Marked::outage(format!("{error}, and the database has not recorded that in time"));
            let recorded = self.call_handler(handler, message, place).await;
            return recorded.unwrap_or_else(|_| Judged::failed(message, unrecorded));
        }
        let error = match self.shared.settlement.probe_database().await {
            Ok(()) => Marked::transient(error),
            Err(cause) => Marked::outage(format!("{error}: {}", describe(&cause))),
        };
        Judged::failed(message, error)
    }

    async fn call_handler(
        &self,
        handler: &Handler<DB>,
        message: &Message<DB>,
        place: &Arc<Place>,
    ) -> Result<Judged, Aborted> {
        message.stop_by(Arc::clone(&self.status().deadline) as _);
        let judged = handler(message.clone(), Arc::clone(place));
        #[cfg(feature = "opentelemetry")]
        let judged = {
            let consumer = &self.status().consumer;
            let span = crate::delivery::otel::span(self.shared.system, consumer, Some(self.count.attempt), message);
            crate::delivery::otel::run(span, judged, crate::delivery::otel::error_type)
        };
        #[cfg(all(feature = "tracing", not(feature = "opentelemetry")))]
        let judged = {
            let consumer = &self.status().consumer;
            let attempt = self.count.attempt;
            let redelivered = message.is_redelivered();
            let span = tracing::info_span!(target: "idem", "consume", consumer, attempt, redelivered);
            tracing::Instrument::instrument(judged, span)
        };
        judged.await
    }
}
