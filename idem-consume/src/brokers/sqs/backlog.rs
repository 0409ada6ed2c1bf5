//! Which of a queue's messages wait for this session. The counts of SQS are approximate, lag by up to a minute, and
//! include the messages that other consumers are about to get, so they only count where the session's own polls agree.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

/// For how long a poll that found nothing proves that nothing waits. The next one has ended by then, if there is one.
const PROOF: Duration = Duration::from_secs(15);

#[derive(Default)]
pub(super) struct Activity {
    found_nothing: Mutex<Option<Instant>>,
    /// Each message in flight has a clone.
    in_flight: Arc<()>,
}

/// Counts a message until it is dropped.
pub(super) struct InFlight {
    _counted: Arc<()>,
}

impl Activity {
    pub(super) fn note_poll(&self, is_empty: bool) {
        *self.found_nothing.lock().unwrap_or_else(PoisonError::into_inner) = is_empty.then(Instant::now);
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
            // A visible message may be waiting for its group, which is this session's only if no other has any.
            own > 0 && in_flight <= own
        } else {
            let found_nothing = *self.found_nothing.lock().unwrap_or_else(PoisonError::into_inner);
            found_nothing.is_none_or(|when| when.elapsed() > PROOF)
        };
        if is_ours { visible } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::Activity;

    #[test]
    fn an_empty_poll_outweighs_the_count() {
        let activity = Activity::default();
        activity.note_poll(false);
        assert_eq!(activity.backlog(false, 7, 100), 7);
        activity.note_poll(true);
        assert_eq!(activity.backlog(false, 7, 100), 0);
    }

    #[test]
    fn a_group_that_is_in_flight_elsewhere_does_not_count() {
        let activity = Activity::default();
        assert_eq!([0, 1].map(|in_flight| activity.backlog(true, 7, in_flight)), [0, 0]);
        let _own = activity.count();
        assert_eq!([1, 2].map(|in_flight| activity.backlog(true, 7, in_flight)), [7, 0]);
    }
}
