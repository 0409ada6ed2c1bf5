//! Cancels a call to an external system once its timeout passes or the delivery's lease on the call ends, so that it
//! cannot send a late request.

use std::future::poll_fn;
use std::pin::pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::error::mark::Marked;
use crate::features::effects::effect::{Answer, Failed};
use crate::util::sqlx_internals::sleep;
use crate::verdict::moment::Moment;

/// A deadline, as a start and a duration. For a lease, the start is taken before the database grants it, so this
/// deadline is never later than the real one.
#[derive(Clone, Copy)]
pub(crate) struct Deadline(pub(crate) Moment, pub(crate) Duration);

impl Deadline {
    pub(crate) fn left(self) -> Duration {
        self.1.saturating_sub(self.0.elapsed())
    }
}

/// A call whose deadlines are checked before each poll. One check at the start would not be enough, because the process
/// may freeze during the client's DNS lookup or handshake.
pub(crate) struct TimedCall<'a, T> {
    call: Option<BoxFuture<'a, Answer<T>>>,
    answer: Option<Answer<T>>,
    has_started: bool,
    /// When the call must end: at its timeout, or sooner if the provider may forget the idempotency key before then.
    limit: Deadline,
    lease: Deadline,
    alarm: BoxFuture<'static, ()>,
}

impl<'a, T> TimedCall<'a, T> {
    pub(crate) fn new(call: BoxFuture<'a, Answer<T>>, limit: Deadline, lease: Deadline) -> Self {
        Self {
            call: Some(call),
            answer: None,
            has_started: false,
            limit,
            lease,
            alarm: Box::pin(sleep(limit.left().min(lease.left()))),
        }
    }

    /// Runs a call that needs no lease.
    pub(crate) async fn within(call: BoxFuture<'a, Answer<T>>, limit: Deadline) -> Answer<T> {
        Self::new(call, limit, limit).answer().await
    }

    pub(crate) fn set_lease(&mut self, lease: Deadline) {
        self.lease = lease;
        self.alarm = Box::pin(sleep(self.left()));
    }

    /// Waits for the answer. If this future is dropped, the call goes on.
    pub(crate) async fn answer(&mut self) -> Answer<T> {
        poll_fn(|context| {
            self.advance(context);
            self.answer.take().map_or(Poll::Pending, Poll::Ready)
        })
        .await
    }

    /// Awaits `other`, and keeps polling the call to the provider meanwhile.
    pub(crate) async fn beside<F: Future>(&mut self, other: F) -> F::Output {
        let mut other = pin!(other);
        poll_fn(|context| {
            self.advance(context);
            other.as_mut().poll(context)
        })
        .await
    }

    /// Polls the call once, or drops it if a deadline passed. The outcome goes into `self.answer`.
    fn advance(&mut self, context: &mut Context<'_>) {
        let Some(mut call) = self.call.take() else {
            return;
        };

        if self.alarm.as_mut().poll(context).is_ready() || self.left().is_zero() {
            self.answer = Some(Err(if self.has_started {
                Failed::unknown("the provider did not answer in time")
            } else {
                Failed::rejected(Marked::outage("its time was up before it could start"))
            }));
            return;
        }
        self.has_started = true;
        match call.as_mut().poll(context) {
            Poll::Ready(answer) => self.answer = Some(answer),
            Poll::Pending => self.call = Some(call),
        }
    }

    fn left(&self) -> Duration {
        self.limit.left().min(self.lease.left())
    }
}
