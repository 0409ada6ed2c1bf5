//! What a handler's call needs of its message. A lagging call takes a clone along, so that it can outlast the delivery.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::failures::ID_HEADER;
use idem::{Backend, Received};

use crate::brokers::INBOX;
use crate::delivery::handler::GivenUp;
use crate::delivery::shared::ConsumerParts;
use crate::health::status::Status;
use crate::log::Failure;
use crate::message::origin;
use crate::message::reader::OpenEnvelope;

pub(super) struct MessageContext<DB: Backend> {
    pub(super) shared: Arc<ConsumerParts<DB>>,
    pub(super) id: Arc<str>,
    pub(super) received: Received,
    pub(super) opened: Option<Arc<OpenEnvelope>>,
    pub(super) count: DeliveryCount,
    /// The message's ordering key. `None` if it has none, or if it is a copy from the inbox.
    pub(super) key: Option<Vec<u8>>,
    /// If the message is a copy from the inbox, the id of its row.
    pub(super) row: Option<i64>,
    /// Whether it is a delayed message with an ordering key.
    pub(super) is_timer: bool,
}

/// What a handler is told about the earlier deliveries of a message.
#[derive(Clone, Copy)]
pub(super) struct DeliveryCount {
    pub(super) attempt: u32,
    pub(super) is_redelivered: bool,
    pub(super) sent: SystemTime,
}

/// What happens to a message after a failure that is logged.
#[derive(Clone, Copy)]
pub(super) enum Sequel<'a> {
    /// The message is tried again after this time, which `next` puts into words.
    Retry {
        next: &'a str,
        after: Duration,
    },
    /// The message becomes a dead letter without a key.
    DeadLetter,
    GivenUp(GivenUp),
}

impl DeliveryCount {
    /// Adds the count and the consumer's policy to what was received.
    pub(super) fn describe<DB: Backend>(&self, shared: &ConsumerParts<DB>, received: Received) -> Received {
        received
            .read_from_database(shared.system == INBOX)
            .policy(&shared.policy)
            .attempt(self.attempt)
            .redelivered(self.is_redelivered)
            .age(self.sent.elapsed().unwrap_or_default())
    }
}

impl<DB: Backend> MessageContext<DB> {
    pub(super) fn status(&self) -> &Status {
        &self.shared.settlement.status
    }

    /// Returns a new `Received` for the message. Each attempt needs its own, because a `Received` remembers the outcome
    /// of the attempt that it was used for.
    pub(super) fn received_anew(&self) -> Received {
        // Leave room for the two headers that name a routed handler.
        let mut headers = Vec::with_capacity(self.received.headers().len() + 2);
        headers.extend_from_slice(self.received.headers());
        let received = self.received.with_same_payload().with_headers(headers);
        self.count.describe(&self.shared, received)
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
            key: &received.claimed_key().unwrap_or_default(),
            error: &received.text_for_log(error),
        };
        match sequel {
            Sequel::Retry { next, after } => failures.write(failure, next, self.count.attempt, after),
            Sequel::DeadLetter | Sequel::GivenUp(GivenUp::DeadLetter) => {
                let key = if matches!(sequel, Sequel::DeadLetter) {
                    failure.id
                } else {
                    failure.key
                };
                let show = failure.show_letter(received.stored_letter(), key);
                failures.write_letter(failure, "is a dead letter", &show, received.advice());
            }
            Sequel::GivenUp(GivenUp::Discarded) => {
                let next = "is skipped, because the dead letter with its key was dropped";
                failures.write_letter(failure, next, &failure.show_drop(), None);
            }
        }
    }
}

impl<DB: Backend> Clone for MessageContext<DB> {
    fn clone(&self) -> Self {
        Self {
            shared: Arc::clone(&self.shared),
            id: Arc::clone(&self.id),
            received: self.received.clone(),
            opened: self.opened.clone(),
            key: self.key.clone(),
            ..*self
        }
    }
}
