//! One handler's work in this process, over all its routes: its own limit and rate, its running calls, and those that
//! wait to start.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use idem::health::Attention;
use idem::health::thresholds::MOMENT;
use idem::internal::LockWaits;
use idem::retention::Handler as Declared;
use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;

use crate::delivery::decide::LONG_WAIT;
use crate::delivery::decide::{Pressure, QUICK_CALL};
use crate::delivery::history::History;
use crate::delivery::obstacle;
use crate::delivery::pace::{Pace, PaceTurn};
use crate::delivery::shared_rate::SharedRate;
use crate::health::finding::Finding;
use crate::health::status::Status;
use crate::health::wait::{Source, Wait, Why, later};
use crate::log::{announce, shown};

pub(crate) struct Workload {
    pub(crate) declared: &'static Declared,
    /// The most calls at once.
    pub(crate) most_calls: Option<usize>,
    limit: Option<Arc<Semaphore>>,
    pub(crate) pace: Option<Pace>,
    pub(crate) lock_waits: LockWaits,
    state: Mutex<State>,
}

struct State {
    calls: u64,
    /// The running calls, oldest first.
    running: VecDeque<Call>,
    waiting: usize,
    /// Since when calls have been waiting without any of them starting.
    waiting_since: Instant,
    /// The moving average of the time that passes until a waiting call starts.
    interval: Duration,
    /// The moving average of a call's duration.
    duration: Duration,
    /// The longest time for which a call that has ended held the database's only writer.
    longest_write: Duration,
    /// The latest calls for which another handler has waited, if all of them were slow.
    slow_calls: Option<SlowCalls>,
    history: History,
}

struct SlowCalls {
    first_ended: Instant,
    count: u32,
}

/// A call that has not ended.
#[derive(Clone)]
pub(crate) struct Call {
    number: u64,
    pub(crate) message_id: Arc<str>,
    /// The id of the message's row, if it is a copy from the inbox.
    row: Option<i64>,
    pub(crate) started: Instant,
    timeout: Option<Duration>,
    writes_since: Option<Instant>,
    is_logged: bool,
}

impl Workload {
    /// `limit` is the most calls at once, and `pace` spaces their starts.
    pub(crate) fn new(declared: &'static Declared, limit: Option<usize>, pace: Option<Pace>) -> Arc<Self> {
        let state = State {
            calls: 0,
            running: VecDeque::new(),
            waiting: 0,
            waiting_since: Instant::now(),
            interval: Duration::ZERO,
            duration: Duration::ZERO,
            longest_write: Duration::ZERO,
            slow_calls: None,
            history: History::default(),
        };
        Arc::new(Self {
            declared,
            most_calls: limit,
            limit: limit.map(|calls| Arc::new(Semaphore::new(calls.min(Semaphore::MAX_PERMITS)))),
            pace,
            lock_waits: LockWaits::default(),
            state: Mutex::new(state),
        })
    }

    /// Waits until the handler's own limit allows another call. Returns `None` if it has no limit.
    pub(crate) async fn enter(&self) -> Option<OwnedSemaphorePermit> {
        Arc::clone(self.limit.as_ref()?).acquire_owned().await.ok()
    }

    /// Whether another call may wait long, for the handler's rate or because long calls fill its own limit.
    pub(crate) fn is_full(&self) -> bool {
        let is_long = |call: &Call| call.started.elapsed() >= LONG_WAIT;
        let is_at_limit = self.limit.as_ref().is_some_and(|limit| limit.available_permits() == 0);
        let is_far_off = |pace: &Pace| pace.next_start() > Instant::now() + LONG_WAIT;
        is_at_limit && self.state.lock().running.back().is_some_and(is_long)
            || self.pace.as_ref().is_some_and(is_far_off)
    }

    /// Whether calls wait, and start about as often as the handler's own rate allows.
    pub(crate) fn is_at_rate(&self) -> bool {
        let Some(pace) = &self.pace else { return false };
        let state = self.state.lock();
        let is_paced = state.interval <= 2 * pace.spacing && pace.next_start().elapsed() < MOMENT;
        let takes_turns = self.refused_until().is_some_and(|until| until.elapsed() < 2 * MOMENT);
        state.waiting > 0 && (is_paced || takes_turns)
    }

    pub(crate) fn shared_rate(&self) -> Option<&SharedRate> {
        self.pace.as_ref()?.shared.as_ref()
    }

    fn refused_until(&self) -> Option<Instant> {
        self.shared_rate()?.refused_until()
    }

    /// Whether a call that has not started has to wait for the handler's own limit or rate.
    pub(crate) fn is_throttled(&self) -> bool {
        self.most_calls
            .is_some_and(|most| self.state.lock().running.len() >= most)
            || self.pace.as_ref().is_some_and(|pace| !pace.allows_start())
    }

    /// Gives a turn of the handler's own rate to the next call.
    pub(crate) fn give_back(&self, turn: Option<PaceTurn>) {
        if let (Some(pace), Some(turn)) = (&self.pace, turn) {
            pace.give_back(turn);
        }
    }

    /// The ids of the copies whose calls have taken so long that their messages' next handlers may go.
    pub(crate) fn long_rows(&self, stall_after: Duration) -> Vec<i64> {
        let state = self.state.lock();
        let long = state.running.iter().filter(|call| call.is_long(stall_after));
        long.filter_map(|call| call.row).collect()
    }

    /// Whether the handler is throttled or stuck. If it is running the copy with the id `row`, only that call counts.
    pub(crate) fn is_held_back(&self, row: Option<i64>, stall_after: Duration) -> bool {
        let is_long = row.and_then(|row| {
            let state = self.state.lock();
            Some(
                state
                    .running
                    .iter()
                    .find(|call| call.row == Some(row))?
                    .is_long(stall_after),
            )
        });
        let is_stuck = |wait: Wait| wait.why == Why::OwnCalls && wait.until.elapsed() >= stall_after;
        is_long.unwrap_or_else(|| self.is_throttled() || self.queue(self.timeout()).is_some_and(is_stuck))
    }

    /// Notes that another handler has waited for a call that has just ended. Returns whether this was at least the third
    /// slow one in a row. Calls that all overlap do not count, since they may have met one slow moment of the database.
    pub(crate) fn keeps_delaying(&self, started: Instant) -> bool {
        let mut state = self.state.lock();
        if started.elapsed() < QUICK_CALL {
            state.slow_calls = None;
            return false;
        }
        let slow = state.slow_calls.get_or_insert_with(|| SlowCalls {
            first_ended: Instant::now(),
            count: 0,
        });
        slow.count = slow.count.saturating_add(1);
        slow.count >= 3 && slow.first_ended <= started
    }

    /// Counts a call as waiting, until the result is dropped.
    pub(crate) fn wait(&self) -> WaitingCall<'_> {
        let mut state = self.state.lock();
        if state.waiting == 0 {
            state.waiting_since = Instant::now();
        }
        state.waiting += 1;
        WaitingCall(self)
    }

    /// Lists a call as running, until the result is dropped.
    pub(crate) fn run(
        self: &Arc<Self>,
        message_id: &Arc<str>,
        row: Option<i64>,
        timeout: Option<Duration>,
    ) -> RunningCall {
        let mut state = self.state.lock();
        state.calls += 1;
        let number = state.calls;
        state.running.push_back(Call {
            number,
            message_id: Arc::clone(message_id),
            row,
            started: Instant::now(),
            timeout,
            writes_since: None,
            is_logged: false,
        });
        RunningCall {
            workload: Arc::clone(self),
            number,
        }
    }

    /// Notes that a call which has just ended was a failure.
    pub(crate) fn note_failure(&self, message_id: &str, error: &str) {
        self.state
            .lock()
            .history
            .note_failure(message_id, error, SystemTime::now());
    }

    pub(crate) fn read_history<T>(&self, read: impl FnOnce(&History) -> T) -> T {
        read(&self.state.lock().history)
    }

    /// Returns the running calls, oldest first.
    pub(crate) fn running(&self) -> VecDeque<Call> {
        self.state.lock().running.clone()
    }

    pub(crate) fn pressure(&self) -> Pressure {
        let state = self.state.lock();
        Pressure {
            waiting: u32::try_from(state.waiting).unwrap_or(u32::MAX),
            standstill: state.standstill(),
            interval: state.interval,
            duration: state.duration,
        }
    }

    /// How long the handler's own rate may keep a call waiting that arrives now.
    pub(crate) fn wait_for_rate(&self) -> Option<Duration> {
        let spacing = self.pace.as_ref()?.spacing;
        Some(spacing.saturating_mul(self.pressure().waiting.saturating_add(1)))
    }

    /// Describes the calls that wait to start. The rate explains a part of that wait, and so does a running call's `timeout`.
    pub(super) fn queue(&self, timeout: Option<Duration>) -> Option<Wait> {
        let state = self.state.lock();
        if state.waiting == 0 {
            return None;
        }
        let mut wait = Wait::of(self.declared, Why::Place, state.waiting_since);
        wait.until += self.pace.as_ref().map_or(Duration::ZERO, |pace| pace.spacing);
        wait.until = wait.until.max(self.refused_until().unwrap_or(wait.until));
        if !state.running.is_empty() {
            wait.why = Why::OwnCalls;
            wait.until = later(wait.until, timeout.unwrap_or_default());
        }
        Some(wait)
    }

    /// The longest timeout among the running calls.
    pub(super) fn timeout(&self) -> Option<Duration> {
        self.state.lock().running.iter().filter_map(|call| call.timeout).max()
    }

    /// What keeps the running calls from ending, if that is known.
    pub(crate) fn obstacle(&self) -> Option<Attention> {
        let newest = self.state.lock().running.back()?.started;
        obstacle::of_lock(&self.lock_waits).or_else(|| obstacle::of_last_attempt(self.declared, newest))
    }

    /// Logs each of the handler's calls once it has run for `stall_after`. On SQLite, also warns if a call has kept
    /// everybody else from writing for a second.
    pub(crate) fn warn_of_long_calls(&self, status: &Status, stall_after: Duration) {
        let consumer = self.declared.consumer;
        let handler = self.declared.name;
        let mut new_calls = Vec::new();
        for call in &mut self.state.lock().running {
            if call.is_long(stall_after) && !std::mem::replace(&mut call.is_logged, true) {
                new_calls.push(call.clone());
            }
        }
        for call in new_calls {
            let id = shown(&call.message_id);
            let seconds = call.started.elapsed().as_secs();
            if let Some(obstacle) = self.obstacle() {
                let cause = obstacle.what.as_str();
                announce!(
                    WARN,
                    "a call is taking long, and has no timeout",
                    consumer,
                    handler,
                    id,
                    seconds,
                    cause
                );
            } else {
                announce!(
                    WARN,
                    "a call is taking long, and has no timeout",
                    consumer,
                    handler,
                    id,
                    seconds
                );
            }
        }

        if self.longest_write() >= MOMENT {
            let what = format!(
                "`{handler}` has kept its transaction open for over a second; SQLite has one writer, so other handlers \
                 wait meanwhile, and webhooks may get a 503"
            );
            let remedy = "move its slow work into an `#[effect]`, which runs before the transaction, or use PostgreSQL";
            status.warn(Some(Finding::warning("long-write", what, remedy)));
        }
    }

    /// The longest time for which a call has held the only writer of its database, as on SQLite.
    fn longest_write(&self) -> Duration {
        let state = self.state.lock();
        let running = state.running.iter().filter_map(|call| call.writes_since);
        running
            .map(|since| since.elapsed())
            .fold(state.longest_write, Duration::max)
    }
}

impl Source for Workload {
    fn waits(&self) -> Vec<Wait> {
        let obstacle = self.obstacle().map(|obstacle| obstacle.what);
        let describe = |call: &Call| Wait {
            obstacle: obstacle.clone(),
            until: later(call.started, call.timeout.unwrap_or_default()),
            ..Wait::of(self.declared, Why::Call, call.started)
        };
        let state = self.state.lock();
        let mut waits: Vec<Wait> = state.running.iter().map(describe).collect();
        if let Some((since, error)) = self.shared_rate().and_then(SharedRate::lasting_failure)
            && state.waiting > 0
        {
            waits.push(Wait {
                error: format!("`{}` cannot ask for its shared rate: {error}", self.declared.name),
                ..Wait::of(self.declared, Why::Fault, since)
            });
        }
        waits
    }
}

impl Call {
    /// Whether the call has run for this time, and has no timeout to say that it may.
    pub(crate) fn is_long(&self, time: Duration) -> bool {
        self.timeout.is_none() && self.started.elapsed() >= time
    }
}

impl State {
    fn standstill(&self) -> Duration {
        if self.waiting == 0 {
            return Duration::ZERO;
        }
        self.waiting_since.elapsed()
    }

    fn index_of(&self, number: u64) -> Option<usize> {
        self.running.binary_search_by_key(&number, |call| call.number).ok()
    }
}

/// Moves an average towards a sample, by one part in `inertia`.
fn blend(average: Duration, sample: Duration, inertia: u32) -> Duration {
    average.saturating_sub(average / inertia) + sample / inertia
}

/// A call that waits for a place, or for its handler's limit or rate.
pub(crate) struct WaitingCall<'a>(&'a Workload);

impl WaitingCall<'_> {
    pub(crate) fn starts(self) {
        let mut state = self.0.state.lock();
        let now = Instant::now();
        state.interval = blend(state.interval, now - state.waiting_since, 32);
        state.waiting_since = now;
    }
}

impl Drop for WaitingCall<'_> {
    fn drop(&mut self) {
        self.0.state.lock().waiting -= 1;
    }
}

pub(crate) struct RunningCall {
    workload: Arc<Workload>,
    number: u64,
}

impl RunningCall {
    /// Notes that the call holds the only writer of its database from now on.
    pub(crate) fn writes(&self) {
        let mut state = self.workload.state.lock();
        if let Some(index) = state.index_of(self.number) {
            state.running[index].writes_since = Some(Instant::now());
        }
    }
}

impl Drop for RunningCall {
    fn drop(&mut self) {
        let mut state = self.workload.state.lock();
        let index = state.index_of(self.number);
        if let Some(call) = index.and_then(|index| state.running.remove(index)) {
            let duration = call.started.elapsed();
            state.duration = blend(state.duration, duration, 8);
            state.history.note_call(duration, SystemTime::now());
            let write = call.writes_since.map(|since| since.elapsed());
            state.longest_write = state.longest_write.max(write.unwrap_or_default());
        }
    }
}
