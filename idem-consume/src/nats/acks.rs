//! What the server is told about a delivery.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use async_nats::jetstream::{AckKind, Context};
use async_nats::{Client, HeaderMap, HeaderName, HeaderValue, Subject};

use crate::broker::Letter;
use crate::control::Status;
use crate::error::Error;
use crate::lease::Lender;

/// The server's timers overflow at some 290 years.
const LONGEST_DELAY: Duration = Duration::from_hours(365 * 24);

pub(super) struct Acks {
    pub(super) client: Client,
    pub(super) context: Context,
    pub(super) ack_wait: Duration,
    pub(super) max_deliver: Option<u32>,
    pub(super) dead_letters: Option<String>,
    pub(super) status: Arc<Status>,
}

pub(super) struct Loan {
    pub(super) reply: Subject,
    pub(super) deliveries: u32,
    pub(super) is_dead: AtomicBool,
}

impl Lender for Acks {
    type Loan = Loan;

    fn lease(&self) -> Duration {
        self.ack_wait
    }

    /// `Term` ends a message as `Ack` does, and publishes an advisory for those who watch the server.
    async fn acknowledge(&self, loans: &[Arc<Loan>]) -> Result<(), Error> {
        let kind = |loan: &Loan| {
            if loan.is_dead.load(Relaxed) {
                AckKind::Term
            } else {
                AckKind::Ack
            }
        };
        self.tell(loans, kind).await
    }

    async fn extend(&self, loans: &[Arc<Loan>]) -> Result<(), Error> {
        self.tell(loans, |_| AckKind::Progress).await
    }

    /// After its last delivery, the message would never come again.
    fn can_postpone(&self, loan: &Loan, _: Duration) -> bool {
        self.max_deliver.is_none_or(|limit| loan.deliveries < limit)
    }

    async fn give_back(&self, loans: &[Arc<Loan>], after: Duration) -> Result<bool, Error> {
        let delay = Some(after.min(LONGEST_DELAY)).filter(|after| !after.is_zero());
        self.tell(loans, |_| AckKind::Nak(delay)).await?;
        Ok(true)
    }

    async fn forward(&self, loan: &Loan, letter: Letter<'_>) -> Result<(), Error> {
        match &self.dead_letters {
            Some(subject) => self.copy(subject, letter).await?,
            None => letter.without_route("copy_dead_letters(…)")?,
        }
        loan.is_dead.store(true, Relaxed);
        Ok(())
    }
}

impl Acks {
    /// The server takes them in order, so its answer to the last one confirms them all.
    async fn tell(&self, loans: &[Arc<Loan>], kind: impl Fn(&Loan) -> AckKind) -> Result<(), Error> {
        const ACTION: &str = "tell NATS about messages";
        let Some((last, others)) = loans.split_last() else {
            return Ok(());
        };
        for loan in others {
            let sent = self.client.publish(loan.reply.clone(), kind(loan).into()).await;
            sent.map_err(Error::cannot(ACTION))?;
        }
        let answer = self.client.request(last.reply.clone(), kind(last).into()).await;
        answer.map(drop).map_err(Error::cannot(ACTION))
    }

    /// Leaves out the headers that the server acts on: `Nats-Msg-Id` could make the copy a duplicate, and
    /// `Nats-Expected-Stream` would have it refused.
    async fn copy(&self, subject: &str, letter: Letter<'_>) -> Result<(), Error> {
        let action = format!("publish a dead letter to `{subject}`");
        let (payload, mut headers) = (letter.received.payload(), HeaderMap::new());
        // The version's line and the empty one.
        let mut size = payload.len() + 12;
        let own = letter
            .received
            .headers()
            .iter()
            .map(|(name, value)| (name.as_str(), &value[..]));
        let own = own.filter(|(name, _)| !name.starts_with("Nats-") && *name != Letter::REASON);
        for (name, value) in own.chain([(Letter::REASON, letter.reason.as_bytes())]) {
            let value = HeaderValue::from_lossy(&String::from_utf8_lossy(value));
            let more = name.len() + value.as_str().len() + 4;
            match name.parse::<HeaderName>() {
                Ok(name) if size + more <= self.client.max_payload() => {
                    headers.append(name, value);
                    size += more;
                }
                // Otherwise a message of the largest size would be held forever.
                _ => self
                    .status
                    .report(&Error::cannot(format!("copy the header `{name}`"))("it does not fit")),
            }
        }
        let (subject, payload) = (subject.to_owned(), payload.to_vec().into());
        let sent = if headers.is_empty() {
            self.context.publish(subject, payload).await
        } else {
            self.context.publish_with_headers(subject, headers, payload).await
        };
        let stored = sent.map_err(Error::cannot(&action))?.await;
        stored.map(drop).map_err(Error::cannot(action))
    }
}
