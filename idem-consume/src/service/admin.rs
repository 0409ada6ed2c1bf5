//! The HTTP routes for health and metrics.
//!
//! | Route | Answer |
//! |---|---|
//! | `/healthz` | 200 if every service [is healthy](super::Health::is_healthy), and otherwise 503, with each part's reason as JSON |
//! | `/readyz` | The same. But a service that [serves](crate::Service::serve) requests or has [its own routes](crate::Service::on) is ready from its start until its stop |
//! | `/livez` | 200 for as long as the process answers |
//! | `/metrics` | the metrics, for Prometheus |
//!
//! The routes have no login, so they leave out the errors of handlers and providers, which `idem status` shows. A reason may
//! still have a message's id or key, or an error of connecting. To hide all reasons, call [`idem::observe::hide_data`] or
//! [`hide_keys`](idem::observe::hide_keys), hide the data in the service's console, or use [`Options::hide_data`].

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, LazyLock, Weak};
use std::time::{Duration, UNIX_EPOCH};

use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodRouter, any};
use idem::health::Condition;
use idem::internal::erased;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder, PrometheusHandle};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::Error;
use crate::service::health::{Monitor, Part};
use crate::service::server;

/// The recorder behind `/metrics`. `None` if the program has installed its own.
static RECORDER: LazyLock<Option<PrometheusHandle>> = LazyLock::new(|| {
    const SECONDS: [f64; 8] = [0.001, 0.005, 0.025, 0.1, 0.5, 2.5, 10.0, 60.0];
    let builder = PrometheusBuilder::new().with_recommended_naming(true);
    let builder = builder.set_buckets_for_metric(Matcher::Suffix("duration".into()), &SECONDS);
    let recorder = builder.ok()?.install_recorder().ok()?;
    idem::observe::describe();
    // Run the recorder's upkeep regularly, because histogram samples pile up until it sorts them into buckets. Use a
    // thread, because the recorder outlives any one runtime.
    let kept = recorder.clone();
    let upkeep = std::thread::Builder::new().name("idem-metrics".to_owned());
    let _detached = upkeep.spawn(move || {
        loop {
            std::thread::sleep(Duration::from_secs(5));
            kept.run_upkeep();
        }
    });
    Some(recorder)
});

/// The running servers, by the address that services have named.
static SERVERS: Mutex<BTreeMap<String, Weak<AdminServer>>> = Mutex::new(BTreeMap::new());

type Monitors = Arc<Mutex<Vec<(Monitor, Options)>>>;

/// What `/readyz` means, and what the health routes show. Pass it to [`Service::admin_with`](crate::Service::admin_with),
/// or make a [`router`](Self::router) of it.
#[derive(Debug, Clone, Copy, Default)]
#[must_use]
pub struct Options {
    is_ready_once_started: bool,
    hides_data: bool,
}

impl Options {
    /// The defaults, with which the routes are as [the module](self) describes them.
    pub fn new() -> Self {
        Self::default()
    }

    /// Makes `/readyz` mean that the service has started and is not stopping, as it does with
    /// [`serve`](crate::Service::serve). Choose this if the process also answers requests, because a provider's outage
    /// would otherwise take every replica off the load balancer.
    pub fn ready_once_started(mut self) -> Self {
        self.is_ready_once_started = true;
        self
    }

    /// Replaces each reason and finding with the word `hidden`, because they can quote a message's
    /// id or key. The names of services, tenants and parts remain, and so do the times.
    ///
    /// This only covers these routes. [`idem::observe::hide_data`] also covers the logs and the console.
    pub fn hide_data(mut self) -> Self {
        self.hides_data = true;
        self
    }

    /// Like [`router`], with these options.
    pub fn router<S: Clone + Send + Sync + 'static>(
        self,
        monitors: impl IntoIterator<Item = Monitor>,
    ) -> axum::Router<S> {
        routes(Arc::new(Mutex::new(
            monitors.into_iter().map(|monitor| (monitor, self)).collect(),
        )))
    }

    fn show(self, text: &str) -> &str {
        if self.hides_data { "hidden" } else { text }
    }
}

/// The admin routes for these services, to merge into your own router. If that has its own GET route for one of the
/// paths, such as `/metrics`, yours is used.
///
/// Call this before the services run, because it installs the recorder for `/metrics`. If you have your own recorder,
/// install that first, and it gets idem's metrics too.
pub fn router<S: Clone + Send + Sync + 'static>(monitors: impl IntoIterator<Item = Monitor>) -> axum::Router<S> {
    Options::new().router(monitors)
}

fn routes<S: Clone + Send + Sync + 'static>(monitors: Monitors) -> axum::Router<S> {
    LazyLock::force(&RECORDER);
    let for_readiness = Arc::clone(&monitors);
    axum::Router::new()
        .route("/healthz", yielding(move || health(&monitors, Question::Healthy)))
        .route("/readyz", yielding(move || health(&for_readiness, Question::Ready)))
        .route("/livez", yielding(|| "alive\n".into_response()))
        .route("/metrics", yielding(metrics))
}

/// Makes a GET route that the application's own route for the same path overrides. axum panics when it merges two GET
/// routes, so this route is registered as the path's fallback.
fn yielding<S: Clone + Send + Sync + 'static>(
    answer: impl Fn() -> Response + Clone + Send + Sync + 'static,
) -> MethodRouter<S> {
    any(move |method: Method| {
        std::future::ready(match method {
            Method::GET | Method::HEAD => answer(),
            _ => (StatusCode::METHOD_NOT_ALLOWED, [(header::ALLOW, "GET,HEAD")]).into_response(),
        })
    })
}

#[derive(Clone, Copy)]
enum Question {
    Healthy,
    Ready,
}

/// Answers `/healthz` or `/readyz`. Both get the same JSON body, and only the status depends on the question.
fn health(monitors: &Monitors, question: Question) -> Response {
    let monitors = monitors.lock().clone();

    // A process without any service is neither healthy nor ready.
    let mut is_healthy = !monitors.is_empty();
    let mut is_ready = !monitors.is_empty();
    let services = monitors.iter().map(|(monitor, options)| {
        let health = monitor.health();
        let options = if monitor.hides_data() {
            options.hide_data()
        } else {
            *options
        };

        // A service that answers requests stays ready while it is unhealthy. Otherwise one provider's outage would take
        // every replica off the load balancer.
        let serves = options.is_ready_once_started
            || monitor.is_ready_once_started()
            || health.parts.iter().any(|part| part.name == server::PART);
        is_healthy &= health.is_healthy();
        is_ready &= health.is_healthy() || serves && monitor.has_started();

        let parts: Vec<Value> = health.parts.iter().map(|state| part(state, options)).collect();
        let findings: Vec<&str> = health.findings.iter().map(|finding| options.show(finding)).collect();
        json!({"name": health.name, "healthy": health.is_healthy(), "parts": parts, "findings": findings})
    });

    let services: Vec<Value> = services.collect();
    let body = json!({"healthy": is_healthy, "ready": is_ready, "services": services});
    let is_ok = match question {
        Question::Healthy => is_healthy,
        Question::Ready => is_ready,
    };
    let status = if is_ok {
        StatusCode::OK
    } else {
        StatusCode::SERVICE_UNAVAILABLE
    };
    (
        status,
        [(header::CONTENT_TYPE, "application/json")],
        format!("{body:#}\n"),
    )
        .into_response()
}

fn part(part: &Part, options: Options) -> Value {
    let condition = |condition: &Option<Condition>| {
        let condition = condition.as_ref()?;
        let since = condition.since.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
        let mut json = json!({"reason": options.show(condition.open_reason()), "since": since});
        if let Some(attention) = &condition.attention {
            json["attention"] = json!({"what": attention.what, "remedy": attention.remedy});
        }
        Some(json)
    };
    json!({
        "name": part.name,
        "stall": condition(&part.stall),
        "wait": condition(&part.wait),
        "last_loss": condition(&part.last_loss),
        "last_failure": condition(&part.last_failure),
    })
}

fn metrics() -> Response {
    const ELSEWHERE: &str = "this program has installed its own recorder, which serves the metrics\n";
    match &*RECORDER {
        Some(recorder) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4")], recorder.render()).into_response(),
        None => (StatusCode::NOT_FOUND, ELSEWHERE).into_response(),
    }
}

/// The consoles of a server's services, by their paths. They are looked up for each request, because a service may join
/// a server whose router is already built.
#[cfg(feature = "console")]
type Consoles = Arc<Mutex<BTreeMap<String, (Monitor, axum::Router)>>>;

#[cfg(feature = "console")]
async fn to_console(consoles: axum::extract::State<Consoles>, request: axum::extract::Request) -> Response {
    let path = format!("/{}", request.uri().path().split('/').nth(1).unwrap_or_default());
    let console = consoles.lock().get(&path).map(|(_, router)| router.clone());
    // Skip `poll_ready`, because an axum `Router` is always ready. If no console has this path, the empty default
    // router answers 404.
    let Ok(response) = tower::Service::call(&mut console.unwrap_or_default(), request).await;
    response
}

/// An admin server that several services may share. It stops when the last of them drops it.
struct AdminServer {
    address: SocketAddr,
    monitors: Monitors,
    #[cfg(feature = "console")]
    consoles: Consoles,
    _stop: DropGuard,
}

impl AdminServer {
    fn start(address: &str) -> std::io::Result<Self> {
        let listener = std::net::TcpListener::bind(address)?;
        listener.set_nonblocking(true)?;
        let listener = tokio::net::TcpListener::from_std(listener)?;
        let monitors = Monitors::default();
        let address = listener.local_addr()?;
        let stop = CancellationToken::new();
        let routes = routes::<()>(Arc::clone(&monitors));
        #[cfg(feature = "console")]
        let consoles = Consoles::default();
        #[cfg(feature = "console")]
        let routes = routes.fallback_service(any(to_console).with_state(Arc::clone(&consoles)));
        tokio::spawn(erased(super::connections::serve(listener, routes, stop.clone())));
        Ok(Self {
            address,
            monitors,
            #[cfg(feature = "console")]
            consoles,
            _stop: stop.drop_guard(),
        })
    }
}

/// Keeps an admin server running for one service. If the service fails or is dropped, it stays in the server's list, so
/// that the remaining services do not make the process look healthy.
pub(super) struct Membership {
    server: Arc<AdminServer>,
    monitor: Monitor,
}

impl Membership {
    /// Takes a service that was stopped on purpose off the list.
    pub(super) fn leave(self) {
        self.server
            .monitors
            .lock()
            .retain(|(other, _)| !other.is(&self.monitor));
        #[cfg(feature = "console")]
        self.server
            .consoles
            .lock()
            .retain(|_, (owner, _)| !owner.is(&self.monitor));
    }

    /// Serves the service's console under this path.
    #[cfg(feature = "console")]
    pub(super) fn mount(&self, path: &str, console: axum::Router) -> Result<(), Error> {
        let mut consoles = self.server.consoles.lock();
        if consoles
            .get(path)
            .is_some_and(|(owner, _)| !self.monitor.replaces(owner))
        {
            return Err(Error::Settings(format!(
                "another service already has its console at `{path}` of this admin address; give each service a `tenant`, or its own address"
            )));
        }
        consoles.insert(
            path.to_owned(),
            (self.monitor.clone(), axum::Router::new().nest_service(path, console)),
        );
        Ok(())
    }
}

/// Lists a service on the server at this address, and starts that server if none runs.
pub(super) fn join(address: &str, monitor: &Monitor, options: Options) -> Result<Membership, Error> {
    let mut servers = SERVERS.lock();
    let server = match servers.get(address).and_then(Weak::upgrade) {
        Some(server) => server,
        None => Arc::new(AdminServer::start(address).map_err(|error| {
            Error::Settings(format!(
                "cannot serve the admin routes on `{address}`: {error}; give `admin` a free address, such as `127.0.0.1:9090`"
            ))
        })?),
    };
    servers.insert(address.to_owned(), Arc::downgrade(&server));
    monitor.set_admin_address(server.address);
    let mut monitors = server.monitors.lock();
    monitors.retain(|(other, _)| !monitor.replaces(other));
    monitors.push((monitor.clone(), options));
    drop(monitors);
    Ok(Membership {
        server,
        monitor: monitor.clone(),
    })
}
