//! Lets a subscription ask its service whether a *timer*, a delayed message with an ordering key, may start.

use std::fmt;

use futures_util::future::BoxFuture;

use crate::features::inbox::row::Taken;
use crate::util::copies::TimerWait;

/// Decides whether a timer that is first in its lane has to wait for a copy of an earlier message.
pub trait TimerGate: fmt::Debug + Send + Sync {
    /// Returns an answer for each timer, in this order. A large timer comes without its payload.
    fn waits<'a>(&'a self, timers: &'a [Taken]) -> BoxFuture<'a, Vec<Result<Option<TimerWait>, String>>>;
}
