//! The one form in which waiting work is described.

use idem::internal::HealthText;
use std::sync::LazyLock;
use std::time::{Duration, SystemTime};

use idem::retention::Handler as Declared;
use tokio::time::Instant;

#[derive(Debug, Clone)]
pub(crate) struct Wait {
    /// The routed handler that the work is for.
    pub(crate) handler: Option<&'static str>,
    /// That handler's `consumer`. Unlike its function's name, no other handler has it by accident.
    pub(crate) consumer: Option<&'static str>,
    pub(crate) why: Why,
    pub(crate) since: Instant,
    /// Until when a delay, a timeout or a rate explains the wait.
    pub(crate) until: Instant,
    /// The last error, or empty.
    pub(crate) error: String,
    /// What the routes without a login show in place of that error, if it is a handler's.
    pub(crate) open_error: Option<String>,
    /// What keeps a call from ending, if that is known.
    pub(crate) obstacle: Option<String>,
    /// A message's ordering key.
    pub(crate) key: Option<Vec<u8>>,
}

/// What work waits for. A message has one of the first five, which are sorted by how much they say about a stall.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Why {
    /// An earlier message of its key.
    Key,
    /// A place in the concurrency limit.
    Place,
    Retry,
    /// The end of a call.
    Call,
    /// Its dead letter, or the broker's answer.
    Settlement,
    /// A handler starts no call, because its earlier ones have not ended.
    OwnCalls,
    /// The broker may have messages, and none has been settled.
    Backlog,
    /// A handler's calls fail without using up attempts, so that may never end.
    Failures,
    /// Several of a handler's messages have failed, and none has succeeded since.
    Errors,
    /// Messages have left the process after failures that may be an outage.
    Doubt,
    Outage,
    /// Something is known to be broken.
    Fault,
}

/// A part of a consumer in which work can wait.
pub(crate) trait Source: Send + Sync {
    fn waits(&self) -> Vec<Wait>;
}

impl Source for Wait {
    fn waits(&self) -> Vec<Wait> {
        vec![self.clone()]
    }
}

impl Wait {
    /// Creates a wait that nothing explains.
    pub(crate) fn new(handler: Option<&'static str>, why: Why, since: Instant) -> Self {
        Self {
            handler,
            consumer: handler,
            why,
            since,
            until: since,
            error: String::new(),
            open_error: None,
            obstacle: None,
            key: None,
        }
    }

    /// Like [`new`](Self::new), for a handler that is known by its function's name.
    pub(crate) fn of(declared: &Declared, why: Why, since: Instant) -> Self {
        Self {
            consumer: Some(declared.consumer),
            ..Self::new(Some(declared.name), why, since)
        }
    }

    pub(crate) fn set_error(&mut self, error: &HealthText) {
        let HealthText { full, open } = error.map(|text| text[..text.floor_char_boundary(500)].to_owned());
        self.error = full;
        self.open_error = open;
    }

    /// Expects the wait to last for at least this much longer.
    pub(crate) fn prolong(&mut self, time: Duration) {
        self.until = self.until.max(later(Instant::now(), time));
    }

    /// Whether a message waits for a routed handler or is in one. The handler's own waits then show a stall.
    pub(super) fn is_with_handler(&self) -> bool {
        self.handler.is_some() && matches!(self.why, Why::Place | Why::Call)
    }
}

/// Returns `now + time`, with `time` capped at 30 years, because a user's delay can overflow the clock.
pub(crate) fn later(now: Instant, time: Duration) -> Instant {
    now + time.min(Duration::from_hours(24 * 365 * 30))
}

/// Converts a moment from the monotonic clock to the system's.
pub(crate) fn system_time(moment: Instant) -> SystemTime {
    // Read both clocks only once, so that an instant converts to the same time in every report.
    static ORIGIN: LazyLock<(Instant, SystemTime)> = LazyLock::new(|| (Instant::now(), SystemTime::now()));
    let (instant, time) = *ORIGIN;
    time + moment.saturating_duration_since(instant) - instant.saturating_duration_since(moment)
}
