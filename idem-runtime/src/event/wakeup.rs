//! Wakes this process's relays, the tasks that send the outbox's events to a broker, when there are new events.

use event_listener::{Event, EventListener};

static WAKEUP: Event = Event::new();

/// Wakes the relays of this process, which otherwise find new events when they next poll.
///
/// A delivery does this by itself. Call it after committing your own transaction, if that has published something.
pub fn wake() {
    WAKEUP.notify(usize::MAX);
}

/// Completes at the next [`wake`], even if that comes before the first poll.
pub(crate) fn listen() -> EventListener {
    WAKEUP.listen()
}
