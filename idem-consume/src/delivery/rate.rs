//! A rate as users give it.

use std::time::Duration;

use crate::error::Error;

/// How late a timer may fire without delaying later calls. Otherwise timers would cap every rate at a thousand a second.
pub(super) const LATENESS: Duration = Duration::from_millis(2);

/// At most this many starts in each period.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) starts: u32,
    pub(crate) period: Duration,
}

impl Rate {
    /// Returns the least time between two starts. Fails if the rate cannot work.
    pub(crate) fn spacing(self) -> Result<Duration, Error> {
        if self.starts == 0 {
            let what = "a `rate` of zero deliveries would never start one. To stop deliveries, call `pause()` on the \
                control instead";
            return Err(Error::Settings(what.to_owned()));
        }
        if self.period > Duration::from_hours(24 * 366) {
            let what = "the period of a `rate` can be at most a year; give a shorter one";
            return Err(Error::Settings(what.to_owned()));
        }
        Ok(self.period / self.starts)
    }
}
