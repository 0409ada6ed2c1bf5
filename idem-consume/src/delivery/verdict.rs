//! Calls one handler, and decides what happens after its result, its panic or its cancellation.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use idem::error::Marked;
use idem::failures::Reason;
use idem::internal::{Culprit, erased, timeout_error};
use idem::{Backend, Received, Verdict};
use tokio::time::Instant;

use crate::delivery::handler::{AbortCause, HandlerFn, Judgement};
use crate::delivery::message::{MessageContext, Sequel};
use crate::delivery::outages::Probe;
use crate::delivery::result::CallResult;
use crate::delivery::routing::Target;
use crate::delivery::running::Place;
use crate::delivery::state::Blocker;
use crate::delivery::workload::Workload;
use crate::error::describe;
use crate::message::{Message, origin};

impl<DB: Backend> MessageContext<DB> {
    /// Calls the handler once, unless an operator has paused it or it waits for an outage to end. Records the result in
    /// the metrics and the log. `holds_up` is another handler that waits for this call.
    pub(super) async fn call_unless_blocked(
        &self,
        target: &Target<DB>,
        holds_up: Option<&str>,
        place: &Arc<Place>,
    ) -> CallResult {
        if let Some((replicas, handler)) = self.shared.replicas().zip(target.consumer())
            && replicas.has_paused(handler)
        {
            return CallResult::blocked(Blocker::Paused, format!("the handler `{handler}` is paused"));
        }

        let Some(handler) = target.consumer() else {
            return self.call_and_log(target, holds_up, place).await;
        };
        // Only with an inbox can one handler be paused while the others go on.
        let is_paced = self.shared.inbox().is_some();
        let outages = self.shared.outages();
        let probe = Probe {
            handler,
            message_id: &self.id,
            started: Instant::now(),
        };
        let leaves_place = || target.entrance.as_ref().is_some_and(|entrance| entrance.leaves_place());
        if is_paced && let Err(blocker) = outages.admit(&probe, leaves_place) {
            return CallResult::blocked(blocker, "its handler waits for an outage to end");
        }
        let result = self.call_and_log(target, holds_up, place).await;
        outages.note_call(&probe, &result);
        if is_paced {
            outages.pace(&probe, &result);
        }
        result
    }

    async fn call_and_log(&self, target: &Target<DB>, holds_up: Option<&str>, place: &Arc<Place>) -> CallResult {
        if target.releases_at_commit {
            place.release_at_commit();
        }
        let message = Message {
            id: Arc::clone(&self.id),
            received: self.received_by(target),
            workers: self.shared.workers.clone(),
            opened: self.opened.clone(),
        };
        if let Some(handler) = holds_up {
            message.mark_as_holding_up(handler);
        }
        let is_kept = self.shared.keeper().is_some();
        if is_kept {
            message.collect_claims();
        }

        place.begin(&self.id, self.row, target.timeout);
        let judgement = self.judge(&target.handler, &message, place).await;
        place.end();

        if judgement.may_wait_for_later_message()
            && let Some(caller) = target.consumer()
            // Box the future, because otherwise this rare path would enlarge the task of every message.
            && let Some(handler) = erased(self.next_to_be_held_up(caller)).await
        {
            message.mark_as_holding_up(&handler);
        }
        // The database's only writer was busy with something else, so the message's next handler has to wait for this one.
        let is_locked_out = judgement.verdict.reason() == Reason::InFlight && judgement.culprit == Culprit::Database;
        if DB::MOST_WRITERS == 1 && is_locked_out && target.has_rivals {
            return CallResult::blocked(Blocker::Busy, "another transaction is writing to the database");
        }
        self.note_call(target, &judgement, &message);
        if let Some((unmarked, handler)) = self.status().unmarked.get().zip(target.consumer()) {
            let call = (handler, Arc::clone(&self.id));
            if matches!(judgement.verdict, Verdict::Redeliver { .. }) && message.has_unmarked_error() {
                unmarked.lock().insert(call, judgement.error.clone());
            } else {
                unmarked.lock().remove(&call);
            }
        }
        let claims = if is_kept { message.take_claims() } else { Vec::new() };
        CallResult::judged(judgement, message.received, claims)
    }

    /// Counts a handler call in the metrics, and logs it if it failed. A call does not count as failed if it only has
    /// to wait: for a concurrent delivery of the same message, for an earlier `version`, or because it has snoozed.
    fn note_call(&self, target: &Target<DB>, judgement: &Judgement, message: &Message<DB>) {
        let meters = &self.status().meters;
        let next = match judgement.verdict.reason() {
            Reason::Done => {
                meters.succeeded.fetch_add(1, Relaxed);
                return;
            }
            Reason::InFlight | Reason::Early | Reason::Snoozed => return,
            Reason::Outage => "waits for the outage to end",
            _ if judgement.may_wait_for_later_message() => &message.with_held_up("is tried again"),
            _ => "is tried again",
        };
        let sequel = match judgement.verdict {
            Verdict::Redeliver { after, .. } => Sequel::Retry { next, after },
            _ => judgement.given_up.map_or(Sequel::DeadLetter, Sequel::GivenUp),
        };
        meters.failed.fetch_add(1, Relaxed);
        let error = message.last_failure();
        let error = error.as_deref().unwrap_or(&judgement.error);
        if let Some(workload) = target.workload() {
            workload.note_failure(&self.id, error);
        }
        self.log(target.consumer(), message, error, sequel);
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
    async fn judge(&self, handler: &HandlerFn<DB>, message: &Message<DB>, place: &Arc<Place>) -> Judgement {
        match self.call_handler(handler, message, place).await {
            Ok(judgement) => judgement,
            Err(AbortCause::Panicked(panic)) => erased(self.judge_panicked(handler, message, place, panic)).await,
            Err(AbortCause::TimedOut(time)) => {
                let error = timeout_error(time);
                // Box the future, because otherwise this rare path would enlarge the task of every message.
                erased(self.judge_cancelled(handler, message, place, error)).await
            }
            // The call was dropped because its database stopped answering or ended the transaction. `excuse` returns an
            // error if the message cannot be at fault, which then costs no attempt. Otherwise treat it like a timeout.
            Err(AbortCause::Abandoned(why)) => match why.excuse() {
                Some(error) => Judgement::from_result(message, &Err::<(), _>(error)),
                None => erased(self.judge_cancelled(handler, message, place, why.to_string())).await,
            },
        }
    }

    /// Decides whether to retry or dead-letter a message whose handler has panicked. That counts as a failed attempt.
    async fn judge_panicked(
        &self,
        handler: &HandlerFn<DB>,
        message: &Message<DB>,
        place: &Arc<Place>,
        panic: String,
    ) -> Judgement {
        // A handler with `attempts` counts its own failures in the database. Call it once more: it then records this
        // failure, and does not run its body.
        if message.note_panic(&panic)
            && let Ok(recorded) = self.call_handler(handler, message, place).await
        {
            return recorded.of_aborted_call(message);
        }
        Judgement::from_result(message, &Err::<(), _>(Marked::panicked_with(&panic)))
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
            if let Ok(recorded) = self.call_handler(handler, message, place).await {
                return recorded.of_aborted_call(message);
            }
            let unrecorded = match place.entrance.workload.as_deref().and_then(Workload::obstacle) {
                Some(obstacle) => format!("{error}; {}", obstacle.what),
                None => format!("{error}, and the database has not recorded that in time"),
            };
            return Judgement::failed(message, Marked::outage(unrecorded));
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
        #[cfg(not(feature = "opentelemetry"))]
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
