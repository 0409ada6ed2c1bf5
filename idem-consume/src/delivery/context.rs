//! The state of one message while this process delivers it.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::failures::ID_HEADER;
use idem::{Backend, Received};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::brokers::budget::Reservation;
use crate::brokers::{INBOX, Incoming};
use crate::consumer::control::{Impairment, Status};
use crate::consumer::meters::GaugeGuard;
use crate::consumer::progress::ProgressHandle;
use crate::delivery::admission::Round;
use crate::delivery::calls::HandlerCall;
use crate::delivery::decide::{Facts, HandOver, Inbox, Order};
use crate::delivery::lanes::KeyPermit;
use crate::delivery::place::Place;
use crate::delivery::session::SessionLink;
use crate::delivery::settlement::Upstream;
use crate::delivery::shared::ConsumerParts;
use crate::delivery::state::{CallState, Turn};
use crate::log::Failure;
use crate::message::origin;
use crate::message::reader::OpenEnvelope;

/// What happens to a message after a failure that is logged.
#[derive(Clone, Copy)]
pub(super) enum Sequel<'a> {
    /// The message is tried again after this time, which `next` puts into words.
    Retry {
        next: &'a str,
        after: Duration,
    },
    DeadLetter,
}

/// Why a delivery, or one try at calling its handlers, ended early. The caller has nothing to clean up.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The connection to the broker has ended or is closing, so the broker delivers the message again.
    Cancelled,
    /// The call tried to share a transaction with its key's previous message, which did not succeed. The call has to be
    /// made again later.
    Withdrawn,
}

/// A message's id and what its envelope holds, or why the message cannot be read.
pub(crate) type Identity = Result<(String, Option<Arc<OpenEnvelope>>), String>;

/// A message that this process has received and not yet acknowledged or returned, with the state of each of its
/// handlers and the permits that it holds.
pub(crate) struct Delivery<'a, DB: Backend> {
    pub(super) shared: &'a ConsumerParts<DB>,
    pub(super) id: Arc<str>,
    pub(super) received: Received,
    pub(super) opened: Option<Arc<OpenEnvelope>>,
    pub(super) count: DeliveryCount,
    /// If the message is a copy from the inbox, the `consumer` name of the one handler that the copy is for.
    pub(super) copy_for: Option<String>,
    /// If the message is a copy from the inbox and has an ordering key, that key and the id of its row.
    pub(super) copy_place: Option<CopyPlace>,
    /// The message's ordering key. `None` if it has none, or if it is a copy from the inbox, whose key is in
    /// `copy_place`.
    pub(super) key: Option<Vec<u8>>,
    pub(super) calls: Vec<HandlerCall<DB>>,
    /// Why the message cannot be read or routed. `None` for a message that has handlers, or is ignored on purpose.
    pub(super) unroutable: Option<String>,

    /// `None` for a copy, until it is known which version of the service has to deliver it.
    pub(super) turn: Option<Turn>,
    pub(super) hand_over: HandOver,
    /// How long the message has waited in this process for the earlier messages of its key.
    pub(super) waited_for_key: Duration,
    pub(super) was_admitted: bool,
    pub(super) round: Round,
    /// Whether the delivery has already tried, since it last slept, to store the message in the inbox for a later
    /// retry.
    pub(super) has_tried_inbox: bool,
    /// The error from the last failed try to store the message in the inbox.
    pub(super) inbox_error: Option<String>,
    pub(super) waiting_since: Option<Instant>,

    /// The concurrency permits. They are kept after the handlers return, until the message waits or is acknowledged, so
    /// that the limit also bounds how many messages are being inserted into the inbox for a retry.
    pub(super) slot: Option<Arc<Place>>,
    /// Keeps the consumer unhealthy while an outage or a pause holds up the message.
    pub(super) hold: Option<(GaugeGuard<'a>, Impairment)>,
    pub(super) cancelled: CancellationToken,
    pub(super) upstream: Upstream,
    pub(super) tracked: ProgressHandle,
    /// The message's place in the queue of its key. The caller owns the permit, because it has to outlive a panic of
    /// the delivery.
    pub(super) key_permit: &'a mut Option<KeyPermit>,
    _reservation: Reservation,
    _unsettled: GaugeGuard<'a>,
}

/// The ordering key and the position of a copy in the inbox: a row that holds a message for one handler's retry.
pub(crate) struct CopyPlace {
    pub(crate) key: Vec<u8>,
    /// The id of the copy's row in the inbox table.
    pub(crate) position: i64,
}

/// What a handler is told about the earlier deliveries of a message.
pub(super) struct DeliveryCount {
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
    pub(super) sent: SystemTime,
}

impl DeliveryCount {
    /// Adds the count and the consumer's policy to what was received.
    fn describe<DB: Backend>(&self, shared: &ConsumerParts<DB>, received: Received) -> Received {
        received
            .read_from_database(shared.system == INBOX)
            .policy(&shared.policy)
            .attempt(self.attempt)
            .redelivered(self.is_redelivered)
            .age(self.sent.elapsed().unwrap_or_default())
    }
}

impl<'a, DB: Backend> Delivery<'a, DB> {
    /// Creates the delivery of a message that has just arrived, and finds its handlers.
    pub(crate) fn new(
        shared: &'a ConsumerParts<DB>,
        incoming: Incoming,
        identity: Identity,
        tracked: ProgressHandle,
        key_permit: &'a mut Option<KeyPermit>,
        copy_place: Option<CopyPlace>,
        session: Arc<SessionLink>,
    ) -> Self {
        let count = DeliveryCount {
            attempt: incoming.attempt,
            is_redelivered: incoming.is_redelivered,
            sent: incoming.sent,
        };
        let received = Received::new(incoming.payload).with_headers(incoming.headers);
        let mut delivery = Self {
            shared,
            id: Arc::default(),
            received: count.describe(shared, received),
            opened: None,
            count,
            turn: match incoming.origin.copy_for {
                Some(_) => None,
                None => Some(Turn::Ours),
            },
            hand_over: HandOver::Pending,
            waited_for_key: Duration::ZERO,
            copy_for: incoming.origin.copy_for,
            copy_place,
            key: key_permit.as_ref().map(|permit| permit.key.clone()),
            calls: Vec::new(),
            unroutable: None,
            was_admitted: false,
            round: Round::First,
            has_tried_inbox: false,
            inbox_error: None,
            waiting_since: None,
            slot: None,
            hold: None,
            cancelled: incoming.cancelled,
            upstream: Upstream {
                handle: incoming.handle,
                session,
            },
            tracked,
            key_permit,
            _reservation: incoming.reservation,
            _unsettled: shared.settlement.status.meters.unsettled.count(),
        };
        delivery.unroutable = delivery.route(identity).err();
        delivery
    }

    /// Creates a call for each handler of the message. An error is the reason for the message's dead letter.
    fn route(&mut self, identity: Identity) -> Result<(), String> {
        let (id, opened) = identity?;
        let mut targets = (self.shared.route)(&self.received, opened.as_deref())?;
        if let Some(handler) = &self.copy_for {
            targets.retain(|target| target.consumer() == Some(handler));
            if targets.is_empty() {
                return Err(format!(
                    "the message has waited for `{handler}`, but no route leads it there any more"
                ));
            }
        }
        self.id = id.into();
        // Keep the opened envelope only if it was not decompressed, because the memory budget counts only the bytes
        // that arrived. A compressed envelope is opened again for each call.
        self.opened = opened.filter(|opened| !opened.is_inflated(self.received.payload()));
        self.calls = targets.into_iter().map(HandlerCall::new).collect();
        Ok(())
    }

    pub(super) fn states(&self) -> Vec<CallState> {
        self.calls.iter().map(HandlerCall::state).collect()
    }

    /// Collects what `decide::next` needs to know besides the states of the calls.
    pub(super) fn facts(&self) -> Facts {
        let inbox = self.shared.inbox();
        Facts {
            turn: self.turn,
            is_routed: self.unroutable.is_none(),
            hand_over: self.hand_over,
            was_admitted: self.was_admitted,
            inbox: match inbox {
                None => Inbox::None,
                Some(_) if self.copy_for.is_some() => Inbox::IsSource,
                Some(_) if self.has_tried_inbox => Inbox::Tried,
                Some(_) => Inbox::Available,
            },
            overtakes_missing_rows: inbox.is_some_and(|inbox| inbox.overtakes_missing_rows),
            order: match (&self.key, &self.key_permit) {
                (None, _) => Order::None,
                (Some(_), Some(_)) => Order::InLane,
                (Some(_), None) => Order::LeftLane,
            },
            attempt: self.count.attempt,
            waited: self.waiting_since.map(|since| since.elapsed()).unwrap_or_default(),
            age: self.count.sent.elapsed().unwrap_or_default(),
            was_held: self.hold.is_some(),
            long_wait: self.shared.long_wait,
        }
    }

    pub(super) fn status(&self) -> &'a Status {
        &self.shared.settlement.status
    }

    /// Returns a new `Received` for the message. Each attempt needs its own, because a `Received` remembers the outcome
    /// of the attempt that it was used for.
    pub(super) fn received_anew(&self) -> Received {
        // Leave room for the two headers that name a routed handler.
        let mut headers = Vec::with_capacity(self.received.headers().len() + 2);
        headers.extend_from_slice(self.received.headers());
        let received = self.received.with_same_payload().with_headers(headers);
        self.count.describe(self.shared, received)
    }

    /// Logs a failure of the message.
    pub(super) fn log(&self, handler: Option<&str>, received: &Received, error: &str, sequel: Sequel<'_>) {
        let status = self.status();
        let Some(failures) = status.failures.get() else { return };
        // Mark the failure as logged, so that storing its dead letter later does not log it again.
        received.mark_as_logged();
        let failure = Failure {
            consumer: handler.unwrap_or(&status.consumer),
            handler: handler.unwrap_or_default(),
            id: origin::text(&self.received, ID_HEADER).unwrap_or_default(),
            error,
        };
        match sequel {
            Sequel::Retry { next, after } => failures.write(failure, next, self.count.attempt, after),
            Sequel::DeadLetter => {
                failures.write_letter(failure, "is a dead letter", received.stored_letter(), received.advice());
            }
        }
    }

    /// Awaits `wait`, or fails if the broker connection has ended. The failure wins if both are ready: when the
    /// connection ends, the previous message of the key releases its permit without being acknowledged, and this
    /// message must not overtake it.
    pub(super) async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Result<T, Interruption> {
        match self.cancelled.run_until_cancelled(wait).await {
            Some(output) if !self.cancelled.is_cancelled() => Ok(output),
            _ => Err(Interruption::Cancelled),
        }
    }
}
