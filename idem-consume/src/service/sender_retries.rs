//! Refuses a handler that forgets a webhook while its sender may still send it again.
//!
//! The webhook and the handler may be in different processes. Each one then compares its own half with the reports of those that are
//! running, so the later of the two is refused.

use std::time::Duration;

use idem::Backend;
use idem::declarations::Records;
use idem::doctor::Severity;
use idem::internal::{Program, QueueName, duration};
use idem::replicas::{Replicas, WebhookRoute};
use idem::retention::Retain;
use sqlx::Pool;

use crate::error::Error;
use crate::health::finding::Finding;
use crate::service::builder::Settings;
use crate::service::start::judge::Judge;

/// No built-in sender retries for longer than this (see `Sender::retries`). A worker whose handlers all outlast it reads no reports.
const MAX_RETRIES: Duration = Duration::from_hours(76);

const WILDCARDS: [char; 3] = ['*', '#', '>'];

/// The webhooks and the handlers of a service.
pub(super) struct SenderRetries<DB: Backend> {
    pool: Pool<DB>,
    service: String,
    judge: Judge,
    webhooks: Vec<WebhookRoute>,
    handlers: Vec<InboxHandler>,
    /// The `consumer` of each handler that this process routes.
    routed: Vec<&'static str>,
    is_web: bool,
    /// Whether other processes may belong to the service. That is not so in a test's harness.
    has_replicas: bool,
}

/// A handler that gets an inbox's messages, and keeps its claims for no longer than [`MAX_RETRIES`].
struct InboxHandler {
    inbox: String,
    /// How the error names the handler.
    label: String,
    patterns: Vec<String>,
    retain: Duration,
}

impl<DB: Backend> SenderRetries<DB> {
    pub(super) fn new(program: &Program, settings: &Settings<DB>) -> Self {
        let mut handlers = Vec::new();
        for (handler, route) in program.routes.iter().flatten() {
            if let Some(inbox) = QueueName::read(&route.address.queue).inbox() {
                let label = format!("`{}`", handler.name);
                handlers.extend(InboxHandler::new(inbox, label, &route.patterns, handler.retain));
            }
        }
        Self {
            pool: settings.pool.clone(),
            service: settings.monitor.health().name,
            judge: Judge::new(settings),
            webhooks: own_webhooks(settings),
            handlers,
            routed: program
                .routes
                .iter()
                .flatten()
                .map(|(handler, _)| handler.consumer)
                .collect(),
            is_web: !settings.consumes,
            has_replicas: settings.declares,
        }
    }

    /// Fails unless each handler outlasts its senders' retries, or the program waives that check. It writes nothing.
    pub(super) async fn check(mut self) -> Result<(), Error> {
        let needs_workers = self.is_web && self.webhooks.iter().any(|webhook| webhook.retry_seconds.is_some());
        if self.has_replicas && (needs_workers || !self.handlers.is_empty()) {
            let replicas = Replicas::read_if_possible(&self.pool).await.map_err(Error::Database)?;
            let replicas = replicas.unwrap_or_default();
            if needs_workers {
                self.add_handlers_of_workers(&replicas).await?;
            } else {
                let processes = replicas.live().filter(|process| process.service == self.service);
                self.webhooks
                    .extend(processes.flat_map(|process| process.report.webhooks.clone()));
            }
        }

        let mut findings = Vec::new();
        for webhook in &self.webhooks {
            for finding in self.handlers.iter().filter_map(|handler| compare(webhook, handler)) {
                if !findings.contains(&finding) {
                    findings.push(finding);
                }
            }
        }
        let findings = findings.iter();
        self.judge
            .judge(findings.map(|finding| (finding.check, finding.severity, finding)))
    }

    /// Adds the running workers' handlers that this process does not route, each with the `retain` that is in force.
    async fn add_handlers_of_workers(&mut self, replicas: &Replicas) -> Result<(), Error> {
        let records = Records::read(&self.pool).await.map_err(Error::Database)?;
        let workers = replicas.live().filter(|process| process.service == self.service);
        for consumer in workers.flat_map(|worker| &worker.consumers) {
            let Some(inbox) = QueueName::read(&consumer.queue).inbox() else {
                continue;
            };
            for handler in &consumer.handlers {
                if self.routed.contains(&handler.consumer.as_str()) {
                    continue;
                }
                let label = format!("`{}`, a handler of a running worker,", handler.consumer);
                let record = records
                    .handlers
                    .iter()
                    .find(|record| record.consumer == handler.consumer);
                let retain = record.and_then(|record| record.retain);
                self.handlers
                    .extend(InboxHandler::new(inbox, label, &handler.patterns, retain));
            }
        }
        Ok(())
    }
}

impl InboxHandler {
    /// Returns `None` for a handler that outlasts every sender.
    fn new(inbox: &str, label: String, patterns: &[String], retain: Option<Retain>) -> Option<Self> {
        match retain {
            Some(Retain::For(retain)) if retain <= MAX_RETRIES => Some(Self {
                inbox: inbox.to_owned(),
                label,
                patterns: patterns.to_vec(),
                retain,
            }),
            _ => None,
        }
    }
}

fn compare(webhook: &WebhookRoute, handler: &InboxHandler) -> Option<Finding> {
    let retries = Duration::from_secs(webhook.retry_seconds?);
    let sender = &webhook.sender;
    // An unnamed sender may send any type.
    let is_routed = sender.is_empty() || handler.patterns.iter().any(|pattern| may_match(pattern, sender));
    if webhook.inbox != handler.inbox || !is_routed || handler.retain > retries {
        return None;
    }

    let mut remedy = "write `redelivery = \"4d\", retain = \"14d\"`, or more if you resend events by hand".to_owned();
    let subject = if sender.is_empty() {
        format!("the sender of an unnamed webhook of the inbox `{}`", webhook.inbox)
    } else {
        format!("the sender of the webhook `{sender}`")
    };
    if !sender.is_empty() && handler.patterns.iter().any(|pattern| pattern.starts_with(WILDCARDS)) {
        remedy += ". If the handler is not meant for this sender, give its route a pattern that does not begin with a wildcard";
    }
    let what = format!(
        "{subject} may retry for {}, but {} keeps its claims for {}, so a late retry takes effect twice",
        duration::write(retries),
        handler.label,
        duration::write(handler.retain),
    );
    Some(Finding::new(Severity::Error, "redelivery", what, &remedy))
}

/// Whether a route may get the messages of the sender with this name.
pub(super) fn may_match(pattern: &str, sender: &str) -> bool {
    let has_prefix = pattern.strip_prefix(sender).is_some_and(|rest| rest.starts_with(':'));
    has_prefix || pattern.starts_with(WILDCARDS)
}

/// Returns the webhooks on the service's pool, and those that it has yet to mount, as in `check_declarations`.
#[cfg(feature = "webhooks")]
fn own_webhooks<DB: Backend>(settings: &Settings<DB>) -> Vec<WebhookRoute> {
    let mounted = crate::inbox::webhook::traffic::Traffic::all(&settings.pool);
    let mut routes: Vec<WebhookRoute> = mounted.iter().map(|route| route.report()).collect();
    if let Some(inbox) = &settings.own_inbox {
        for (_, webhook) in &settings.webhooks {
            let mut route = WebhookRoute::default();
            inbox.name().clone_into(&mut route.inbox);
            webhook.sender_name().unwrap_or_default().clone_into(&mut route.sender);
            route.retry_seconds = webhook.retries().map(|time| time.as_secs());
            routes.push(route);
        }
    }
    routes
}

#[cfg(not(feature = "webhooks"))]
fn own_webhooks<DB: Backend>(_: &Settings<DB>) -> Vec<WebhookRoute> {
    Vec::new()
}
