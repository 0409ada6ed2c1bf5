//! Decides when an ordered NATS consumer may start to run messages after it has connected. This start is called a
//! *takeover*.
//!
//! The server delivers new messages while older ones are still pending with a process that has died. So the consumer
//! waits until no other process shows signs of life, and then runs nothing until it has every pending message.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::Info;
use tokio::time::Instant;

use crate::brokers::Incoming;
use crate::error::Error;

/// How often an ordered consumer sends an in-progress acknowledgement, which other processes see as a sign of life.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// After this time without a sign of life, the process that holds the pending messages counts as gone.
const QUIET: Duration = Duration::from_secs(3);

/// The parts of a durable consumer's info that change while any process is working on it.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Signs {
    deliveries: u64,
    pending: usize,
    /// The time of the last delivery or in-progress acknowledgement.
    last_active: Option<SystemTime>,
}

/// Watches the durable consumer's activity, to find out when no other process is working on it any more.
#[derive(Default)]
pub(super) struct Standby {
    /// The durable consumer's activity at the last check, and since when it has been unchanged.
    seen: Option<(Signs, Instant)>,
    /// Whether another process has shown signs of life.
    pub(super) has_company: bool,
}

impl Standby {
    /// Returns since when no other process has been active, or `None` if this process may not start yet. It may start
    /// if no pull request is open, and either nothing is pending or `QUIET` has passed.
    pub(super) fn is_alone_since(&mut self, info: &Info) -> Option<Instant> {
        let signs = Signs {
            deliveries: info.delivered.consumer_sequence,
            pending: info.num_ack_pending,
            last_active: info.delivered.last_active.map(SystemTime::from),
        };
        self.has_company |= self.seen.is_some_and(|(seen, _)| seen != signs);
        self.seen.take_if(|(seen, _)| *seen != signs || info.num_waiting > 0);
        let (_, since) = *self.seen.get_or_insert((signs, Instant::now()));

        let is_alone = info.num_waiting == 0 && (info.num_ack_pending == 0 || since.elapsed() >= QUIET);
        if is_alone { Some(since) } else { None }
    }
}

/// Gathers all pending messages before any runs. If the previous process returned them, the server redelivers them at
/// once. If it crashed, the server delivers new messages until the `AckWait` of the pending ones is over.
pub(super) struct Collection {
    /// The messages, by their sequence in the stream. A message may be delivered more than once.
    held: BTreeMap<u64, Vec<Incoming>>,
    /// The highest stream sequence that had been delivered when collecting began. Messages above it are new.
    newest: u64,
    started: Instant,
    /// When all ack deadlines of the earlier process have run out.
    due: Instant,
    /// When the last request was made, and whether all messages that it brought were pending ones. The flag is `None`
    /// while it has brought nothing.
    request: Option<(Instant, Option<bool>)>,
}

pub(super) enum TakeoverStep {
    /// Request this many messages.
    Ask(usize),
    Wait,
    /// All pending messages are here, so they can run.
    Start,
    /// Some pending messages are not coming.
    GiveUp,
}

impl Collection {
    pub(super) fn new(info: &Info, due: Instant) -> Self {
        Self {
            held: BTreeMap::new(),
            newest: info.delivered.stream_sequence,
            started: Instant::now(),
            due,
            request: None,
        }
    }

    /// Decides the next step of an ordered consumer that collects the messages which an earlier process left pending:
    /// start once it holds them all, and otherwise ask for more or wait. Call this only while no pull request is open.
    pub(super) fn step(&mut self, info: &Info) -> TakeoverStep {
        let missing = info.num_ack_pending.saturating_sub(self.held.len());
        if missing == 0 {
            return TakeoverStep::Start;
        }

        // `request` has the time of the last request, and whether it brought only pending messages (`None` if it
        // brought nothing).
        let count = match self.request {
            // The server is redelivering the pending messages, so ask for all the rest.
            Some((_, Some(true))) => missing,
            // We asked after all of the earlier process's ack deadlines had run out, and the pending messages still did
            // not come. Give up, which ends the connection.
            Some((asked, _)) if asked >= self.due => return TakeoverStep::GiveUp,
            // The server sent a new message, so wait: the other process may still return the pending ones. The pauses
            // double, because each request can bring another new message.
            Some((asked, Some(false))) if Instant::now() < self.due.min(asked + HEARTBEAT + (asked - self.started)) => {
                return TakeoverStep::Wait;
            }
            // Ask for one message, to see whether the server is ready to redeliver the pending ones.
            _ => 1,
        };
        self.request = Some((Instant::now(), None));
        TakeoverStep::Ask(count)
    }

    /// Keeps received messages, each given with its stream sequence, until all pending messages have arrived.
    pub(super) fn hold(&mut self, messages: Vec<(u64, Incoming)>) {
        for (sequence, incoming) in messages {
            if let Some((_, only_pending)) = &mut self.request {
                *only_pending = Some(only_pending.unwrap_or(true) && sequence <= self.newest);
            }
            self.held.entry(sequence).or_default().push(incoming);
        }
    }

    /// Takes all gathered messages, in the stream's order.
    pub(super) fn finish(&mut self) -> Vec<Incoming> {
        std::mem::take(&mut self.held).into_values().flatten().collect()
    }
}

/// Returns the error that ends an ordered consumer's connection when earlier messages are missing.
pub(super) fn out_of_order() -> Error {
    Error::cannot("keep the order")(
        "another process has earlier messages, or they were lost on the way, so this process is waiting for them. If \
         messages are ordered, run only one process for each durable consumer",
    )
}
