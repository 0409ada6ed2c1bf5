//! A handler's own `timeout` and `backoff`, and the warning for a call that cannot honour them.

use std::collections::HashSet;
use std::sync::LazyLock;
use std::time::Duration;

use parking_lot::Mutex;

use crate::util::warn::warn_or_print;

/// What a handler's attribute says about its timeout and its retry delays.
#[derive(Debug)]
pub struct HandlerSettings {
    consumer: &'static str,
    handler: &'static str,
    has_timeout: bool,
    /// The first and the longest delay.
    backoff: Option<(Duration, Duration)>,
}

/// Who has called a handler.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Caller {
    Service,
    /// A loop that asks the message's `Received` for a verdict.
    Loop,
    Other,
}

/// The code that `#[idempotent]` generates calls the builder methods.
#[doc(hidden)]
impl HandlerSettings {
    #[must_use]
    pub const fn new(consumer: &'static str, handler: &'static str) -> Self {
        Self {
            consumer,
            handler,
            has_timeout: false,
            backoff: None,
        }
    }

    #[must_use]
    pub const fn timeout(mut self) -> Self {
        self.has_timeout = true;
        self
    }

    #[must_use]
    pub const fn backoff_ms(mut self, first: u64, longest: u64) -> Self {
        self.backoff = Some((Duration::from_millis(first), Duration::from_millis(longest)));
        self
    }

    /// The first and the longest delay, if these are the settings of this consumer's handler.
    pub(crate) fn backoff_of(&self, consumer: &str) -> Option<(Duration, Duration)> {
        if self.consumer == consumer { self.backoff } else { None }
    }

    /// Warns, once in a process, of each setting that has no effect for this caller.
    pub(crate) fn warn_if_ignored(&self, caller: Caller) {
        if self.has_timeout && caller != Caller::Service {
            let remedy = "route the handler with `Service::on`, or wrap the call in `tokio::time::timeout`";
            self.warn("timeout", remedy);
        }
        if self.backoff.is_some() && caller == Caller::Other {
            let remedy = "route the handler with `Service::on`, or pass it `received.on(&pool)` and act on the result \
                of `received.verdict(..)`";
            self.warn("backoff", remedy);
        }
    }

    fn warn(&self, setting: &'static str, remedy: &str) {
        static WARNED: LazyLock<Mutex<HashSet<[&str; 3]>>> = LazyLock::new(Mutex::default);
        let Self { consumer, handler, .. } = *self;
        let mut warned = WARNED.lock();
        if !warned.insert([consumer, handler, setting]) {
            return;
        }
        drop(warned);

        let warning = format!("`{handler}` was called directly, so its `{setting}` has no effect; {remedy}");
        warn_or_print!(warning; consumer, handler, warning, "a setting has no effect");
    }
}
