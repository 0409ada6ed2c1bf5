//! What each webhook route has seen, for the log, the metrics, the health and the console.
//!
//! A route needs no service. It lists its counts and findings with its pool, where a service on that pool finds them.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use axum::http::HeaderMap;
use idem::Backend;
use idem::internal::shared_by_pool;
use idem::replicas::{Requests, WebhookRoute};
use parking_lot::Mutex;
use sqlx::Pool;

use crate::health::finding::Finding;
use crate::inbox::webhook::outcome::{Outcome, Refusal};
use crate::inbox::webhook::senders::Sender;
use crate::log::{Limiter, announce, shown_error};

pub(crate) const KEY: &str = "webhook-key";

/// One webhook route's request counts and warnings. A service reads them for its health check, and for the status that
/// it writes to the database.
pub(crate) struct Traffic {
    pub(crate) inbox: String,
    pub(crate) sender: Option<String>,
    pub(crate) max_bytes: usize,
    livemode: Option<bool>,
    /// The route's sender, if that is built in.
    built_in: Option<Sender>,
    /// The sender's name or kind, which stands for the route until its path is known.
    label: String,
    /// The route's path, or its paths with spaces between them. axum only reveals it at the first request.
    path: OnceLock<String>,
    state: Mutex<TrafficState>,
}

#[derive(Default)]
struct TrafficState {
    tallies: BTreeMap<Outcome, Tally>,
    /// How many messages have lacked the field that `Webhook::key` names.
    without_key: u64,
    has_seen_key: bool,
    findings: Vec<Finding>,
    /// Why a message could not be stored, and when that last happened. `None` once storing works again.
    failure: Option<(String, Instant)>,
}

struct Tally {
    requests: u64,
    last: Instant,
    /// Limits the rate of log lines. Each outcome has its own limiter, so that forged requests cannot crowd the real
    /// sender's failures out of the log.
    log: Limiter,
}

/// The routes that store their messages through one pool.
#[derive(Default)]
struct Registry(Mutex<Vec<Weak<Traffic>>>);

impl Traffic {
    /// Whether a request has the signature header of this route's sender, if that is built in.
    pub(super) fn has_signature(&self, headers: &HeaderMap) -> bool {
        self.built_in
            .is_some_and(|sender| sender.require_signature(headers).is_ok())
    }

    /// Creates a route's counters, and registers them with the pool. A service on that pool finds them there, whichever
    /// router serves the route.
    pub(super) fn register<DB: Backend>(
        pool: &Pool<DB>,
        inbox: &str,
        sender: Option<&str>,
        kind: &str,
        max_bytes: usize,
        livemode: Option<bool>,
        built_in: Option<Sender>,
    ) -> Arc<Self> {
        let traffic = Arc::new(Self {
            inbox: inbox.to_owned(),
            sender: sender.map(str::to_owned),
            max_bytes,
            livemode,
            built_in,
            label: sender.unwrap_or(kind).to_owned(),
            path: OnceLock::new(),
            state: Mutex::default(),
        });
        let registry = shared_by_pool(pool, Registry::default);
        let mut routes = registry.0.lock();
        routes.retain(|route| route.strong_count() > 0);
        routes.push(Arc::downgrade(&traffic));
        traffic
    }

    /// The routes on this pool that have not been dropped.
    pub(crate) fn all<DB: Backend>(pool: &Pool<DB>) -> Vec<Arc<Self>> {
        let registry = shared_by_pool(pool, Registry::default);
        let routes = registry.0.lock();
        routes.iter().filter_map(Weak::upgrade).collect()
    }

    /// The sender's name, or else its kind.
    pub(crate) fn label(&self) -> &str {
        &self.label
    }

    pub(super) fn note_path(&self, path: &str) {
        self.path.get_or_init(|| path.to_owned());
    }

    pub(super) fn route(&self) -> &str {
        self.path.get().unwrap_or(&self.label)
    }

    /// Counts a request. If the request may be logged, returns how many lines with this outcome were suppressed since
    /// the last one. Returns `None` if its line has to be suppressed too.
    pub(super) fn count(&self, outcome: Outcome) -> Option<u64> {
        #[cfg(feature = "metrics")]
        record(self.route(), outcome);
        let mut state = self.state.lock();
        let tally = state.tallies.entry(outcome).or_insert_with(|| Tally {
            requests: 0,
            last: Instant::now(),
            log: Limiter::default(),
        });
        tally.requests += 1;
        tally.last = Instant::now();
        tally.log.admit()
    }

    /// Counts a refusal, and logs it at a bounded rate.
    pub(super) fn refuse(&self, refusal: &Refusal) {
        // `count` returns `None` if this line has to be suppressed, and otherwise how many were since the last one.
        let Some(omitted) = self.count(refusal.outcome) else {
            return;
        };
        let inbox = &self.inbox;
        let route = self.route();
        let reason = refusal.outcome.name();
        let why = &*shown_error(&refusal.why, &[]);
        match refusal.outcome {
            Outcome::Malformed => {
                announce!(
                    WARN,
                    "an authentic webhook cannot be stored",
                    inbox,
                    route,
                    reason,
                    why,
                    omitted
                );
            }
            Outcome::Unavailable => {
                let error = why;
                announce!(
                    WARN,
                    "a webhook was not stored, and its sender has to repeat it",
                    inbox,
                    route,
                    reason,
                    error,
                    omitted
                );
            }
            _ => announce!(WARN, "a webhook was refused", inbox, route, reason, why, omitted),
        }
    }

    /// Records that the inbox has not taken a message.
    pub(crate) fn note_failure(&self, error: &str) {
        self.state.lock().failure = Some((error.to_owned(), Instant::now()));
    }

    /// Records that the inbox takes messages. That ends a failure only after a while, because some faults affect only a
    /// part of the messages.
    pub(crate) fn note_recovery(&self) {
        const PROBATION: Duration = Duration::from_secs(5);
        self.state.lock().failure.take_if(|(_, at)| at.elapsed() >= PROBATION);
    }

    pub(crate) fn failure(&self) -> Option<String> {
        self.state.lock().failure.as_ref().map(|(error, _)| error.clone())
    }

    /// Counts a message of a webhook that has a `key`, and warns if none of the first ones has that field.
    pub(super) fn note_key(&self, pointer: &str, is_found: bool) {
        const SAMPLE: u64 = 20;
        let mut state = self.state.lock();
        state.has_seen_key |= is_found;
        state.without_key += u64::from(!is_found);
        if state.has_seen_key || state.without_key != SAMPLE {
            return;
        }
        drop(state);
        let what = format!(
            "none of the first {SAMPLE} messages of the webhook `{}` has a string or an integer at `{pointer}`, so they run in any order",
            self.label
        );
        self.warn(Finding::warning(
            KEY,
            what,
            "correct the pointer in `Webhook::key`. If these messages have no ordering key, call `waive(\"webhook-key\")`",
        ));
    }

    /// Returns that warning for as long as no message has had that field.
    pub(crate) fn missing_key(&self) -> Option<Finding> {
        let state = self.state.lock();
        let finding = state.findings.iter().find(|finding| finding.check == KEY);
        finding.filter(|_| !state.has_seen_key).cloned()
    }

    /// Logs a warning the first time that it occurs, and keeps it for a service's health check.
    pub(super) fn warn(&self, finding: Finding) {
        let findings = &mut self.state.lock().findings;
        if !findings.contains(&finding) {
            finding.announce();
            findings.push(finding);
        }
    }

    pub(crate) fn findings(&self) -> Vec<Finding> {
        self.state.lock().findings.clone()
    }

    pub(crate) fn report(&self) -> WebhookRoute {
        let mut report = WebhookRoute::default();
        self.route().clone_into(&mut report.route);
        report.inbox.clone_from(&self.inbox);
        report.sender = self.sender.clone().unwrap_or_default();
        report.livemode = self.livemode;
        report.retry_seconds = self.built_in.map(|sender| sender.retries().as_secs());
        for (outcome, tally) in &self.state.lock().tallies {
            let mut requests = Requests::default();
            outcome.name().clone_into(&mut requests.outcome);
            requests.count = tally.requests;
            requests.seconds = tally.last.elapsed().as_secs();
            report.requests.push(requests);
        }
        report
    }
}

/// Counts a request in the metrics, and records its time. The alerts use the time, because a burst of refusals may be
/// over before its counter is first scraped.
#[cfg(feature = "metrics")]
fn record(route: &str, outcome: Outcome) {
    const REQUESTS: &str = "idem.webhook.requests";
    const LAST: &str = "idem.webhook.last_request.timestamp.seconds";
    metrics::describe_counter!(REQUESTS, metrics::Unit::Count, "Requests to a webhook's route.");
    metrics::describe_gauge!(LAST, metrics::Unit::Count, "Unix time of the last such request.");
    let labels = [("route", route.to_owned()), ("outcome", outcome.name().to_owned())];
    metrics::counter!(REQUESTS, &labels).increment(1);
    metrics::gauge!(LAST, &labels).set(std::time::UNIX_EPOCH.elapsed().unwrap_or_default());
}
