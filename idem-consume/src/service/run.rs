//! Runs a service: starts it, and waits for a reason to stop.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use idem::duration::write;
use idem::{Backend, DeadLetters, Outbox, failures};
use sqlx::{Connection as _, Pool};
use tokio::time::sleep;

use crate::error::{Error, describe};
use crate::log::announce;
use crate::service::assembly::Assembly;
use crate::service::builder::{Events, Service, Settings};
use crate::service::context::Context;
use crate::service::health::{Monitor, NOT_RUNNING};
use crate::service::log;
use crate::testing::InMemory;

const POOL_CLOSED: &str = "the pool was closed under the service; stop the service first";

impl<DB: Backend, S: Send + Sync + 'static> Service<DB, S> {
    /// Starts the service, and runs it until the process gets SIGTERM or SIGINT.
    ///
    /// # Errors
    ///
    /// As for [`run_until`](Self::run_until).
    pub async fn run(self) -> Result<(), Error> {
        let signal = signal().map_err(|error| Error::Settings(format!("cannot listen for signals: {error}")))?;
        self.run_until(signal).await
    }

    /// Migrates, declares and checks, and then runs until `stop` completes. Within the [grace period](Self::grace), it
    /// then ends the intake, finishes the running deliveries, and sends their events. Dropping the future is as safe as
    /// a crash.
    ///
    /// # Errors
    ///
    /// If the configuration cannot work, with the remedy; or if the pool is closed. A server that is away is no error:
    /// the service waits for it, and its health says so.
    pub async fn run_until(self, stop: impl Future) -> Result<(), Error> {
        let monitor = self.monitor();
        self.run_with_admin(stop).await.inspect_err(|error| {
            let service = monitor.health().name;
            let error = describe(error);
            announce!(ERROR, "the service cannot run", service, error);
        })
    }

    async fn run_with_admin(self, stop: impl Future) -> Result<(), Error> {
        let monitor = self.monitor();
        #[cfg(feature = "admin")]
        let admin = self.settings.admin.as_deref();
        #[cfg(feature = "admin")]
        let admin = admin.map(|address| super::admin::join(address, &monitor)).transpose()?;
        #[cfg(feature = "console")]
        super::console::mount(&self.settings, admin.as_ref())?;
        let _running = Running(monitor.clone());
        monitor.set_idle(Some("the service is starting"));
        let ended = Box::pin(self.start_and_run(stop)).await;
        #[cfg(feature = "admin")]
        if let (Some(admin), Ok(())) = (admin, &ended) {
            admin.leave();
        }
        ended
    }

    /// For tests: runs until this broker has no message, no event is due, and no letter is marked for replay. The check
    /// `durability` is waived, so the database may be in memory.
    ///
    /// # Errors
    ///
    /// As for [`run_until`](Self::run_until).
    pub async fn run_until_settled(mut self, broker: &InMemory) -> Result<(), Error> {
        const PAUSE: Duration = Duration::from_millis(20);
        let (pool, monitor) = (self.settings.pool.clone(), self.monitor());
        let relays = matches!(self.settings.events, Events::Relay(_));
        let settled = async {
            while !(monitor.has_started() && is_settled(&pool, broker, relays).await.unwrap_or(false)) {
                sleep(PAUSE).await;
            }
        };
        // A database in memory ends with its last connection, and the pool loses one that a loop is just taking when it
        // is stopped. So another connection stays open until the pool is sure to have one again.
        let keeper = DB::Connection::connect_with(&pool.connect_options()).await;
        self.settings.settles = true;
        let ended = self.waive("durability").replay_every(PAUSE).run_until(settled).await;
        drop(pool.acquire().await);
        drop(keeper);
        ended
    }

    async fn start_and_run(self, stop: impl Future) -> Result<(), Error> {
        let mut settings = self.settings;
        let mut stop = pin!(stop);
        name_the_store(&settings)?;
        let context = Arc::new(Context {
            state: self.state,
            monitor: settings.monitor.clone(),
            has_relay: !matches!(settings.events, Events::Nobody),
        });
        let assembly = Assembly::new(self.routers, &settings, context)?;
        tokio::select! {
            prepared = assembly.prepare(&settings) => prepared?,
            _ = &mut stop => return Ok(()),
        }
        let service = settings.monitor.health().name;
        let routes = assembly.describe_routes();
        let mut running = assembly.start(&mut settings);
        settings.monitor.set_idle(None);
        tracing::info!(target: "idem", service, routes, "the service has started");
        let ended = tokio::select! {
            _ = &mut stop => Ok(()),
            () = settings.pool.close_event() => Err(Error::Settings(POOL_CLOSED.to_owned())),
            error = running.refusal() => Err(error),
            never = log::health(&settings.monitor) => match never {},
        };
        settings.monitor.set_idle(Some("the service is stopping"));
        tracing::info!(target: "idem", service, grace = write(settings.grace), "the service is stopping");
        if running.stop(settings.grace).await {
            tracing::info!(target: "idem", service, "the service has stopped");
        } else {
            announce!(
                WARN,
                "the service has stopped with work left for its next start",
                service
            );
        }
        ended
    }
}

/// Makes the health false when the service ends, however it does.
struct Running(Monitor);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.set_idle(Some(NOT_RUNNING));
    }
}

/// Listens at once, so that a signal during the start is not lost.
fn signal() -> std::io::Result<impl Future> {
    #[cfg(unix)]
    {
        use tokio::signal::unix::{SignalKind, signal};
        let (mut terminate, mut interrupt) = (signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?);
        Ok(async move {
            tokio::select! {
                _ = terminate.recv() => {}
                _ = interrupt.recv() => {}
            }
        })
    }
    #[cfg(not(unix))]
    Ok(tokio::signal::ctrl_c())
}

/// Work moves between the broker and the tables, so it is settled only if the broker got nothing while they were read.
async fn is_settled<DB: Backend>(pool: &Pool<DB>, broker: &InMemory, relays: bool) -> Result<bool, idem::Error> {
    let Some(before) = broker.settled_count() else {
        return Ok(false);
    };
    // A replay may publish, so the letters are read first.
    let marked = failures::Filter::all().state(failures::State::Replay);
    let is_busy = DeadLetters::new(pool).count(&marked).await? > 0
        || relays && Outbox::new(pool).status().await?.oldest.is_some();
    Ok(!is_busy && broker.settled_count() == Some(before))
}

/// Sets what goes into the keys of effects and the ids of events.
fn name_the_store<DB: Backend>(settings: &Settings<DB>) -> Result<(), Error> {
    if !idem::effects::set_namespace(&settings.namespace) {
        return Err(Error::Settings(format!(
            "this process already has another namespace than `{}`; give all its services the same, and each store a `tenant`",
            settings.namespace
        )));
    }
    let assigned = settings.tenant.as_ref().map(|tenant| tenant.assign(&settings.pool));
    assigned
        .unwrap_or(Ok(()))
        .map_err(|error| Error::Settings(error.to_string()))
}
