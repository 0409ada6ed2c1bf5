//! One message, from its arrival until the broker may forget it, or has it back.

pub(crate) mod admission;
mod call;
pub(crate) mod calls;
pub(crate) mod handler;
mod handover;
pub(crate) mod lanes;
#[cfg(feature = "opentelemetry")]
pub(crate) mod otel;
pub(crate) mod outages;
pub(crate) mod park;
pub(crate) mod place;
pub(crate) mod replicas;
pub(crate) mod settlement;
pub(crate) mod shared;
pub(crate) mod state;
mod waiting;

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::failures::{ID_HEADER, Reason};
use idem::{Backend, Policy, Received, Verdict};
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::brokers::{Incoming, Letter};
use crate::consumer::progress::{Phase, Tracked};
use crate::delivery::admission::{Call, LONGEST_PAUSE, Permits, next_pause};
use crate::delivery::calls::{HandlerCall, Obstacle, Unstored};
use crate::delivery::handler::Judged;
use crate::delivery::lanes::KeyPermit;
use crate::delivery::settlement::Upstream;
use crate::delivery::shared::Shared;
use crate::error::{Error, describe};
use crate::message::origin;
use crate::message::reader::Opened;

/// From this length on, a message spends its wait at the broker, although the broker counts that as a delivery.
pub(crate) const LONG_WAIT: Duration = Duration::from_secs(10);

/// The longest that a waiting message is handed back to the broker for, to make room for others.
const LONGEST_POSTPONEMENT: Duration = Duration::from_mins(5);

/// What the log says about a message that is not tried again.
pub(crate) const DEAD_LETTER: &str = "is a dead letter";

/// Settles the message, unless it is cancelled first. The message keeps its key's permit until then.
pub(crate) async fn deliver<DB: Backend>(
    shared: &Shared<DB>,
    incoming: Incoming,
    identified: Result<(String, Option<Arc<Opened>>), String>,
    (tracked, key_permit): (Tracked, &mut Option<KeyPermit>),
    failures: mpsc::UnboundedSender<Error>,
) {
    let _unsettled = shared.settlement.status.meters.unsettled.count();
    let _reservation = incoming.reservation;
    let count = DeliveryCount {
        attempt: incoming.attempt,
        is_redelivered: incoming.is_redelivered,
        sent: incoming.sent,
    };
    let mut delivery = Delivery {
        shared,
        received: count.received(&shared.policy, incoming.payload, incoming.headers),
        count,
        cancelled: incoming.cancelled,
        upstream: Upstream {
            handle: incoming.handle,
            failures,
        },
        tracked,
        key: key_permit.as_ref().map(|permit| permit.key.clone()),
        paused: Vec::new(),
        key_permit,
        opened: None,
        is_copy: incoming.origin.copy_for.is_some(),
    };
    let copy_for = incoming.origin.copy_for;
    let mut routed = identified.and_then(|(id, opened)| {
        let mut targets = (shared.route)(&delivery.received, opened.as_deref())?;
        if let Some(handler) = &copy_for {
            targets.retain(|target| target.consumer() == Some(handler));
            if targets.is_empty() {
                return Err(format!(
                    "the message has waited for `{handler}`, but no route leads it there any more"
                ));
            }
        }
        // The budget has counted the bytes that arrived. An envelope that inflates is opened again for each call.
        let payload = delivery.received.payload();
        delivery.opened = opened.filter(|opened| !opened.is_inflated(payload));
        let calls: Vec<_> = targets.into_iter().map(HandlerCall::new).collect();
        Ok((Arc::<str>::from(id), calls))
    });
    let followed = match &mut routed {
        Ok((id, calls)) => delivery.follow(id, calls).await,
        Err(_) => None,
    };
    // Wait for this message's turn even if it was cancelled. Otherwise the next message of its key could start while
    // the previous one still runs.
    if let Some(key_permit) = delivery.key_permit {
        key_permit.wait().await;
    }
    if let Some(handler) = &copy_for
        && delivery.takes_copy(handler).await.is_none()
    {
        return;
    }
    match routed {
        Ok((id, calls)) => delivery.attempts(id, calls, followed).await,
        Err(reason) => delivery.refuse(copy_for, reason).await,
    };
}

/// What a handler is told about the earlier deliveries of a message.
struct DeliveryCount {
    attempt: u32,
    is_redelivered: bool,
    sent: SystemTime,
}

impl DeliveryCount {
    /// A `Received` remembers its verdict, so each attempt needs its own.
    fn received(&self, policy: &Policy, payload: Vec<u8>, headers: Vec<(String, Vec<u8>)>) -> Received {
        let received = Received::new(payload)
            .policy(policy)
            .attempt(self.attempt)
            .redelivered(self.is_redelivered)
            .age(self.sent.elapsed().unwrap_or_default());
        let add = |received: Received, (name, value)| received.header(name, value);
        headers.into_iter().fold(received, add)
    }
}

struct Delivery<'a, DB: Backend> {
    shared: &'a Shared<DB>,
    received: Received,
    count: DeliveryCount,
    cancelled: CancellationToken,
    upstream: Upstream,
    tracked: Tracked,
    key_permit: &'a mut Option<KeyPermit>,
    opened: Option<Arc<Opened>>,
    /// Whether the message comes from the inbox, where it has waited for one handler.
    is_copy: bool,
    /// The key that orders the message.
    key: Option<Vec<u8>>,
    /// The handlers that are paused, and get the message as a letter.
    paused: Vec<&'static str>,
}

/// The methods return `None` if the message was cancelled, or has gone back to the inbox.
impl<DB: Backend> Delivery<'_, DB> {
    /// `followed` is the verdict of a first call that has already been made.
    async fn attempts(
        &mut self,
        id: Arc<str>,
        mut calls: Vec<HandlerCall<DB>>,
        mut followed: Option<Judged>,
    ) -> Option<()> {
        let Shared { gate, settlement, .. } = self.shared;
        let mut held = None;
        let mut call = Call::First;
        let mut first_refused: Option<Instant> = None;
        loop {
            self.tracked.enter(Phase::Ready);
            let (judged, place) = if let Some(judged) = followed.take() {
                (judged, None)
            } else {
                self.keep_order(&mut calls).await;
                let (judged, place) = self.call_when_admitted(&id, &mut calls, call, None).await?;
                (judged, Some(place))
            };
            let judged = self.wait_in_inbox(&mut calls, judged, first_refused).await?;
            let Judged { verdict, error, .. } = judged;
            let is_paused = calls.iter().any(|call| call.obstacle == Some(Obstacle::Operator));
            match verdict {
                Verdict::Redeliver {
                    after,
                    reason: Reason::Outage,
                } if !is_paused => gate.close_for(after, call),
                Verdict::Acknowledge { .. } => gate.open(),
                _ => {}
            }
            call = Call::Retry;
            let is_in_doubt = matches!(verdict.reason(), Reason::Outage | Reason::Undecided);
            drop((place, held.take_if(|_| !is_in_doubt)));
            let (after, reason) = match verdict {
                Verdict::Acknowledge {
                    reason: Reason::GivenUp,
                }
                | Verdict::DeadLetter { .. } => {
                    self.hand_over().await?;
                    let unstored = calls.into_iter().filter_map(HandlerCall::into_unstored);
                    return self.dead_letter(&error, unstored.collect()).await;
                }
                Verdict::Acknowledge { .. } => break,
                Verdict::Redeliver { after, reason } => (after, reason),
            };
            self.tracked.failed(&error);
            match reason {
                Reason::Outage => held = held.or_else(|| Some(settlement.status.hold(&error))),
                Reason::Failed => self.count.attempt = self.count.attempt.saturating_add(1),
                // This version has arrived before its predecessor, which may be behind it in the lane. So it waits
                // without blocking the other messages of its key.
                Reason::Early => {
                    *self.key_permit = None;
                    self.tracked.leave_lane();
                }
                _ => {}
            }
            let waited = first_refused.get_or_insert_with(Instant::now).elapsed();
            if self.postpone(reason, after, waited, held.is_some()).await {
                return Some(());
            }
            // A short wait that counts as no attempt can be repeated for ever, so it still counts towards a stall.
            if reason == Reason::Failed || (after >= self.shared.long_wait && !is_in_doubt) {
                self.tracked.allow_delay(after);
            }
            self.tracked.enter(Phase::Delayed);
            self.unless_cancelled(sleep(after)).await?;
            self.received = self.received_anew();
        }
        self.hand_over().await?;
        self.acknowledge().await;
        Some(())
    }

    /// Makes a dead letter of a message that reaches no handler here, unless another version has one for it.
    async fn refuse(&self, consumer: Option<String>, reason: String) -> Option<()> {
        self.until_unpaused().await?;
        if self.hand_over().await? {
            self.acknowledge().await;
            return Some(());
        }
        self.log(None, &reason, DEAD_LETTER);
        let letter = Unstored {
            consumer,
            received: self.received_for_letter(),
            reason: reason.clone(),
        };
        self.dead_letter(&reason, vec![letter]).await
    }

    fn log(&self, consumer: Option<&str>, error: &str, next: &str) {
        let status = &self.shared.settlement.status;
        if let Some(failures) = status.failures.get() {
            let id = origin::text(&self.received, ID_HEADER).unwrap_or_default();
            failures.write(consumer.unwrap_or(&status.consumer), id, error, next);
        }
    }

    /// The letter of a copy is only for that copy's handler, because the others have had the message.
    fn received_for_letter(&self) -> Received {
        if !self.is_copy {
            return self.received.clone();
        }
        let name = self.shared.settlement.status.consumer.as_str();
        self.received_anew()
            .header(origin::LOOP, name)
            .header(origin::HANDLER, origin::ANY_FUNCTION)
    }

    fn received_anew(&self) -> Received {
        let (payload, headers) = (self.received.payload().to_vec(), self.received.headers().to_vec());
        self.count.received(&self.shared.policy, payload, headers)
    }

    /// Tries to hand the message back to the broker for its wait, and returns whether that has happened. Other messages
    /// would overtake it there, and the broker counts each return, so a wait that counts as no attempt stays in the
    /// process unless it is long.
    async fn postpone(&self, reason: Reason, after: Duration, waited: Duration, is_held: bool) -> bool {
        let long = self.shared.long_wait;
        // Brokers deliver a message that is due before a new one. So a message that makes room stays away for longer
        // than it has waited. Otherwise it would take the room that the next one makes.
        let postponement = LONGEST_POSTPONEMENT.min(2 * waited).max(after);
        let (least, best) = match reason {
            _ if self.key_permit.is_some() => return false,
            Reason::Undecided if is_held => (after, postponement),
            Reason::Failed | Reason::Undecided | Reason::Early => (after, after),
            // The loop's own pauses are shorter, so this is a provider's `Retry-After`.
            Reason::Outage if after > long.saturating_add(2 * LONGEST_PAUSE) => (after, after),
            // A call that comes too soon only says how much longer to wait.
            Reason::InFlight if after.max(waited) >= long => (after.min(long / 10), postponement),
            _ => return false,
        };
        if least.is_zero() {
            return false;
        }
        self.tracked.enter(Phase::Settling);
        let (settlement, message) = (&self.shared.settlement, (&self.received, self.count.attempt));
        let Some(time) = settlement.postpone(&self.upstream, message, least, best).await else {
            return false;
        };
        match reason {
            Reason::Outage | Reason::Undecided => self.tracked.returned_in_doubt(time),
            _ => self.tracked.returned(time),
        }
        true
    }

    /// Stores the dead letters that the table lacks, then sends the message down the broker's own route, and only then
    /// acknowledges it.
    async fn dead_letter(&self, reason: &str, mut unstored: Vec<Unstored>) -> Option<()> {
        let Shared { gate, settlement, .. } = self.shared;
        let (mut pauses, mut held) = (0, None);
        loop {
            // A flood of bad messages must not take more connections than good ones would.
            self.tracked.enter(Phase::Ready);
            let permit = self.unless_cancelled(gate.enter(Call::First, held.is_some())).await??;
            self.tracked.enter(Phase::Settling);
            // The future is boxed. Otherwise every message's task would have its size.
            let Err(error) = Box::pin(self.store_and_forward(permit, reason, &mut unstored)).await else {
                break;
            };
            settlement.status.report(&error);
            held = held.or_else(|| Some(settlement.status.hold(&describe(&error))));
            self.unless_cancelled(sleep(next_pause(&mut pauses))).await?;
        }
        self.acknowledge().await;
        Some(())
    }

    async fn store_and_forward(
        &self,
        permit: Permits<'_>,
        reason: &str,
        unstored: &mut Vec<Unstored>,
    ) -> Result<(), Error> {
        let (settlement, received) = (&self.shared.settlement, &self.received);
        while let Some(letter) = unstored.last()
            && settlement.store(letter).await?
        {
            unstored.pop();
        }
        drop(permit);
        let letter = Letter {
            received,
            reason,
            is_stored: unstored.is_empty(),
        };
        settlement.forward(&self.upstream, letter).await
    }

    async fn acknowledge(&self) {
        self.tracked.enter(Phase::Settling);
        if self.shared.settlement.acknowledge(&self.upstream).await {
            self.tracked.settled();
        }
    }

    /// The cancellation wins if both are ready, because a cancelled predecessor gives up its key's permit without being
    /// settled.
    async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let waited = self.cancelled.run_until_cancelled(wait).await;
        waited.filter(|_| !self.cancelled.is_cancelled())
    }
}
