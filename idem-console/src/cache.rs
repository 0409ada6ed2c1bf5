//! Caches the overview's query results ("readings") for all visitors. A slower query is repeated less often.

use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use tokio::sync::watch;
use tokio::time::timeout;

use crate::problem::Problem;

/// How long a page waits for a query's new result before it shows the cached one.
const PATIENCE: Duration = Duration::from_millis(250);

/// A cached result is hidden once its refresh is overdue by this long, because it might wrongly say that all is well.
const STALE: Duration = Duration::from_secs(15);

/// How often a cached query is run again, as long as visitors request its result.
#[derive(Clone, Copy)]
pub(crate) struct Pace {
    /// The pause after a query is this many times the query's duration, but between `shortest` and `longest`.
    pub(crate) factor: u32,
    pub(crate) shortest: Duration,
    pub(crate) longest: Duration,
    pub(crate) timeout: Duration,
}

pub(crate) struct Reading<T> {
    pub(crate) result: Result<T, Problem>,
    pub(crate) at: SystemTime,
}

/// The query's last result, or `None` while there is no recent one.
pub(crate) type Latest<T> = Option<Arc<Reading<T>>>;

pub(crate) struct Cache<T> {
    pace: Pace,
    slot: watch::Sender<Slot<T>>,
}

struct Slot<T> {
    latest: Latest<T>,
    due: Instant,
    is_reading: bool,
}

impl<T: Send + Sync + 'static> Cache<T> {
    pub(crate) fn new(pace: Pace) -> Self {
        let slot = watch::Sender::new(Slot {
            latest: None,
            due: Instant::now(),
            is_reading: false,
        });
        Self { pace, slot }
    }

    /// Starts the query `read` in the background if a refresh is due, and returns the latest result.
    ///
    /// Returns `None` if there is no result yet, or if its refresh is overdue by `STALE`, because an old result might
    /// wrongly say that all is well.
    pub(crate) async fn get(&self, read: impl Future<Output = Result<T, Problem>> + Send + 'static) -> Latest<T> {
        // Check and set `is_reading` in one step, so that only one of several concurrent requests starts the query.
        let is_due = self.slot.send_if_modified(|slot| {
            let is_due = !slot.is_reading && slot.due <= Instant::now();
            slot.is_reading |= is_due;
            is_due
        });

        if is_due {
            tokio::spawn(refresh(self.slot.clone(), self.pace, Box::pin(read)));

            // Wait briefly for the new result. If the query is slow, fall back on the previous one.
            let mut changes = self.slot.subscribe();
            drop(timeout(PATIENCE, changes.wait_for(|slot| !slot.is_reading)).await);
        }

        let slot = self.slot.borrow();
        if slot.due.elapsed() < STALE {
            slot.latest.clone()
        } else {
            None
        }
    }

    /// Marks the cached result as due, so that the next request runs the query again.
    pub(crate) fn expire(&self) {
        self.slot.send_modify(|slot| slot.due = slot.due.min(Instant::now()));
    }
}

/// Runs the query, stores its result, and sets the time of the next refresh.
async fn refresh<T>(slot: watch::Sender<Slot<T>>, pace: Pace, read: impl Future<Output = Result<T, Problem>>) {
    let began = Instant::now();
    let at = SystemTime::now();
    let (pause, result) = match timeout(pace.timeout, read).await {
        Ok(Ok(value)) => (began.elapsed() * pace.factor, Ok(value)),
        Ok(Err(problem)) => (began.elapsed(), Err(problem)),
        Err(_) => (pace.longest, Err(Problem::timed_out())),
    };
    slot.send_replace(Slot {
        latest: Some(Arc::new(Reading { result, at })),
        due: Instant::now() + pause.clamp(pace.shortest, pace.longest),
        is_reading: false,
    });
}
