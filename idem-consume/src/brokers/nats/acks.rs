//! Acknowledges, extends and returns deliveries, and copies dead letters.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use async_nats::jetstream::AckKind;
use async_nats::jetstream::consumer::Info;
use async_nats::{HeaderMap, HeaderName, HeaderValue, Subject};
use tokio::time::Instant;

use super::takeover::HEARTBEAT;
use super::watch::Watch;
use crate::brokers::Letter;
use crate::brokers::ack_deadline::Acker;
use crate::error::Error;

/// The server's timers overflow at some 290 years.
const LONGEST_DELAY: Duration = Duration::from_hours(365 * 24);

pub(super) struct Acks {
    pub(super) watch: Arc<Watch>,
    pub(super) ack_wait: Duration,
    pub(super) max_deliver: Option<u32>,
    /// When the consumer that this session reads from was created.
    pub(super) created: SystemTime,
    pub(super) opened: Instant,
    /// Whether other processes have to see that this one is alive.
    pub(super) has_heartbeat: bool,
    pub(super) is_standby: Arc<AtomicBool>,
    /// When the ack deadlines of all messages were last extended.
    pub(super) extended: Mutex<Instant>,
    /// When any process had last got a message or reported progress, as of the last request for the backlog.
    pub(super) active: Mutex<Option<SystemTime>>,
}

pub(super) struct Receipt {
    pub(super) reply: Subject,
    pub(super) sequence: u64,
    pub(super) deliveries: u32,
    pub(super) is_dead: AtomicBool,
}

impl Acker for Acks {
    type Receipt = Receipt;

    fn ack_deadline(&self) -> Duration {
        if self.has_heartbeat {
            self.ack_wait.min(3 * HEARTBEAT)
        } else {
            self.ack_wait
        }
    }

    /// `Term` ends a message as `Ack` does, and publishes an advisory for those who watch the server.
    async fn acknowledge(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        let is_dead = |receipt: &Receipt| receipt.is_dead.load(Relaxed);
        let kind = |receipt: &Receipt| if is_dead(receipt) { AckKind::Term } else { AckKind::Ack };
        self.watch.history().ledger.acknowledge(sequences(receipts));
        self.tell(receipts, kind).await?;
        self.watch.history().ledger.forget(sequences(receipts));
        Ok(())
    }

    /// Progress on one message is enough as a sign of life, until the ack deadlines of all are due.
    async fn extend(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        let count = {
            let mut extended = self.extended.lock().unwrap_or_else(PoisonError::into_inner);
            if self.has_heartbeat && extended.elapsed() + HEARTBEAT < self.ack_wait / 3 {
                1
            } else {
                *extended = Instant::now();
                receipts.len()
            }
        };
        let receipts = receipts.get(..count).unwrap_or(receipts);
        self.tell(receipts, |_| AckKind::Progress).await?;
        self.watch.history().ledger.active = Some(Instant::now());
        Ok(())
    }

    /// After its last delivery, the message would never come again.
    fn can_postpone(&self, receipt: &Receipt, _: Duration) -> bool {
        self.max_deliver.is_none_or(|limit| receipt.deliveries < limit)
    }

    async fn nack(&self, receipts: &[Arc<Receipt>], after: Duration) -> Result<bool, Error> {
        let delay = Some(after.min(LONGEST_DELAY)).filter(|after| !after.is_zero());
        self.watch.history().ledger.give_back(sequences(receipts), after);
        self.tell(receipts, |_| AckKind::Nak(delay)).await?;
        // Only a session that closes gives messages back without a delay.
        self.watch.history().ledger.active.take_if(|_| delay.is_none());
        Ok(true)
    }

    /// At `MaxAckPending`, the new messages wait for the processes that work on the pending ones. If none does, the
    /// pending ones are all delayed, and block the others.
    async fn backlog(&self) -> Result<u64, Error> {
        let info = self.own_consumer().await?;
        let limit = usize::try_from(info.config.max_ack_pending).unwrap_or(0);
        let active = info.delivered.last_active.map(SystemTime::from);
        let before = std::mem::replace(&mut *self.active.lock().unwrap_or_else(PoisonError::into_inner), active);
        let is_for_others = limit > 0 && info.num_ack_pending >= limit && active != before;
        let is_ours = !is_for_others && !self.is_standby.load(Relaxed);
        Ok(if is_ours { info.num_pending } else { 0 })
    }

    async fn forward(&self, receipt: &Receipt, letter: Letter<'_>) -> Result<(), Error> {
        match &self.watch.topology.dead_letters {
            Some(subject) => self.copy(subject, letter).await?,
            None => letter.without_route("copy_dead_letters(…)")?,
        }
        receipt.is_dead.store(true, Relaxed);
        Ok(())
    }
}

impl Acks {
    /// Fails if the consumer was created again, as it is with its stream. The server finds the message of an
    /// acknowledgement by its sequence alone, so an old one would settle the new message with that sequence.
    async fn own_consumer(&self) -> Result<Info, Error> {
        let info = self.watch.topology.durable(&self.watch.context).await?.info;
        if SystemTime::from(info.created) != self.created {
            let why = "the consumer has been created again, so they count for nothing";
            return Err(Error::cannot("settle the earlier deliveries")(why));
        }
        Ok(info)
    }

    async fn tell(&self, receipts: &[Arc<Receipt>], kind: impl Fn(&Receipt) -> AckKind) -> Result<(), Error> {
        if !receipts.is_empty() {
            self.own_consumer().await?;
            // A takeover counts the pending messages, and would miss one if another that it holds were settled.
            if self.has_heartbeat && self.watch.history().ledger.taken_back > Some(self.opened) {
                let why = "a new connection has taken them back, and will find them to be duplicates";
                return Err(Error::cannot("settle the earlier deliveries")(why));
            }
        }
        let answers = receipts.iter().map(|it| (it.reply.clone(), kind(it))).collect();
        self.watch.tell(answers).await
    }

    /// Leaves out the headers that the server acts on: `Nats-Msg-Id` could make the copy a duplicate, and
    /// `Nats-Expected-Stream` would have it refused.
    async fn copy(&self, subject: &str, letter: Letter<'_>) -> Result<(), Error> {
        let action = format!("publish a dead letter to `{subject}`");
        let (payload, mut headers) = (letter.received.payload(), HeaderMap::new());
        // The twelve bytes are the headers' first line, with the version, and their empty last line.
        let mut size = payload.len() + 12;
        let own = letter.received.headers().iter();
        let own = own.map(|(name, value)| (name.as_str(), &value[..]));
        let own = own.filter(|(name, _)| !name.starts_with("Nats-") && *name != Letter::REASON);
        for (name, value) in own.chain([(Letter::REASON, letter.reason.as_bytes())]) {
            let value = HeaderValue::from_lossy(&String::from_utf8_lossy(value));
            let more = name.len() + value.as_str().len() + 4;
            match name.parse::<HeaderName>() {
                Ok(name) if size + more <= self.watch.client.max_payload() => {
                    headers.append(name, value);
                    size += more;
                }
                // The header is left out. Otherwise a message of the largest size would be held forever.
                _ => self
                    .watch
                    .status
                    .report(&Error::cannot(format!("copy the header `{name}`"))("it does not fit")),
            }
        }
        let (subject, payload) = (subject.to_owned(), payload.to_vec().into());
        let sent = if headers.is_empty() {
            self.watch.context.publish(subject, payload).await
        } else {
            self.watch.context.publish_with_headers(subject, headers, payload).await
        };
        let stored = sent.map_err(Error::cannot(&action))?.await;
        stored.map(drop).map_err(Error::cannot(action))
    }
}

fn sequences(receipts: &[Arc<Receipt>]) -> impl Iterator<Item = u64> {
    receipts.iter().map(|receipt| receipt.sequence)
}
