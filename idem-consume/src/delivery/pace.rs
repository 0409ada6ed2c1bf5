//! A rate limit, which spaces the starts of calls evenly.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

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
    /// Is held by the caller whose turn is next.
    queue: Mutex<()>,
    next_start: watch::Sender<Instant>,
}

/// One start within a rate. It holds the time until which that start keeps the next one waiting.
#[derive(Clone, Copy)]
pub(crate) struct PaceTurn(Instant);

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

impl Pace {
    pub(crate) fn new(spacing: Duration) -> Self {
        Self {
            spacing,
            queue: Mutex::default(),
            next_start: watch::Sender::new(Instant::now()),
        }
    }

    pub(crate) fn next_start(&self) -> Instant {
        *self.next_start.borrow()
    }

    pub(crate) fn allows_start(&self) -> bool {
        self.next_start() <= Instant::now()
    }

    /// Lets the next call start at once, unless another has started since this turn. So turns never accumulate.
    pub(crate) fn give_back(&self, turn: PaceTurn) {
        self.next_start.send_if_modified(|next_start| {
            let is_latest = *next_start == turn.0;
            if is_latest {
                *next_start = Instant::now();
            }
            is_latest
        });
    }

    /// Returns the result of `enter` at a moment when the rate allows a start. It may call `enter` again, and then drops
    /// the earlier result.
    ///
    /// A caller never keeps a place while it waits for the rate, nor its turn in the rate while it waits for a place. So
    /// a slow rate leaves the places to others, and a handler without a place leaves them the rate.
    async fn start<F: Future>(&self, enter: impl Fn() -> F) -> (F::Output, Option<PaceTurn>) {
        loop {
            let head_of_queue = self.queue.lock().await;
            let mut changes = self.next_start.subscribe();
            while !self.allows_start() {
                let next_start = *changes.borrow_and_update();
                timeout_at(next_start, changes.changed()).await.ok();
            }
            let mut entering = pin!(enter());
            if let Some(entered) = entering.as_mut().now_or_never() {
                return (entered, Some(self.take_turn()));
            }

            drop(head_of_queue);
            let entered = entering.await;
            if let Ok(_head_of_queue) = self.queue.try_lock()
                && self.allows_start()
            {
                return (entered, Some(self.take_turn()));
            }
        }
    }

    fn take_turn(&self) -> PaceTurn {
        let due = self.next_start();
        let next_start = due + due.elapsed().saturating_sub(LATENESS) + self.spacing;
        self.next_start.send_replace(next_start);
        PaceTurn(next_start)
    }
}

/// Awaits `enter` within the rate, if there is one: see [`Pace::start`].
pub(crate) async fn paced<F: Future>(pace: Option<&Pace>, enter: impl Fn() -> F) -> (F::Output, Option<PaceTurn>) {
    match pace {
        // Box the future, because otherwise a rate would enlarge the task of every message that has none.
        Some(pace) => Box::pin(pace.start(enter)).await,
        None => (enter().await, None),
    }
}
