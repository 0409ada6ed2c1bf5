//! A rate limit, which spaces the starts of calls evenly.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep_until};

use crate::error::Error;

/// How late a timer may fire without delaying later calls. Otherwise timers would cap every rate at a thousand a second.
const LATENESS: Duration = Duration::from_millis(2);

/// At most this many starts in each period.
#[derive(Clone, Copy)]
pub(crate) struct Rate {
    pub(crate) starts: u32,
    pub(crate) period: Duration,
}

pub(crate) struct Pace {
    /// The least time between two starts.
    pub(crate) spacing: Duration,
    next_start: Mutex<Instant>,
}

impl Rate {
    /// Returns the least time between two starts. Fails if the rate cannot work.
    pub(crate) fn spacing(self) -> Result<Duration, Error> {
        if self.starts == 0 {
            let what = "a `rate` of no deliveries would never start one; call `pause()` on the control instead";
            return Err(Error::Settings(what.to_owned()));
        }
        if self.period > Duration::from_hours(24 * 366) {
            let what = "the period of a `rate` can be at most a year; give a shorter one";
            return Err(Error::Settings(what.to_owned()));
        }
        Ok(self.period / self.starts)
    }
}

impl Pace {
    pub(crate) fn new(spacing: Duration) -> Self {
        Self {
            spacing,
            next_start: Mutex::new(Instant::now()),
        }
    }

    /// Returns the result of `enter` at a moment when the rate allows a start. It may call `enter` again, and then drops
    /// the earlier result.
    ///
    /// A caller never keeps a place while it waits for the rate, nor its turn in the rate while it waits for a place. So
    /// a slow rate leaves the places to others, and a handler without a place leaves them the rate.
    async fn start<F: Future>(&self, enter: impl Fn() -> F) -> F::Output {
        loop {
            let mut next_start = self.next_start.lock().await;
            if *next_start > Instant::now() {
                sleep_until(*next_start).await;
            }
            let mut entering = pin!(enter());
            if let Some(entered) = entering.as_mut().now_or_never() {
                self.note_start(&mut next_start);
                return entered;
            }

            drop(next_start);
            let entered = entering.await;
            if let Ok(mut next_start) = self.next_start.try_lock()
                && *next_start <= Instant::now()
            {
                self.note_start(&mut next_start);
                return entered;
            }
        }
    }

    fn note_start(&self, next_start: &mut Instant) {
        *next_start += next_start.elapsed().saturating_sub(LATENESS) + self.spacing;
    }
}

/// Awaits `enter` within the rate, if there is one: see [`Pace::start`].
pub(crate) async fn paced<F: Future>(pace: Option<&Pace>, enter: impl Fn() -> F) -> F::Output {
    match pace {
        // Box the future, because otherwise a rate would enlarge the task of every message that has none.
        Some(pace) => Box::pin(pace.start(enter)).await,
        None => enter().await,
    }
}
