//! Mounts a service's webhooks, and watches every webhook route on its pool.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::Backend;
use idem::health::Condition;
use idem::inbox::{Filter, Queue, State};
use idem::internal::QueueName;
use idem::replicas::Replicas;
use sqlx::Pool;
use tokio::sync::watch;
use tokio::time::timeout;

use crate::brokers::INBOX;
use crate::error::Error;
use crate::health::finding::Finding;
use crate::inbox::Inbox;
use crate::inbox::statement::bounded;
use crate::inbox::webhook::traffic::Traffic;
use crate::inbox::webhook::{DEFAULT_MAX_BYTES, TENANT_HEADER};
use crate::service::builder::{Events, Settings};
use crate::service::content::Content;
use crate::service::extract::FromMessage;
use crate::service::health::Probe;
use crate::service::lifecycle::{Loop, LoopError, Stop};
use crate::service::routes::Routes;
use crate::service::sender_retries::may_match;
use crate::service::start::judge::Judge;

const EVERY: Duration = Duration::from_secs(2);

/// The [tenant](crate::inbox::Verified::tenant) that a webhook was verified for. A message without one becomes a dead
/// letter.
#[derive(Debug, Clone)]
pub struct TenantId(pub String);

impl<S> FromMessage<S> for TenantId {
    fn from_message(message: &Content, _: &S) -> Result<Self, Box<dyn std::error::Error + Send + Sync>> {
        let tenant = idem::internal::decode::exact_header(message.headers(), TENANT_HEADER);
        let tenant = tenant.ok_or("the message has no tenant; set it with `Verified::tenant` in `Webhook::from_fn`")?;
        Ok(Self(str::from_utf8(tenant)?.to_owned()))
    }
}

/// Refuses a named sender whose messages no route can match. That happens when a route lacks the sender's name, and under
/// `ignore("#")`, it would drop every message in silence.
pub(super) fn require_routes<DB: Backend, S>(settings: &Settings<DB>, routes: &Routes<DB, S>) -> Result<(), Error> {
    for name in settings.sender_names.iter().filter(|name| !name.is_empty()) {
        let prefix = format!("{name}:");
        let mut patterns = routes.entries.iter().flat_map(|entry| &entry.patterns);
        let has_route = patterns.any(|pattern| may_match(&pattern.text, name));
        let is_ignored = routes.ignored.iter().any(|pattern| pattern.text.starts_with(&prefix));
        if !has_route && !is_ignored {
            return Err(Error::Settings(format!(
                "no route gets the messages of the webhook `{name}`, whose types begin with `{prefix}`. Write its \
                 routes as in `.on(\"{prefix}invoice.paid\", handler)`, or call `unnamed()` if the webhook was first \
                 deployed without a name. If this is a web process, and workers process its messages, call \
                 `consume_elsewhere()`"
            )));
        }
    }
    Ok(())
}

/// Adds the routes of `Service::webhook` to the router that the service serves.
pub(super) fn mount<DB: Backend>(settings: &mut Settings<DB>, inbox: &Inbox<DB>) -> Result<(), Error> {
    let mut taken = BTreeSet::new();
    let mut names = BTreeSet::new();
    for (paths, webhook) in std::mem::take(&mut settings.webhooks) {
        let refuse = |fault: &str| {
            Err(Error::Settings(format!(
                "the webhook at `{}` {fault}",
                paths.join("`, `")
            )))
        };
        let Some((_, router)) = &mut settings.server else {
            return refuse(
                "has no address to listen on; call `.serve(\"0.0.0.0:8080\", app)`, with `()` as `app` if you have no \
                 HTTP routes of your own",
            );
        };
        if paths.is_empty() || !paths.iter().all(|path| path.starts_with('/')) {
            return refuse("needs a path that begins with `/`");
        }
        if !paths.iter().all(|path| taken.insert(path.clone())) {
            return refuse("has the same path as another; give each its own, or rotate secrets with `or_secret`");
        }
        if let Some(name) = webhook.sender_name()
            && !names.insert(name.to_owned())
        {
            return refuse(&format!(
                "has the same name as another, `{name}`; if both are one sender, keep one webhook, because an event \
                 that arrives under two names takes effect twice. Add the second secret with `or_secret`, and the \
                 second path with `Service::webhook_at`. Only rename one with `Webhook::name` if the two never send \
                 the same event"
            ));
        }
        let route = inbox.webhook_at(webhook, &paths);
        for path in &paths {
            *router = std::mem::take(router).route(path, route.clone());
        }
    }
    Ok(())
}

/// A loop that shows the webhook routes' findings in the health. It makes the service unhealthy while webhooks cannot
/// be stored, or wait in an inbox that no process reads.
pub(super) struct Watcher<DB: Backend> {
    pool: Pool<DB>,
    judge: Judge,
    /// The inboxes that this process reads. `None` in a web process, which stays healthy while its workers are away.
    consumed: Option<BTreeSet<String>>,
    /// The inboxes that this service's relay or schedules write to.
    written: BTreeSet<String>,
    unread: watch::Sender<Option<Condition>>,
    unstored: watch::Sender<Option<Condition>>,
}

impl<DB: Backend> Watcher<DB> {
    /// Creates the loop that watches the pool's webhook routes. Returns `None` if there are none.
    pub(super) fn new(settings: &Settings<DB>, all_routes: &[Arc<Routes<DB>>]) -> Option<Self> {
        if Traffic::all(&settings.pool).is_empty() {
            return None;
        }

        // Collect the inboxes that this service reads, and those that its schedules or its relay write to. The checks
        // warn of a webhook whose inbox nobody reads, or that shares its inbox without having a name.
        let mut consumed = BTreeSet::new();
        let mut written = BTreeSet::new();
        for routes in all_routes.iter().filter(|routes| routes.reader.system == INBOX) {
            consumed.insert(routes.name.clone());
            #[cfg(feature = "schedule")]
            if settings
                .schedules
                .iter()
                .any(|schedule| routes.has_route(&schedule.kind))
            {
                written.insert(routes.name.clone());
            }
        }
        if let Events::Relay(relay) = &settings.events {
            written.extend(relay.inbox().map(str::to_owned));
        } else if !settings.consumes {
            // The workers relay events to the service's own inbox by default.
            written.extend(settings.own_inbox.as_ref().map(|inbox| inbox.name().to_owned()));
        }
        Some(Self {
            pool: settings.pool.clone(),
            judge: Judge::new(settings),
            consumed: settings.consumes.then_some(consumed),
            written,
            unread: watch::Sender::new(None),
            unstored: watch::Sender::new(None),
        })
    }

    /// Warns of settings that can lose a message.
    pub(super) async fn check(&self) {
        let routes = Traffic::all(&self.pool);
        for route in &routes {
            if let Some(finding) = self.check_scope(route, &routes) {
                self.judge.warn(&finding);
            }
            if let Some(finding) = self.check_size(route).await {
                self.judge.warn(&finding);
            }
        }
        self.adopt_findings(&routes);
    }

    /// Warns if a webhook shares its inbox with another source, and has no unique name to keep their ids apart.
    fn check_scope(&self, route: &Traffic, all: &[Arc<Traffic>]) -> Option<Finding> {
        let mut same_inbox = all.iter().filter(|other| other.inbox == route.inbox);
        let fault = match &route.sender {
            Some(_) if same_inbox.clone().filter(|other| other.sender == route.sender).count() > 1 => {
                "has the same name as another"
            }
            None if same_inbox.nth(1).is_some() || self.written.contains(&route.inbox) => "has no name",
            _ => return None,
        };
        let what = format!(
            "the webhook `{}` {fault}, and is not the only one that writes to the inbox `{}`. Its sender can therefore \
             trigger handlers that are meant for other senders, and if two messages have the same id, one is lost",
            route.label(),
            route.inbox
        );
        let remedy = "use only one webhook for each sender, with `or_secret` for a second secret. Give every other \
            sender its own name with `Webhook::name`, and begin its routes with that name and a colon";
        Some(Finding::warning("webhook-sender", what, remedy))
    }

    /// Warns if a webhook accepts larger bodies than the database can store.
    async fn check_size(&self, route: &Traffic) -> Option<Finding> {
        if route.max_bytes <= DEFAULT_MAX_BYTES {
            return None;
        }
        let limit = bounded(Queue::new(&self.pool, &route.inbox).largest_message())
            .await
            .ok()?;
        if route.max_bytes <= limit {
            return None;
        }
        let what = format!(
            "the webhook `{}` takes bodies of {} bytes, but the database stores only {limit}, so larger ones get a 413",
            route.label(),
            route.max_bytes
        );
        let remedy = "lower `Webhook::max_bytes`; on MySQL, a larger `max_allowed_packet` helps up to 16 MiB";
        Some(Finding::warning("webhook-size", what, remedy))
    }

    /// Copies the routes' findings into the health. They are not logged as warnings again, because each route logs its
    /// own.
    fn adopt_findings(&self, routes: &[Arc<Traffic>]) {
        for finding in routes.iter().flat_map(|route| route.findings()) {
            self.judge.note(&finding);
        }
    }

    /// Returns the first of these routes' inboxes that has due messages, although no process reads it.
    async fn find_unread(&self, routes: &[Arc<Traffic>]) -> Result<Option<String>, idem::Error> {
        let Some(consumed) = &self.consumed else {
            return Ok(None);
        };
        let inboxes: BTreeSet<&String> = routes.iter().map(|route| &route.inbox).collect();
        for inbox in inboxes.into_iter().filter(|inbox| !consumed.contains(*inbox)) {
            let due = Filter::all().queue(inbox).state(State::Ready).reading_at_most(1);
            let groups = due.groups(&self.pool).await?;
            let Some(overdue) = groups.iter().map(|group| group.overdue).max() else {
                continue;
            };
            let replicas = Replicas::read(&self.pool).await.unwrap_or_default();
            let mut consumers = replicas.live().flat_map(|process| &process.consumers);
            // The inbox is unread if no live process consumes it. If the list of processes is empty, its table cannot
            // be used, since this process would be in it. In that case, judge by how long the messages have been due.
            let is_unread = if replicas.processes.is_empty() {
                overdue > idem::health::thresholds::STALL
            } else {
                !consumers.any(|consumer| QueueName::read(&consumer.queue).inbox() == Some(inbox))
            };
            if is_unread {
                return Ok(Some(inbox.clone()));
            }
        }
        Ok(None)
    }

    fn note_unread(&self, inbox: Option<String>) {
        let reason = inbox.map(|inbox| {
            format!(
                "webhooks are waiting in the inbox `{inbox}`, which no running process reads. Either start its \
                 service, or correct the inbox's name"
            )
        });
        set_reason(&self.unread, reason);
    }

    /// Shows the first route that has failed to store a message, and tests whether its inbox works again. Waiting for the
    /// next request would not do, because a load balancer may send none to an unhealthy process.
    async fn check_storage(&self, routes: &[Arc<Traffic>]) {
        let failed = routes.iter().find_map(|route| Some((route, route.failure()?)));
        let reason = failed.as_ref().map(|(route, error)| {
            let label = route.label();
            format!("the webhook `{label}` cannot store its messages, and answers 503: {error}; run `idem doctor`")
        });
        set_reason(&self.unstored, reason);
        if let Some((route, _)) = failed {
            match bounded(Queue::new(&self.pool, &route.inbox).check_insert()).await {
                Ok(()) => route.note_recovery(),
                Err(error) => route.note_failure(&error),
            }
        }
    }
}

/// Begins, rewords or ends a stall.
fn set_reason(stall: &watch::Sender<Option<Condition>>, reason: Option<String>) {
    let since = stall
        .borrow()
        .as_ref()
        .map_or_else(SystemTime::now, |condition| condition.since);
    stall.send_replace(reason.map(|reason| Condition::new(reason, since)));
}

impl<DB: Backend> Loop for Watcher<DB> {
    fn name(&self) -> String {
        "webhooks".to_owned()
    }

    fn probe(&self) -> Probe {
        let stalls = [self.unstored.subscribe(), self.unread.subscribe()];
        Probe::Stall(Box::new(move || stalls.iter().find_map(|stall| stall.borrow().clone())))
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        Box::pin(async move {
            while !stop.token.is_cancelled() {
                let routes = Traffic::all(&self.pool);
                self.adopt_findings(&routes);
                self.check_storage(&routes).await;
                // If the query fails, keep the last result. Another part of the service's health already shows a
                // failing database.
                if let Ok(inbox) = bounded(self.find_unread(&routes)).await {
                    self.note_unread(inbox);
                }
                timeout(EVERY, stop.token.cancelled()).await.ok();
            }
            Ok(())
        })
    }
}
