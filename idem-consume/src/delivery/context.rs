//! All that a delivery knows and holds.

use std::sync::Arc;
use std::time::SystemTime;

use idem::failures::ID_HEADER;
use idem::{Backend, Received};
use tokio::sync::SemaphorePermit;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::brokers::budget::Reservation;
use crate::brokers::{INBOX, Incoming};
use crate::consumer::control::{Impairment, Status};
use crate::consumer::meters::Counted;
use crate::consumer::progress::Tracked;
use crate::delivery::admission::Round;
use crate::delivery::calls::HandlerCall;
use crate::delivery::decide::{Facts, Inbox, Order};
use crate::delivery::lanes::KeyPermit;
use crate::delivery::place::Place;
use crate::delivery::session::SessionLink;
use crate::delivery::settlement::Upstream;
use crate::delivery::shared::Shared;
use crate::delivery::state::CallState;
use crate::message::origin;
use crate::message::reader::Opened;

/// What the log says about a message that is not tried again.
pub(super) const DEAD_LETTER: &str = "is a dead letter";

/// Why a delivery, or one round of its calls, has ended early. Nothing is left for the caller to do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Interruption {
    /// The session has ended, so the broker delivers the message again.
    Cancelled,
    /// A follower's predecessor has not succeeded, so the call has to be made again later.
    Withdrawn,
    /// The message is a copy that this version must not deliver. It has been returned to the inbox, or discarded.
    ForeignCopy,
}

/// A message's id and what its envelope holds, or why the message cannot be read.
pub(crate) type Identity = Result<(String, Option<Arc<Opened>>), String>;

/// One message in the process.
pub(crate) struct Delivery<'a, DB: Backend> {
    pub(super) shared: &'a Shared<DB>,
    pub(super) id: Arc<str>,
    pub(super) received: Received,
    pub(super) opened: Option<Arc<Opened>>,
    pub(super) count: DeliveryCount,
    /// For a copy from the inbox, the handler that it has waited for.
    pub(super) copy_for: Option<String>,
    /// For a copy that has a key, its place in that key's order.
    pub(super) copy_place: Option<CopyPlace>,
    /// The key that orders the message, unless it is a copy.
    pub(super) key: Option<Vec<u8>>,
    pub(super) calls: Vec<HandlerCall<DB>>,
    /// Why the message reaches no handler, unless it is meant to be ignored.
    pub(super) unroutable: Option<String>,

    pub(super) was_admitted: bool,
    pub(super) round: Round,
    /// Whether the inbox has been offered this round's copies.
    pub(super) has_tried_inbox: bool,
    /// Why it has refused one of them.
    pub(super) inbox_error: Option<String>,
    pub(super) waiting_since: Option<Instant>,

    /// Held from a round's calls until the message waits or is settled, so that the limit also bounds parking.
    pub(super) slot: Option<Slot<'a>>,
    /// Makes the health false while an outage or a pause holds the message.
    pub(super) hold: Option<(Counted<'a>, Impairment)>,
    pub(super) cancelled: CancellationToken,
    pub(super) upstream: Upstream,
    pub(super) tracked: Tracked,
    /// The message's place in its lane. The caller owns it, because it has to outlive a panic.
    pub(super) key_permit: &'a mut Option<KeyPermit>,
    _reservation: Reservation,
    _unsettled: Counted<'a>,
}

/// Where a copy stands among the copies of its key.
pub(crate) struct CopyPlace {
    pub(crate) key: Vec<u8>,
    /// The id of its row.
    pub(crate) position: i64,
}

/// A round's place in the limit, and its part of the share for failing messages.
pub(super) struct Slot<'a> {
    pub(super) _place: Arc<Place>,
    pub(super) _share: Option<SemaphorePermit<'a>>,
}

/// What a handler is told about the earlier deliveries of a message.
pub(super) struct DeliveryCount {
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
    pub(super) sent: SystemTime,
}

impl DeliveryCount {
    fn received<DB: Backend>(
        &self,
        shared: &Shared<DB>,
        payload: Vec<u8>,
        headers: Vec<(String, Vec<u8>)>,
    ) -> Received {
        let received = Received::new(payload)
            .read_from_database(shared.system == INBOX)
            .policy(&shared.policy)
            .attempt(self.attempt)
            .redelivered(self.is_redelivered)
            .age(self.sent.elapsed().unwrap_or_default());
        let add = |received: Received, (name, value)| received.header(name, value);
        headers.into_iter().fold(received, add)
    }
}

impl<'a, DB: Backend> Delivery<'a, DB> {
    /// Routes a message that has arrived.
    pub(crate) fn new(
        shared: &'a Shared<DB>,
        incoming: Incoming,
        identity: Identity,
        tracked: Tracked,
        key_permit: &'a mut Option<KeyPermit>,
        copy_place: Option<CopyPlace>,
        session: Arc<SessionLink>,
    ) -> Self {
        let count = DeliveryCount {
            attempt: incoming.attempt,
            is_redelivered: incoming.is_redelivered,
            sent: incoming.sent,
        };
        let mut delivery = Self {
            shared,
            id: Arc::default(),
            received: count.received(shared, incoming.payload, incoming.headers),
            opened: None,
            count,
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
        // The budget has counted the bytes that arrived. An envelope that inflates is opened again for each call.
        self.opened = opened.filter(|opened| !opened.is_inflated(self.received.payload()));
        self.calls = targets.into_iter().map(HandlerCall::new).collect();
        Ok(())
    }

    pub(super) fn states(&self) -> Vec<CallState> {
        self.calls.iter().map(HandlerCall::state).collect()
    }

    pub(super) fn facts(&self) -> Facts {
        let inbox = self.shared.inbox();
        Facts {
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

    /// A `Received` remembers its verdict, so each attempt needs its own.
    pub(super) fn received_anew(&self) -> Received {
        let payload = self.received.payload().to_vec();
        let headers = self.received.headers().to_vec();
        self.count.received(self.shared, payload, headers)
    }

    /// Logs the failure of what was received. `next` says what happens to the message.
    pub(super) fn log(&self, consumer: Option<&str>, received: &Received, error: &str, next: &str) {
        let status = self.status();
        let Some(failures) = status.failures.get() else { return };
        // The loop may yet store a dead letter for it, which needs no second line.
        received.mark_as_logged();
        let consumer = consumer.unwrap_or(&status.consumer);
        let id = origin::text(&self.received, ID_HEADER).unwrap_or_default();
        if next == DEAD_LETTER {
            failures.write_letter(consumer, id, error, next, received.stored_letter());
        } else {
            failures.write(consumer, id, error, next);
        }
    }

    /// The cancellation wins if both are ready, because a cancelled predecessor gives up its key's permit without being
    /// settled.
    pub(super) async fn unless_cancelled<T>(&self, wait: impl Future<Output = T>) -> Result<T, Interruption> {
        match self.cancelled.run_until_cancelled(wait).await {
            Some(output) if !self.cancelled.is_cancelled() => Ok(output),
            _ => Err(Interruption::Cancelled),
        }
    }
}
