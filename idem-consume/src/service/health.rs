//! Combines the health of a service's background tasks, such as its consumers, into the health of the service.

use std::fmt;
use std::sync::Arc;
use std::time::SystemTime;

use idem::doctor::one_line;
use idem::health::Condition;
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::consumer::control::Control;
use crate::health::finding::Finding;
use crate::log::{announce, loop_error};

pub(super) const NOT_RUNNING: &str = "the service is not running";
pub(super) const NO_RELAY: &str = "no relay sends them; call `publish_to(…)` on the service, or `relay_elsewhere()` if \
                                   another program runs the relay";

/// A handle to the health of a [`Service`](crate::Service), for your own alerts and health checks. Get it from
/// [`Service::monitor`](crate::Service::monitor). Clones share it.
///
/// ```
/// use std::time::Duration;
///
/// use idem::prelude::*;
///
/// async fn run(service: Service<Postgres>) -> anyhow::Result<()> {
///     let monitor = service.monitor();
///     tokio::spawn(async move {
///         loop {
///             tokio::time::sleep(Duration::from_secs(30)).await;
///             let health = monitor.health();
///             if !health.is_healthy() {
///                 eprintln!("{health}");
///             }
///         }
///     });
///     Ok(service.run().await?)
/// }
/// ```
///
/// # Failures
///
/// Reading the health never fails, and sends no query. The service is unhealthy before it has started, once it is
/// stopping, and while any of its [parts](Part) is stalled.
#[derive(Clone)]
pub struct Monitor(Arc<Mutex<MonitorState>>);

struct MonitorState {
    name: String,
    /// Why the service as a whole is not running.
    idle: Option<Condition>,
    lacks_relay: Option<Condition>,
    findings: Vec<String>,
    /// The current warning about effects (calls to external APIs) that need an operator. It is removed when none does
    /// any more.
    effects_finding: Option<String>,
    parts: Vec<WatchedPart>,
    #[cfg(feature = "admin")]
    admin_address: Option<std::net::SocketAddr>,
    #[cfg(feature = "console")]
    console_link: Option<String>,
    /// Whether the service's console hides data.
    hides_data: bool,
    is_ready_once_started: bool,
}

struct WatchedPart {
    name: String,
    probe: Probe,
    /// Why the part is not running at the moment.
    failure: Option<Condition>,
    last_failure: Option<Condition>,
}

/// How the monitor reads one loop's health.
pub(super) enum Probe {
    Consumer(Control),
    Background(idem::health::Monitor),
    /// Says why the loop is stalled, if it is.
    Stall(Box<dyn Fn() -> Option<Condition> + Send + Sync>),
    /// The loop has no health of its own. Each of its waits has a deadline, so its supervisor sees every failure.
    Supervisor,
    /// The loop says why it is stalled, and what its work waits for.
    #[cfg_attr(not(feature = "schedule"), allow(dead_code, reason = "only schedules need it"))]
    Schedule {
        stall: watch::Receiver<Option<Condition>>,
        wait: watch::Receiver<Option<Condition>>,
    },
}

/// The state of a service at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Health {
    /// The namespace, and after a slash the tenant, if there is one.
    pub name: String,
    /// The service itself, then each consumer, the relay, the pruner, the replayer and the reporter.
    pub parts: Vec<Part>,
    /// What the doctors found at the start and did not refuse: warnings, past losses, and what was waived. It also
    /// has the warnings about messages and handlers that have come up since.
    pub findings: Vec<String>,
}

/// The state of one loop of a service.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Part {
    /// `service`, `consumer NAME`, `relay`, `pruner`, `replayer` or `reporter`.
    pub name: String,
    /// Why the part is not healthy, and since when. A consumer's reason may quote a handler's error.
    pub stall: Option<Condition>,
    /// Work that takes or waits long, and may need [attention](Condition::attention). By itself, that leaves the part healthy.
    pub wait: Option<Condition>,
    /// The last time that a consumer's broker was found to have dropped messages before they were handled.
    pub last_loss: Option<Condition>,
    /// The last time that the loop ended or could not start, and was started again.
    pub last_failure: Option<Condition>,
}

impl Health {
    /// Whether the service has started, is not stopping, and has no stalled part. Use this for alerts, and for the
    /// readiness of a process that answers no requests. Do not use it for liveness: a restart ends no outage.
    #[must_use]
    pub fn is_healthy(&self) -> bool {
        self.parts.iter().all(|part| part.stall.is_none())
    }
}

/// One line for each part.
impl fmt::Display for Health {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| match &part.stall {
            Some(stall) => writeln!(f, "{}: {stall}", part.name),
            None => writeln!(f, "{}: healthy", part.name),
        })
    }
}

impl Monitor {
    /// Returns the service's current health. This reads only memory, so it answers even if the database, a broker or a
    /// loop hangs.
    #[must_use]
    pub fn health(&self) -> Health {
        let state = self.0.lock();
        let service = Part {
            name: "service".to_owned(),
            stall: state.idle.clone().or_else(|| state.lacks_relay.clone()),
            wait: None,
            last_loss: None,
            last_failure: None,
        };
        Health {
            name: state.name.clone(),
            parts: std::iter::once(service)
                .chain(state.parts.iter().map(WatchedPart::part))
                .collect(),
            findings: state
                .findings
                .iter()
                .chain(&state.effects_finding)
                .cloned()
                .chain(state.parts.iter().flat_map(WatchedPart::findings))
                .collect(),
        }
    }

    /// The address on which the service's admin routes are served, once they are. It has the port that the system has
    /// chosen for port 0.
    #[cfg(feature = "admin")]
    #[must_use]
    pub fn admin_address(&self) -> Option<std::net::SocketAddr> {
        self.0.lock().admin_address
    }

    #[cfg(feature = "admin")]
    pub(super) fn set_admin_address(&self, address: std::net::SocketAddr) {
        self.0.lock().admin_address = Some(address);
    }

    /// The link to the service's [console](crate::Service::console), once it is served. It may hold the token.
    #[cfg(feature = "console")]
    #[must_use]
    pub fn console_link(&self) -> Option<String> {
        self.0.lock().console_link.clone()
    }

    #[cfg(feature = "console")]
    pub(super) fn set_console_link(&self, link: String) {
        self.0.lock().console_link = Some(link);
    }

    #[cfg(feature = "console")]
    pub(super) fn hide_data(&self) {
        self.0.lock().hides_data = true;
    }

    /// Whether the program hides data from a console, or from everything.
    pub(super) fn hides_data_from_operators(&self) -> bool {
        self.0.lock().hides_data || idem::observe::hides_data()
    }

    /// Whether the program hides data from the logs or from the console. In either case the health routes hide it too,
    /// because they have no login.
    #[cfg(feature = "admin")]
    pub(super) fn hides_data(&self) -> bool {
        self.0.lock().hides_data || !idem::internal::shows_keys()
    }

    /// The handle of the part with this name, if that is a consumer.
    #[cfg(feature = "console")]
    pub(super) fn control(&self, name: &str) -> Option<Control> {
        match &self.0.lock().parts.iter().find(|part| part.name == name)?.probe {
            Probe::Consumer(control) => Some(control.clone()),
            _ => None,
        }
    }

    #[cfg(feature = "admin")]
    pub(super) fn is(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether `other` belongs to a service with the same name that is no longer running, so that this service takes
    /// its place.
    #[cfg(feature = "admin")]
    pub(super) fn replaces(&self, other: &Self) -> bool {
        let name = self.health().name;
        let other = other.0.lock();
        other.name == name && other.idle.as_ref().is_some_and(|idle| idle.reason == NOT_RUNNING)
    }

    /// Makes `/readyz` ignore stalls.
    pub(super) fn set_ready_once_started(&self) {
        self.0.lock().is_ready_once_started = true;
    }

    #[cfg(feature = "admin")]
    pub(super) fn is_ready_once_started(&self) -> bool {
        self.0.lock().is_ready_once_started
    }

    pub(super) fn has_started(&self) -> bool {
        self.0.lock().idle.is_none()
    }

    pub(super) fn new(name: &str) -> Self {
        Self(Arc::new(Mutex::new(MonitorState {
            name: name.to_owned(),
            idle: Some(now(NOT_RUNNING)),
            lacks_relay: None,
            findings: Vec::new(),
            effects_finding: None,
            parts: Vec::new(),
            #[cfg(feature = "admin")]
            admin_address: None,
            #[cfg(feature = "console")]
            console_link: None,
            hides_data: false,
            is_ready_once_started: false,
        })))
    }

    pub(super) fn set_name(&self, name: String) {
        self.0.lock().name = name;
    }

    /// Records why the service is not running. `None` records that it is running.
    pub(super) fn set_idle(&self, reason: Option<&str>) {
        let idle = &mut self.0.lock().idle;
        if idle.as_ref().map(|idle| idle.reason.as_str()) != reason {
            *idle = reason.map(now);
        }
    }

    /// Makes the service unhealthy, because a handler published an event that nothing will send.
    pub(super) fn lacks_relay(&self) {
        self.0.lock().lacks_relay.get_or_insert_with(|| {
            let reason = format!("a handler publishes events, but {NO_RELAY}");
            announce!(ERROR, "the service has no relay", reason);
            now(&reason)
        });
    }

    /// Adds a finding from startup to the health, and logs it, unless it is already there. `is_warning` is `false` for
    /// notes and for waived checks, which are logged as information.
    pub(super) fn add_finding(&self, finding: String, is_warning: bool) {
        let findings = &mut self.0.lock().findings;
        if !findings.contains(&finding) {
            let line = one_line(&finding);
            findings.push(finding);
            let finding = line;
            if is_warning {
                announce!(WARN, "the service starts despite a finding", finding);
            } else {
                tracing::info!(target: "idem", finding, "the service starts despite a finding");
            }
        }
    }

    #[cfg(feature = "metrics")]
    pub(super) fn set_effects_finding(&self, finding: Option<String>) {
        let earlier = std::mem::replace(&mut self.0.lock().effects_finding, finding.clone());
        if let Some(finding) = finding
            && earlier.as_ref() != Some(&finding)
        {
            announce!(WARN, "effects need attention", finding);
        }
    }

    /// Adds a finding about the messages or the handlers to the health, and logs it the first time.
    pub(super) fn warn(&self, finding: &Finding) {
        let text = finding.to_string();
        let mut state = self.0.lock();
        if !state.findings.contains(&text) {
            state.findings.push(text);
            drop(state);
            finding.announce();
        }
    }

    /// Shows these warnings in place of those that are `shown`, whose causes may have ended. Only new ones are logged.
    pub(super) fn replace_warnings(&self, shown: &mut Vec<Finding>, findings: Vec<Finding>) {
        for ended in shown.iter().filter(|finding| !findings.contains(finding)) {
            let text = ended.to_string();
            self.0.lock().findings.retain(|shown| *shown != text);
        }
        for finding in &findings {
            self.warn(finding);
        }
        *shown = findings;
    }

    /// Adds a part, and returns the handle through which its supervisor reports.
    pub(super) fn add_part(&self, name: String, probe: Probe) -> PartHandle {
        let parts = &mut self.0.lock().parts;
        parts.push(WatchedPart {
            name,
            probe,
            failure: None,
            last_failure: None,
        });
        PartHandle {
            monitor: self.clone(),
            index: parts.len() - 1,
        }
    }
}

impl fmt::Debug for Monitor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Monitor").field(&self.health()).finish()
    }
}

impl WatchedPart {
    fn findings(&self) -> Vec<String> {
        match &self.probe {
            Probe::Consumer(control) => control.health().findings.iter().map(Finding::to_string).collect(),
            _ => Vec::new(),
        }
    }

    fn part(&self) -> Part {
        let (stall, wait, last_loss) = match &self.probe {
            Probe::Consumer(control) => {
                let health = control.health();
                (health.stall, health.wait, health.last_loss)
            }
            Probe::Background(monitor) => {
                let health = monitor.health();
                (health.stall, health.wait, None)
            }
            Probe::Stall(stall) => (stall(), None, None),
            Probe::Supervisor => (None, None, None),
            Probe::Schedule { stall, wait } => (stall.borrow().clone(), wait.borrow().clone(), None),
        };
        Part {
            name: self.name.clone(),
            stall: self.failure.clone().or(stall),
            wait,
            last_loss,
            last_failure: self.last_failure.clone(),
        }
    }
}

/// Tells the monitor when one part's loop fails, and when it runs again.
pub(super) struct PartHandle {
    monitor: Monitor,
    index: usize,
}

impl PartHandle {
    pub(super) fn failed(&self, reason: &str) {
        if let Some(watched) = self.monitor.0.lock().parts.get_mut(self.index) {
            let part = &watched.name;
            let since = watched
                .failure
                .as_ref()
                .map_or_else(SystemTime::now, |failure| failure.since);
            watched.failure = Some(Condition::new(reason, since));
            watched.last_failure = Some(now(reason));
            let reason = one_line(&loop_error(reason, &[]));
            announce!(ERROR, "a loop of the service is started again", part, reason);
        }
    }

    pub(super) fn runs(&self) {
        if let Some(part) = self.monitor.0.lock().parts.get_mut(self.index) {
            part.failure = None;
        }
    }
}

fn now(reason: &str) -> Condition {
    Condition::new(reason, SystemTime::now())
}
