//! Adds up what the processes' webhook routes have seen, and finds those that refuse their sender.

use std::collections::BTreeMap;
use std::time::Duration;

use idem::replicas::Replicas;

use crate::summary::concern::Concern;
use crate::text::{count, duration};

/// For how long the overview warns after a webhook request was refused.
const SHOWN_FOR: Duration = Duration::from_hours(1);
const ACCEPTED: &str = "accepted";
const MALFORMED: &str = "malformed";

/// The refusals that a genuine sender can get: the outcome's name, its description, and the remedy.
const REFUSALS: [(&str, &str, &str); 6] = [
    (
        "wrong_signature",
        "a wrong signature",
        "Compare the secret with the sender's.",
    ),
    ("too_old", "a time far from the present", "Check this machine's clock."),
    ("too_large", "a body over the limit", "Raise `Webhook::max_bytes`."),
    (
        "busy",
        "no memory to spare",
        "Limit the size and the rate of requests at your proxy.",
    ),
    (
        "wrong_path",
        "a wrong path",
        "Correct the URL at the sender; the service's log has the path that it uses.",
    ),
    (MALFORMED, "no usable id or type", "The service's log has the reason."),
];

/// One route, across the processes that have reported it.
pub(crate) struct RouteSummary<'a> {
    pub(crate) service: &'a str,
    pub(crate) route: &'a str,
    pub(crate) inbox: &'a str,
    pub(crate) outcomes: BTreeMap<&'a str, Tally>,
}

pub(crate) struct Tally {
    pub(crate) requests: u64,
    /// How long ago the last of these requests came.
    pub(crate) age: Duration,
}

/// Adds up the requests that all processes report for each webhook route, by outcome. A route without requests is left
/// out.
pub(crate) fn routes(replicas: &Replicas) -> Vec<RouteSummary<'_>> {
    let mut routes = BTreeMap::new();
    for process in &replicas.processes {
        for route in &process.report.webhooks {
            for requests in &route.requests {
                let summary = routes.entry((&process.service, &route.route)).or_insert(RouteSummary {
                    service: &process.service,
                    route: &route.route,
                    inbox: &route.inbox,
                    outcomes: BTreeMap::new(),
                });

                // The last such request came `seconds` before the process's report, and that report is `silence` old.
                let age = process.silence.saturating_add(Duration::from_secs(requests.seconds));
                let tally = summary.outcomes.entry(&requests.outcome);
                let tally = tally.or_insert(Tally { requests: 0, age });
                tally.requests = tally.requests.saturating_add(requests.count);
                tally.age = tally.age.min(age);
            }
        }
    }
    routes.into_values().collect()
}

/// Reports the webhook requests that were refused recently. Anyone on the internet can cause most refusals, so those
/// are only reported until the route next accepts a request.
pub(super) fn concerns(replicas: &Replicas) -> Vec<Concern> {
    let mut concerns = Vec::new();
    for route in routes(replicas) {
        let last_accepted = route.outcomes.get(ACCEPTED).map_or(Duration::MAX, |tally| tally.age);
        for (outcome, cause, remedy) in REFUSALS {
            let Some(tally) = route.outcomes.get(outcome) else {
                continue;
            };

            // Skip a refusal that is old, or that an accepted request has followed. A malformed request has passed the
            // signature check, so it is reported even then.
            let has_accepted_since = last_accepted <= tally.age;
            if tally.age >= SHOWN_FOR || (has_accepted_since && outcome != MALFORMED) {
                continue;
            }
            let what = format!(
                "The webhook `{}` has refused {} with {cause}, the last one {} ago",
                route.route,
                count(tally.requests, "request"),
                duration(tally.age)
            );
            let next_step =
                format!("{remedy} Then redeliver the requests from the sender. GitHub never retries them by itself.");
            concerns.push(Concern::new("refused_webhooks", what, &next_step).counting(tally.requests, false));
        }
    }
    concerns
}
