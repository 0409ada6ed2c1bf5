//! Lets a subscription ask its service what a timer has to wait for.

use std::fmt;
use std::sync::Arc;

use futures_util::future::BoxFuture;

use crate::features::inbox::row::Taken;
use crate::util::copies::{AwaitedHandler, TimerWait};

/// What a service knows about the earlier messages of a timer's key.
pub trait TimerGate: fmt::Debug + Send + Sync {
    /// Returns the copy that each timer has to wait for, in this order. A large timer comes without its payload.
    fn waits<'a>(&'a self, timers: &'a [Taken]) -> BoxFuture<'a, Vec<Result<Option<TimerWait>, String>>>;

    /// The handlers whose copies may hold up a timer.
    fn awaited_handlers(&self) -> Vec<AwaitedHandler>;

    /// The names of the inboxes whose timers may wait for this consumer's copies.
    fn inboxes(&self) -> Vec<String>;

    /// The service's relay, if it feeds an inbox.
    fn feed(&self) -> Option<&Feed>;
}

/// Tells whether a relay sends to the inbox with this name the events with this topic.
pub type Feed = Arc<dyn Fn(&str, &str) -> bool + Send + Sync>;
