//! Calls a message's handlers, and judges a call that has panicked or was cancelled.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use idem::coalescing::{Link, Stage};
use idem::error::Marked;
use idem::failures::Reason;
use idem::{Backend, Received, Verdict};
use tokio::sync::SemaphorePermit;

use crate::consumer::progress::Phase;
use crate::delivery::admission::Call;
use crate::delivery::calls::{HandlerCall, Target, combine, queue_of};
use crate::delivery::handler::{Aborted, Handler, Judged};
use crate::delivery::place::Place;
use crate::delivery::{DEAD_LETTER, Delivery};
use crate::error::describe;
use crate::message::Message;
use crate::message::origin;

/// Each failure of a key withdraws all of its followers. After this many, a message waits for its turn, so that a key whose
/// messages all fail does not cost a number of calls that grows with their square.
const MOST_WITHDRAWALS: usize = 3;

/// A call's place in the limit, and its part of the share for failing messages.
type Held<'a> = (Arc<Place>, Option<SemaphorePermit<'a>>);

impl<'a, DB: Backend> Delivery<'a, DB> {
    /// Calls the handler before the message's predecessor is settled, if the two can share a transaction. Returns `None` if
    /// the message has to be called in its turn.
    pub(super) async fn follow(&mut self, id: &Arc<str>, calls: &mut [HandlerCall<DB>]) -> Option<Judged> {
        let (handler, settled) = (queue_of(calls)?, self.key_permit.as_ref()?.settled_predecessor()?);
        // For the health, a follower is behind its predecessor for as long as that is unsettled.
        let reporter = self.tracked.reporter();
        let leading = settled
            .map(|()| reporter(Phase::Running))
            .then(|()| std::future::pending());
        tokio::select! {
            biased;
            judged = self.call_behind(handler, id, calls) => judged,
            never = leading => never,
        }
    }

    async fn call_behind(&mut self, handler: usize, id: &Arc<str>, calls: &mut [HandlerCall<DB>]) -> Option<Judged> {
        for _ in 0..MOST_WITHDRAWALS {
            let before = self.key_permit.as_mut()?.until_queued(handler).await?;
            // The call that finds out whether an outage is over must not be one that is withdrawn.
            if self.has_outage(calls) {
                return None;
            }
            if let Some((judged, _)) = self.call_when_admitted(id, calls, Call::First, Some(before)).await {
                return Some(judged);
            }
        }
        None
    }

    /// Waits for a place, and calls the handlers. Returns their verdict, and what the call holds of the limit, unless the call
    /// is withdrawn or cancelled. After a cancellation, a handler that is at work may finish, but not one that waits for its turn.
    pub(super) async fn call_when_admitted(
        &mut self,
        id: &Arc<str>,
        calls: &mut [HandlerCall<DB>],
        call: Call,
        before: Option<Arc<Link>>,
    ) -> Option<(Judged, Held<'a>)> {
        let (gate, is_follower) = (&*self.shared.gate, before.is_some());
        let has_failed = self.count.attempt > 1 || self.is_copy;
        let (pass, share) = self.unless_cancelled(gate.enter(call, has_failed)).await??;
        self.until_unpaused().await?;
        if !is_follower {
            self.tracked.enter(Phase::Running);
        }
        let order = self.key_permit.as_ref().zip(queue_of(calls)).map(|(permit, handler)| {
            // A retry may well fail again, and would take its followers with it.
            let invitation = (call == Call::First).then(|| permit.invitation(handler));
            (permit.position(before), invitation)
        });
        let (place, cancelled) = (Place::new(&gate.limit, pass, order), self.cancelled.clone());
        let judged = tokio::select! {
            biased;
            judged = self.call_all(id, calls, &place) => judged,
            () = cancelled.cancelled().then(|()| place.until(Stage::Queued)) => return None,
            () = place.until(Stage::Withdrawn), if is_follower => return None,
        };
        gate.called(has_failed, judged.verdict.reason() == Reason::Done);
        Some((judged, (place, share)))
    }

    /// Calls each handler that is due, whatever has become of the others.
    async fn call_all(&mut self, id: &Arc<str>, calls: &mut [HandlerCall<DB>], place: &Arc<Place>) -> Judged {
        for call in &mut *calls {
            if call.is_due() {
                if self.is_paused_by_operator(call) || self.is_paused(call) {
                    continue;
                }
                let message = Message {
                    id: Arc::clone(id),
                    received: self.received_by(&call.target),
                    workers: self.shared.workers.clone(),
                    opened: self.opened.clone(),
                };
                let judged = self.call(&call.target.handler, &message, place).await;
                self.note_call(&call.target, &judged, &message);
                self.note_outage(call, &judged);
                call.ended(judged, message.received);
            }
        }
        combine(calls)
    }

    /// Counts a call, and logs it if it has failed. A wait for another delivery, or for an earlier version, is no failure.
    fn note_call(&self, target: &Target<DB>, judged: &Judged, message: &Message<DB>) {
        let meters = &self.shared.settlement.status.meters;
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
            .header(origin::LOOP, self.shared.settlement.status.consumer.as_str())
            .header(origin::HANDLER, declared.name)
    }

    async fn call(&mut self, handler: &Handler<DB>, message: &Message<DB>, place: &Arc<Place>) -> Judged {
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
                Box::pin(self.cancelled(handler, message, place, error)).await
            }
            Err(Aborted::Abandoned(why)) => match why.excuse() {
                Some(error) => Judged::of(message, &Err::<(), _>(error)),
                None => Box::pin(self.cancelled(handler, message, place, why.to_string())).await,
            },
        }
    }

    /// A call that the loop has cancelled is a failed attempt, unless the database is to blame.
    async fn cancelled(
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
        message.stop_by(Arc::clone(&self.shared.settlement.status.deadline) as _);
        let judged = handler(message.clone(), Arc::clone(place));
        #[cfg(feature = "opentelemetry")]
        let judged = {
            let consumer = &self.shared.settlement.status.consumer;
            let span = crate::delivery::otel::span(self.shared.system, consumer, Some(self.count.attempt), message);
            crate::delivery::otel::run(span, judged, crate::delivery::otel::error_type)
        };
        #[cfg(all(feature = "tracing", not(feature = "opentelemetry")))]
        let judged = {
            let (consumer, attempt) = (&self.shared.settlement.status.consumer, self.count.attempt);
            let redelivered = message.is_redelivered();
            let span = tracing::info_span!(target: "idem", "consume", consumer, attempt, redelivered);
            tracing::Instrument::instrument(judged, span)
        };
        judged.await
    }
}
