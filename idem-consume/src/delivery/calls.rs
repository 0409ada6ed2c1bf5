//! The handlers that one message is routed to, and the one verdict that follows from theirs.

use std::sync::Arc;
use std::time::Duration;

use idem::failures::Reason;
use idem::{Backend, Received, Verdict};
use tokio::time::Instant;

use crate::delivery::handler::{Handler, Judged};
use crate::message::reader::Opened;

/// Finds the handlers of a message. An error makes the message a dead letter.
pub(crate) type Route<DB> =
    Box<dyn Fn(&Received, Option<&Opened>) -> Result<Vec<Arc<Target<DB>>>, String> + Send + Sync>;

/// A handler that messages are routed to.
pub(crate) struct Target<DB: Backend> {
    pub(crate) handler: Handler<DB>,
    /// The handler's registration, under which it gets its own dead letters. A consumer's closure has none.
    pub(crate) declared: Option<&'static idem::retention::Handler>,
    /// Whether a key's messages may wait in the handler's queue together.
    pub(crate) takes_followers: bool,
}

impl<DB: Backend> Target<DB> {
    pub(crate) fn consumer(&self) -> Option<&'static str> {
        self.declared.map(|declared| declared.consumer)
    }
}

/// The address of a message's only handler, if that takes followers. A second handler would get the messages too late.
pub(crate) fn queue_of<DB: Backend>(calls: &[HandlerCall<DB>]) -> Option<usize> {
    let [call] = calls else { return None };
    call.target.takes_followers.then(|| Arc::as_ptr(&call.target).addr())
}

/// The route that leads every message to this closure.
pub(crate) fn always<DB: Backend>(handler: Handler<DB>) -> Route<DB> {
    let target = Arc::new(Target {
        handler,
        declared: None,
        takes_followers: false,
    });
    Box::new(move |_, _| Ok(vec![Arc::clone(&target)]))
}

/// The call of one handler for one message.
pub(crate) struct HandlerCall<DB: Backend> {
    pub(crate) target: Arc<Target<DB>>,
    /// The handler's last verdict, what it was given, and when.
    last: Option<(Judged, Received, Instant)>,
    /// Why the handler was not called, if that is its last verdict.
    pub(crate) obstacle: Option<Obstacle>,
}

/// What keeps a handler with an inbox from being called.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Obstacle {
    /// An earlier message of the key waits for it.
    Order,
    /// The inbox cannot be asked about that.
    Lookup,
    /// It is paused for an outage.
    Pause,
    /// An operator has paused it.
    Operator,
}

/// A dead letter that the loop has to store, because no handler has.
pub(crate) struct Unstored {
    /// `None` for the loop's own name.
    pub(crate) consumer: Option<String>,
    pub(crate) received: Received,
    pub(crate) reason: String,
}

impl<DB: Backend> HandlerCall<DB> {
    pub(crate) fn new(target: Arc<Target<DB>>) -> Self {
        Self {
            target,
            last: None,
            obstacle: None,
        }
    }

    /// Whether to call the handler now. A handler's own delay holds even if another's outage brings the message round
    /// sooner, which would otherwise use up its attempts.
    pub(crate) fn is_due(&mut self) -> bool {
        match &mut self.last {
            _ if matches!(self.obstacle, Some(Obstacle::Order | Obstacle::Lookup)) => false,
            None => true,
            Some((
                Judged {
                    verdict: Verdict::Redeliver { after, .. },
                    ..
                },
                _,
                since,
            )) => {
                let now = Instant::now();
                *after = after.saturating_sub(now - std::mem::replace(since, now));
                after.is_zero()
            }
            Some(_) => false,
        }
    }

    pub(crate) fn ended(&mut self, judged: Judged, received: Received) {
        self.last = Some((judged, received, Instant::now()));
        self.obstacle = None;
    }

    pub(crate) fn judged(&self) -> Option<&Judged> {
        self.last.as_ref().map(|(judged, ..)| judged)
    }

    /// The handler's last error, unless it was not called.
    pub(crate) fn own_error(&self) -> Option<&str> {
        match self.obstacle {
            Some(_) => None,
            None => Some(&self.judged()?.error),
        }
    }

    /// Whether the handler still has to be called.
    pub(crate) fn is_open(&self) -> bool {
        self.judged()
            .is_none_or(|it| matches!(it.verdict, Verdict::Redeliver { .. }))
    }

    /// Leaves the handler uncalled. Unless the inbox takes the call over, the message is held for this long.
    pub(crate) fn put_off(&mut self, obstacle: Obstacle, after: Duration, why: &str, received: Received) {
        let reason = Reason::Outage;
        self.ended(Judged::with(Verdict::Redeliver { after, reason }, why), received);
        self.obstacle = Some(obstacle);
    }

    /// Notes that the inbox has a copy for the handler.
    pub(crate) fn hand_over(&mut self) {
        if let Some((judged, ..)) = &mut self.last {
            *judged = Judged::with(Verdict::Acknowledge { reason: Reason::Done }, "");
        }
    }

    /// The handler's dead letter, if it has failed for good and has not stored one itself.
    pub(crate) fn into_unstored(self) -> Option<Unstored> {
        let (judged, received, _) = self.last?;
        matches!(judged.verdict, Verdict::DeadLetter { .. }).then(|| Unstored {
            consumer: self.target.consumer().map(str::to_owned),
            received,
            reason: judged.error,
        })
    }
}

/// The verdict on the message: it comes again while any handler needs it, and is done only if all are.
pub(crate) fn combine<DB: Backend>(calls: &[HandlerCall<DB>]) -> Judged {
    let all = calls.iter().filter_map(HandlerCall::judged);
    let delay = |judged: &Judged| match judged.verdict {
        Verdict::Redeliver { after, .. } => Some(after),
        _ => None,
    };
    let Some(gravest) = all
        .clone()
        .max_by_key(|judged| (gravity(judged.verdict), delay(judged)))
    else {
        return Judged::with(Verdict::Acknowledge { reason: Reason::Done }, "");
    };
    let mut combined = gravest.clone();
    // The broker remembers no handler's own delay, so the message waits for the longest. An outage's delay also pauses
    // other messages, and is not prolonged.
    if let Verdict::Redeliver { after, reason } = &mut combined.verdict
        && *reason != Reason::Outage
    {
        *after = all.filter_map(delay).max().unwrap_or(*after);
    }
    combined
}

fn gravity(verdict: Verdict) -> u8 {
    match (verdict, verdict.reason()) {
        (Verdict::Acknowledge { .. }, Reason::Done) => 0,
        (Verdict::Acknowledge { .. }, _) => 1,
        (Verdict::DeadLetter { .. }, _) => 2,
        // An early version leaves its lane, which it may do only if no other handler still needs its place.
        (_, Reason::Early) => 3,
        (_, Reason::Undecided) => 5,
        (_, Reason::Failed) => 6,
        (_, Reason::Outage) => 7,
        _ => 4,
    }
}
