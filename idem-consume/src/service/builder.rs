//! The builder of a service.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::doctor::Report;
use idem::internal::{LeaseCheck, OwnerWatch};
use idem::outbox::{Publisher, Relay};
use idem::{Backend, Outbox, Pruner, Tenant};
use sqlx::Pool;
use tokio_util::sync::CancellationToken;

use crate::health::finding::Finding;
use crate::inbox::Inbox;
use crate::service::address::ListenAddress;
use crate::service::content::RouteBy;
use crate::service::health::Monitor;
use crate::service::hook::{Call, Hook, HookResult};
use crate::service::quotas::Quotas;
use crate::service::route_watch::RouteWatch;
use crate::service::router::{IntoRouter, Router};
use crate::service::server::{Listen, Served};

/// Routes messages to handlers, and runs everything that they need: retries, dead letters, the outbox's relay, the pruner,
/// health checks and a graceful shutdown. Any number of processes may run the same service.
///
/// ```
/// use idem::prelude::*;
///
/// #[derive(serde::Deserialize)]
/// struct Payment {
///     account: String,
///     amount: i64,
/// }
///
/// #[idempotent(key = "id", consumer = "credits")]
/// async fn credit(tx: &mut Tx<Postgres>, id: MessageId, Json(payment): Json<Payment>) -> anyhow::Result<()> {
///     let update = sqlx::query("UPDATE accounts SET credits = credits + $1 WHERE name = $2");
///     update.bind(payment.amount).bind(payment.account).execute(tx).await?;
///     Ok(())
/// }
///
/// async fn run(pool: sqlx::PgPool, secret: &str, app: axum::Router) -> anyhow::Result<()> {
///     let service = Service::new(&pool, "shop")
///         .webhook("/bank", Webhook::standard(secret)?.name("bank")?)
///         .on("bank:payment.received", credit)
///         .serve("0.0.0.0:8080", app);
///     Ok(service.run().await?)
/// }
/// ```
///
/// | To | Call |
/// |---|---|
/// | route messages | [`on`](Self::on), after [`state`](Self::state) if a handler takes one or is a method; `S` is its type |
/// | receive them | `webhook`, `schedule` or [`broker`](Self::broker) |
/// | bound all handlers, or one | [`timeout`](Self::timeout), [`limit`](Self::limit), [`limit_of`](Self::limit_of), [`rate_of`](Self::rate_of), [`shared_rate_of`](Self::shared_rate_of) |
/// | trace and rerun finished messages | [`keep_finished`](Self::keep_finished) |
/// | send published events to a broker | [`publish_to`](Self::publish_to) |
/// | serve your API, and health checks | `serve` and `admin` |
/// | run a web process beside workers | [`consume_elsewhere`](Self::consume_elsewhere) |
/// | give each queue its own routes and settings | [`consume`](Self::consume) |
///
/// # Failures
///
/// The builder's methods do not fail. [`run`](Self::run) reports settings that cannot work, and changes to handlers that
/// would repeat messages, before it takes a message. From then on, it retries a handler after any error that is not marked
/// as permanent, until its attempts are used up. While the database or a broker is down, the service waits, and its
/// [health](Self::monitor) is false.
#[must_use = "a service does nothing until it is run"]
pub struct Service<DB: Backend, S = ()> {
    pub(super) state: S,
    pub(super) routers: Vec<Router<DB, S>>,
    pub(super) settings: Settings<DB>,
}

/// The settings of a service that do not depend on the type of its state.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Settings<DB: Backend> {
    pub(super) pool: Pool<DB>,
    pub(super) namespace: String,
    pub(super) tenant: Option<Tenant>,
    pub(super) events: Events,
    /// The service's own inbox, whose messages go to the routes of `Service::on`.
    pub(super) own_inbox: Option<Inbox<DB>>,
    /// The name of the service's own inbox, if events are sent there only because the program named no publisher.
    pub(super) default_publisher: Option<String>,
    pub(super) routes: Arc<RouteWatch>,
    /// Where the routes of `Service::on` find the type of a broker's message.
    pub(super) by: RouteBy,
    /// The webhooks that are not yet among the server's routes, with their paths.
    #[cfg(feature = "webhooks")]
    pub(super) webhooks: Vec<(Vec<String>, crate::inbox::Webhook)>,
    /// The sender names of the service's webhooks, such as `stripe`. An unnamed sender has the empty name.
    #[cfg(feature = "webhooks")]
    pub(super) sender_names: std::collections::BTreeSet<String>,
    pub(super) pruner: Option<Pruner<DB>>,
    /// Whether the user has called `pruner`.
    pub(super) has_own_pruner: bool,
    /// For how long finished messages are kept, if they are.
    pub(super) keeps_finished: Option<Duration>,
    pub(super) quotas: Quotas,
    pub(super) workers: Option<u32>,
    pub(super) reserve: Option<u32>,
    pub(super) migrates: bool,
    /// Whether the process takes messages. A web process does not.
    pub(super) consumes: bool,
    /// The inboxes that a web process leaves to its workers. This is set when the service is about to run.
    pub(super) inboxes_for_workers: Vec<String>,
    /// Whether a test runs the service, and stops it once no work is due.
    pub(super) settles: bool,
    pub(super) waived: Vec<String>,
    /// Whether startup compares the handlers' keys and routes with those stored in the database, and then stores them.
    /// The test harness does neither.
    pub(super) declares: bool,
    /// Set while the service runs, so that its inboxes deliver no messages of another namespace.
    pub(super) owner_watch: Option<Arc<OwnerWatch>>,
    /// The names that were passed to `Service::accept`.
    pub(super) accepted: Vec<String>,
    pub(super) grace: Duration,
    pub(super) replay_every: Duration,
    pub(super) monitor: Monitor,
    pub(super) program: String,
    pub(super) version: Option<String>,
    pub(super) hooks: Vec<Hook>,
    pub(super) server: Option<(Listen, axum::Router)>,
    #[cfg(feature = "schedule")]
    pub(super) schedules: Vec<ScheduleSettings>,
    #[cfg(feature = "admin")]
    pub(super) admin: Option<(String, super::admin::Options)>,
    #[cfg(feature = "console")]
    pub(super) console: Option<(axum::Router, idem_console::Access)>,
}

#[cfg(feature = "schedule")]
pub(super) struct ScheduleSettings {
    pub(super) kind: String,
    pub(super) cron: String,
    pub(super) skips_if_busy: bool,
    /// How many of the ticks that are due at once get a message.
    pub(super) most_ticks: usize,
}

/// Who sends the events that handlers publish: nobody, another program, or this service's relay.
pub(super) enum Events {
    Nobody,
    Elsewhere,
    Relay(Arc<dyn AnyRelay>),
}

/// Returns the default name of a service's program.
fn executable() -> String {
    let path = PathBuf::from(std::env::args_os().next().unwrap_or_default());
    let file = path.file_name().unwrap_or_default().to_string_lossy();
    file.strip_suffix(".exe").unwrap_or(&file).to_owned()
}

impl Events {
    /// Returns `None` unless this service's relay sends events to an inbox.
    pub(super) fn feed(&self) -> Option<idem::internal::Feed> {
        let Self::Relay(relay) = self else { return None };
        relay.inbox()?;
        let relay = Arc::clone(relay);
        Some(Arc::new(move |inbox, topic| relay.feeds(inbox, topic)))
    }
}

impl<DB: Backend> Service<DB> {
    /// Creates a service on this pool. The namespace names the deployment, such as `shop-production`, and goes into the
    /// keys of effects: see [`set_namespace`](idem::effects::set_namespace).
    pub fn new(pool: &Pool<DB>, namespace: impl Into<String>) -> Self {
        let namespace = namespace.into();
        let settings = Settings {
            pool: pool.clone(),
            monitor: Monitor::new(&namespace),
            namespace,
            program: executable(),
            version: None,
            tenant: None,
            events: Events::Nobody,
            own_inbox: None,
            default_publisher: None,
            routes: Arc::default(),
            by: RouteBy::default(),
            #[cfg(feature = "webhooks")]
            webhooks: Vec::new(),
            #[cfg(feature = "webhooks")]
            sender_names: std::collections::BTreeSet::new(),
            pruner: Some(Pruner::new(pool)),
            has_own_pruner: false,
            keeps_finished: None,
            quotas: Quotas::default(),
            workers: None,
            reserve: None,
            migrates: true,
            consumes: true,
            inboxes_for_workers: Vec::new(),
            settles: false,
            waived: Vec::new(),
            declares: true,
            owner_watch: None,
            accepted: Vec::new(),
            grace: Duration::from_secs(25),
            replay_every: Duration::from_secs(5),
            hooks: Vec::new(),
            server: None,
            #[cfg(feature = "schedule")]
            schedules: Vec::new(),
            #[cfg(feature = "admin")]
            admin: None,
            #[cfg(feature = "console")]
            console: None,
        };
        Self {
            state: (),
            routers: Vec::new(),
            settings,
        }
    }

    /// Sets the value that handlers receive as [`State`](super::State), such as the client of a provider. Each call gets a
    /// clone. The receiver of a [handler that is a method](super::Handler) comes from it too.
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// #[derive(Clone)]
    /// struct Prices {
    ///     fee: i64,
    /// }
    ///
    /// #[idempotent(key = "id", consumer = "fees")]
    /// async fn charge(tx: &mut Tx<Postgres>, id: MessageId, State(prices): State<Prices>) -> anyhow::Result<()> {
    ///     sqlx::query("UPDATE totals SET fees = fees + $1").bind(prices.fee).execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// fn shop(pool: &sqlx::PgPool) -> Service<Postgres, Prices> {
    ///     Service::new(pool, "shop").state(Prices { fee: 30 }).on("order.paid", charge)
    /// }
    /// ```
    pub fn state<S>(self, state: S) -> Service<DB, S> {
        Service {
            state,
            routers: self.routers.into_iter().map(Router::with_any_state).collect(),
            settings: self.settings,
        }
    }
}

impl<DB: Backend, S> Service<DB, S> {
    /// Adds a consumer that has its own routes. Consumers without a
    /// [`limit`](crate::Consumer::limit) share one: the pool's size less its [reserve](Self::reserve).
    ///
    /// Prefer [`broker`](Self::broker), unless the queue needs routes of its own or has an envelope.
    ///
    /// ```
    /// use idem::consumer::{Broker, Consumer};
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "billing", attempts = 5)]
    /// async fn bill(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("INSERT INTO invoices (message) VALUES ($1)").bind(&id).execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::PgPool, queue: impl Broker) -> anyhow::Result<()> {
    ///     let orders = Consumer::new("orders", queue, Id::Producer).on("orders.paid", bill);
    ///     Ok(Service::new(&pool, "shop").consume(orders).run().await?)
    /// }
    /// ```
    ///
    /// # Failures
    ///
    /// The service does not start if two consumers have the same name, or if a [`Router`] has an invalid route. A
    /// message that has to be retried waits in the inbox, except in the cases that [`Router`] lists.
    pub fn consume(mut self, router: impl IntoRouter<DB, S>) -> Self {
        self.routers.push(router.into_router());
        self
    }

    /// Sends the events that handlers publish to this publisher, such as a broker's client. An event is stored in the
    /// outbox in its handler's transaction, and a relay sends it after the commit. A second call replaces the first,
    /// with a warning.
    ///
    /// ```
    /// use idem::outbox::Publisher;
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "shipping")]
    /// async fn ship(tx: &mut Tx<Postgres>, MessageId(id): MessageId) -> anyhow::Result<()> {
    ///     tx.publish(Event::new("orders.shipped", &id))?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::PgPool, broker: impl Publisher + 'static) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop").on("orders.paid", ship).publish_to(broker);
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// # Failures
    ///
    /// While the publisher is unavailable, handlers go on, and their events wait in the outbox. An event may be sent
    /// twice, for example after a crash, but always with the same id.
    pub fn publish_to(self, publisher: impl Publisher + 'static) -> Self {
        let relay = Outbox::new(&self.settings.pool).relay(publisher);
        self.relay(relay)
    }

    /// Like [`publish_to`](Self::publish_to), for a relay with your own settings.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # use std::time::Duration;
    /// # async fn example(service: Service<Postgres>, pool: &sqlx::PgPool, broker: impl idem::outbox::Publisher + 'static) -> anyhow::Result<()> {
    /// let relay = idem::Outbox::new(pool).relay(broker).max_age(Duration::from_hours(24));
    /// let service = service.relay(relay);
    /// # Ok(())
    /// # }
    /// ```
    pub fn relay(mut self, relay: Relay<DB, impl Publisher + 'static>) -> Self {
        self.settings.set_events(Events::Relay(Arc::new(relay)));
        self
    }

    /// Declares that handlers publish events, and that another program sends them.
    pub fn relay_elsewhere(mut self) -> Self {
        self.settings.set_events(Events::Elsewhere);
        self
    }

    /// Runs this pruner instead of the default one, or none if another program prunes.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # use std::time::Duration;
    /// # async fn example(service: Service<Postgres>, pool: &sqlx::PgPool) -> anyhow::Result<()> {
    /// let service = service.pruner(idem::Pruner::new(pool).every(Duration::from_hours(1)));
    /// # Ok(())
    /// # }
    /// ```
    pub fn pruner(mut self, pruner: impl Into<Option<Pruner<DB>>>) -> Self {
        self.settings.pruner = pruner.into();
        self.settings.has_own_pruner = true;
        self
    }

    /// Keeps each finished message for this long, so that operators can `idem trace` it and `idem rerun` it. This is off by
    /// default, because it keeps the payloads and headers, with any personal data in them. An ignored message is
    /// kept without those.
    ///
    /// A message is written to [`idem_finished`](idem::sql::FINISHED_TABLE) before it is acknowledged, with each handler's outcome
    /// and keys, and with the release, which is the [`version`](Self::version) and a hash of the program's file.
    /// While that fails, the message waits, and the service is unhealthy. A message of more than 3.8 MiB is kept without its
    /// content. The pruner removes each message after the time that was set when it was kept.
    pub fn keep_finished(mut self, time: Duration) -> Self {
        self.settings.keeps_finished = Some(time);
        self
    }

    /// Assigns a tenant to the pool. A process with several stores needs a service for each, and a tenant for each service.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(pool_of_acme: &sqlx::PgPool) -> anyhow::Result<()> {
    /// let acme = idem::Tenant::new("acme")?;
    /// let service = Service::new(pool_of_acme, "shop").tenant(&acme);
    /// # Ok(())
    /// # }
    /// ```
    pub fn tenant(mut self, tenant: &Tenant) -> Self {
        let settings = &mut self.settings;
        settings
            .monitor
            .set_name(format!("{}/{}", settings.namespace, tenant.name()));
        settings.tenant = Some(tenant.clone());
        self
    }

    /// Checks the tables at startup without creating them. Use this if your own migrations create them.
    pub fn without_migrations(mut self) -> Self {
        self.settings.migrates = false;
        self
    }

    /// Lets the service start even if the doctor's check with this name, such as `durability`, reports errors. The errors
    /// still appear in the health's [`findings`](super::Health::findings). A change to a handler cannot be waived, only
    /// [accepted](Self::accept). A name that no check has causes a warning.
    pub fn waive(mut self, check: impl Into<String>) -> Self {
        self.settings.waived.push(check.into());
        self
    }

    /// How many of the pool's connections deliveries leave free for the relay, the pruner, the console and your own
    /// queries. Deliveries always get one. Default: a fifth of the pool, but at least two if the pool has five or more
    /// connections, and one if it has three or four.
    pub fn reserve(mut self, connections: u32) -> Self {
        self.settings.reserve = Some(connections);
        self
    }

    /// Tunes the reuse of connections; to set how many calls run at once, use [`limit`](Self::limit) instead.
    ///
    /// While messages are waiting, this many connections may pass straight from one delivery to the next, as
    /// [`Workers`](idem::delivery::Workers) describes. Default: all that deliveries may hold, or none if the service has
    /// an [`around`](Self::around) hook.
    ///
    /// No connection does if the pool's `before_acquire` or `after_release` runs a statement. Hooks that run none, or only
    /// now and then, are skipped in between. Pass 0 if each delivery needs those.
    pub fn workers(mut self, workers: u32) -> Self {
        self.settings.workers = Some(workers);
        self
    }

    /// How long a graceful shutdown may take in total. Default: 25 seconds.
    ///
    /// Running deliveries and replays may use all of this period except the last second (or the last twentieth, if the
    /// period is short), unless a consumer's own grace period is shorter. The relay sends their events meanwhile. An effect
    /// is not called if its provider's timeout exceeds the time that is left. The service warns at startup if a timeout
    /// exceeds the whole grace period.
    pub fn grace(mut self, grace: Duration) -> Self {
        self.settings.grace = grace;
        self
    }

    /// How often the replayer looks for marked dead letters. Default: 5 seconds.
    pub fn replay_every(mut self, interval: Duration) -> Self {
        self.settings.replay_every = interval;
        self
    }

    /// Runs this hook around each call of a handler, including retries and the replays of dead letters. Use it for logs,
    /// error reports, spans and task-local values.
    ///
    /// ```
    /// # use idem::service::Service;
    /// # fn example(service: Service<sqlx::Sqlite>) -> Service<sqlx::Sqlite> {
    /// service.around(async |call| {
    ///     let handler = call.handler();
    ///     let id = call.message().id().to_owned();
    ///     let finished = call.run().await;
    ///     if let Some(failure) = finished.failure() {
    ///         eprintln!("{handler} has failed on {id}: {failure}");
    ///     }
    ///     finished
    /// })
    /// # }
    /// ```
    ///
    /// The hook has to return what [`Call::run`] has returned, so it can neither skip a handler nor hide a failure. It
    /// runs outside the transaction, and its time counts towards the handler's `timeout`. A timeout or a stop may drop
    /// it. If it panics, the message is delivered again.
    ///
    /// Extractors run just before the hook, which sees their errors. A message without an id or a route reaches no
    /// handler, and so no hook. If you add several hooks, the first is the outermost.
    ///
    /// A hook may set a task-local that the pool's `before_acquire` reads. So with a hook, each delivery takes its connection
    /// from the pool, which costs round trips. If your pool has no such callback, call [`workers`](Self::workers).
    pub fn around<F>(mut self, hook: impl Fn(Call) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output: HookResult> + Send + 'static,
    {
        self.settings
            .hooks
            .push(Arc::new(move |call| Box::pin(hook(call).map(HookResult::finished))));
        self
    }

    /// Serves your application's routes on this address, such as `0.0.0.0:8080`, for as long as the service runs.
    /// Handlers can extract `ConnectInfo<SocketAddr>`. A second call replaces the first, with a warning.
    ///
    /// ```
    /// use axum::routing::get;
    /// use idem::prelude::*;
    ///
    /// async fn run(service: Service<Postgres>) -> anyhow::Result<()> {
    ///     let app: axum::Router = axum::Router::new().route("/hello", get(|| async { "hello" }));
    ///     Ok(service.serve("0.0.0.0:8080", app).run().await?)
    /// }
    /// ```
    ///
    /// [`run`](Self::run) fails if it cannot listen on the address.
    ///
    /// - **At startup**, only GET, HEAD, OPTIONS and TRACE reach the router. Other requests wait until the service has
    ///   created its tables and passed its checks. They get a 503 after eight seconds, if 512 are already waiting, or if
    ///   the service stops first.
    /// - **`/readyz`** means that the service has started and is not stopping. So a provider's outage shows in `/healthz`,
    ///   but does not take your API off the load balancer.
    /// - **A slow client** loses its connection, here and on the admin port. Headers must arrive within ten seconds of
    ///   their first byte, or of the start of a new connection. A body gets a 408 if it pauses for ten seconds, or
    ///   averages less than 1 kB a second. Once the port has closed, the server waits only one second for either. These
    ///   limits do not apply between requests, to a WebSocket, or to HTTP/2 streams without a length.
    /// - **After SIGTERM**, the port stays open for a fifth of the grace, and ten seconds at most, so that a load balancer
    ///   can notice `/readyz`. The same applies under [`run_until`](Self::run_until), except on a loopback
    ///   address or in a terminal.
    /// - **At shutdown**, the port closes, and running requests finish while deliveries go on. Then the deliveries finish,
    ///   and the relay sends the events of both. Requests get a head start of a tenth of the [grace](Self::grace). Slower
    ///   ones continue beside the last deliveries, and are cancelled when the grace ends.
    pub fn serve<Kind>(mut self, address: impl ListenAddress<Kind>, router: impl Served) -> Self {
        self.settings
            .set_server(Listen::At(address.into_text()), router.router());
        self
    }

    /// Like [`serve`](Self::serve), on a listener that you have bound yourself.
    pub fn serve_on(mut self, listener: tokio::net::TcpListener, router: impl Served) -> Self {
        self.settings.set_server(Listen::On(listener), router.router());
        self
    }

    /// Serves the [admin routes](super::admin) on this address, such as `127.0.0.1:9090`. Services of one process that
    /// name the same address share the server.
    #[cfg(feature = "admin")]
    pub fn admin<Kind>(self, address: impl ListenAddress<Kind>) -> Self {
        self.admin_with(address, super::admin::Options::new())
    }

    /// Like [`admin`](Self::admin), with options for this service's readiness and for what its health shows.
    #[cfg(feature = "admin")]
    pub fn admin_with<Kind>(mut self, address: impl ListenAddress<Kind>, options: super::admin::Options) -> Self {
        self.settings.set_admin(address.into_text(), options);
        self
    }

    /// Returns a handle to the service's health. Get it before you call [`run`](Self::run), which consumes the service.
    ///
    /// ```
    /// # use idem::prelude::*;
    /// # async fn example(service: Service<Postgres>) -> anyhow::Result<()> {
    /// let monitor = service.monitor();
    /// let check = move || async move { monitor.health().is_healthy().to_string() };
    /// let app: axum::Router = axum::Router::new().route("/is-healthy", axum::routing::get(check));
    /// service.serve("0.0.0.0:8080", app).run().await?;
    /// # Ok(())
    /// # }
    /// ```
    #[must_use]
    pub fn monitor(&self) -> Monitor {
        self.settings.monitor.clone()
    }
}

/// These setters warn when they replace an earlier value, because a user may expect a second call to add to the first.
impl<DB: Backend> Settings<DB> {
    fn set_events(&mut self, events: Events) {
        if let Events::Relay(_) = std::mem::replace(&mut self.events, events) {
            self.warn_of_replacement(
                "a later call of `publish_to`, `relay` or `relay_elsewhere` has replaced the service's publisher, so \
                 the earlier publisher gets no events",
                "keep only one of the calls. Pass `(first, second)` to send each event to both publishers, or \
                 `inbox.topics_or(..)` to choose by topic",
            );
        }
    }

    fn set_server(&mut self, listen: Listen, router: axum::Router) {
        if self.server.replace((listen, router)).is_some() {
            self.warn_of_replacement(
                "a later `serve` or `serve_on` has replaced an earlier call, so the earlier address and routes are not \
                 served",
                "keep only one of the calls, and pass it both routers with `first.merge(second)`",
            );
        }
    }

    #[cfg(feature = "admin")]
    fn set_admin(&mut self, address: String, options: super::admin::Options) {
        if self.admin.replace((address, options)).is_some() {
            self.warn_of_replacement(
                "a later `admin` or `admin_with` has replaced an earlier call, so the earlier address and options are \
                 ignored",
                "keep only one of the calls",
            );
        }
    }

    fn warn_of_replacement(&self, what: &str, remedy: &str) {
        let finding = Finding::warning("replaced", what, remedy);
        self.monitor.add_finding(finding.to_string(), true);
    }
}

impl<DB: Backend, S> fmt::Debug for Service<DB, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Service")
            .field("namespace", &self.settings.namespace)
            .field("routers", &self.routers)
            .finish_non_exhaustive()
    }
}

/// A relay without the type of its publisher.
pub(super) trait AnyRelay: Send + Sync {
    fn relay(&self, stop: CancellationToken) -> BoxFuture<'_, Result<(), idem::Error>>;
    fn flush(&self) -> BoxFuture<'_, Result<u64, idem::Error>>;
    fn doctor(&self) -> BoxFuture<'_, Result<Report, idem::Error>>;
    fn monitor(&self) -> idem::health::Monitor;
    fn check_leases(&self, check: LeaseCheck);
    fn is_in_memory(&self) -> bool;
    fn check_settings(&self) -> Result<(), idem::Error>;
    fn inbox(&self) -> Option<&str>;
    fn feeds(&self, inbox: &str, topic: &str) -> bool;
    /// Returns the same relay, set to keep the events that it sent in the outbox, where the harness reads them. Returns
    /// `None` if the `Arc` has another owner.
    #[cfg(feature = "testing")]
    fn keeping_sent(self: Arc<Self>) -> Option<Arc<dyn AnyRelay>>;
}

impl<DB: Backend, P: Publisher + 'static> AnyRelay for Relay<DB, P> {
    fn relay(&self, stop: CancellationToken) -> BoxFuture<'_, Result<(), idem::Error>> {
        Box::pin(self.run(stop.cancelled_owned()))
    }

    fn flush(&self) -> BoxFuture<'_, Result<u64, idem::Error>> {
        Box::pin(self.flush())
    }

    fn doctor(&self) -> BoxFuture<'_, Result<Report, idem::Error>> {
        Box::pin(self.doctor())
    }

    fn monitor(&self) -> idem::health::Monitor {
        self.monitor()
    }

    fn check_leases(&self, check: LeaseCheck) {
        self.check_leases(check);
    }

    fn is_in_memory(&self) -> bool {
        self.publisher().is_in_memory()
    }

    fn check_settings(&self) -> Result<(), idem::Error> {
        self.publisher().check_settings().map_err(idem::Error::Publisher)
    }

    fn inbox(&self) -> Option<&str> {
        self.publisher().inbox()
    }

    fn feeds(&self, inbox: &str, topic: &str) -> bool {
        self.publisher().feeds(inbox, topic)
    }

    #[cfg(feature = "testing")]
    fn keeping_sent(self: Arc<Self>) -> Option<Arc<dyn AnyRelay>> {
        let relay = Arc::into_inner(self)?.keep_sent(Duration::from_hours(24 * 365));
        Some(Arc::new(relay.without_notifications()))
    }
}
