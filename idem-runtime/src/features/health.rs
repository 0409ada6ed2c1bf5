//! Reports whether background work makes progress. The relay, the pruner and the replayer each have a [`Monitor`].

#[doc(hidden)]
pub mod thresholds;
pub(crate) mod timeouts;

use std::collections::BTreeMap;
use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime};

use futures_util::future::select;
use parking_lot::Mutex;

use crate::util::sqlx_internals::sleep;
use idem_duration::write;

/// A condition that prevents progress.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Condition {
    /// What the obstacle is, and what to do about it where that is known. The wording may change.
    pub reason: String,
    /// When the obstacle appeared.
    pub since: SystemTime,
    /// The handler whose trouble this is, if it concerns only one.
    pub handler: Option<String>,
    /// That handler's `consumer`, which commands take.
    pub consumer: Option<String>,
    /// Whether that handler waits for an outage to end.
    pub is_outage: bool,
    /// Set for a wait that needs a person, although it is no stall.
    pub attention: Option<Attention>,
    /// The `reason` for the routes without a login, if that differs.
    open_reason: Option<String>,
}

/// A text for the health that may quote the error of a handler or a provider.
#[doc(hidden)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct HealthText {
    pub full: String,
    /// The text without that error, for the routes without a login. `None` if it quotes none.
    pub open: Option<String>,
}

impl HealthText {
    /// What the routes without a login say in place of a handler's error.
    pub const WITHHELD: &str = "the handler has failed, and `idem status` shows its error";

    #[must_use]
    pub fn open(&self) -> &str {
        self.open.as_deref().unwrap_or(&self.full)
    }

    /// Changes both forms of the text in the same way.
    #[must_use]
    pub fn map(&self, change: impl Fn(&str) -> String) -> Self {
        Self {
            full: change(&self.full),
            open: self.open.as_deref().map(change),
        }
    }
}

impl<T: Into<String>> From<T> for HealthText {
    fn from(own: T) -> Self {
        Self {
            full: own.into(),
            open: None,
        }
    }
}

/// Why a wait needs a person. Its texts quote no message, and their wording may change.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Attention {
    /// What is wrong.
    pub what: String,
    /// What to do about it.
    pub remedy: String,
}

impl Attention {
    #[doc(hidden)]
    pub fn new(what: String, remedy: impl Into<String>) -> Self {
        let remedy = remedy.into();
        Self { what, remedy }
    }
}

impl Condition {
    #[doc(hidden)]
    pub fn new(reason: impl Into<HealthText>, since: SystemTime) -> Self {
        let HealthText { full, open } = reason.into();
        Self {
            reason: full,
            open_reason: open,
            since,
            handler: None,
            consumer: None,
            is_outage: false,
            attention: None,
        }
    }

    /// The `reason` without the errors of handlers and providers, for the routes that have no login.
    #[doc(hidden)]
    #[must_use]
    pub fn open_reason(&self) -> &str {
        self.open_reason.as_deref().unwrap_or(&self.reason)
    }

    #[doc(hidden)]
    pub fn set_open_reason(&mut self, reason: String) {
        self.open_reason = Some(reason);
    }
}

impl fmt::Display for Condition {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let age = Duration::from_secs(self.since.elapsed().unwrap_or_default().as_secs());
        write!(f, "{} (for {})", self.reason, write(age))
    }
}

/// The state of background work at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// Why pending work is making no progress. A loop that has not started, or has ended, is stalled too.
    pub stall: Option<Condition>,
    /// A deliberate long wait that blocks nothing else.
    pub wait: Option<Condition>,
}

impl Health {
    /// Whether nothing is stalled. Use this for readiness and alerts, not for liveness: restarting the process does not end
    /// an outage.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.stall.is_none()
    }
}

/// A handle to the health of a relay, a pruner or a replayer. Clones share it.
#[derive(Clone)]
pub struct Monitor {
    task: &'static str,
    state: Arc<Mutex<MonitorState>>,
}

struct MonitorState {
    /// How many loops with this monitor are running.
    running: usize,
    /// When the monitor was made, or the last loop ended.
    idle_since: SystemTime,
    obstacles: BTreeMap<(&'static str, u64), Obstacle>,
    wait: Option<Condition>,
}

/// Something that keeps work from progressing. It becomes a stall once it has lasted for `tolerance`.
struct Obstacle {
    condition: Condition,
    began: Instant,
    tolerance: Duration,
}

impl Monitor {
    /// Returns the current health. This does not wait for the database or the loop, so it works even if they hang.
    #[must_use]
    pub fn health(&self) -> Health {
        let state = self.state.lock();
        let stall = if state.running == 0 {
            let reason = format!("the {} is not running", self.task);
            Some(Condition::new(reason, state.idle_since))
        } else {
            let overdue = state
                .obstacles
                .values()
                .filter(|obstacle| obstacle.began.elapsed() >= obstacle.tolerance);
            let oldest = overdue.min_by_key(|obstacle| obstacle.began);
            oldest.map(|obstacle| obstacle.condition.clone())
        };

        let wait = state.wait.clone();
        Health { stall, wait }
    }

    /// Creates the monitor of a loop that is not running yet. `task` names the work in reasons and in metrics.
    pub(crate) fn new(task: &'static str) -> Self {
        let state = MonitorState {
            running: 0,
            idle_since: SystemTime::now(),
            obstacles: BTreeMap::new(),
            wait: None,
        };
        let state = Arc::new(Mutex::new(state));
        Self { task, state }
    }

    /// Counts the loop as running until it ends or is dropped, and keeps the metric current even if the loop hangs.
    pub(crate) async fn watch<T>(&self, work: impl Future<Output = T>) -> T {
        self.state.lock().running += 1;
        let mut running = RunningGuard {
            monitor: self,
            is_counted: false,
        };

        let reporting = async move {
            loop {
                running.count_as_stalled(!self.health().is_healthy());
                sleep(Duration::from_secs(1)).await;
            }
        };

        let work = pin!(work);
        let reporting = pin!(reporting);
        select(work, reporting).await.factor_first().0
    }

    /// Records that work waits because of `cause`. That is a stall once it has lasted for `tolerance` without a call of
    /// [`clear`](Self::clear). A further call changes the reason, but not when it began.
    pub(crate) fn obstruct(&self, cause: &'static str, reason: impl Into<HealthText>, tolerance: Duration) {
        self.obstruct_one(cause, 0, reason, tolerance);
    }

    /// Like [`obstruct`](Self::obstruct), for one of several obstacles with the same cause.
    pub(crate) fn obstruct_one(
        &self,
        cause: &'static str,
        number: u64,
        reason: impl Into<HealthText>,
        tolerance: Duration,
    ) {
        let mut state = self.state.lock();
        let obstacle = state.obstacles.entry((cause, number)).or_insert_with(|| Obstacle {
            condition: Condition::new("", SystemTime::now()),
            began: Instant::now(),
            tolerance,
        });
        obstacle.condition = Condition::new(reason, obstacle.condition.since);
        obstacle.tolerance = tolerance;
    }

    pub(crate) fn clear(&self, cause: &'static str) {
        self.clear_one(cause, 0);
    }

    pub(crate) fn clear_one(&self, cause: &'static str, number: u64) {
        self.state.lock().obstacles.remove(&(cause, number));
    }

    /// Records the reason for a deliberate wait, or its end.
    pub(crate) fn set_wait(&self, reason: Option<impl Into<HealthText>>) {
        let mut state = self.state.lock();
        let since = state.wait.as_ref().map_or_else(SystemTime::now, |wait| wait.since);
        state.wait = reason.map(|reason| Condition::new(reason, since));
    }
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Monitor").field(&self.health()).finish()
    }
}

/// A guard that counts a loop as running until it is dropped.
struct RunningGuard<'m> {
    monitor: &'m Monitor,
    /// Whether the metric counts this loop as stalled.
    is_counted: bool,
}

impl RunningGuard<'_> {
    fn count_as_stalled(&mut self, is_stalled: bool) {
        #[cfg(feature = "metrics")]
        crate::telemetry::catalog::BACKGROUND_STALLED
            .series(&[self.monitor.task])
            .gauge()
            .increment(i8::from(is_stalled) - i8::from(self.is_counted));
        self.is_counted = is_stalled;
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.count_as_stalled(false);
        let mut state = self.monitor.state.lock();
        state.running -= 1;
        if state.running == 0 {
            state.idle_since = SystemTime::now();
            state.obstacles.clear();
            state.wait = None;
        }
    }
}
