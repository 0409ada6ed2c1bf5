//! Acknowledges, extends and returns deliveries, and copies dead letters.

use std::error::Error as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::Info;
use async_nats::jetstream::context::PublishError;
use async_nats::jetstream::{self, AckKind, ErrorCode};
use async_nats::{HeaderMap, HeaderName, HeaderValue, Subject};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::takeover::HEARTBEAT;
use super::watch::Watch;
use crate::brokers::Letter;
use crate::brokers::ack_deadline::Acker;
use crate::error::Error;

/// The longest delay that is sent with a `Nak`. The server's timers overflow at about 290 years.
const LONGEST_DELAY: Duration = Duration::from_hours(365 * 24);

/// Sends the acknowledgements for one connection's messages to the NATS server.
pub(super) struct Acks {
    pub(super) watch: Arc<Watch>,
    pub(super) ack_wait: Duration,
    pub(super) max_deliver: Option<u32>,
    /// When the durable consumer that this connection reads from was created on the server.
    pub(super) created: SystemTime,
    pub(super) opened: Instant,
    /// Whether this connection sends an in-progress acknowledgement every second, so that standby processes see that it
    /// is alive. An ordered consumer needs that, because only one process may work at a time.
    pub(super) has_heartbeat: bool,
    /// True while an ordered consumer runs no messages, because it still waits for other processes to stop or for all
    /// pending messages to arrive.
    pub(super) is_standby: Arc<AtomicBool>,
    /// When the ack deadlines of all messages were last extended.
    pub(super) extended: Mutex<Instant>,
    /// The durable consumer's `last_active` at the previous `backlog` call: when any process last got a message or sent
    /// an in-progress acknowledgement.
    pub(super) active: Mutex<Option<SystemTime>>,
}

pub(super) struct Receipt {
    /// The subject to which the acknowledgement is published.
    pub(super) reply: Subject,
    pub(super) sequence: u64,
    pub(super) deliveries: u32,
    /// Set once the message is a dead letter, so that it gets `Term` instead of `Ack`.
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

    /// Sends `Ack`, or `Term` for a dead letter. Both end the message, but `Term` also publishes an advisory for
    /// monitoring.
    async fn acknowledge(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        let is_dead = |receipt: &Receipt| receipt.is_dead.load(Relaxed);
        let kind = |receipt: &Receipt| if is_dead(receipt) { AckKind::Term } else { AckKind::Ack };
        self.watch.history().ledger.acknowledge(sequences(receipts));
        self.tell(receipts, kind).await?;
        self.watch.history().ledger.forget(sequences(receipts));
        Ok(())
    }

    /// Sends an in-progress acknowledgement for all messages when their ack deadlines need extending. In between, an
    /// ordered consumer sends one for just a single message, which is enough to show standby processes that this one is
    /// alive.
    async fn extend(&self, receipts: &[Arc<Receipt>]) -> Result<(), Error> {
        let count = {
            let mut extended = self.extended.lock();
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

    /// Returns `false` on the last delivery that `MaxDeliver` allows, because the server would never redeliver the
    /// message.
    fn can_postpone(&self, receipt: &Receipt, _: Duration) -> bool {
        self.max_deliver.is_none_or(|limit| receipt.deliveries < limit)
    }

    /// A message that is given back keeps one delivery to spare, for a crash or a shutdown.
    fn is_nearly_spent(&self, receipt: &Receipt) -> bool {
        let limit = self.max_deliver;
        limit.is_some_and(|limit| limit.saturating_sub(receipt.deliveries) < 2)
    }

    async fn nack(&self, receipts: &[Arc<Receipt>], after: Duration) -> Result<bool, Error> {
        let delay = Some(after.min(LONGEST_DELAY)).filter(|after| !after.is_zero());
        self.watch.history().ledger.give_back(sequences(receipts), after);
        self.tell(receipts, |_| AckKind::Nak(delay)).await?;
        // A nack without a delay means that the connection is closing, and has returned all its messages. Record that,
        // so that the next connection does not nack them again.
        if delay.is_none() {
            self.watch.history().ledger.active = None;
        }
        Ok(true)
    }

    /// Returns the number of undelivered messages, or 0 if this process is not meant to receive them now. That is so
    /// while it is a standby, and while `MaxAckPending` is reached and some process is working on the pending messages.
    /// If no process is, the pending messages are all delayed and block the new ones, which then count as backlog.
    async fn backlog(&self) -> Result<u64, Error> {
        let info = self.own_consumer().await?;
        let limit = usize::try_from(info.config.max_ack_pending).unwrap_or(0);
        let active = info.delivered.last_active.map(SystemTime::from);
        let before = std::mem::replace(&mut *self.active.lock(), active);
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
    /// Fetches the durable consumer's info, and fails if the consumer was recreated, as happens when its stream is. The
    /// server matches an acknowledgement by its sequence alone, so one for an old message would acknowledge a new
    /// message with the same sequence.
    async fn own_consumer(&self) -> Result<Info, Error> {
        let info = self.watch.topology.durable(&self.watch.context).await?.info;
        if SystemTime::from(info.created) != self.created {
            let why = "the NATS consumer has been created again, so their acknowledgements are no longer valid";
            return Err(Error::cannot("settle the earlier deliveries")(why));
        }
        Ok(info)
    }

    /// Sends each receipt the acknowledgement that `kind` chooses, after checking that the receipts are still valid.
    async fn tell(&self, receipts: &[Arc<Receipt>], kind: impl Fn(&Receipt) -> AckKind) -> Result<(), Error> {
        if !receipts.is_empty() {
            self.own_consumer().await?;
            // With an order, send nothing once a newer connection has nacked these messages. That connection starts
            // only when it holds as many messages as the server counts as pending. Acknowledging one of them here would
            // lower that count, so it would start with one message missing.
            if self.has_heartbeat && self.watch.history().ledger.taken_back > Some(self.opened) {
                let why = "a new connection has asked for them again, and will skip them as duplicates";
                return Err(Error::cannot("settle the earlier deliveries")(why));
            }
        }
        let answers = receipts
            .iter()
            .map(|receipt| (receipt.reply.clone(), kind(receipt)))
            .collect();
        self.watch.tell(answers).await
    }

    /// Publishes a copy of a dead letter to `subject`. The copy leaves out the headers that the server acts on:
    /// `Nats-Msg-Id` could make it a duplicate, and `Nats-Expected-Stream` would get it refused.
    async fn copy(&self, subject: &str, letter: Letter<'_>) -> Result<(), Error> {
        let action = format!("publish a dead letter to `{subject}`");
        let payload = letter.received.payload();
        let mut headers = HeaderMap::new();
        // Add twelve bytes for the header block's first line, `NATS/1.0`, and its empty last line.
        let mut size = payload.len() + 12;
        let own = letter.received.headers().iter();
        let own = own.map(|(name, value)| (name.as_str(), &value[..]));
        let own = own.filter(|(name, _)| !name.starts_with("Nats-") && *name != Letter::REASON);
        for (name, value) in own.chain([(Letter::REASON, letter.reason.as_bytes())]) {
            let value = HeaderValue::from_lossy(&String::from_utf8_lossy(value));

            // Four more bytes for the `: ` and the line break.
            let header_size = name.len() + value.as_str().len() + 4;
            match name.parse::<HeaderName>() {
                Ok(name) if size + header_size <= self.watch.client.max_payload() => {
                    headers.append(name, value);
                    size += header_size;
                }
                // Leave out a header that is invalid or does not fit. Otherwise the copy of a message of the largest
                // size would always fail.
                _ => self
                    .watch
                    .status
                    .report(&Error::cannot(format!("copy the header `{name}`"))("it does not fit")),
            }
        }

        let subject = subject.to_owned();
        let payload = payload.to_vec().into();
        let sent = if headers.is_empty() {
            self.watch.context.publish(subject, payload).await
        } else {
            self.watch.context.publish_with_headers(subject, headers, payload).await
        };

        // The message is sent. Now wait for the stream to confirm that it has stored it.
        let stored = sent.map_err(Error::cannot(&action))?.await;
        match stored {
            // The table has the dead letter. Report the error and succeed, because retrying would block its key forever.
            Err(refusal) if letter.is_stored && is_too_large(&refusal) => {
                self.watch.status.report(&Error::cannot(action)(refusal));
                Ok(())
            }
            stored => stored.map(drop).map_err(Error::cannot(action)),
        }
    }
}

fn sequences(receipts: &[Arc<Receipt>]) -> impl Iterator<Item = u64> {
    receipts.iter().map(|receipt| receipt.sequence)
}

/// Whether a stream has refused a message for its size.
fn is_too_large(error: &PublishError) -> bool {
    let answer = error.source().and_then(|source| source.downcast_ref());
    matches!(
        answer.map(jetstream::Error::error_code),
        Some(ErrorCode::STREAM_MESSAGE_EXCEEDS_MAXIMUM | ErrorCode::STREAM_HEADER_EXCEEDS_MAXIMUM)
    )
}
