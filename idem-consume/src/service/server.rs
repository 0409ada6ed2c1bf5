//! Serves the application's own routes, and drains their requests when the service stops.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::sync::{Arc, Once};
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::{HeaderValue, StatusCode, header};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use futures_util::future::BoxFuture;
use idem::internal::erased;
use tokio::net::TcpListener;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::error::Error;
use crate::health::wait::later;
use crate::log::announce;
use crate::service::connections;
use crate::service::health::{Monitor, Probe};
use crate::service::lifecycle::{Loop, LoopError, Stop, StopCause, time_for_work};
use crate::stop::Deadline;

/// The server's name in the health.
pub(super) const PART: &str = "server";

/// The longest time for which the port stays open after the service has turned unready.
const LONGEST_DRAIN: Duration = Duration::from_secs(10);

/// How long a request that may write waits for the service to start. GitHub gives up on a webhook after ten seconds,
/// and never resends it.
const START_WAIT: Duration = Duration::from_secs(8);

/// How many requests may wait for the start. Each holds a file descriptor, of which a process often has only 1,024, and
/// the start needs some for its connections.
const MOST_WAITING: usize = 512;

/// How long a service that will not start waits for the requests to get their 503.
const LAST_ANSWERS: Duration = Duration::from_secs(1);

/// What a service can serve: an [`axum::Router`] that has its state.
#[diagnostic::on_unimplemented(
    message = "a service cannot serve a `{Self}`",
    label = "expected an `axum::Router` that has its state",
    note = "end the routes with `.with_state(state)`; the service's own `state` is only for the handlers of messages"
)]
pub trait Served {
    fn router(self) -> axum::Router;
}

#[diagnostic::do_not_recommend]
impl Served for axum::Router {
    fn router(self) -> Self {
        self
    }
}

/// No routes of your own, for a service that only receives webhooks.
#[diagnostic::do_not_recommend]
impl Served for () {
    fn router(self) -> axum::Router {
        axum::Router::new()
    }
}

pub(super) enum Listen {
    At(String),
    On(TcpListener),
}

/// A running server. Dropping it closes the port, and cancels the requests.
pub(super) struct Server {
    pub(super) requests: Requests,
    pub(super) address: Option<SocketAddr>,
    closing: CancellationToken,
    is_loopback: bool,
    _cancel: DropGuard,
}

/// What all requests share.
#[derive(Clone)]
pub(super) struct Requests {
    monitor: Monitor,
    deadline: Arc<Deadline>,
    cancelled: CancellationToken,
    start: Arc<Start>,
    /// Counts what is still running: each [`RunningRequest`] holds a receiver, and so does the task that serves the
    /// connections. The channel closes once all have ended.
    running: watch::Sender<()>,
}

/// What the requests that wait for the service's start share.
struct Start {
    finished: CancellationToken,
    slots: Semaphore,
    warning: Once,
}

/// An extension that marks a request as running. `idem-axum` reads the shutdown's deadline from it, and keeps it for as
/// long as it works on the request, which may be after the client has gone.
struct RunningRequest {
    deadline: Arc<Deadline>,
    _counted: watch::Receiver<()>,
}

impl idem::internal::Deadline for RunningRequest {
    fn time_left(&self) -> Option<Duration> {
        self.deadline.time_left()
    }
}

impl Server {
    /// Opens the port, unless `listen` already has a listener, and spawns the task that serves `router` on it.
    pub(super) async fn start(listen: Listen, router: axum::Router, monitor: &Monitor) -> Result<Self, Error> {
        let listener = match listen {
            Listen::On(listener) => listener,
            Listen::At(address) => TcpListener::bind(&address).await.map_err(|error| {
                Error::Settings(format!(
                    "cannot listen on `{address}`: {error}; give `serve` a free address, such as `0.0.0.0:8080`"
                ))
            })?,
        };
        let address = listener.local_addr().ok();
        let is_loopback = address.is_some_and(|address| address.ip().is_loopback());
        if let Some(address) = address {
            tracing::info!(target: "idem", %address, "the service listens");
        }

        // This channel carries no values. The serving task and each running request hold a receiver, so it closes once
        // all have ended, which a shutdown waits for.
        let (running, counted) = watch::channel(());
        let requests = Requests {
            monitor: monitor.clone(),
            deadline: Arc::default(),
            cancelled: CancellationToken::new(),
            start: Arc::new(Start {
                finished: CancellationToken::new(),
                slots: Semaphore::new(MOST_WAITING),
                warning: Once::new(),
            }),
            running,
        };

        // `closing` only closes the port. Its parent, `cancelled`, also aborts the running requests.
        let closing = requests.cancelled.child_token();
        let router = router.layer(from_fn_with_state(requests.clone(), admit));
        let serving = connections::serve(listener, router, closing.clone());
        tokio::spawn(erased(async move {
            serving.await;
            drop(counted);
        }));
        Ok(Self {
            _cancel: requests.cancelled.clone().drop_guard(),
            requests,
            address,
            closing,
            is_loopback,
        })
    }

    /// Lets all requests through, including those that have waited for the start.
    pub(super) fn admit_all(&self) {
        self.requests.start.finished.cancel();
    }

    /// Closes the port of a service that will not start, and waits until the requests have their answers. The process
    /// might otherwise exit first, and their clients would only see a broken connection.
    pub(super) async fn abandon(&self) {
        self.requests.cancelled.cancel();
        timeout(LAST_ANSWERS, self.requests.running.closed()).await.ok();
    }

    /// Begins the shutdown: closes the port, at once or after a delay, and waits up to a tenth of the grace period for
    /// running requests. Returns what is left of the grace period.
    ///
    /// The wait is short because deliveries still start calls to providers meanwhile, which the remaining time has to
    /// cover. So the port may still be open when this returns, and [`Requests`] then waits for it.
    pub(super) async fn drain(&self, grace: Duration, cause: StopCause) -> Duration {
        let now = Instant::now();
        self.requests.deadline.set(Some(later(now, time_for_work(grace))));
        // Keep the port open for a while if there may be a load balancer, which goes on sending requests until it
        // notices that the service is not ready.
        let may_have_balancer = match cause {
            StopCause::Terminated => true,
            StopCause::Requested => !self.is_loopback && !std::io::stdin().is_terminal(),
            StopCause::Interrupted | StopCause::Failed => false,
        };
        if may_have_balancer {
            let closing = self.closing.clone();
            let drained = sleep((grace / 5).min(LONGEST_DRAIN));
            tokio::spawn(erased(async move {
                closing.run_until_cancelled(drained).await;
                closing.cancel();
            }));
        } else {
            self.closing.cancel();
        }
        timeout(grace / 10, self.requests.running.closed()).await.ok();
        grace.saturating_sub(now.elapsed())
    }
}

impl Requests {
    /// Waits until the service has started. Returns `false` if that takes too long or will not happen, or if too many
    /// requests are waiting.
    async fn wait_for_start(&self) -> bool {
        let start = &self.start;
        if start.finished.is_cancelled() {
            return true;
        }
        if let Ok(_slot) = start.slots.try_acquire() {
            let wait = timeout(START_WAIT, start.finished.cancelled());
            if let Some(Ok(())) = self.cancelled.run_until_cancelled(wait).await {
                return true;
            }
        }
        start.warning.call_once(|| {
            let service = self.monitor.health().name;
            announce!(WARN, "requests get a 503, because the service has not started", service);
        });
        false
    }
}

/// Middleware that holds back unsafe methods during startup, tracks each running request, and cancels it when the grace
/// period ends.
async fn admit(State(requests): State<Requests>, mut request: Request, next: Next) -> Response {
    let unavailable = |why| (StatusCode::SERVICE_UNAVAILABLE, [(header::RETRY_AFTER, "1")], why).into_response();

    if !request.method().is_safe() && !requests.wait_for_start().await {
        return unavailable("the service has not started yet");
    }

    // A shutdown waits for as long as this extension exists, and handlers read its deadline from it.
    let running: Arc<dyn idem::internal::Deadline> = Arc::new(RunningRequest {
        deadline: Arc::clone(&requests.deadline),
        _counted: requests.running.subscribe(),
    });
    request.extensions_mut().insert(running);
    let response = requests.cancelled.run_until_cancelled(next.run(request)).await;
    let mut response = response.unwrap_or_else(|| unavailable("the service has stopped"));
    if requests.deadline.get().is_some() {
        // The service is stopping, so close the connection. The client's next request then goes to another replica.
        let close = HeaderValue::from_static("close");
        response.headers_mut().entry(header::CONNECTION).or_insert(close);
    }
    response
}

/// Makes a shutdown wait for the running requests. The outbox relay stops only after this loop, so it still sends their
/// events.
impl Loop for Requests {
    fn name(&self) -> String {
        PART.to_owned()
    }

    fn probe(&self) -> Probe {
        Probe::Supervisor
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        Box::pin(async {
            let deadline = stop.requested().await.unwrap_or_else(Instant::now);
            if timeout_at(deadline, self.running.closed()).await.is_err() {
                let service = self.monitor.health().name;
                announce!(WARN, "requests have outlasted the grace, and are cancelled", service);
                self.cancelled.cancel();
            }
            Ok(())
        })
    }
}
