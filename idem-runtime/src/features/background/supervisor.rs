//! Timeouts and health for the pruner and the replayer, which both work in periodic runs.

use std::future::poll_fn;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use sqlx::{Database, Pool};

use crate::error::Error;
use crate::error::step::Step;
use crate::features::health::HealthText;
use crate::features::health::Monitor;
use crate::features::health::thresholds::STALL;
use crate::util::sqlx_internals::{sleep, timeout};
use idem_duration::write;

/// After a timeout, the next try may take this many times as long.
pub(crate) const GROWTH: u32 = 4;

const LONGEST: Duration = Duration::from_hours(24);

/// How long a run may go on after its pool was closed.
const GRACE: Duration = Duration::from_secs(10);

/// The two labels under which a stall is reported to the health monitor: `FAILING` for runs that keep failing, and
/// `WAITING` for a single wait that lasts too long.
const FAILING: &str = "failing";
const WAITING: &str = "waiting";

/// Times out and monitors one kind of background work. Clones share the monitor, and the measured response times.
#[derive(Clone)]
pub(crate) struct Supervisor {
    pub(crate) monitor: Monitor,
    timeout: Duration,
    state: Arc<Mutex<SupervisorState>>,
}

#[derive(Default)]
struct SupervisorState {
    /// How long an answer may take, if the database is known to need longer than the timeout.
    needed: Duration,
    /// The longest wait for an answer since the last complete run.
    longest: Duration,
    failing_since: Option<Instant>,
    /// How many waits have begun. Each has its own number, because several may go on at once.
    waits: u64,
}

impl Supervisor {
    pub(crate) fn new(task: &'static str) -> Self {
        Self {
            monitor: Monitor::new(task),
            timeout: STALL,
            state: Arc::default(),
        }
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    pub(crate) fn set_timeout(&mut self, timeout: Duration) {
        self.timeout = timeout.clamp(Duration::from_millis(1), LONGEST);
    }

    /// Runs a loop that ends when the pool is closed, and drops it if that takes longer than the grace period.
    pub(crate) async fn watch<DB: Database, T>(
        &self,
        pool: &Pool<DB>,
        runs: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let mut runs = Box::pin(self.monitor.watch(runs));
        match pool.close_event().do_until(&mut runs).await {
            Ok(ended) => ended,
            Err(closed) => {
                let ended = timeout(GRACE.min(self.timeout), runs).await;
                ended.unwrap_or_else(|_| Err(Error::at_begin(closed)))
            }
        }
    }

    /// Drops the work if the database stays silent for too long, which closes the connection that it waits for. The
    /// limit then grows, so a statement that is merely slow succeeds later. `pause` is the work's longest sleep.
    pub(crate) async fn bounded<T>(&self, pause: Duration, work: impl Future<Output = T>) -> Result<T, Silence> {
        let limit = self.timeout.max(self.state.lock().needed);
        let mut wait = None;
        let mut since = Instant::now();
        let ended = unless_silent(limit.saturating_add(pause), Box::pin(work), || {
            self.answered(std::mem::replace(&mut since, Instant::now()));
            drop(wait.take());
            wait = Some(self.wait("the database is not responding".to_owned(), pause));
        })
        .await;
        if ended.is_some() {
            self.answered(since);
        } else {
            let mut state = self.state.lock();
            state.needed = (limit * GROWTH).min(LONGEST);
            state.failing_since.get_or_insert(since);
        }
        ended.ok_or(Silence(limit))
    }

    fn answered(&self, sent_at: Instant) {
        let mut state = self.state.lock();
        state.longest = state.longest.max(sent_at.elapsed());
    }

    /// Starts a wait that lasts until the guard is dropped. The monitor reports a stall once it exceeds the timeout
    /// plus `pause`.
    pub(crate) fn wait(&self, reason: String, pause: Duration) -> Wait<'_> {
        let mut state = self.state.lock();
        state.waits += 1;
        let number = state.waits;
        drop(state);
        self.monitor
            .obstruct_one(WAITING, number, reason, self.timeout.saturating_add(pause));
        Wait {
            monitor: &self.monitor,
            number,
        }
    }

    /// Notes a run that left work undone. The monitor reports a stall once runs have kept doing so for the timeout.
    pub(crate) fn failed(&self, reason: impl Into<HealthText>) {
        let since = *self.state.lock().failing_since.get_or_insert_with(Instant::now);
        let is_overdue = since.elapsed() >= self.timeout;
        let tolerance = if is_overdue { Duration::ZERO } else { self.timeout };
        self.monitor.obstruct(FAILING, reason, tolerance);
    }

    /// Clears the stall when a run makes progress, since a run may take hours after an outage. If that run fails too,
    /// the stall returns at once.
    pub(crate) fn moved(&self) {
        self.monitor.clear(FAILING);
    }

    /// Notes a run that left the work to another process. This counts as healthy.
    pub(crate) fn stood_by(&self) {
        self.state.lock().failing_since = None;
        self.moved();
    }

    /// Notes a run that did all its work. Later runs allow at least twice this run's longest wait for an answer.
    pub(crate) fn completed(&self) {
        self.stood_by();
        let mut state = self.state.lock();
        state.needed = (std::mem::take(&mut state.longest) * 2).min(LONGEST);
    }
}

#[must_use]
pub(crate) struct Wait<'m> {
    monitor: &'m Monitor,
    number: u64,
}

impl Drop for Wait<'_> {
    fn drop(&mut self) {
        self.monitor.clear_one(WAITING, self.number);
    }
}

/// The error of [`Supervisor::bounded`]: the database did not answer for this long.
pub(crate) struct Silence(Duration);

impl Silence {
    pub(crate) fn at(self, step: Step) -> Error {
        let advice = "look for locks and lost connections, or raise `timeout`";
        let what = format!("the database did not respond within {}; {advice}", write(self.0));
        timed_out(step, what)
    }
}

/// Builds the transient error for one of the library's own timeouts.
pub(crate) fn timed_out(step: Step, what: String) -> Error {
    Error::database(step)(io::Error::new(io::ErrorKind::TimedOut, what).into())
}

/// Drops work that has waited too long for one answer, however long the whole work takes.
///
/// A future is woken whenever something arrives that it waits for, such as bytes from the database. So the time between
/// two wake-ups is the length of one wait, and no statement has to be timed by itself.
///
/// Returns `None` once the work has not been woken for `limit`. Calls `waits` at the start of each wait.
async fn unless_silent<T>(limit: Duration, work: impl Future<Output = T>, mut waits: impl FnMut()) -> Option<T> {
    // Give the work its own waker, which sets `is_woken` and then wakes this task. That tells the work's wake-ups from
    // the timer's. The flag starts as set, so that the work is polled a first time.
    let signal = Arc::new(Signal {
        is_woken: AtomicBool::new(true),
        task: Mutex::new(Waker::noop().clone()),
    });
    let waker = Waker::from(Arc::clone(&signal));
    let mut work = pin!(work);
    let mut timer = pin!(sleep(limit));
    poll_fn(|context| {
        signal.task.lock().clone_from(context.waker());
        if signal.is_woken.swap(false, Ordering::SeqCst) {
            if let Poll::Ready(ended) = work.as_mut().poll(&mut Context::from_waker(&waker)) {
                return Poll::Ready(Some(ended));
            }
            // The work was woken and now waits for something else, so restart the timer.
            waits();
            timer.set(sleep(limit));
        }
        timer.as_mut().poll(context).map(|()| None)
    })
    .await
}

/// The work's own waker. It notes that the work was woken, rather than another future of the same task, and then wakes
/// that task.
struct Signal {
    is_woken: AtomicBool,
    task: Mutex<Waker>,
}

impl Wake for Signal {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        let task = self.task.lock().clone();
        task.wake();
    }
}
