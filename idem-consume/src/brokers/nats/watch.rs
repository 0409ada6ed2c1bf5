//! Looks for what deliveries do not show: messages that were removed unread, that the client cannot parse, or that
//! the server does not deliver again.
//!
//! These requests need rights that consuming does not, so their failure ends no session.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::DeliverPolicy;
use async_nats::jetstream::{AckKind, Context, message, stream};
use async_nats::{Client, Subject};
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use super::gaps::{self, Gap};
use super::ledger::Ledger;
use super::topology::{Durable, Topology, max_deliver};
use super::unreadable;
use crate::consumer::control::{Impairment, Status};
use crate::error::Error;

const PERIOD: Duration = Duration::from_secs(5);
/// The period while the server does not answer, as happens if the user lacks the right. The server logs each such
/// request.
const PERIOD_UNANSWERED: Duration = Duration::from_mins(5);
/// How long an unreadable message is kept away from the others. Each delivery of it cuts off those behind it.
const QUARANTINE: Duration = Duration::from_hours(1);
/// After this many lost connections at the same message, that message is taken for their cause.
const SUSPICIOUS: u32 = 3;

const UNSTICK: &str = "use NATS 2.10.25 or later, or create the durable consumer again";

/// What a consumer's sessions pass on to the next one.
#[derive(Default)]
pub(super) struct History {
    /// When the stream was created, and its last sequence.
    stream: Option<(SystemTime, u64)>,
    /// The last sequence whose loss has been reported.
    reported: u64,
    /// The sequence of the last message that has arrived.
    received: Option<u64>,
    unreadable: BTreeMap<u64, String>,
    /// The acknowledgement floor, and how many connections were lost at it without a known cause.
    drops: (u64, u32),
    pub(super) ledger: Ledger,
    /// A message that the server should have delivered again.
    withheld: Option<u64>,
    /// Since when takeovers have waited for pending messages.
    incomplete: Option<Instant>,
    impairment: Option<(String, Impairment)>,
}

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
    pub(super) async fn run(&self, mut is_answered: bool) {
        // An earlier session or process may have met an unreadable message.
        let (mut searches, mut is_dropped, mut looked) = (true, false, Instant::now());
        loop {
            if searches || self.history().impairment.is_some() {
                self.look_for_unreadable(searches, is_dropped).await.ok();
            }
            self.look_for_withheld().await.ok();
            is_dropped = timeout(PERIOD, self.dropped.notified()).await.is_ok();
            searches = is_dropped;
            if is_answered || looked.elapsed() >= PERIOD_UNANSWERED {
                (is_answered, looked) = (self.look_for_losses().await.is_ok(), Instant::now());
            }
        }
    }

    pub(super) async fn look_for_losses(&self) -> Result<Option<stream::Info>, Error> {
        let Some(stream) = self.topology.stream(&self.context).await? else {
            return Ok(None);
        };
        self.recognise(&stream);
        let durable = self.topology.durable(&self.context).await?;
        if let Some(gap) = Gap::ahead(&stream, &durable) {
            self.report(&gap);
        }
        Ok(Some(stream))
    }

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

    /// Notes whether a takeover still waits for pending messages.
    pub(super) fn note_takeover(&self, is_waiting: bool) {
        let since = self.history().incomplete.unwrap_or_else(Instant::now);
        self.history().incomplete = is_waiting.then_some(since);
        self.tell_health();
    }

    /// Has the messages of a failed session delivered again at once. Each such return counts towards `MaxDeliver`, so
    /// with that limit, a connection that keeps failing would soon have the server give them up.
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

    /// Reports a stream that has been replaced since the last check. A restart may change its time of creation a
    /// little.
    fn recognise(&self, stream: &stream::Info) {
        let (created, last) = (SystemTime::from(stream.created), stream.state.last_sequence);
        let mut history = self.history();
        let is_new = |(before, had): (SystemTime, u64)| {
            last < had || created.duration_since(before).is_ok_and(|later| later.as_secs() > 0)
        };
        if history.stream.is_some_and(is_new) {
            *history = History::default();
            self.status.report_loss(format!(
                "the stream `{}` was created again or has lost its newest messages; publish those again that had \
                 not been handled",
                self.topology.stream
            ));
        }
        history.stream = Some((created, last));
    }

    async fn look_for_unreadable(&self, searches: bool, is_dropped: bool) -> Result<(), Error> {
        let durable = self.topology.durable(&self.context).await?;
        let (floor, is_pending) = (durable.info.ack_floor.stream_sequence, durable.info.num_ack_pending > 0);
        {
            let mut history = self.history();
            history.unreadable.retain(|sequence, _| is_pending && *sequence > floor);
            if history.drops.0 != floor || !is_pending {
                history.drops = (floor, 0);
            }
        }
        let found = if searches && is_pending {
            self.search(&durable).await
        } else {
            Ok(())
        };
        if found.is_err() && is_dropped {
            self.history().drops.1 += 1;
        }
        self.tell_health();
        self.forget_deleted(&durable).await
    }

    /// The message that cut the connection follows the last one that arrived, and in the end is the oldest pending one.
    async fn search(&self, durable: &Durable) -> Result<(), Error> {
        let floor = durable.info.ack_floor.stream_sequence;
        let starts_at_first = durable.info.config.deliver_policy == DeliverPolicy::All;
        let received = self.history().received.filter(|received| *received > floor);
        let oldest = (floor > 0 || starts_at_first).then_some(floor);
        for start in received.into_iter().chain(oldest) {
            let found = unreadable::after(start, &self.topology, &self.context, durable).await?;
            self.history().unreadable.extend(found);
        }
        let known: Vec<_> = self.history().unreadable.keys().copied().collect();
        self.answer(&known, durable, AckKind::Nak(Some(QUARANTINE))).await
    }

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
        self.tell_health();
        Ok(())
    }

    async fn forget_deleted(&self, durable: &Durable) -> Result<(), Error> {
        loop {
            let oldest = self.history().unreadable.keys().next().copied();
            match oldest {
                Some(sequence) if unreadable::is_deleted(sequence, &self.topology, &self.context).await? => {
                    self.end_deleted(sequence, durable).await?;
                    self.history().unreadable.remove(&sequence);
                    self.tell_health();
                }
                _ => return Ok(()),
            }
        }
    }

    /// NATS 2.9 counts a deleted message as pending until it is acknowledged.
    async fn end_deleted(&self, sequence: u64, durable: &Durable) -> Result<(), Error> {
        // In a stream that was created again, this sequence may yet be given to another message.
        if sequence <= durable.info.delivered.stream_sequence {
            self.answer(&[sequence], durable, AckKind::Term).await?;
        }
        Ok(())
    }

    /// Answers deliveries that this session has not got. The server finds them by their sequences in the stream, and
    /// ignores those that are not pending.
    async fn answer(&self, sequences: &[u64], durable: &Durable, kind: AckKind) -> Result<(), Error> {
        let (stream, name) = (&self.topology.stream, &self.topology.durable);
        let delivery = durable.info.delivered.consumer_sequence;
        let subject = |sequence| format!("$JS.ACK.{stream}.{name}.1.{sequence}.{delivery}.0.0").into();
        self.tell(sequences.iter().map(|it| (subject(it), kind)).collect())
            .await
    }

    /// Sends each answer to its subject. The server keeps their order, so its reply to the last one confirms them all.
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

    fn tell_health(&self) {
        let (mut history, stream) = (self.history(), &self.topology.stream);
        let reason = match (history.unreadable.first_key_value(), history.drops) {
            (Some((sequence, fault)), _) => Some(format!(
                "the client cannot parse message {sequence} of the stream `{stream}`, since {fault}; publish it again \
                 with valid headers, and delete it with `nats stream rmm {stream} {sequence}`"
            )),
            (None, (floor, SUSPICIOUS..)) => Some(format!(
                "the connection keeps dropping, perhaps because of malformed headers in the first message after \
                 sequence {floor}; allow `$JS.API.STREAM.MSG.GET.{stream}` so that the message can be identified"
            )),
            (None, _) if history.incomplete.is_some_and(|since| since.elapsed() >= self.patience) => Some(format!(
                "the order waits for pending messages of the stream `{stream}`, which the server has not delivered \
                 again; if that outlasts `AckWait`, {UNSTICK}"
            )),
            (None, _) => history.withheld.map(|sequence| {
                format!("message {sequence} of the stream `{stream}` is due, but is not delivered again; {UNSTICK}")
            }),
        };
        if history.impairment.as_ref().map(|(reason, _)| reason) != reason.as_ref() {
            history.impairment = reason.map(|reason| (reason.clone(), self.status.impair(reason)));
        }
    }

    pub(super) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
