//! Makes a service a web process, which takes no messages.

use idem::{Backend, replicas};

use crate::brokers::INBOX;
#[cfg(feature = "schedule")]
use crate::health::finding::Finding;
use crate::service::builder::Service;
use crate::service::router::Router;
#[cfg(feature = "schedule")]
use crate::service::{builder::Settings, start::judge::Judge};

impl<DB: Backend, S> Service<DB, S> {
    /// Says that this process takes no messages, because other processes of the service do. Use it for a web process that
    /// runs beside workers: see [web processes and workers](https://docs.rs/idem-sqlx/latest/idem/guide/workers/index.html).
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// async fn run_web(pool: sqlx::PgPool, secret: &str, app: axum::Router) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop")
    ///         .webhook("/stripe", Webhook::stripe(secret)?)
    ///         .serve("0.0.0.0:8080", app)
    ///         .consume_elsewhere();
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// The process serves your routes and endpoints, stores webhooks, sends jobs, prunes, and has its health checks and its
    /// console. It reads no inbox and no broker, and runs no schedule and no replay. Give it the namespace and the
    /// [inbox](Self::inbox) of its workers.
    ///
    /// It may have all of the workers' routes, which startup then checks and records as theirs does, or none. Startup can only
    /// compare a sender's name with the routes that begin with it, so before a rename, look for routes such as `#` yourself.
    /// With the routes, it also tells older workers to keep a new type of message until their successors run.
    ///
    /// It relays events only if you call [`publish_to`](Self::publish_to) or [`relay`](Self::relay), and then the workers need
    /// the same publisher, or [`relay_elsewhere`](Self::relay_elsewhere). On PostgreSQL, its jobs and events wake the workers.
    ///
    /// # Failures
    ///
    /// While no worker runs, messages and events wait. That needs attention in `idem status` and the console, but leaves this
    /// process healthy.
    pub fn consume_elsewhere(mut self) -> Self {
        self.settings.consumes = false;
        self
    }

    /// The names of the inboxes that a web process leaves to its workers. Any other process leaves none.
    pub(super) fn inboxes_for_workers(&self) -> Vec<String> {
        if self.settings.consumes {
            return Vec::new();
        }
        let inboxes = self
            .routers
            .iter()
            .filter(|router| router.consumer.inbox_pool.is_some());
        inboxes.map(|router| router.routes.name.clone()).collect()
    }
}

/// Describes a web process's routes on inboxes, so that older workers can tell which messages a newer one will take.
pub(super) fn routes_for_workers<DB: Backend>(routers: &[Router<DB>]) -> Vec<replicas::Consumer> {
    let on_inboxes = routers.iter().filter(|router| router.routes.reader.system == INBOX);
    let with_routes = on_inboxes.filter(|router| !router.routes.entries.is_empty());
    with_routes
        .map(|router| router.routes.describe(&router.consumer))
        .collect()
}

/// Warns of the schedules of a web process without routes. One with routes probably shares its code with the workers.
#[cfg(feature = "schedule")]
pub(super) fn warn_of_schedules<DB: Backend>(routers: &[Router<DB>], settings: &Settings<DB>) {
    if routers.iter().any(|router| !router.routes.entries.is_empty()) {
        return;
    }
    for schedule in &settings.schedules {
        let what = format!(
            "this web process does not run its schedule `{}`, because only workers run schedules",
            schedule.kind
        );
        Judge::new(settings).warn(&Finding::warning(
            "schedule",
            what,
            "move the call of `schedule` to the workers",
        ));
    }
}
