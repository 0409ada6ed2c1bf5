//! A rate limit, which spaces the starts of calls evenly.

use std::pin::pin;
use std::time::Duration;

use futures_util::FutureExt as _;
use tokio::sync::{Mutex, watch};
use tokio::time::{Instant, timeout_at};

use crate::delivery::rate::LATENESS;
use crate::delivery::shared_rate::SharedRate;

pub(crate) struct Pace {
    /// The least time between two starts.
    pub(crate) spacing: Duration,
    /// Is held by the caller whose turn is next.
    queue: Mutex<()>,
    /// Each caller that waits for its start has a receiver.
    next_start: watch::Sender<Instant>,
    /// Set if other processes use the same rate.
    pub(crate) shared: Option<SharedRate>,
}

/// One start within a rate. It holds the time until which that start keeps the next one waiting.
#[derive(Clone, Copy)]
pub(crate) struct PaceTurn(Instant);

impl Pace {
    pub(crate) fn new(spacing: Duration) -> Self {
        Self {
            spacing,
            queue: Mutex::default(),
            next_start: watch::Sender::new(Instant::now()),
            shared: None,
        }
    }

    /// Creates the pace for a shared rate. `own_spacing` is that of a further rate for this process alone.
    pub(crate) fn shared(shared: SharedRate, own_spacing: Duration) -> Self {
        let mut pace = Self::new(own_spacing.max(shared.spacing));
        pace.shared = Some(shared);
        pace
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
        let mut changes = self.next_start.subscribe();
        loop {
            let head_of_queue = self.queue.lock().await;
            loop {
                let next_start = *changes.borrow_and_update();
                if next_start <= Instant::now() {
                    break;
                }
                timeout_at(next_start, changes.changed()).await.ok();
            }

            let mut entering = pin!(enter());
            let (entered, _head_of_queue) = if let Some(entered) = entering.as_mut().now_or_never() {
                (entered, head_of_queue)
            } else {
                drop(head_of_queue);
                let entered = entering.await;
                match self.queue.try_lock() {
                    Ok(head_of_queue) if self.allows_start() => (entered, head_of_queue),
                    _ => continue,
                }
            };

            // Ask for a shared rate only now, so that a turn does not run out while the call waits for a place.
            let waiting = u32::try_from(self.next_start.receiver_count()).unwrap_or(u32::MAX);
            if let Some(shared) = &self.shared
                && let Err(next_try) = shared.admit(waiting).await
            {
                self.next_start.send_replace(next_try);
                continue;
            }
            return (entered, Some(self.take_turn()));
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
