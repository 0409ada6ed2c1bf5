//! One message, from its arrival until the broker may forget it, or has it back.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::error::LetterError;
use idem::failures::Reason;
use idem::{Backend, DeadLetters, Policy, Received, Verdict};
use sqlx::Pool;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use crate::admission::{Backoff, Call, Gate, Place, Turn};
use crate::broker::{Incoming, Letter, Receipt};
use crate::control::Status;
use crate::error::Error;
use crate::handler::{Handler, Judged};
use crate::id::Id;
use crate::message::{ID, Message};

/// How long a message that makes room stays at the broker, at most.
const LONGEST_ABSENCE: Duration = Duration::from_mins(5);

/// What all deliveries of a consumer share.
pub(crate) struct Shared<DB: Backend> {
    pub(crate) id: Id,
    pub(crate) pool: Pool<DB>,
    pub(crate) policy: Policy,
    pub(crate) handler: Handler<DB>,
    pub(crate) gate: Gate,
    pub(crate) status: Arc<Status>,
    pub(crate) letters: DeadLetters<DB>,
}

impl<DB: Backend> Shared<DB> {
    /// A `Received` remembers its verdict, so each attempt needs its own.
    fn receive(
        &self,
        payload: Vec<u8>,
        headers: Vec<(String, Vec<u8>)>,
        attempt: u32,
        is_redelivered: bool,
        sent: SystemTime,
    ) -> Received {
        let mut received = Received::new(payload)
            .policy(&self.policy)
            .attempt(attempt)
            .redelivered(is_redelivered)
            .age(sent.elapsed().unwrap_or_default());
        for (name, value) in headers {
            received = received.header(name, value);
        }
        received
    }
}

/// Settles the message, unless it is released first. Its turn lasts until then.
pub(crate) async fn deliver<DB: Backend>(shared: &Shared<DB>, mut incoming: Incoming, turn: &mut Option<Turn>) {
    let _unsettled = shared.status.unsettled.count();
    let id = shared.id.of(&incoming);
    // Otherwise a message without an id could get one from a header that its producer has copied.
    incoming.headers.retain(|(name, _)| name != ID);
    incoming
        .headers
        .extend(id.iter().map(|id| (ID.to_owned(), id.clone().into_bytes())));
    let mut delivery = Delivery {
        shared,
        received: shared.receive(
            incoming.payload,
            incoming.headers,
            incoming.attempt,
            incoming.is_redelivered,
            incoming.sent,
        ),
        attempt: incoming.attempt,
        is_redelivered: incoming.is_redelivered,
        sent: incoming.sent,
        released: incoming.released,
        receipt: incoming.receipt,
        turn,
    };
    // Even if it is released meanwhile, or its successor would overtake its predecessor.
    if let Some(turn) = delivery.turn {
        turn.wait().await;
    }
    match id {
        Ok(id) => delivery.attempts(id.into()).await,
        Err(reason) => delivery.bury(&reason, false).await,
    };
}

struct Delivery<'a, DB: Backend> {
    shared: &'a Shared<DB>,
    received: Received,
    attempt: u32,
    is_redelivered: bool,
    sent: SystemTime,
    released: CancellationToken,
    receipt: Box<dyn Receipt>,
    turn: &'a mut Option<Turn>,
}

/// The methods return `None` if the message was released.
impl<DB: Backend> Delivery<'_, DB> {
    async fn attempts(&mut self, id: Arc<str>) -> Option<()> {
        let Shared { gate, status, .. } = self.shared;
        let (mut held, mut call, arrived) = (None, Call::First, Instant::now());
        loop {
            let place = self.unless_released(gate.enter_for(call)).await??;
            let Judged { verdict, error } = self.call(&id).await;
            match verdict {
                Verdict::Redeliver {
                    after,
                    reason: Reason::Outage,
                } => gate.close_for(after, call),
                Verdict::Acknowledge { .. } => gate.open(),
                _ => {}
            }
            call = Call::Retry;
            let waits = matches!(verdict.reason(), Reason::Outage | Reason::Undecided);
            drop((place, held.take_if(|_| !waits)));
            let (after, reason) = match verdict {
                Verdict::Acknowledge {
                    reason: Reason::GivenUp,
                } => return self.bury(&error, true).await,
                Verdict::Acknowledge { .. } => break,
                Verdict::DeadLetter { .. } => return self.bury(&error, false).await,
                Verdict::Redeliver { after, reason } => (after, reason),
            };
            match reason {
                // The broker would count each return, and give the message up by itself.
                Reason::Outage => held = held.or_else(|| Some(status.held.count())),
                Reason::Failed => self.attempt = self.attempt.saturating_add(1),
                // The version that it waits for may be behind it.
                Reason::Early => *self.turn = None,
                _ => {}
            }
            // Brokers deliver a message that is due before a new one. So one that makes room stays away for longer than
            // it was held, or it would take the place that the next one gives up.
            let absence = held
                .as_ref()
                .map_or(after, |_| LONGEST_ABSENCE.min(2 * arrived.elapsed()));
            if matches!(reason, Reason::Failed | Reason::Undecided | Reason::Early)
                && self.postpone(after, absence).await
            {
                return Some(());
            }
            self.unless_released(sleep(after)).await?;
            let (payload, headers) = (self.received.payload().to_vec(), self.received.headers().to_vec());
            self.received = self
                .shared
                .receive(payload, headers, self.attempt, self.is_redelivered, self.sent);
        }
        self.acknowledge().await;
        Some(())
    }

    async fn call(&mut self, id: &Arc<str>) -> Judged {
        let judged = (self.shared.handler)(Message {
            id: Arc::clone(id),
            received: self.received.clone(),
            pool: self.shared.pool.clone(),
        });
        #[cfg(feature = "tracing")]
        let judged = {
            let (consumer, attempt) = (&self.shared.status.consumer, self.attempt);
            let redelivered = self.received.is_redelivered();
            let span = tracing::info_span!(target: "idem", "consume", consumer, attempt, redelivered);
            tracing::Instrument::instrument(judged, span)
        };
        judged.await.unwrap_or_else(|| {
            self.is_redelivered = true;
            Judged::panicked(&self.received)
        })
    }

    /// Whether the broker has taken the message back, to deliver it later. Others would overtake it there. If the
    /// broker cannot wait as long as is wanted, a shorter delay is tried, down to the least.
    async fn postpone(&self, least: Duration, mut wanted: Duration) -> bool {
        if self.turn.is_some() || least.is_zero() {
            return false;
        }
        loop {
            match self
                .receipt
                .postpone(&self.received, self.attempt, wanted.max(least))
                .await
            {
                Ok(false) if wanted > least => wanted /= 2,
                postponed => {
                    return postponed
                        .inspect_err(|error| self.shared.status.report(error))
                        .unwrap_or(false);
                }
            }
        }
    }

    /// First the table, then the broker's own route, and only then the acknowledgement.
    async fn bury(&self, reason: &str, mut is_stored: bool) -> Option<()> {
        let status = &self.shared.status;
        let (mut backoff, mut held) = (Backoff::new(), None);
        loop {
            // A flood of bad messages must not take more connections than good ones would.
            let place = self.unless_released(self.shared.gate.enter()).await??;
            // Boxed, or every message's task would have its size.
            let Err(error) = Box::pin(self.store_and_forward(place, reason, &mut is_stored)).await else {
                break;
            };
            status.report(&error);
            held = held.or_else(|| Some(status.held.count()));
            self.unless_released(sleep(backoff.next())).await?;
        }
        self.acknowledge().await;
        Some(())
    }

    async fn store_and_forward(&self, place: Place<'_>, reason: &str, is_stored: &mut bool) -> Result<(), Error> {
        let (consumer, received) = (&self.shared.status.consumer, &self.received);
        if !*is_stored {
            // Only the handler knows its key, which need not be the id. A claim under the wrong one could block
            // another message.
            match self.shared.letters.put_without_key(consumer, received, reason).await {
                Ok(_) => *is_stored = true,
                Err(idem::Error::Letter(LetterError::TooLarge { .. })) => {}
                Err(error) => return Err(Error::Letters(error)),
            }
        }
        drop(place);
        let letter = Letter {
            received,
            // Headers have to fit into a frame.
            reason: &reason[..reason.floor_char_boundary(1000)],
            is_stored: *is_stored,
        };
        self.receipt.forward(letter).await
    }

    async fn acknowledge(&self) {
        if !self.receipt.acknowledge().await {
            self.shared.status.lose_acknowledgement();
        }
    }

    /// The release wins if both are ready: a predecessor that was released has also ended its turn.
    async fn unless_released<T>(&self, wait: impl Future<Output = T>) -> Option<T> {
        let waited = self.released.run_until_cancelled(wait).await;
        waited.filter(|_| !self.released.is_cancelled())
    }
}
