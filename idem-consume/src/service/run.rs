//! Runs a service: starts it, and waits for a reason to stop.

use std::sync::Arc;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::Backend;
use idem::doctor::one_line;
use idem::internal::compiled::entry;
use idem::internal::duration::write;
use idem::internal::erased;

use crate::error::Error;
use crate::log::{announce, start_error};
use crate::service::assembly::Assembly;
use crate::service::builder::{Events, Service, Settings};
use crate::service::context::Context;
use crate::service::health::{Monitor, NOT_RUNNING};
use crate::service::keeper::Keeper;
use crate::service::lifecycle::StopCause;
use crate::service::log;
use crate::service::router::Router;
use crate::service::server::Server;
use crate::stop::{StopSignal, with_signal};

const POOL_CLOSED: &str = "the pool was closed while the service was running; stop the service first";

impl<DB: Backend, S: Send + Sync + 'static> Service<DB, S> {
    /// Starts the service, and runs it until the process gets SIGTERM or SIGINT.
    ///
    /// From then on, these signals no longer end the process, so await this at the end of `main`, and do not spawn it. To
    /// run a web server beside the service, use `serve`, or [`run_until`](Self::run_until) with your own signal.
    ///
    /// ```no_run
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "signups")]
    /// async fn count(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("UPDATE totals SET users = users + 1").execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// #[tokio::main]
    /// async fn main() -> anyhow::Result<()> {
    ///     let pool = sqlx::PgPool::connect("postgres://localhost/shop").await?;
    ///     Service::new(&pool, "shop").on("user.created", count).run().await?;
    ///     Ok(())
    /// }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails if the settings cannot work, or if a change to a handler could repeat messages. The error says what to do.
    /// Also fails if the pool is closed. An unavailable database or broker is not an error: the service waits for it,
    /// and is unhealthy meanwhile. A handler's error never ends the service.
    pub async fn run(self) -> Result<(), Error> {
        let signal = signal().map_err(|error| Error::Settings(format!("cannot listen for signals: {error}")))?;
        self.run_with_stop(signal).await
    }

    /// Creates idem's tables, checks the settings and the handlers, and then runs until `stop` completes. Within the
    /// [grace period](Self::grace), it then stops taking messages, finishes the running deliveries, and sends their
    /// events. Dropping the future is as safe as a crash.
    ///
    /// To run a service from cron, give it a fixed time. Each run forgets any outage that the previous one suspected, so mark those that
    /// you can recognize with `Marked::outage`.
    ///
    /// ```
    /// # use std::time::Duration;
    /// # async fn run(service: idem::prelude::Service<sqlx::Postgres>) -> anyhow::Result<()> {
    /// service.run_until(tokio::time::sleep(Duration::from_mins(5))).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// A worker needs processor time between requests. If your platform suspends a process during a call to a `once()` provider, that
    /// call's outcome is unknown, so run only a [web process](Self::consume_elsewhere) there. A frozen process also keeps its locks. On
    /// PostgreSQL, `idle_in_transaction_session_timeout` ends those; choose a time above the longest pause in your handlers.
    ///
    /// # Errors
    ///
    /// If the configuration cannot work, with the remedy; or if the pool is closed. An unavailable server is not an error:
    /// the service waits for it, and its health says so.
    pub async fn run_until(self, stop: impl Future) -> Result<(), Error> {
        self.run_with_stop(stop.map(|_| StopCause::Requested)).await
    }

    /// Hands the service to the code that depends on neither the state's type nor that of `stop`. That code is compiled
    /// with this crate, and not with each program.
    async fn run_with_stop(self, stop: impl Future<Output = StopCause>) -> Result<(), Error> {
        // Keep the state until the service has stopped, even if no handler does.
        let state = Arc::new(self.state);
        let routers = self.routers.into_iter().map(|router| router.with_state(&state));
        let service = Service {
            state: (),
            routers: routers.collect(),
            settings: self.settings,
        };
        with_signal(stop, |stop| run_and_report(service, stop)).await
    }
}

entry! {
    fn run_and_report<DB: Backend>(
        service: Service<DB>,
        stop: StopSignal<StopCause>,
    ) -> BoxFuture<'static, Result<(), Error>> {
        Box::pin(async move {
            let monitor = service.monitor();
            service.run_with_admin(stop).await.inspect_err(|error| {
                let service = monitor.health().name;
                let error = one_line(&start_error(error));
                announce!(ERROR, "the service cannot run", service, error);
            })
        })
    }
}

impl<DB: Backend> Service<DB> {
    /// Runs the service until `stop` completes, with its admin server and console if it has them. Those start first, so
    /// that they answer while the service is still starting.
    async fn run_with_admin(self, stop: StopSignal<StopCause>) -> Result<(), Error> {
        let monitor = self.monitor();
        #[cfg(feature = "admin")]
        let admin = self.settings.admin.as_ref();
        #[cfg(feature = "admin")]
        let admin = admin.map(|(address, options)| super::admin::join(address, &monitor, *options));
        #[cfg(feature = "admin")]
        let admin = admin.transpose()?;
        #[cfg(feature = "console")]
        super::console::mount(&self.settings, admin.as_ref())?;

        let _running = RunningGuard(monitor.clone());
        monitor.set_idle(Some("the service is starting"));
        let ended = erased(self.start_and_run(stop)).await;

        // Only a service that was stopped on purpose leaves the admin server's list. One that has failed stays, so that
        // other services on that server do not make the process look healthy.
        #[cfg(feature = "admin")]
        if let Some(admin) = admin
            && ended.is_ok()
        {
            admin.leave();
        }
        ended
    }

    /// Takes the service through its life: checks the database and the brokers, starts the loops, waits for `stop` or a
    /// fatal error, and shuts down within the grace period.
    async fn start_and_run(mut self, mut stop: StopSignal<StopCause>) -> Result<(), Error> {
        self = self.connect_own_inbox()?;
        self.apply_quotas()?;
        let mut settings = self.settings;
        super::waivers::check(&settings.waived, &settings.monitor)?;

        // Set the namespace and the tenant, which go into the keys of effects and the ids of events.
        name_the_store(&settings)?;
        let warned = settings.monitor.clone();
        let context = Arc::new(Context {
            monitor: settings.monitor.clone(),
            warn: Arc::new(move |finding| warned.warn(finding)),
            has_relay: !matches!(settings.events, Events::Nobody),
            timeout: settings.quotas.timeout,
            routes: Arc::clone(&settings.routes),
            hooks: std::mem::take(&mut settings.hooks),
            own_inbox: settings.own_inbox.clone().map(|inbox| Arc::new(inbox) as _),
            keeper: settings
                .keeps_finished
                .map(|time| Keeper::new(&settings.pool, time, settings.version.as_deref())),
            expects_duplicates: settings.waived.iter().any(|check| check == super::duplicates::CHECK),
            expects_shared_ids: settings.waived.iter().any(|check| check == super::twins::CHECK),
        });
        self.routers.iter().try_for_each(Router::check)?;

        // Open the port before the checks, which may wait for the database. Until they pass, only safe methods such as
        // GET are served, and the others wait.
        let server = match settings.server.take() {
            Some((listen, router)) => {
                #[cfg(feature = "webhooks")]
                let router = crate::inbox::webhook::strays::watch(router, &settings.pool);
                Some(Server::start(listen, router, &settings.monitor).await?)
            }
            None => None,
        };
        let preparing = async {
            let assembly = Assembly::new(self.routers, &settings, context)?;
            assembly.prepare(&settings).await?;
            Ok(assembly)
        };
        let prepared = tokio::select! {
            biased;
            prepared = preparing => prepared.map(Some),
            _ = &mut stop => Ok(None),
        };
        let Ok(Some(assembly)) = prepared else {
            if let Some(server) = &server {
                server.abandon().await;
            }
            return prepared.map(drop);
        };

        let service = settings.monitor.health().name;
        let routes = assembly.describe_routes();
        let version = assembly.version();
        let mut running = assembly.start(&mut settings);
        if let Some(server) = &server {
            running.start(server.requests.clone(), &settings.monitor);
            // Warn of HTTP endpoints whose external calls may outlast the grace period of a shutdown. An axum router
            // does not reveal which handlers it calls, so check every handler that could be an endpoint, that is, every
            // one without `attempts`.
            let endpoints = idem::retention::handlers().filter(|handler| handler.attempts.is_none());
            let grace = super::lifecycle::time_for_work(settings.grace);
            super::advice::warn_of_long_calls(endpoints, grace, &settings.monitor);
        }

        // The health now shows the service as running.
        settings.monitor.set_idle(None);
        if let Some(server) = &server {
            server.admit_all();
        }
        let address = server.as_ref().and_then(|server| server.address);
        log::started(&settings.monitor, &version, address, &routes);

        // Run until the stop, or until the service cannot go on: its pool was closed, or a loop has found settings that
        // cannot work. Meanwhile, log each change of health.
        let ended = tokio::select! {
            cause = stop => Ok(cause),
            () = settings.pool.close_event() => Err(Error::Settings(POOL_CLOSED.to_owned())),
            error = running.refusal() => Err(error),
            never = log::health(&settings.monitor) => never,
        };

        settings.monitor.set_idle(Some("the service is stopping"));
        tracing::info!(target: "idem", service, grace = write(settings.grace), "the service is stopping");

        // Begin to drain the requests first. The loops get what is left of the grace period.
        if let Some(server) = &server {
            let cause = *ended.as_ref().unwrap_or(&StopCause::Failed);
            settings.grace = server.drain(settings.grace, cause).await;
        }

        // `stop` returns `false` if a loop had to be aborted.
        if running.stop(settings.grace).await {
            tracing::info!(target: "idem", service, "the service has stopped");
        } else {
            announce!(
                WARN,
                "the service has stopped with work left for its next start",
                service
            );
        }
        ended.map(drop)
    }
}

/// Marks the service as not running when it is dropped, so also after an error, a panic or a cancellation.
struct RunningGuard(Monitor);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.set_idle(Some(NOT_RUNNING));
    }
}

/// Returns a future that completes at SIGTERM or SIGINT. On Unix, the signal handlers are installed before this
/// returns, so that a signal during startup is not lost.
fn signal() -> std::io::Result<impl Future<Output = StopCause>> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let mut terminate = signal(SignalKind::terminate())?;
        let mut interrupt = signal(SignalKind::interrupt())?;
        Ok(async move {
            tokio::select! {
                _ = terminate.recv() => StopCause::Terminated,
                _ = interrupt.recv() => StopCause::Interrupted,
            }
        })
    }
    #[cfg(not(unix))]
    Ok(tokio::signal::ctrl_c().map(|_| StopCause::Interrupted))
}

/// Sets the process's namespace and the pool's tenant, which go into the keys of effects and the ids of events.
pub(super) fn name_the_store<DB: Backend>(settings: &Settings<DB>) -> Result<(), Error> {
    // A process can have only one namespace, so refuse a second one. Tests (`settles`) are exempt: they share one
    // process, but do not call the same external APIs, so their idempotency keys cannot collide.
    if !idem::effects::set_namespace(&settings.namespace) && !settings.settles {
        return Err(Error::Settings(format!(
            "this process already uses a namespace other than `{}`; give all its services the same namespace, and \
             give each store a `tenant`",
            settings.namespace
        )));
    }
    if let Some(tenant) = &settings.tenant {
        tenant
            .assign(&settings.pool)
            .map_err(|error| Error::Settings(error.to_string()))?;
    }
    Ok(())
}
