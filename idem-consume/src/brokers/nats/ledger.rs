//! Tracks this process's own pending messages. The server only reports how many all processes have together.

use std::collections::BTreeMap;
use std::time::Duration;

use async_nats::jetstream::consumer::Info;
use async_nats::jetstream::message;
use tokio::time::Instant;

use crate::health::wait::later;

/// After a reconnection, an ordered consumer nacks the whole unacknowledged range of sequences, without knowing which
/// are pending. This caps that range. Older messages return after `AckWait`.
const LONGEST_RANGE: u64 = 50_000;

/// The messages that NATS has delivered to this process and still counts as pending. The record is kept across
/// reconnections, so that a new connection can nack what a failed one held, and get it redelivered at once.
#[derive(Default)]
pub(super) struct Ledger {
    /// Each pending message's state, by its stream sequence.
    messages: BTreeMap<u64, PendingState>,
    /// The consumer sequence of the last known delivery. The server numbers the deliveries to all processes in one
    /// sequence.
    delivery: u64,
    /// When a gap in the consumer sequence last showed that a delivery did not arrive here. Any message that was due by
    /// then may have gone to another process.
    elsewhere: Option<Instant>,
    /// When a message last arrived again.
    redelivered: Option<Instant>,
    /// When the process last had a pull request open, so that a message could have arrived.
    listened: Option<Instant>,
    /// The server's consumer sequence and the value of `listened` at the last call of `withheld`.
    checked: Option<(u64, Instant)>,
    /// When a new connection last nacked the messages that earlier connections had left pending.
    pub(super) taken_back: Option<Instant>,
    /// When the process last pulled messages or sent an in-progress acknowledgement. `None` after it returned all its
    /// messages to the server.
    pub(super) active: Option<Instant>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum PendingState {
    /// The process has the message.
    Held,
    /// The acknowledgement may or may not have reached the server.
    Acknowledging,
    /// The server has the message back, and should deliver it at this time.
    Due(Instant),
}

impl Ledger {
    /// Records that a message was delivered to this process.
    pub(super) fn arrive(&mut self, info: &message::Info<'_>) {
        self.count_deliveries(info.consumer_sequence.saturating_sub(1));
        self.delivery = info.consumer_sequence;
        self.messages.insert(info.stream_sequence, PendingState::Held);
        if info.delivered > 1 {
            self.redelivered = Some(Instant::now());
        }
    }

    /// Records that a pull request is being answered, so a message that is due could arrive.
    pub(super) fn listen(&mut self) {
        self.listened = Some(Instant::now());
        self.active = self.listened;
    }

    /// Records that acknowledgements are about to be sent.
    pub(super) fn acknowledge(&mut self, sequences: impl Iterator<Item = u64>) {
        self.messages
            .extend(sequences.map(|sequence| (sequence, PendingState::Acknowledging)));
    }

    /// Records that these messages are due again after a delay. Call this before sending the `Nak`, since a message may
    /// arrive again before the server's reply.
    pub(super) fn give_back(&mut self, sequences: impl Iterator<Item = u64>, after: Duration) {
        let due = PendingState::Due(later(Instant::now(), after));
        self.messages.extend(sequences.map(|sequence| (sequence, due)));
    }

    pub(super) fn forget(&mut self, sequences: impl IntoIterator<Item = u64>) {
        for sequence in sequences {
            self.messages.remove(&sequence);
        }
    }

    /// Returns the sequences that an earlier connection left pending, for a new connection to nack. Returns none once
    /// `AckWait` has passed, because other processes may have them by then.
    ///
    /// With an order, only one process works, so the result is the whole unacknowledged range. That includes messages
    /// that were lost on the way.
    pub(super) fn left_behind(&self, info: &Info, is_ordered: bool) -> Vec<u64> {
        let floor = info.ack_floor.stream_sequence;
        let newest = info.delivered.stream_sequence;
        if info.num_ack_pending == 0
            || self
                .active
                .is_none_or(|active| active.elapsed() >= info.config.ack_wait)
        {
            Vec::new()
        } else if is_ordered {
            (floor.max(newest.saturating_sub(LONGEST_RANGE)).saturating_add(1)..=newest).collect()
        } else {
            let left = self
                .messages
                .iter()
                .filter(|(_, state)| !matches!(state, PendingState::Due(_)));
            left.map(|(sequence, _)| *sequence).collect()
        }
    }

    /// Resets the record for a new connection. `taken_back`, which must be sorted, has the sequences that were just
    /// nacked, so those messages are due for redelivery now. Other messages that earlier connections held are
    /// forgotten, and return after `AckWait`.
    pub(super) fn start_session(&mut self, taken_back: &[u64]) {
        if !taken_back.is_empty() {
            self.taken_back = Some(Instant::now());
        }
        self.messages.retain(|sequence, state| {
            if *state == PendingState::Held && taken_back.binary_search(sequence).is_ok() {
                *state = PendingState::Due(Instant::now());
            }
            matches!(state, PendingState::Due(_))
        });
    }

    /// Whether the server should redeliver any message that this process returned.
    pub(super) fn expects_any(&self) -> bool {
        self.messages
            .values()
            .any(|state| matches!(state, PendingState::Due(_)))
    }

    /// Returns the oldest message that the server is holding back: it was overdue by `patience` although this process
    /// was pulling, and no other process got a delivery.
    ///
    /// This judges the state at the previous call, because the server's current consumer sequence includes deliveries
    /// that are still on their way here.
    pub(super) fn withheld(&mut self, info: &Info, patience: Duration) -> Option<u64> {
        // Store the server's count of deliveries and the time of our last pull, and take those of the previous call. If
        // the server had made more deliveries than arrived here, `count_deliveries` sets `elsewhere` to now.
        let current = (info.delivered.consumer_sequence, self.listened?);
        let (deliveries, listened) = self.checked.replace(current)?;
        self.count_deliveries(deliveries);

        // Stop expecting messages that were acknowledged since, or that another process may have received.
        self.messages.retain(|sequence, state| match state {
            PendingState::Due(due) => *sequence > info.ack_floor.stream_sequence && Some(*due) > self.elsewhere,
            PendingState::Held | PendingState::Acknowledging => true,
        });

        // Split the messages that we returned to the server into those that are long overdue and the rest.
        let overdue_before = listened.checked_sub(patience)?;
        let due = self.messages.iter().filter_map(|(sequence, state)| match state {
            PendingState::Due(due) => Some((*sequence, *due)),
            PendingState::Held | PendingState::Acknowledging => None,
        });
        let (overdue, delayed): (Vec<_>, Vec<_>) = due.partition(|(_, due)| *due <= overdue_before);
        let (sequence, _) = overdue.first()?;

        // Blame the server only if it has redelivered nothing since, and still counts more pending messages than those
        // that are not overdue yet.
        let is_withheld = self.redelivered <= Some(overdue_before) && info.num_ack_pending > delayed.len();
        if is_withheld { Some(*sequence) } else { None }
    }

    /// Records that the server has made this many deliveries. If this process knows of fewer, the rest went elsewhere.
    fn count_deliveries(&mut self, deliveries: u64) {
        if deliveries > self.delivery {
            self.delivery = deliveries;
            self.elsewhere = Some(Instant::now());
        }
    }
}
