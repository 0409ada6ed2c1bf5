//! Estimates how many of a queue's messages wait for this consumer. The counts of SQS are approximate, lag by up to a
//! minute, and include messages that other consumers are about to get. So they are used only if this consumer's own
//! polls agree.

use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

/// For how long after an empty poll we report no backlog, whatever the queue's approximate count says. If the consumer
/// is still polling, the next poll ends within this time.
const PROOF: Duration = Duration::from_secs(15);

/// What one connection to SQS knows from its own polls and messages.
#[derive(Default)]
pub(super) struct Activity {
    /// When the last poll ended, if it was empty.
    found_nothing: Mutex<Option<Instant>>,
    /// Each message in flight holds a clone, so the reference count gives their number.
    in_flight: Arc<()>,
}

/// Counts a message as in flight until this is dropped.
pub(super) struct InFlight {
    _counted: Arc<()>,
}

impl Activity {
    pub(super) fn note_poll(&self, is_empty: bool) {
        let found_nothing = if is_empty { Some(Instant::now()) } else { None };
        *self.found_nothing.lock() = found_nothing;
    }

    pub(super) fn count(&self) -> InFlight {
        let counted = Arc::clone(&self.in_flight);
        InFlight { _counted: counted }
    }

    /// How many messages this session has in flight.
    pub(super) fn own(&self) -> u64 {
        Arc::strong_count(&self.in_flight) as u64 - 1
    }

    /// Estimates the session's backlog from the queue's counts of messages that are visible, and in flight.
    pub(super) fn backlog(&self, is_fifo: bool, visible: u64, in_flight: u64) -> u64 {
        let own = self.own();
        let is_ours = if is_fifo {
            // In a FIFO queue, a visible message may be blocked by an in-flight message of its group. So count the
            // visible messages as our backlog only if all in-flight messages are ours, and none is another consumer's.
            own > 0 && in_flight <= own
        } else {
            let found_nothing = *self.found_nothing.lock();
            found_nothing.is_none_or(|when| when.elapsed() > PROOF)
        };
        if is_ours { visible } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::Activity;

    #[test]
    fn after_an_empty_poll_the_backlog_is_zero_even_if_sqs_reports_waiting_messages() {
        let activity = Activity::default();
        activity.note_poll(false);
        assert_eq!(activity.backlog(false, 7, 100), 7);
        activity.note_poll(true);
        assert_eq!(activity.backlog(false, 7, 100), 0);
    }

    #[test]
    fn a_fifo_queue_has_a_backlog_only_while_this_consumer_holds_all_messages_in_flight() {
        let activity = Activity::default();
        assert_eq!([0, 1].map(|in_flight| activity.backlog(true, 7, in_flight)), [0, 0]);
        let _own = activity.count();
        assert_eq!([1, 2].map(|in_flight| activity.backlog(true, 7, in_flight)), [7, 0]);
    }
}
