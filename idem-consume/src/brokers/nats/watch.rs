//! Looks for what deliveries do not show: messages that were removed unread, that the client cannot parse, or that
//! the server does not deliver again.
//!
//! These requests need permissions that consuming does not, so a failed request does not end the connection.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::DeliverPolicy;
use async_nats::jetstream::{AckKind, Context, message, stream};
use async_nats::{Client, Subject};
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::gaps::{self, Gap};
use super::ledger::Ledger;
use super::topology::{Durable, Topology, max_deliver};
use super::unreadable;
use crate::error::Error;
use crate::health::status::{Impairment, Status};

const PERIOD: Duration = Duration::from_secs(5);
/// How often to look for losses while the server does not answer, as happens if the user lacks the permission. This is
/// rare because the server logs each denied request.
const PERIOD_UNANSWERED: Duration = Duration::from_mins(5);
/// How long a message with unparsable headers is postponed. Each delivery of it drops the connection, with the messages
/// behind it.
const QUARANTINE: Duration = Duration::from_hours(1);
/// After this many lost connections at the same message, the health names that message as the likely cause.
const SUSPICIOUS: u32 = 3;

/// The remedy for a server that does not redeliver pending messages.
const UNSTICK: &str = "use NATS 2.10.25 or later, or create the durable consumer again";

/// The state that a NATS consumer keeps across reconnections.
#[derive(Default)]
pub(super) struct History {
    /// When the stream was created, and its last sequence.
    stream: Option<(SystemTime, u64)>,
    /// The last sequence whose loss has been reported.
    reported: u64,
    /// The sequence of the last message that has arrived.
    received: Option<u64>,
    /// The messages that the client cannot parse, by stream sequence, and what is wrong with each.
    unreadable: BTreeMap<u64, String>,
    /// How many connections were lost without a known cause while the acknowledgement floor was at `drop_floor`.
    drops: u32,
    drop_floor: u64,
    pub(super) ledger: Ledger,
    /// A message that the server should have delivered again.
    withheld: Option<u64>,
    /// Since when an ordered consumer has been waiting to collect all pending messages (see `takeover.rs`).
    incomplete: Option<Instant>,
    /// The reason that the health currently shows, and the guard that keeps it there.
    impairment: Option<(String, Impairment)>,
}

/// One connection's NATS client, and the background checks for lost, unparsable and overdue messages.
pub(super) struct Watch {
    pub(super) topology: Topology,
    pub(super) client: Client,
    pub(super) context: Context,
    pub(super) status: Arc<Status>,
    pub(super) history: Arc<Mutex<History>>,
    /// For how long the server may hold back a message that is due.
    pub(super) patience: Duration,
    /// Notified when the connection was lost during a request for messages.
    pub(super) dropped: Notify,
}

impl Watch {
    /// Runs the checks every few seconds, and right after a lost connection. `is_answered` says whether the server
    /// answered the first check for losses.
    pub(super) async fn run(&self, mut is_answered: bool) {
        // Search for messages with unparsable headers right at the start too, because an earlier connection or process
        // may have been cut off by one.
        let mut searches = true;
        let mut is_dropped = false;
        let mut last_loss_check = Instant::now();
        loop {
            // While the health shows a problem, also check whether it has gone.
            if searches || self.history().impairment.is_some() {
                self.look_for_unreadable(searches, is_dropped).await.ok();
            }
            self.look_for_withheld().await.ok();

            // Sleep until the next period, or until the connection is lost, which an unparsable message may have
            // caused.
            is_dropped = timeout(PERIOD, self.dropped.notified()).await.is_ok();
            searches = is_dropped;

            // If the server refused the last check for losses, the user may lack the permission. Ask rarely then,
            // because the server logs each denial.
            if is_answered || last_loss_check.elapsed() >= PERIOD_UNANSWERED {
                is_answered = self.look_for_losses().await.is_ok();
                last_loss_check = Instant::now();
            }
        }
    }

    /// Reports messages that were removed unread, and a stream that was recreated. Returns the stream's info, or `None`
    /// if it does not exist.
    pub(super) async fn look_for_losses(&self) -> Result<Option<stream::Info>, Error> {
        let Some(stream) = self.topology.stream(&self.context).await? else {
            return Ok(None);
        };
        self.detect_new_stream(&stream);
        let durable = self.topology.durable(&self.context).await?;
        if let Some(gap) = Gap::ahead(&stream, &durable) {
            self.report(&gap);
        }
        Ok(Some(stream))
    }

    /// Reports the gap as a loss, unless it was already reported.
    pub(super) fn report(&self, gap: &Gap) {
        let mut history = self.history();
        if gap.last > history.reported {
            history.reported = gap.last;
            self.status.report_loss(format!("{gap}; {}", gaps::REMEDY));
        }
    }

    pub(super) fn note_arrival(&self, info: &message::Info<'_>) {
        let mut history = self.history();
        history.received = Some(info.stream_sequence);
        history.ledger.arrive(info);
    }

    /// Records whether a starting ordered consumer is still waiting for pending messages. A long wait makes it
    /// unhealthy.
    pub(super) fn note_takeover(&self, is_waiting: bool) {
        let since = self.history().incomplete.unwrap_or_else(Instant::now);
        self.history().incomplete = if is_waiting { Some(since) } else { None };
        self.update_health();
    }

    /// Nacks the messages that a failed connection held, so that the server redelivers them at once. This is skipped
    /// under `MaxDeliver`: each redelivery counts, so a connection that keeps failing would soon exhaust the limit.
    pub(super) async fn take_back(&self, durable: &Durable, is_ordered: bool) -> Result<(), Error> {
        let mut sequences = Vec::new();
        if max_deliver(&durable.info.config).is_none() {
            sequences = self.history().ledger.left_behind(&durable.info, is_ordered);
        }
        self.answer(&sequences, durable, AckKind::Nak(None)).await?;
        self.history().ledger.start_session(&sequences);
        Ok(())
    }

    pub(super) fn knows_unreadable(&self) -> bool {
        !self.history().unreadable.is_empty()
    }

    /// Reports a loss if the stream was recreated or truncated since the last check. Creation times within a second
    /// count as equal, because a server's restart may shift them a little.
    fn detect_new_stream(&self, stream: &stream::Info) {
        let created = SystemTime::from(stream.created);
        let last = stream.state.last_sequence;
        let mut history = self.history();
        let is_new = |(before, had): (SystemTime, u64)| {
            last < had || created.duration_since(before).is_ok_and(|later| later.as_secs() > 0)
        };
        if history.stream.is_some_and(is_new) {
            *history = History::default();
            self.status.report_loss(format!(
                "the stream `{}` was created again or has lost its newest messages. Publish the messages again that \
                 were not processed",
                self.topology.stream
            ));
        }
        history.stream = Some((created, last));
    }

    /// Updates the list of messages that the client cannot parse, and the health. New ones are looked for only if
    /// `searches` is set. `is_dropped` says that the connection was just lost.
    async fn look_for_unreadable(&self, searches: bool, is_dropped: bool) -> Result<(), Error> {
        // All messages up to `floor` are acknowledged, so forget those. `drops` counts the connections that were lost
        // while the floor stood still, so reset it once the floor moves or nothing is pending.
        let durable = self.topology.durable(&self.context).await?;
        let floor = durable.info.ack_floor.stream_sequence;
        let is_pending = durable.info.num_ack_pending > 0;
        {
            let mut history = self.history();
            history.unreadable.retain(|sequence, _| is_pending && *sequence > floor);
            if history.drop_floor != floor || !is_pending {
                history.drop_floor = floor;
                history.drops = 0;
            }
        }

        let search_result = if searches && is_pending {
            self.search(&durable).await
        } else {
            Ok(())
        };

        // The connection was lost, and we could not search for the cause. After several such losses, the health points
        // to the first message after the floor.
        if search_result.is_err() && is_dropped {
            self.history().drops += 1;
        }
        self.update_health();

        // Stop tracking the unparsable messages that an operator has deleted from the stream.
        self.forget_deleted(&durable).await
    }

    /// Looks for unreadable messages, and postpones all known ones. It searches after the last message that arrived,
    /// where the culprit of a lost connection should be. It also searches after the acknowledgement floor, since the
    /// culprit ends up as the oldest pending message.
    async fn search(&self, durable: &Durable) -> Result<(), Error> {
        let floor = durable.info.ack_floor.stream_sequence;
        let starts_at_first = durable.info.config.deliver_policy == DeliverPolicy::All;
        let received = self.history().received.filter(|received| *received > floor);
        let oldest = if floor > 0 || starts_at_first {
            Some(floor)
        } else {
            None
        };
        for start in received.into_iter().chain(oldest) {
            let found = unreadable::after(start, &self.topology, &self.context, durable).await?;
            self.history().unreadable.extend(found);
        }

        let known: Vec<_> = self.history().unreadable.keys().copied().collect();
        self.answer(&known, durable, AckKind::Nak(Some(QUARANTINE))).await
    }

    /// Makes the consumer unhealthy if the server does not redeliver a message that is due. If that message was
    /// deleted, it is terminated instead.
    async fn look_for_withheld(&self) -> Result<(), Error> {
        let mut withheld = None;
        if self.history().ledger.expects_any() {
            let durable = self.topology.durable(&self.context).await?;
            withheld = self.history().ledger.withheld(&durable.info, self.patience);
            if let Some(sequence) = withheld
                && let Ok(true) = unreadable::is_deleted(sequence, &self.topology, &self.context).await
            {
                self.end_deleted(sequence, &durable).await?;
                self.history().ledger.forget(withheld.take());
            }
        }
        self.history().withheld = withheld;
        self.update_health();
        Ok(())
    }

    /// Goes through the known unparsable messages, oldest first, and sends `Term` for each one that an operator has
    /// deleted from the stream. Stops at the first one that still exists.
    async fn forget_deleted(&self, durable: &Durable) -> Result<(), Error> {
        loop {
            let oldest = self.history().unreadable.keys().next().copied();
            match oldest {
                Some(sequence) if unreadable::is_deleted(sequence, &self.topology, &self.context).await? => {
                    self.end_deleted(sequence, durable).await?;
                    self.history().unreadable.remove(&sequence);
                    self.update_health();
                }
                _ => return Ok(()),
            }
        }
    }

    /// Sends `Term` for a deleted message, because NATS 2.9 counts it as pending until it is acknowledged.
    async fn end_deleted(&self, sequence: u64, durable: &Durable) -> Result<(), Error> {
        // Skip a sequence that was not delivered yet: in a recreated stream, it may later belong to another message.
        if sequence <= durable.info.delivered.stream_sequence {
            self.answer(&[sequence], durable, AckKind::Term).await?;
        }
        Ok(())
    }

    /// Sends the acknowledgement `kind` for messages that this connection did not receive, by constructing their reply
    /// subjects. The server finds them by their stream sequences, and ignores those that are not pending.
    async fn answer(&self, sequences: &[u64], durable: &Durable, kind: AckKind) -> Result<(), Error> {
        let stream = &self.topology.stream;
        let name = &self.topology.durable;
        let delivery = durable.info.delivered.consumer_sequence;
        let subject = |sequence| format!("$JS.ACK.{stream}.{name}.1.{sequence}.{delivery}.0.0").into();
        self.tell(sequences.iter().map(|sequence| (subject(sequence), kind)).collect())
            .await
    }

    /// Publishes each acknowledgement to its reply subject, and waits only for the reply to the last one. The server
    /// keeps their order, so that reply confirms them all.
    pub(super) async fn tell(&self, mut answers: Vec<(Subject, AckKind)>) -> Result<(), Error> {
        const ACTION: &str = "tell NATS about messages";
        let Some((last, kind)) = answers.pop() else {
            return Ok(());
        };
        for (subject, kind) in answers {
            let sent = self.client.publish(subject, kind.into()).await;
            sent.map_err(Error::cannot(ACTION))?;
        }
        let answer = self.client.request(last, kind.into()).await;
        answer.map(drop).map_err(Error::cannot(ACTION))
    }

    /// Shows the most important current problem in the consumer's health, or clears the one that is shown.
    fn update_health(&self) {
        let mut history = self.history();
        let stream = &self.topology.stream;
        let floor = history.drop_floor;
        let reason = match (history.unreadable.first_key_value(), history.drops) {
            (Some((sequence, fault)), _) => Some(format!(
                "the client cannot parse message {sequence} of the stream `{stream}`, since {fault}; publish it again \
                 with valid headers, and delete it with `nats stream rmm {stream} {sequence}`"
            )),
            (None, SUSPICIOUS..) => Some(format!(
                "the connection keeps dropping, perhaps because the first message after sequence {floor} has malformed \
                 headers. Allow this user `$JS.API.STREAM.MSG.GET.{stream}`, so that idem can identify the message"
            )),
            (None, _) if history.incomplete.is_some_and(|since| since.elapsed() >= self.patience) => Some(format!(
                "ordered delivery is waiting for pending messages of the stream `{stream}`, which the server has not \
                 redelivered. If that takes longer than `AckWait`, {UNSTICK}"
            )),
            (None, _) => history.withheld.map(|sequence| {
                format!(
                    "message {sequence} of the stream `{stream}` is due, but the server is not redelivering it; \
                     {UNSTICK}"
                )
            }),
        };

        // The consumer is unhealthy for as long as the guard from `impair` exists. Replace it only if the reason has
        // changed, so that the problem keeps its start time.
        if history.impairment.as_ref().map(|(reason, _)| reason) != reason.as_ref() {
            history.impairment = reason.map(|reason| (reason.clone(), self.status.impair(reason)));
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock()
    }
}
