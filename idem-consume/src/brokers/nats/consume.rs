//! Receives messages over one NATS connection. If the consumer has an order, the connection ends as soon as another
//! process gets a delivery.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use async_nats::header::NATS_MESSAGE_ID;
use async_nats::jetstream::{self, consumer::Info};
use async_nats::{Message, Subscriber};
use futures_util::{FutureExt as _, StreamExt as _};
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::Notify;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

use super::acks::{Acks, Receipt};
use super::gaps::Frontier;
use super::pull::{Answer, EXPIRES, Pull, Size};
use super::takeover::{Collection, Standby, TakeoverStep, out_of_order};
use super::topology::{Topology, max_deliver};
use super::watch::{History, Watch};
use crate::brokers::ack_deadline::{self, Intake, Source};
use crate::brokers::{Incoming, Origin, Session, SessionOptions};
use crate::error::Error;

/// The header that gives handlers the message's subject.
const SUBJECT: &str = "idem-subject";
/// How many requests in a row may stay without an answer. A cluster loses one request when it elects a leader.
const SILENCES: u32 = 3;

/// Connects to NATS, and returns a session that reads the durable consumer. Also spawns a task that watches for lost
/// and stuck messages. `history` is what this process remembers from its earlier connections.
pub(super) async fn open(
    topology: &Topology,
    prefetch: Option<u16>,
    history: &Arc<Mutex<History>>,
    options: SessionOptions,
) -> Result<Box<dyn Session>, Error> {
    let (client, context) = topology.connect().await?;
    topology.declare(&client, &context, &options.status).await?;
    topology.check_dead_letters(&context).await?;
    let durable = topology.durable(&context).await?;
    let config = &durable.info.config;
    let watch = Arc::new(Watch {
        topology: topology.clone(),
        client: client.clone(),
        context,
        status: Arc::clone(&options.status),
        history: Arc::clone(history),
        patience: options.stall_after / 2,
        dropped: Notify::new(),
    });

    // Check for lost messages before the first fetch, because the first delivery moves the durable consumer past any
    // messages that have expired.
    let stream = watch.look_for_losses().await.ok().flatten();

    // Nack the messages that an earlier connection left unacknowledged, so that they come again at once.
    watch.take_back(&durable, options.is_ordered).await?;

    let mut watching = JoinSet::new();
    let watcher = Arc::clone(&watch);
    let is_answered = stream.is_some();
    watching.spawn(async move { watcher.run(is_answered).await });

    // Subscribe to the server's notices about messages that it has given up on.
    let name = &topology.stream;
    let consumer = &topology.durable;
    let advisory_subject = format!("$JS.EVENT.ADVISORY.CONSUMER.MAX_DELIVERIES.{name}.{consumer}");
    let advisories = client.subscribe(advisory_subject).await;

    // `BackOff` replaces `AckWait` with a separate time for each delivery, so both the shortest and the longest matter.
    let waits = || config.backoff.iter().copied();

    // An ordered consumer starts as a standby: it waits until no other process is active, and collects all pending
    // messages before it runs any (see `takeover.rs`). That is not needed with a `MaxAckPending` of 1, where the server
    // keeps the order itself.
    let guards_order = options.is_ordered && config.max_ack_pending != 1;
    let is_standby = Arc::new(AtomicBool::new(guards_order));

    // `reader` fetches the messages, and `acks` acknowledges them and extends their deadlines.
    let reader = StreamReader {
        pull: Pull::new(&client, topology, config).await?,
        advisories: advisories.map_err(Error::cannot("subscribe to advisories"))?,
        mode: if guards_order {
            Mode::Standby(Standby::default())
        } else {
            Mode::Running
        },
        is_standby: Arc::clone(&is_standby),
        longest_ack_wait: waits().fold(config.ack_wait, Duration::max) + EXPIRES,
        delivery: None,
        announced: 0,
        frontier: Frontier::new(stream.as_ref(), &durable),
        has_max_deliver: max_deliver(config).is_some(),
        silences: 0,
        cancelled: options.cancelled.clone(),
        watch: Arc::clone(&watch),
        _watching: watching,
    };
    let acks = Acks {
        watch,
        ack_wait: waits().fold(config.ack_wait, Duration::min),
        max_deliver: max_deliver(config),
        created: durable.info.created.into(),
        opened: Instant::now(),
        has_heartbeat: guards_order,
        is_standby,
        extended: Mutex::new(Instant::now()),
        active: Mutex::default(),
    };
    Ok(ack_deadline::open(reader, acks, prefetch, options))
}

struct StreamReader {
    pull: Pull,
    /// The server's advisories about messages that exceeded `MaxDeliver`.
    advisories: Subscriber,
    mode: Mode,
    is_standby: Arc<AtomicBool>,
    /// The longest time until the server redelivers the messages of a process that died.
    longest_ack_wait: Duration,
    /// With an order, the consumer sequence of the last delivery. The server numbers the deliveries to all processes in
    /// one sequence, so a gap means that a message went elsewhere.
    delivery: Option<u64>,
    /// The server's consumer sequence, as fetched after the last pull request that got no answer. If it is ahead of
    /// `delivery`, messages were lost on the way.
    announced: u64,
    /// Detects messages that the stream removed unread. `None` if the consumer skips messages on purpose.
    frontier: Option<Frontier>,
    has_max_deliver: bool,
    /// How many pull requests in a row got no answer.
    silences: u32,
    cancelled: CancellationToken,
    watch: Arc<Watch>,
    /// Holds the task that runs `Watch::run`. A `JoinSet` aborts its task when it is dropped.
    _watching: JoinSet<()>,
}

/// The startup phase of an ordered consumer, which may run messages only once it is the only active process and has all
/// pending messages. A consumer without an order starts as `Running`.
enum Mode {
    /// Waits until no other process is active.
    Standby(Standby),
    /// Fetches all pending messages, and runs none yet.
    Collecting(Collection),
    Running,
    /// The order is lost. Passes on what it has collected, and takes no more messages.
    GivingWay(Vec<Incoming>),
}

impl Source for StreamReader {
    type Acker = Acks;

    /// Returns the next messages, at most `room`, in the stream's order. An ordered consumer that is still starting
    /// returns none at first, and then all pending ones at once.
    async fn fetch(&mut self, room: usize, intake: &Intake<Acks>) -> Result<Vec<Incoming>, Error> {
        // Each advisory names a message that the server has given up on. Report it as lost, and stop expecting it.
        while let Some(Some(advisory)) = self.advisories.next().now_or_never() {
            let advisory: Value = serde_json::from_slice(&advisory.payload).unwrap_or_default();
            let action = format!("get message {} of the stream again", advisory["stream_seq"]);
            let why = "it has exceeded `MaxDeliver`, so NATS gave up on it, and there is no dead letter. Publish it \
                again, and remove that limit";
            intake.options().status.report_loss(format!("cannot {action}: {why}"));
            intake.options().status.report(&Error::cannot(action)(why));
            self.watch.history().ledger.forget(advisory["stream_seq"].as_u64());
        }

        let mut messages = if matches!(self.mode, Mode::Standby(_) | Mode::Collecting(_)) {
            self.take_over(intake).await?
        } else {
            let size = Size {
                messages: room,
                bytes: intake.options().budget.fetch_bytes(),
                // Under `MaxDeliver`, send no byte limit: NATS 2.9 counts a redelivery that exceeds it as delivered.
                spares_redeliveries: self.has_max_deliver,
            };
            in_order(self.receive(size, intake).await?)
        };
        if let Mode::GivingWay(collected) = &mut self.mode {
            messages.splice(..0, collected.drain(..));
        }
        Ok(messages)
    }

    /// Returns true while a pull request is open, and also while an ordered consumer collects the pending messages at
    /// its start. It must fetch all of those, even if the prefetch and the memory budget are full.
    fn is_asking(&self) -> bool {
        self.pull.is_open() || (matches!(self.mode, Mode::Collecting(_)) && !self.cancelled.is_cancelled())
    }
}

impl StreamReader {
    async fn info(&self) -> Result<Info, Error> {
        Ok(self.watch.topology.durable(&self.watch.context).await?.info)
    }

    /// Pulls up to `size`, and returns the messages that have arrived, each with its sequence in the stream. Returns
    /// none after a reconnection or an unanswered request, and fails if several requests in a row are unanswered.
    async fn receive(&mut self, size: Size, intake: &Intake<Acks>) -> Result<Vec<(u64, Incoming)>, Error> {
        match self.pull.next(size).await? {
            // Fail if the server has made deliveries that never arrived, since an ordered consumer must not skip them.
            // This is checked on an empty answer too, because no later message may come to reveal the gap.
            Answer::Messages(messages)
                if messages.is_empty() && self.delivery.is_some_and(|last| last < self.announced) =>
            {
                self.lose_order(intake)?;
                return Ok(Vec::new());
            }
            Answer::Messages(messages) => {
                // Note that a message which is due could have arrived by now. The check for overdue messages relies on
                // that.
                self.watch.history().ledger.listen();

                // The server has answered, with messages or by ending the request.
                if !messages.is_empty() || !self.pull.is_open() {
                    self.silences = 0;
                }
                return messages.into_iter().map(|message| self.read(message, intake)).collect();
            }
            // The connection was cut, so make later fetches smaller and have the stream searched for malformed headers.
            // The server cuts a connection that has too much data queued, and the client cuts one with a message that
            // it cannot parse.
            Answer::Reconnected => {
                intake.options().budget.shrink_fetches();
                self.watch.dropped.notify_one();
            }
            Answer::Silence => self.silences += 1,
        }

        // Ask for the consumer's info, which fails if the silence came from a deleted consumer or a dead connection.
        // Keep the server's count of deliveries, which the next call compares with the last one that arrived.
        self.announced = self.info().await?.delivered.consumer_sequence;
        if self.silences >= SILENCES {
            let why = "the server is not responding; allow the user to publish to `$JS.API.CONSUMER.MSG.NEXT.>`";
            return Err(Error::cannot("receive from NATS")(why));
        }
        Ok(Vec::new())
    }

    /// Runs one step of an ordered consumer's start. Returns no messages while another process is active or some
    /// pending messages are missing, and finally returns all pending messages at once, in order.
    async fn take_over(&mut self, intake: &Intake<Acks>) -> Result<Vec<Incoming>, Error> {
        // Collect the answer to an open request before deciding anything. `Ask(0)` then sends no new one.
        let step = if self.pull.is_open() {
            TakeoverStep::Ask(0)
        } else {
            self.next_step().await?
        };
        let mut ready = Vec::new();
        match step {
            TakeoverStep::Wait => sleep(EXPIRES / 2).await,
            TakeoverStep::Ask(messages) => {
                let size = Size {
                    messages,
                    bytes: intake.options().budget.largest_fetch(),
                    // Send no byte limit: NATS 2.9 would hold back a redelivery that exceeds it.
                    spares_redeliveries: true,
                };
                let messages = self.receive(size, intake).await?;
                match &mut self.mode {
                    Mode::Collecting(collection) => collection.hold(messages),
                    _ => ready = in_order(messages),
                }
            }
            TakeoverStep::GiveUp => self.lose_order(intake)?,
            // All pending messages are here. Release them, and stop showing the wait in the health.
            TakeoverStep::Start => {
                if let Mode::Collecting(collection) = &mut self.mode {
                    ready = collection.finish();
                }
                self.mode = Mode::Running;
                self.is_standby.store(false, Relaxed);
                self.watch.note_takeover(false);
            }
        }
        Ok(ready)
    }

    /// Fetches the durable consumer's info, and decides whether a starting ordered consumer waits, fetches more pending
    /// messages, or begins to run them.
    async fn next_step(&mut self) -> Result<TakeoverStep, Error> {
        let info = self.info().await?;
        // Start to collect the pending messages once no other process is active. But keep waiting while the stream has
        // a message that the client cannot parse, because no later message may overtake it.
        if let Mode::Standby(standby) = &mut self.mode
            && let Some(since) = standby.is_alone_since(&info)
            && !self.watch.knows_unreadable()
        {
            // From here on, every delivery has to come to this process. The earlier process's messages are all due once
            // the longest `AckWait` has passed since its last activity.
            self.delivery = Some(info.delivered.consumer_sequence);
            self.mode = Mode::Collecting(Collection::new(&info, since + self.longest_ack_wait));
        }

        // Tell the health check whether we wait for pending messages, which must not take long. Standing by for another
        // active process is normal, and does not count.
        match &mut self.mode {
            Mode::Collecting(collection) => {
                self.watch.note_takeover(true);
                return Ok(collection.step(&info));
            }
            Mode::Standby(standby) if standby.has_company => self.watch.note_takeover(false),
            Mode::Standby(_) | Mode::Running | Mode::GivingWay(_) => {}
        }
        Ok(TakeoverStep::Wait)
    }

    /// Ends the session, because an earlier message has gone elsewhere. Usually the next connection takes back what this one
    /// holds. Under `MaxDeliver` it does not, and some messages may not come again at all, so this one gives way in good order.
    fn lose_order(&mut self, intake: &Intake<Acks>) -> Result<(), Error> {
        if !self.has_max_deliver {
            return Err(out_of_order());
        }
        intake.give_way(out_of_order());
        self.delivery = None;
        if let Mode::Collecting(collection) = &mut self.mode {
            self.mode = Mode::GivingWay(collection.finish());
        }
        Ok(())
    }

    /// Converts a NATS message to an `Incoming`, and returns it with its stream sequence. With an order, the session ends if
    /// a delivery was skipped.
    fn read(&mut self, message: Message, intake: &Intake<Acks>) -> Result<(u64, Incoming), Error> {
        const ACTION: &str = "read a message's sequence number";
        let context = self.watch.context.clone();
        let message = jetstream::Message { message, context };
        let info = message.info().map_err(Error::cannot(ACTION))?;

        // `self.delivery` is set only with an order. The server numbers its deliveries to all processes in one
        // sequence, so a gap means that a message went elsewhere or was lost.
        if let Some(last) = &mut self.delivery {
            *last += 1;
            if info.consumer_sequence != *last {
                self.lose_order(intake)?;
            }
        }

        // Record the message as pending here, and report any that the stream removed before they were read.
        self.watch.note_arrival(&info);
        if let Some(gap) = self.frontier.as_mut().and_then(|frontier| frontier.advance(&info)) {
            self.watch.report(&gap);
        }

        let sent = SystemTime::from(info.published);
        let deliveries = u32::try_from(info.delivered).unwrap_or(u32::MAX);
        let headers = message.headers.iter().flat_map(|headers| headers.iter());
        let headers = headers.flat_map(|(name, values)| values.iter().map(move |value| (name, value.as_str())));
        let headers = headers.map(|(name, value)| (name.to_string(), value.into()));
        let id = message.headers.as_ref().and_then(|all| all.get(NATS_MESSAGE_ID));
        let subject = message.subject.as_bytes();
        let reply = message.reply.clone();
        // The position includes the publish time, because a recreated stream starts again at sequence 1.
        let nanos = sent.duration_since(UNIX_EPOCH).unwrap_or_default().as_nanos();
        let headers: Vec<_> = headers.chain([(SUBJECT.to_owned(), subject.to_vec())]).collect();

        let receipt = Receipt {
            reply: reply.ok_or_else(|| Error::cannot(ACTION)("it has no subject to reply to"))?,
            sequence: info.stream_sequence,
            deliveries,
            is_dead: AtomicBool::new(false),
        };
        let incoming = Incoming {
            reservation: intake.options().budget.reserve(&message.payload, &headers),
            payload: message.payload.to_vec(),
            headers,
            producer_id: id.map(|id| id.as_str().into()),
            position: Some(format!("{}/{}/{nanos}", info.stream, info.stream_sequence)),
            key: Some(subject.to_vec()),
            origin: Origin::new(subject, Some(sent)),
            attempt: deliveries,
            is_redelivered: deliveries > 1,
            sent,
            cancelled: intake.cancellation(&receipt),
            handle: intake.track(receipt),
        };
        Ok((info.stream_sequence, incoming))
    }
}

/// Sorts messages by their sequences in the stream.
fn in_order(mut messages: Vec<(u64, Incoming)>) -> Vec<Incoming> {
    messages.sort_by_key(|(sequence, _)| *sequence);
    messages.into_iter().map(|(_, incoming)| incoming).collect()
}
