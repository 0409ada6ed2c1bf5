//! Notes a call that has timed out or panicked, so that the next call can count it as a failure.

use crate::verdict::received::Received;
use crate::verdict::timeout::Abort;

impl Received {
    /// Notes that your own timeout has dropped the handler's call, and returns whether that handler has `attempts`.
    ///
    /// If so, call the handler once more with this `Received`, and ask for the [`verdict`](Self::verdict) on that result.
    /// The second call skips the body, and records a transient failure with the text `error`. Without it, a dropped call
    /// counts nothing, so a message that always hangs is never given up. A call that was still waiting for its
    /// connection costs no attempt.
    #[must_use]
    pub fn time_out(&self, error: &str) -> bool {
        self.unfinished().abort(Abort::Timeout(error.to_owned()))
    }

    /// Like [`time_out`](Self::time_out), for a panic with this message.
    #[doc(hidden)]
    #[must_use]
    pub fn note_panic(&self, message: &str) -> bool {
        self.unfinished().abort(Abort::Panic(message.to_owned()))
    }

    /// Whether the delivery has timed out or panicked, so that a further call only counts that failure.
    #[doc(hidden)]
    #[must_use]
    pub fn was_aborted(&self) -> bool {
        self.unfinished().was_aborted()
    }

    /// Whether the delivery has panicked, so that a further call only counts that failure.
    #[doc(hidden)]
    #[must_use]
    pub fn has_panicked(&self) -> bool {
        self.unfinished().has_panicked()
    }
}
