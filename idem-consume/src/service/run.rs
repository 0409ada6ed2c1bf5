//! Runs a service: builds its loops, starts them, and waits for a reason to stop.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use idem::delivery::{Watchdog, Workers};
use idem::duration::write;
use idem::{Backend, DeadLetters, Outbox, failures};
use sqlx::{Connection as _, Pool};
use tokio::time::{sleep, timeout};

use crate::admission::Limit;
use crate::consumer::{address, share};
use crate::doctor::Finding;
use crate::error::{Error, describe};
use crate::hazards;
use crate::id::Id;
use crate::log::{FailureLog, announce};
use crate::service::builder::{Events, Service, Settings};
use crate::service::envelope::Envelope;
use crate::service::health::{Monitor, NOT_RUNNING};
use crate::service::lifecycle::{Ended, Loops, time_for_work};
use crate::service::log;
use crate::service::loops::Replays;
use crate::service::router::Router;
use crate::service::routes::{Context, Routes};
use crate::service::start::{CheckedLoop, Judge, prepare_database};
use crate::service::waiting::WaitingLoop;
use crate::testing::InMemory;

/// How long the start waits for all brokers to pass their checks, before the other parts run without a slow one.
const BROKERS_TIMEOUT: Duration = Duration::from_secs(10);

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
        let connections = share(&settings.pool, settings.reserve);
        let workers = Workers::with_quota(&settings.pool, settings.workers, Some(connections));
        let (loops, waiting, routes) = build(self.routers, &settings, &workers, &context)?;
        #[cfg(feature = "schedule")]
        let schedules = (settings.schedules.iter())
            .map(|(kind, cron)| super::schedule::Schedule::new(&settings.pool, &routes, kind, cron))
            .collect::<Result<Vec<_>, _>>()?;
        tokio::select! {
            started = start(&settings, &loops, workers.watchdog()) => started?,
            _ = &mut stop => return Ok(()),
        }
        let service = settings.monitor.health().name;
        let described: Vec<String> = routes.iter().map(|routes| log::routes(routes)).collect();
        let mut running = Loops::default();
        for checked in loops {
            running.start(checked, &settings.monitor);
        }
        for copies in waiting {
            running.start(copies, &settings.monitor);
        }
        #[cfg(feature = "schedule")]
        for schedule in schedules {
            running.start(schedule, &settings.monitor);
        }
        if let Events::Relay(relay) = &settings.events {
            running.start(Arc::clone(relay), &settings.monitor);
        }
        if let Some(pruner) = settings.pruner.take() {
            running.start(pruner, &settings.monitor);
        }
        running.start(
            Replays::new(&settings, routes, context, workers.watchdog().clone()),
            &settings.monitor,
        );
        settings.monitor.set_idle(None);
        tracing::info!(target: "idem", service, routes = described.join("; "), "the service has started");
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

type Built<DB, S> = (Vec<CheckedLoop<DB>>, Vec<WaitingLoop<DB>>, Vec<Arc<Routes<DB, S>>>);

/// Checks the routes, and builds a loop for each consumer.
fn build<DB: Backend, S: Send + Sync + 'static>(
    consumers: Vec<Router<DB, S>>,
    settings: &Settings<DB>,
    workers: &Workers<DB>,
    context: &Arc<Context<S>>,
) -> Result<Built<DB, S>, Error> {
    let alone = Limit::for_connections(share(&settings.pool, settings.reserve));
    let coalesced = alone.with_groups();
    let (mut loops, mut waiting, mut all): Built<DB, S> = Default::default();
    for Router {
        mut consumer,
        routes,
        fault,
    } in consumers
    {
        fault.map_or(Ok(()), |fault| Err(Error::Settings(fault)))?;
        routes.check()?;
        if all.iter().any(|other| other.name == routes.name) {
            return Err(Error::Settings(format!(
                "two consumers are named `{}`, so their dead letters could not be told apart; give each its own name",
                routes.name
            )));
        }
        if consumer.inbox_pool.is_some_and(|pool| pool != address(&settings.pool)) {
            return Err(Error::Settings(format!(
                "the inbox `{}` is on another pool than its service, whose pruner has to see what waits there; give both the same",
                routes.name
            )));
        }
        // The admin server has installed its recorder only after the consumer was made.
        consumer.status.meters.register(&routes.name);
        consumer.status.failures.get_or_init(FailureLog::default);
        consumer.status.meters.stalled.set(true);
        consumer.reader = routes.reader.clone();
        let id = routes.reader.newest_id();
        if routes.envelope == Some(Envelope::CloudEvents) && *id == Id::Field("/id") {
            consumer.status.warn(Some(hazards::without_source(&routes.name, id)));
        }
        let grace = time_for_work(settings.grace).min(consumer.grace.unwrap_or(Duration::MAX));
        consumer.grace = Some(grace);
        warn_of_long_calls(&routes, grace, &settings.monitor);
        let limit = match consumer.limit.take() {
            Some(limit) => limit,
            None if routes.entries.iter().any(|entry| entry.declared.coalesces) => coalesced.clone(),
            None => alone.clone(),
        };
        let routes = Arc::new(routes);
        let waits = consumer.waiting.clone();
        let runner = consumer.runner(workers.clone(), routes.for_loop(context), limit)?;
        if let Some(waits) = waits {
            let handlers: BTreeSet<_> = routes.entries.iter().map(|entry| entry.declared.consumer).collect();
            let handlers = handlers.into_iter().collect();
            waiting.push(WaitingLoop::beside(&runner, waits, handlers, routes.for_loop(context)));
        }
        let handlers = routes.entries.iter().map(|entry| entry.declared).collect();
        loops.push(CheckedLoop::new(runner, handlers, Judge::new(settings)));
        all.push(routes);
    }
    Ok((loops, waiting, all))
}

/// Prepares the database, and checks the brokers that answer. Each other broker is checked by its own loop, later.
async fn start<DB: Backend>(
    settings: &Settings<DB>,
    loops: &[CheckedLoop<DB>],
    watchdog: &Watchdog,
) -> Result<(), Error> {
    prepare_database(settings, loops).await?;
    watchdog.note_server().await;
    let checks = loops.iter().map(|checked| timeout(BROKERS_TIMEOUT, checked.check()));
    for checked in join_all(checks).await {
        if let Ok(Err(Ended::Refused(error))) = checked {
            return Err(error);
        }
    }
    Ok(())
}

/// Warns of each handler whose call to a provider may take longer than a stop waits for it.
fn warn_of_long_calls<DB: Backend, S>(routes: &Routes<DB, S>, grace: Duration, monitor: &Monitor) {
    for handler in routes.entries.iter().map(|entry| entry.declared) {
        if handler.longest_call > grace {
            let what = format!(
                "`{}` calls a provider whose timeout is {}, but a stop waits only {} for it, so a deploy can leave the \
                 call's outcome unknown",
                handler.name,
                write(handler.longest_call),
                write(grace)
            );
            let remedy =
                "raise `grace` and the time that your platform allows for a stop, or lower `Provider::timeout`";
            monitor.warn(&Finding::warning("grace", what, remedy));
        }
    }
}
