//! Lets a message wait for its retry: in the process, at the broker or, if it came from there, in the inbox.

use std::time::Duration;

use idem::Backend;
use tokio::time::{Instant, sleep};

use crate::delivery::context::Delivery;
use crate::delivery::decide::{Cause, Delay};
use crate::delivery::entrance::Round;
use crate::delivery::outages::ANY_HANDLER;
use crate::delivery::record::HandlerCall;
use crate::delivery::result::Interruption;
use crate::delivery::state::{Blocker, CallState, Culprit, FailureKind, Wait};
use crate::health::wait::Why;

impl<DB: Backend> Delivery<'_, DB> {
    /// Does the bookkeeping before a message waits, in the process or at the broker: pauses the consumer after an
    /// outage, releases the permits, counts the attempt, and updates the health.
    pub(super) fn begin_delay(&mut self, delay: Delay) {
        // Pause the consumer before releasing the permit, so that the permit does not admit another message during an
        // outage. Only a message that failed in its COMMIT may have released its permit already.
        if delay.cause == Cause::Outage {
            self.shared.entrance.close_for(delay.after, self.round);
        }
        self.slot = None;
        if delay.cause == Cause::Error {
            self.message.count.attempt = self.message.count.attempt.saturating_add(1);
        }
        // Let the later messages of the key overtake this one. It waits for a message with an earlier `version`, which
        // may be among them.
        if delay.cause == Cause::Early {
            *self.key_permit = None;
            self.tracked.leave_lane();
        }

        // Give the health check the handler's error, and the inbox's if it has refused the message.
        let own_error = self.calls[delay.call].error_for_health();
        let error = match self.inbox_error.take() {
            Some(inbox_error) if inbox_error != own_error.full => own_error.map(|own| format!("{own}; {inbox_error}")),
            _ => own_error.clone(),
        };
        // Another delivery's call may take as long as the handler's timeout allows.
        let timeout = if delay.cause == Cause::InFlight {
            self.calls[delay.call].target.timeout
        } else {
            None
        };
        self.tracked.failed(&error, timeout);

        // Keep an earlier `hold`, so that its start time stays.
        if !delay.is_held {
            self.hold = None;
        } else if self.hold.is_none() {
            let why = if delay.cause == Cause::Pause {
                Why::Fault
            } else {
                Why::Outage
            };
            self.hold = Some(self.status().hold(why, &error));
        }
        self.waiting_since.get_or_insert_with(Instant::now);
    }

    /// Sleeps for the delay with the message in the process, and then prepares its handlers to be called again.
    pub(super) async fn sleep(&mut self, delay: Delay) -> Result<(), Interruption> {
        if delay.is_expected {
            self.tracked.allow_delay(delay.after);
        }
        self.tracked.enter(Why::Retry);
        self.unless_cancelled(sleep(delay.after)).await?;
        self.tracked.enter(Why::Place);
        self.round = Round::Retry;
        self.has_tried_inbox = false;
        self.message.received = self.message.received_anew();
        self.calls.iter_mut().for_each(HandlerCall::wake);
        Ok(())
    }

    /// Asks the broker to deliver the message again after `best`, or at least `least`. Returns whether the broker took
    /// the message back.
    pub(super) async fn return_to_broker(&self, delay: Delay, least: Duration, best: Duration) -> bool {
        self.tracked.enter(Why::Settlement);
        let settlement = &self.shared.settlement;
        let postponing = settlement.postpone(
            &self.upstream,
            &self.message.received,
            self.message.count.attempt,
            least,
            best,
        );
        let Some(time) = postponing.await else { return false };
        let error = self.calls[delay.call].error_for_health();
        self.tracked.returned(error, time);
        if matches!(delay.cause, Cause::Outage | Cause::Undecided) {
            self.shared.outages().note_doubt(ANY_HANDLER, error, time);
        }
        true
    }

    /// Puts a message that came from the inbox back there, with this wait and with the error of the call at index
    /// `call`. `is_in_doubt` says that the failure may be an outage. The health check is always told of the wait, but
    /// only `settled` counts as progress.
    pub(super) fn return_to_inbox(&self, call: usize, wait: Wait, is_in_doubt: bool) {
        let call = &self.calls[call];
        self.tracked.returned(call.error_for_health(), wait.after);
        if let CallState::Blocked(Blocker::OtherHandler | Blocker::Sibling) = call.state() {
            // The message only waits for another handler. That is no progress, or the health check would miss that the other
            // handler is stuck. A paused one is meant to be.
            if call.is_behind_pause {
                self.tracked.settled();
            }
            match call.state() {
                CallState::Blocked(Blocker::OtherHandler) => {
                    self.upstream.handle.wait_for_handler(wait, &call.held_up_by);
                }
                _ => self.upstream.handle.wait_again(wait, Some(call.error())),
            }
            return;
        }

        let outages = self.shared.outages();
        let handler = call.target.consumer().unwrap_or(ANY_HANDLER);
        if is_in_doubt && (call.failure().is_none() || !outages.works(handler)) {
            // The failure may be an outage, so do not call `settled`. The consumer then becomes unhealthy if no
            // other message succeeds.
            outages.note_doubt(handler, call.error_for_health(), wait.after);
        } else {
            // This is an ordinary wait for a retry, so the consumer is working as it should.
            self.tracked.settled();
        }
        self.leave_retry_to_replicas(call);
        self.upstream.handle.wait_again(wait, call.failure());
    }

    /// Lets another replica have the next try, if a provider may be unreachable only from here. This process could
    /// otherwise win the row each time, because its own pause ends just when the row is due.
    fn leave_retry_to_replicas(&self, call: &HandlerCall<DB>) {
        let (CallState::Failed(failure), Some(handler)) = (call.state(), call.target.consumer()) else {
            return;
        };
        if let Some(service) = self.shared.service.get()
            && matches!(failure.kind, FailureKind::Outage | FailureKind::Undecided)
            && failure.culprit == Culprit::Other
            && !self.shared.outages().has_just_succeeded(handler)
            && service.replicas.has_others()
        {
            service.store.leave_to_others(handler, failure.after);
        }
    }
}
