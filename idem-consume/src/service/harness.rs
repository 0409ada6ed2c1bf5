//! The harness that tests a service through its messages, its requests and its clock.
#![allow(
    clippy::panic,
    clippy::missing_panics_doc,
    reason = "a test that cannot go on fails, as the type's documentation says"
)]

use std::any::Any;
use std::collections::BTreeSet;
use std::fmt;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use axum::body::{Body, Bytes};
use axum::extract::ConnectInfo;
use axum::http::{Request, Response};
use futures_util::future::BoxFuture;
use idem::failures::{self, Letter, On};
use idem::inbox::Queue;
use idem::internal::{FinishedMessages, NewRow, test_support};
use idem::outbox::{self, Outgoing, Publisher};
use idem::{Backend, DeadLetters, Event, Outbox, Received};
use sqlx::Pool;
use tokio::time::{Instant, sleep};

use crate::error::describe;
use crate::health::status::UnmarkedErrors;
use crate::service::builder::{Events, Service};
use crate::service::router::refusal_or;
use crate::service::run::name_the_store;
use crate::service::schedule::Schedule;
use crate::service::settled::{PAUSE, Workload, open_for_test};
use crate::testing::InMemory;

/// How much real time the service may take to finish all work that is due.
const PATIENCE: Duration = Duration::from_mins(2);
/// The most time in one call of `advance`, which keeps the stored times after 1970.
const LONGEST: Duration = Duration::from_hours(24 * 365 * 30);

/// Tests a whole service without a port, a broker or a wait. It needs the feature `testing`.
///
/// ```standalone_crate
/// use std::time::{Duration, SystemTime};
///
/// use idem::prelude::*;
/// use idem::service::Harness;
/// use sqlx::SqlitePool;
///
/// const DAY: Duration = Duration::from_hours(24);
///
/// #[idempotent(key = "id", consumer = "trials")]
/// async fn start_trial(tx: &mut Tx<Sqlite>, MessageId(id): MessageId) -> anyhow::Result<()> {
///     tx.publish(Event::new("trial.ended", &id).not_before(SystemTime::now() + 14 * DAY))?;
///     Ok(())
/// }
///
/// fn trials(pool: &SqlitePool) -> Service<Sqlite> {
///     Service::new(pool, "trials").on("signed.up", start_trial).ignore("trial.ended")
/// }
///
/// #[tokio::main]
/// async fn main() -> anyhow::Result<()> {
///     let pool = SqlitePool::connect("sqlite::memory:").await?;
///     let mut app = Harness::new(move || trials(&pool)).await;
///     app.send("ann", Event::new("signed.up", &())).await;
///     app.advance(13 * DAY).await;
///     assert!(app.events().await.is_empty());
///     app.advance(DAY).await;
///     assert_eq!(app.events().await[0].name(), "trial.ended");
///     Ok(())
/// }
/// ```
///
/// Give each test its own database, as `#[sqlx::test]` does. The harness creates idem's tables, and sets the namespace
/// unless another test has. The tests' databases need no tenants.
///
/// # How it runs
///
/// The service's real loops run during [`settle`](Self::settle) and [`advance`](Self::advance), and at no other time. Each
/// run calls your closure for a new service, as after a restart, but keeps the first one's state and HTTP routes.
///
/// Each consumer has to read an [`Inbox`](crate::Inbox) or an [`InMemory`], which you create outside the closure. Events
/// go to the service's own publisher. The harness moves the time of retries in the inbox, but
/// not of those that [wait at the broker](crate::Consumer::wait_at_broker). The pruner, the admin port and handlers' rates are off,
/// and no declaration is recorded or compared.
///
/// # Panics
///
/// Each method fails the test if startup fails, if the database fails, or if the service has not settled after two minutes
/// of real time. A dead letter fails it too, with the dead letter's error, unless you [allow](Self::allow_letters) that
/// dead letter.
pub struct Harness<DB: Backend, S = ()> {
    make: Box<dyn Fn() -> Service<DB, S> + Send + Sync>,
    pool: Pool<DB>,
    state: S,
    router: Option<axum::Router>,
    /// Each consumer's name, and its broker unless that is an inbox.
    consumers: Vec<(String, Option<InMemory>)>,
    /// The name of the service's own inbox.
    own_inbox: Option<String>,
    workload: Workload<DB>,
    schedules: Vec<Schedule<DB>>,
    /// The time of the schedules, which only `advance` moves.
    now: SystemTime,
    /// The warnings that earlier runs of the service have logged, so that the next run does not repeat them.
    findings: Vec<String>,
    unmarked: Arc<UnmarkedErrors>,
    allowed_letters: usize,
    /// The dead letters that were already counted. Those of messages are listed by their id, and those of outbox events
    /// by their negated position, so that the two cannot collide.
    seen_letters: BTreeSet<i64>,
    /// An extra connection, which keeps an in-memory database alive.
    _keeper: Option<DB::Connection>,
}

impl<DB: Backend> Harness<DB> {
    /// A harness without routes, for tests that call a handler themselves. Pass it the [`source`](Self::source).
    pub async fn for_handlers(pool: &Pool<DB>) -> Self {
        let pool = pool.clone();
        Self::new(move || Service::new(&pool, "test").relay_elsewhere()).await
    }
}

impl<DB: Backend, S: Clone + Send + Sync + 'static> Harness<DB, S> {
    /// Prepares the database, and checks that the service starts. The closure is called again for each run.
    pub fn new(service: impl Fn() -> Service<DB, S> + Send + Sync + 'static) -> BoxFuture<'static, Self> {
        // Return a boxed future instead of making `new` an `async fn`, for which rustc would report a wrong argument
        // three times.
        Box::pin(Self::prepare(service))
    }

    /// Builds the harness from the function that makes the service, creates the tables, and runs the service once until
    /// it is idle. Panics if any of that fails.
    async fn prepare(service: impl Fn() -> Service<DB, S> + Send + Sync + 'static) -> Self {
        let Service {
            state,
            routers,
            mut settings,
        } = require("start", service().connect_own_inbox());
        let pool = settings.pool.clone();

        // Mark the service as a test's, and set its namespace and tenant.
        settings.settles = true;
        require("name its store", name_the_store(&settings));

        // Keep one connection open, because an in-memory database ends with its last one.
        let keeper = open_for_test(&pool).await;
        require("create its tables", DeadLetters::new(&pool).migrate().await);
        require("create its tables", Outbox::new(&pool).migrate().await);
        require("create its tables", Queue::new(&pool, "").migrate().await);
        if settings.keeps_finished.is_some() {
            require("create its tables", FinishedMessages::new(&pool).migrate().await);
        }

        // Remember each consumer's in-memory broker. The service is built anew for each run, and has to get the same
        // ones.
        let consumers = routers.iter().map(|router| {
            let name = &router.routes.name;
            let broker: &dyn Any = &*router.consumer.broker;
            let broker = broker.downcast_ref::<InMemory>().cloned();
            let is_known = broker.is_some() || router.consumer.inbox_pool.is_some();
            assert!(is_known, "in a test, `{name}` has to read an `Inbox` or an `InMemory`");
            (name.clone(), broker)
        });
        let consumers: Vec<_> = consumers.collect();

        let routes: Vec<_> = routers.iter().map(|router| &router.routes).collect();
        let schedules = Schedule::all(&routes, &settings);
        let schedules = schedules.map_err(|error| refusal_or(&routers, error));
        let mut harness = Self {
            make: Box::new(service),
            state,
            own_inbox: settings.own_inbox.map(|inbox| inbox.name().to_owned()),
            router: settings.server.map(|(_, router)| router),
            workload: Workload {
                pool: pool.clone(),
                queues: consumers.iter().map(|(name, _)| name.clone()).collect(),
                brokers: consumers.iter().filter_map(|(_, broker)| broker.clone()).collect(),
                relays: true,
                consumes: settings.consumes,
            },
            consumers,
            schedules: require("start", schedules),
            pool,
            now: SystemTime::now(),
            findings: Vec::new(),
            unmarked: Arc::default(),
            allowed_letters: 0,
            seen_letters: BTreeSet::new(),
            _keeper: keeper,
        };
        harness.run().await;
        harness
    }

    /// Sends a message with this id to the service's own inbox, or to its only consumer. The event's name is the
    /// message's type, which for a webhook begins with the sender's name, as in `stripe:invoice.paid`.
    ///
    /// If the service has no broker, any other message is a job, which `ignore("#")` does not drop.
    pub async fn send(&mut self, id: &str, event: Event) {
        let consumer = match (&self.own_inbox, &self.consumers[..]) {
            (Some(name), _) | (None, [(name, _)]) => name.clone(),
            (None, all) => panic!("the service has {} sources; use `send_to`", all.len()),
        };
        self.send_to(&consumer, id, event).await;
    }

    /// Like [`send`](Self::send), for the consumer or the inbox with this name.
    pub async fn send_to(&mut self, consumer: &str, id: &str, event: Event) {
        match self.consumers.iter().find(|(name, _)| name == consumer) {
            Some((_, Some(broker))) => {
                let message = require("take the message", test_support::outgoing(id, event));
                require("take the message", Publisher::publish(broker, &message).await);
            }
            Some((_, None)) => {
                let message = if self.workload.brokers.is_empty() {
                    NewRow::by_hand(consumer, id, event)
                } else {
                    NewRow::message(consumer, id, event)
                };
                let message = require("take the message", message);
                let stored = Queue::new(&self.pool, consumer).put(&[message]).await;
                require("take the message", stored);
            }
            None => panic!("the service has no source `{consumer}`"),
        }
    }

    /// Passes a request to the router that the service [serves](Service::serve), and returns the whole response. Messages
    /// and events that the request has added wait for the next `settle`.
    pub async fn request(&mut self, request: Request<impl Into<Body>>) -> Response<Bytes> {
        let Some(router) = &mut self.router else {
            panic!("the service has no HTTP routes; give it yours with `serve`");
        };
        let mut request = request.map(Into::<Body>::into);
        let client = ConnectInfo(SocketAddr::from(([127, 0, 0, 1], 0)));
        request.extensions_mut().get_or_insert(client);
        // Skip `poll_ready`, because an axum `Router` is always ready.
        let Ok(response) = tower::Service::call(router, request).await;
        let (head, body) = response.into_parts();
        let body = require("answer", axum::body::to_bytes(body, usize::MAX).await);
        Response::from_parts(head, body)
    }

    /// Runs the service until nothing is due: every message, event and marked dead letter is done, or waits for a later
    /// time. Prints each unmarked error after which a message waits, because that usually shows a broken handler.
    pub async fn settle(&mut self) {
        self.run_while_busy().await;
        for ((handler, id), error) in self.unmarked.lock().iter() {
            // Unlike a write to `stderr()`, this is captured with the test's output.
            #[allow(clippy::print_stderr, reason = "a test shows it")]
            {
                eprintln!("idem: the message {id:?} of `{handler}` has failed, and waits for a retry: {error}");
            }
        }
    }

    async fn run_while_busy(&mut self) {
        while require("be observed", self.workload.agenda().await).is_busy {
            self.run().await;
        }
        self.check_letters().await;
    }

    /// Lets this much time pass, at most 30 years, and settles after each delayed message, delayed event, retry and tick
    /// of a schedule on the way. Leases of effects end, and providers' windows run out.
    ///
    /// The harness moves the times in idem's tables. **Your own code's clock does not move**: a message that is delayed until
    /// tomorrow arrives, but a comparison with a stored date sees the real time. A tick's payload has the simulated time. Real
    /// time passes too, so a retry that is due in a second or two may run without a call to `advance`.
    ///
    /// Each step takes a fraction of a second. To limit the number of steps, a message that keeps failing may be retried
    /// late, by up to half of the time that has passed.
    pub async fn advance(&mut self, time: Duration) {
        assert!(time <= LONGEST, "the harness advances by at most 30 years");
        let end = self.now + time;
        // The simulated clock moves in steps. This is the last step that ended at a cron tick or a delayed message, and
        // not at a retry.
        let mut last_on_time = self.now;
        self.settle().await;
        while self.now < end {
            let agenda = require("be observed", self.workload.agenda().await);
            let after = |time: Duration| self.now + time.clamp(Duration::from_millis(1), LONGEST);

            // Never step past the next cron tick or delayed message, so that those run exactly on time.
            let ticks = self.schedules.iter().map(|schedule| schedule.next(self.now));
            let ticks: Vec<Option<SystemTime>> = ticks.collect();
            let on_time = ticks.iter().copied().chain([agenda.next_delayed.map(after)]);
            let on_time = on_time.flatten().fold(end, SystemTime::min);

            // Let retries run late: step by at least half of the time since `last_on_time`. The steps then keep
            // growing, so a message that keeps failing does not cost many of them.
            let stride = self.now.duration_since(last_on_time).unwrap_or_default() / 2;
            let next = match agenda.next_retry {
                Some(retry) => on_time.min(after(retry.max(stride))),
                None => on_time,
            };

            let step = next.duration_since(self.now).unwrap_or_default();
            require("move in time", test_support::advance(&self.pool, step).await);
            self.now = next;
            if next == on_time {
                last_on_time = next;
            }
            for (schedule, _) in self.schedules.iter().zip(ticks).filter(|(_, tick)| *tick == Some(next)) {
                let sent = schedule.send(next).await;
                sent.unwrap_or_else(|error| panic!("the service cannot take a tick: {}", describe(&*error)));
            }
            self.settle().await;
        }
    }

    /// Settles, and returns all events that the relay has sent so far, in that order.
    pub async fn events(&mut self) -> Vec<Outgoing> {
        self.settle().await;
        let sent = self.outbox(outbox::State::Sent).await;
        sent.into_iter().map(|entry| entry.event).collect()
    }

    /// Lets this many more dead letters appear, of messages or of events, without failing the test.
    pub fn allow_letters(&mut self, letters: usize) {
        self.allowed_letters = self.allowed_letters.saturating_add(letters);
    }

    /// Settles, and returns the messages' dead letters. [`DeadLetters::replay`] marks them for the next `settle`.
    ///
    /// A message that has failed with an unmarked error first gets its remaining attempts, while no time passes. So a broken
    /// handler has its dead letter.
    pub async fn letters(&mut self) -> Vec<Letter> {
        loop {
            self.run_while_busy().await;
            let waiting = std::mem::take(&mut *self.unmarked.lock());
            if waiting.is_empty() {
                return self.stored_letters().await;
            }
            for (handler, id) in waiting.keys() {
                require(
                    "retry a message",
                    test_support::retry_now(&self.pool, handler, id).await,
                );
            }
        }
    }

    /// What to pass to a handler in place of its transaction, to call it yourself. It also fits one with `attempts`.
    pub fn source(&self) -> On<&Pool<DB>> {
        Received::new([]).on(&self.pool)
    }

    /// Starts the service, and stops it once nothing is due. Panics if it is still busy after `PATIENCE`.
    async fn run(&mut self) {
        let service = self.next_service();
        let monitor = service.monitor();
        let workload = &self.workload;
        let end = Instant::now() + PATIENCE;
        let mut failure = None;

        // The service stops when this future completes.
        let settled = async {
            loop {
                sleep(PAUSE).await;

                // The agenda says whether any broker or table has work that is due.
                let agenda = workload.agenda().await;
                let has_started = monitor.has_started();
                let health = monitor.health();
                // Give up at once if the service as a whole (the first part of its health) is unhealthy after it has
                // started, because waiting cannot fix that.
                let is_stuck = has_started && monitor.has_started() && health.parts[0].stall.is_some();
                if is_stuck || Instant::now() > end {
                    failure = Some(format!("{health}{agenda:?}"));
                    return;
                }
                if has_started && agenda.is_ok_and(|agenda| !agenda.is_busy) {
                    return;
                }
            }
        };
        require("run", Box::pin(service.for_test().run_until(settled)).await);
        self.findings = monitor.health().findings;
        if let Some(failure) = failure {
            panic!("the service did not settle:\n{failure}");
        }
    }

    /// Builds the service for the next run, with the harness's state and brokers, and without the parts that a test
    /// leaves off.
    fn next_service(&self) -> Service<DB, S> {
        let service = require("start", (self.make)().connect_own_inbox());
        // Turn off the check `inbox-lag`, because skipping ahead in time makes the inbox's messages look overdue.
        let mut service = service.pruner(None).without_migrations().waive("inbox-lag");
        service.state = self.state.clone();

        // Rates are in real time, which a test does not wait for.
        for quota in &mut service.settings.quotas.of_handlers {
            quota.rate = None;
            quota.shared_rate = None;
        }

        for (router, (_, broker)) in service.routers.iter_mut().zip(&self.consumers) {
            router
                .consumer
                .status
                .unmarked
                .get_or_init(|| Arc::clone(&self.unmarked));
            if let Some(broker) = broker {
                router.consumer.broker = Box::new(broker.clone());
            }
        }

        // Always run a relay, and have it keep sent events in the outbox, where the test reads them.
        if matches!(service.settings.events, Events::Elsewhere) {
            service = service.publish_to(InMemory::new());
        }
        let settings = &mut service.settings;
        if let Events::Relay(relay) = std::mem::replace(&mut settings.events, Events::Nobody) {
            settings.events = relay.keeping_sent().map_or(Events::Nobody, Events::Relay);
        }

        // Carry over the previous run's findings, without logging them again.
        for finding in &self.findings {
            settings.monitor.add_finding(finding.clone(), false);
        }

        // Do not record the handlers in the database, run schedules, or open ports. The harness sends ticks and
        // requests itself.
        settings.declares = false;
        settings.schedules.clear();
        settings.server = None;
        #[cfg(feature = "admin")]
        settings.admin.take();
        #[cfg(feature = "console")]
        settings.console.take();
        service
    }

    /// Fails the test if more dead letters have appeared than it allows.
    async fn check_letters(&mut self) {
        let messages = self.stored_letters().await.into_iter().map(|letter| {
            let id = letter.key.or(letter.message_id).unwrap_or_default();
            (letter.id, format!("`{id}` of `{}`: {}", letter.consumer, letter.error))
        });
        let events = self.outbox(outbox::State::Dead).await.into_iter().map(|entry| {
            let name = entry.event.name();
            let error = entry.error.unwrap_or_default();
            (-entry.position, format!("the event `{name}`: {error}"))
        });
        let new = messages.chain(events).filter(|(id, _)| self.seen_letters.insert(*id));
        let new: Vec<String> = new.map(|(_, text)| text).collect();
        assert!(
            self.seen_letters.len() <= self.allowed_letters,
            "an unexpected dead letter; if it is expected, call `allow_letters` first:\n{}",
            new.join("\n")
        );
    }

    async fn stored_letters(&self) -> Vec<Letter> {
        let table = DeadLetters::new(&self.pool);
        let all = failures::Filter::all();
        require("be observed", table.list(&all, u32::MAX).await)
    }

    async fn outbox(&self, state: outbox::State) -> Vec<outbox::Entry> {
        let table = Outbox::new(&self.pool);
        let filter = outbox::Filter::all().state(state);
        require("be observed", table.list(&filter, u32::MAX).await)
    }
}

impl<DB: Backend, S> fmt::Debug for Harness<DB, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Harness")
            .field("now", &self.now)
            .finish_non_exhaustive()
    }
}

#[track_caller]
fn require<T>(action: &str, result: Result<T, impl std::error::Error + 'static>) -> T {
    result.unwrap_or_else(|error| panic!("the service cannot {action}: {}", describe(&error)))
}
