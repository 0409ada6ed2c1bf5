//! What a process knows about its own pending messages. The server only tells how many all processes have together.

use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::jetstream::consumer::Info;
use async_nats::jetstream::message;
use tokio::time::Instant;

use crate::consumer::progress::later;

/// The most sequences that are taken back blindly. Older messages return after `AckWait`.
const LONGEST_RANGE: u64 = 50_000;

/// Outlives the sessions.
#[derive(Default)]
pub(super) struct Ledger {
    /// By the sequence in the stream.
    messages: BTreeMap<u64, State>,
    /// The number of the last known delivery. The server numbers those of all processes in one sequence.
    delivery: u64,
    /// When a delivery was last seen to go elsewhere. It may have been any message that was due by then.
    elsewhere: Option<Instant>,
    /// When a message last arrived again.
    redelivered: Option<Instant>,
    /// When the process last listened for messages.
    listened: Option<Instant>,
    /// The server's count of deliveries and `listened`, as of the last look for withheld messages.
    checked: Option<(u64, Instant)>,
    /// When a session last took back the messages of earlier ones.
    pub(super) taken_back: Option<Instant>,
    /// When the process last listened or reported progress, unless it has given everything back since.
    pub(super) active: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    Held,
    /// The acknowledgement may or may not have reached the server.
    Acknowledging,
    /// The server has the message back, and should deliver it at this time.
    Due(Instant),
}

impl Ledger {
    pub(super) fn arrive(&mut self, info: &message::Info<'_>) {
        self.count_deliveries(info.consumer_sequence.saturating_sub(1));
        self.delivery = info.consumer_sequence;
        self.messages.insert(info.stream_sequence, State::Held);
        if info.delivered > 1 {
            self.redelivered = Some(Instant::now());
        }
    }

    pub(super) fn listen(&mut self) {
        self.listened = Some(Instant::now());
        self.active = self.listened;
    }

    pub(super) fn acknowledge(&mut self, sequences: impl Iterator<Item = u64>) {
        self.messages.extend(sequences.map(|it| (it, State::Acknowledging)));
    }

    /// Call this before the request, since the message may arrive again before the server's answer.
    pub(super) fn give_back(&mut self, sequences: impl Iterator<Item = u64>, after: Duration) {
        let due = State::Due(later(Instant::now(), after));
        self.messages.extend(sequences.map(|it| (it, due)));
    }

    pub(super) fn forget(&mut self, sequences: impl IntoIterator<Item = u64>) {
        for sequence in sequences {
            self.messages.remove(&sequence);
        }
    }

    /// The sequences that an earlier session has left pending, unless `AckWait` has passed and others may have them.
    /// With an order, only one process works, so they include the messages that were lost on their way.
    pub(super) fn left_behind(&self, info: &Info, is_ordered: bool) -> Vec<u64> {
        let (floor, newest) = (info.ack_floor.stream_sequence, info.delivered.stream_sequence);
        if info.num_ack_pending == 0 || self.active.is_none_or(|it| it.elapsed() >= info.config.ack_wait) {
            Vec::new()
        } else if is_ordered {
            (floor.max(newest.saturating_sub(LONGEST_RANGE)).saturating_add(1)..=newest).collect()
        } else {
            let left = self.messages.iter().filter(|(_, it)| !matches!(it, State::Due(_)));
            left.map(|(sequence, _)| *sequence).collect()
        }
    }

    /// Expects the messages that were taken back, and leaves the other ones of earlier sessions to their `AckWait`.
    pub(super) fn start_session(&mut self, taken_back: &[u64]) {
        if !taken_back.is_empty() {
            self.taken_back = Some(Instant::now());
        }
        self.messages.retain(|sequence, state| {
            if *state == State::Held && taken_back.binary_search(sequence).is_ok() {
                *state = State::Due(Instant::now());
            }
            matches!(state, State::Due(_))
        });
    }

    pub(super) fn expects_any(&self) -> bool {
        self.messages.values().any(|state| matches!(state, State::Due(_)))
    }

    /// The oldest message that was overdue by this much at the last call, although the process listened and no other
    /// one got any. The server's current count of deliveries includes those that are still on their way here.
    pub(super) fn withheld(&mut self, info: &Info, patience: Duration) -> Option<u64> {
        let (deliveries, listened) = self
            .checked
            .replace((info.delivered.consumer_sequence, self.listened?))?;
        self.count_deliveries(deliveries);
        self.messages.retain(|sequence, state| match state {
            State::Due(due) => *sequence > info.ack_floor.stream_sequence && Some(*due) > self.elsewhere,
            State::Held | State::Acknowledging => true,
        });
        let limit = listened.checked_sub(patience)?;
        let due = self.messages.iter().filter_map(|(sequence, state)| match state {
            State::Due(due) => Some((*sequence, *due)),
            State::Held | State::Acknowledging => None,
        });
        let (overdue, delayed): (Vec<_>, Vec<_>) = due.partition(|(_, due)| *due <= limit);
        let (sequence, _) = overdue.first()?;
        (self.redelivered <= Some(limit) && info.num_ack_pending > delayed.len()).then_some(*sequence)
    }

    fn count_deliveries(&mut self, deliveries: u64) {
        if deliveries > self.delivery {
            (self.delivery, self.elsewhere) = (deliveries, Some(Instant::now()));
        }
    }
}
