//! How a session with an order starts.
//!
//! The server hands out new messages while older ones are still with a process that has died. So the session waits
//! until no other process shows signs of life, and then runs nothing until it has every pending message.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use async_nats::jetstream::consumer::Info;
use tokio::time::Instant;

use crate::brokers::Incoming;
use crate::error::Error;

/// How often a session with an order reports progress on a message, which other processes see as a sign of life.
pub(super) const HEARTBEAT: Duration = Duration::from_secs(1);
/// After this time without a sign of life, the pending messages' process counts as gone.
const QUIET: Duration = Duration::from_secs(3);

/// The numbers of deliveries and of pending messages, and the time of the last delivery or report of progress.
type Signs = (u64, usize, Option<SystemTime>);

/// Waits for other processes to end.
#[derive(Default)]
pub(super) struct Standby {
    seen: Option<(Signs, Instant)>,
    /// Whether another process has shown signs of life.
    pub(super) has_company: bool,
}

impl Standby {
    /// Since when no other process has shown signs of life, once that is long enough.
    pub(super) fn is_alone_since(&mut self, info: &Info) -> Option<Instant> {
        let active = info.delivered.last_active.map(SystemTime::from);
        let signs = (info.delivered.consumer_sequence, info.num_ack_pending, active);
        self.has_company |= self.seen.is_some_and(|(seen, _)| seen != signs);
        self.seen.take_if(|(seen, _)| *seen != signs || info.num_waiting > 0);
        let (_, since) = *self.seen.get_or_insert((signs, Instant::now()));
        (info.num_waiting == 0 && (info.num_ack_pending == 0 || since.elapsed() >= QUIET)).then_some(since)
    }
}

/// Gathers the pending messages. Once their process has given them back, the server delivers them at once. After a
/// crash, it delivers new ones until their `AckWait` is over.
pub(super) struct Collection {
    /// The messages, by their sequence in the stream. A message may be delivered more than once.
    held: BTreeMap<u64, Vec<Incoming>>,
    /// The highest sequence that was delivered before.
    newest: u64,
    started: Instant,
    /// When all ack deadlines of the earlier process have run out.
    due: Instant,
    /// When the last request was made, and whether it brought at least one message, all of them pending ones.
    request: Option<(Instant, Option<bool>)>,
}

pub(super) enum TakeoverStep {
    Ask(usize),
    Wait,
    Start,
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

    /// What to do while no request is open.
    pub(super) fn step(&mut self, info: &Info) -> Result<TakeoverStep, Error> {
        let missing = info.num_ack_pending.saturating_sub(self.held.len());
        let count = match self.request {
            _ if missing == 0 => return Ok(TakeoverStep::Start),
            Some((_, Some(true))) => missing,
            Some((asked, _)) if asked >= self.due => return Err(out_of_order()),
            // The other process may yet give them back. Each try can bring another new message, so the pauses double.
            Some((asked, Some(false))) if Instant::now() < self.due.min(asked + HEARTBEAT + (asked - self.started)) => {
                return Ok(TakeoverStep::Wait);
            }
            // One message shows whether the server has the pending ones ready.
            _ => 1,
        };
        self.request = Some((Instant::now(), None));
        Ok(TakeoverStep::Ask(count))
    }

    pub(super) fn hold(&mut self, messages: Vec<(u64, Incoming)>) {
        for (sequence, incoming) in messages {
            if let Some((_, only_pending)) = &mut self.request {
                *only_pending = Some(only_pending.unwrap_or(true) && sequence <= self.newest);
            }
            self.held.entry(sequence).or_default().push(incoming);
        }
    }

    pub(super) fn finish(&mut self) -> Vec<Incoming> {
        std::mem::take(&mut self.held).into_values().flatten().collect()
    }
}

pub(super) fn out_of_order() -> Error {
    Error::cannot("keep the order")(
        "earlier messages are with another process or were lost on the way, so this one waits for them; \
         with an order, run one process for each durable consumer",
    )
}
