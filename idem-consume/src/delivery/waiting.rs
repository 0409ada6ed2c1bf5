//! Lets each handler's call wait in the inbox, so that the message need not wait in the process.

use std::time::Duration;

use idem::failures::{Culprit, Reason};
use idem::{Backend, Verdict};
use tokio::time::Instant;

use crate::delivery::calls::{HandlerCall, Obstacle, combine};
use crate::delivery::handler::Judged;
use crate::delivery::park::{Parcel, Purpose};
use crate::delivery::shared::InboxParts;
use crate::delivery::state::{Wait, WaitReason};
use crate::delivery::{Delivery, LONG_WAIT};

/// A message that waits for less than this in all stays in the process. It is also the time between two tries to store one.
const SHORT: Duration = Duration::from_secs(1);

impl<DB: Backend> Delivery<'_, DB> {
    /// Puts off the calls of the handlers for which an earlier message of this key still waits.
    pub(super) async fn keep_order(&mut self, calls: &mut [HandlerCall<DB>]) {
        let (Some(_), Some(store), Some(permit)) = (self.shared.inbox(), self.shared.store(), &*self.key_permit) else {
            return;
        };
        let open = calls.iter_mut().filter(|call| call.is_open());
        let ordered: Vec<_> = open.filter_map(|call| Some((call.target.consumer()?, call))).collect();
        if ordered.is_empty() {
            return;
        }
        let handlers: Vec<_> = ordered.iter().map(|(handler, _)| *handler).collect();
        let occupied = store.handlers_with_copies(&permit.key, &handlers).await;
        for (handler, call) in ordered {
            let (obstacle, why) = match &occupied {
                Ok(occupied) if occupied.contains(&handler) => {
                    (Obstacle::Order, "an earlier message of its key waits in the inbox")
                }
                Ok(_) => {
                    call.obstacle
                        .take_if(|it| matches!(it, Obstacle::Order | Obstacle::Lookup));
                    continue;
                }
                Err(error) => (Obstacle::Lookup, error.as_str()),
            };
            call.put_off(obstacle, SHORT, why, self.received.clone());
        }
    }

    pub(super) fn has_outage(&self, calls: &[HandlerCall<DB>]) -> bool {
        let mut handlers = calls.iter().filter_map(|call| call.target.consumer());
        (self.shared.inbox()).is_some_and(|inbox| handlers.any(|handler| inbox.outages.contains(handler)))
    }

    /// Puts the call off if its handler is paused, and returns whether it is.
    pub(super) fn is_paused(&self, call: &mut HandlerCall<DB>) -> bool {
        let handler = self.shared.inbox().zip(call.target.consumer());
        let is_paused = handler.is_some_and(|(inbox, handler)| !inbox.outages.admit(handler));
        if is_paused {
            let why = "its handler waits for an outage to end";
            call.put_off(Obstacle::Pause, SHORT, why, self.received.clone());
        }
        is_paused
    }

    /// Pauses a handler that has met an outage, and ends the outage of one that has got through.
    pub(super) fn note_outage(&self, call: &HandlerCall<DB>, judged: &Judged) {
        let Some((inbox, handler)) = self.shared.inbox().zip(call.target.consumer()) else {
            return;
        };
        match (judged.verdict, judged.verdict.reason(), judged.culprit) {
            // The circuit breaker takes many missing rows for an outage. A pause would hold up the messages that write them.
            (_, _, Culprit::MissingRow) => inbox.outages.end(handler),
            (Verdict::Redeliver { after, .. }, Reason::Outage, Culprit::Other) => {
                inbox.outages.begin(handler, after, &judged.error);
            }
            (_, Reason::Outage | Reason::Undecided | Reason::InFlight, _) => inbox.outages.try_again(handler, SHORT),
            _ => inbox.outages.end(handler),
        }
    }

    /// Stores a copy for each call that has to wait long, and returns the verdict on the others. A call whose copy cannot
    /// be stored waits in the process. Returns `None` for a message that is such a copy, and has gone back to the inbox.
    pub(super) async fn wait_in_inbox(
        &mut self,
        calls: &mut [HandlerCall<DB>],
        judged: Judged,
        first_refused: Option<Instant>,
    ) -> Option<Judged> {
        let (Some(inbox), Verdict::Redeliver { .. }) = (self.shared.inbox(), judged.verdict) else {
            return Some(judged);
        };
        if self.is_copy {
            let all = calls.iter().filter_map(|call| Some((self.wait_of(inbox, call)?, call)));
            let (wait, call) = all.max_by_key(|(wait, _)| (wait.holds_key, wait.after))?;
            self.tracked.failed(&judged.error);
            // Only other messages can show whether this is an outage. If none succeeds, the health has to say so.
            if judged.verdict.reason() == Reason::Undecided {
                self.tracked.returned_in_doubt(wait.after);
            } else {
                self.tracked.returned(wait.after);
                self.tracked.settled();
            }
            self.upstream.handle.wait_again(wait, call.own_error());
            return None;
        }
        let waited = first_refused.map(|since| since.elapsed()).unwrap_or_default();
        let mut refusal = None;
        for call in &mut *calls {
            let is_shared = call.judged().is_some_and(|judged| judged.culprit == Culprit::Database);
            // Once a copy is stored, the key's later messages reach the other handlers first. So a message stays in the
            // process for as long as they would meet the same obstacle, or another delivery is about to finish it.
            let is_long = |wait: &Wait| match wait.reason {
                _ if call.obstacle == Some(Obstacle::Lookup) => false,
                _ if !wait.holds_key => true,
                WaitReason::Outage => !is_shared,
                WaitReason::InFlight => wait.after >= LONG_WAIT,
                WaitReason::Failed if is_shared => wait.after >= LONG_WAIT,
                WaitReason::Failed => wait.after.saturating_add(waited) >= SHORT,
                _ => true,
            };
            let (Some(wait), Some(handler)) = (self.wait_of(inbox, call).filter(is_long), call.target.consumer())
            else {
                continue;
            };
            let parcel = Parcel {
                handler,
                message: &self.received,
                sent: self.count.sent,
                key: self.key_permit.as_ref().map(|permit| &permit.key[..]),
                purpose: Purpose::Wait {
                    wait,
                    error: call.own_error(),
                },
            };
            match self.shared.store()?.put(parcel).await {
                Ok(()) => call.hand_over(),
                Err(error) => refusal = Some(error),
            }
        }
        let mut judged = combine(calls);
        if let Some(refusal) = refusal.filter(|refusal| *refusal != judged.error) {
            judged.error = format!("{}; {refusal}", judged.error);
        }
        Some(judged)
    }

    /// What a call has to wait for, unless it has ended for good.
    fn wait_of(&self, inbox: &InboxParts, call: &HandlerCall<DB>) -> Option<Wait> {
        let judged = call.judged()?;
        let Verdict::Redeliver { after, reason } = judged.verdict else {
            return None;
        };
        let state = match reason {
            _ if call.obstacle == Some(Obstacle::Order) => WaitReason::Behind,
            _ if call.obstacle == Some(Obstacle::Operator) => WaitReason::Ready,
            _ if judged.culprit == Culprit::MissingRow => WaitReason::Failed,
            Reason::Outage | Reason::Undecided => WaitReason::Outage,
            Reason::Early => WaitReason::Early,
            Reason::InFlight => WaitReason::InFlight,
            _ => WaitReason::Failed,
        };
        let was_called = call.obstacle.is_none();
        let is_overtaken =
            reason == Reason::Early || judged.culprit == Culprit::MissingRow && inbox.overtakes_missing_rows;
        Some(Wait {
            reason: state,
            // A call that was not made stays due, so that it comes before those that have failed.
            after: if was_called { after } else { Duration::ZERO },
            attempt: self.count.attempt.saturating_add((reason == Reason::Failed).into()),
            holds_key: !is_overtaken,
        })
    }
}
