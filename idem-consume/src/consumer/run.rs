//! The loop: connect, receive, and close or connect again.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::panic::AssertUnwindSafe;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::{BoxFuture, Fuse, FusedFuture as _};
use idem::Backend;
use idem::decode::exact_header;
use idem::failures::ID_HEADER;
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::error::Elapsed;
use tokio::time::{Instant, MissedTickBehavior, interval_at, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::brokers::budget::Budget;
use crate::brokers::{Broker, Incoming, Session, SessionOptions};
use crate::consumer::control::{Impairment, Status};
use crate::consumer::hazards::{self, Sample};
use crate::consumer::progress::later;
use crate::delivery::admission::next_pause;
use crate::delivery::context::{CopyPlace, Delivery, Identity};
use crate::delivery::deliver;
use crate::delivery::lanes::Lanes;
use crate::delivery::session::SessionLink;
use crate::delivery::shared::Shared;
use crate::error::{Error, describe};
use crate::log::announce;
use crate::message::id::Order;
use crate::message::origin;
use crate::message::reader::{Opened, Opening, Reader};

/// How long closing may take, at least and at most, if that much of the grace is left.
const CLOSE_TIMEOUT: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(8));

/// The longest time between two requests for the backlog of a broker that sends nothing.
const LONGEST_PROBE_PERIOD: Duration = Duration::from_secs(10);

/// A session that settles nothing and ends sooner than this counts as a failure. Three of these in a row are a stall.
const STABLE: Duration = Duration::from_mins(1);

/// How long a session has to outlive an acknowledgement, which may itself be what makes the broker end the session.
const AFTERMATH: Duration = Duration::from_secs(1);

/// Opens one session after the other, and starts a delivery for each message.
pub(crate) struct Runner<DB: Backend> {
    pub(crate) broker: Box<dyn Broker>,
    pub(crate) reader: Arc<Reader>,
    pub(crate) grace: Duration,
    /// For how long messages may wait without moving.
    pub(crate) stall_after: Duration,
    pub(crate) lease: Duration,
    pub(crate) capacity: usize,
    pub(crate) budget: Budget,
    pub(crate) shared: Arc<Shared<DB>>,
}

/// What outlives a session: a delivery that is running when its connection fails runs to its end.
#[derive(Default)]
struct Work {
    deliveries: JoinSet<()>,
    lanes: Lanes,
    sample: Sample,
    /// How many sessions in a row have failed early, and what says so in the health.
    failures: (u32, Option<Impairment>),
}

struct Open<'a> {
    session: Box<dyn Session>,
    guard: SessionGuard<'a>,
}

/// When a session ends, however it does, this guard cancels its messages and tells the health.
struct SessionGuard<'a>(CancellationToken, Option<&'a Status>);

impl Drop for SessionGuard<'_> {
    fn drop(&mut self) {
        self.0.cancel();
        if let Some(status) = self.1 {
            status.set_connected(false);
        }
    }
}

impl<DB: Backend> Runner<DB> {
    /// `stop` yields the moment by which running deliveries have to end, if there is one besides the loop's own grace.
    pub(crate) async fn run(&self, stop: Pin<&mut impl Future<Output = Option<Instant>>>) -> Result<(), Error> {
        tokio::select! {
            biased;
            never = self.status().watch(self.stall_after) => match never {},
            ended = self.until(stop) => ended,
        }
    }

    async fn until(&self, mut stop: Pin<&mut impl Future<Output = Option<Instant>>>) -> Result<(), Error> {
        let mut paused = self.status().paused.subscribe();
        let mut has_connected = false;
        loop {
            tokio::select! {
                biased;
                _ = &mut stop => return Ok(()),
                _ = paused.wait_for(|paused| !paused.is_any()) => {}
            }
            let (mut work, mut open) = (Work::default(), None);
            let (is_stopped, deadline) = tokio::select! {
                biased;
                deadline = &mut stop => (true, deadline),
                _ = paused.wait_for(|paused| paused.is_any()) => (false, None),
                error = self.stay_connected(&mut open, &mut work, &mut has_connected) => return Err(error),
            };
            self.close(open, work, deadline).await;
            if is_stopped {
                return Ok(());
            }
        }
    }

    /// Connects once and leaves again, so that the broker declares what it was told to.
    pub(crate) async fn declare(&self) -> Result<(), Error> {
        let open = self.connect().await?;
        self.close(Some(open), Work::default(), None).await;
        Ok(())
    }

    /// Only returns if the very first connection fails.
    async fn stay_connected<'a>(
        &'a self,
        open: &mut Option<Open<'a>>,
        work: &mut Work,
        has_connected: &mut bool,
    ) -> Error {
        let mut pauses = 0;
        self.status().progress.suspect_backlog();
        loop {
            let error = match self.connect().await {
                Ok(new) => {
                    *has_connected = true;
                    let since = Instant::now();
                    let error = self.receive(open.insert(new), work).await;
                    self.status().progress.suspect_backlog();
                    *open = None;
                    if error.is_resubscribe() {
                        continue;
                    }
                    // A session that fails at once is no better than a connection that does.
                    if since.elapsed() > Duration::from_secs(1) {
                        pauses = 0;
                    }
                    let (count, impairment) = &mut work.failures;
                    *count = count.saturating_add(1);
                    if *count >= 3 && impairment.is_none() {
                        let reason = format!("each connection to the broker soon fails: {}", describe(&error));
                        *impairment = Some(self.status().impair(reason));
                    }
                    error
                }
                Err(error) if *has_connected => error,
                Err(error) => return error,
            };
            self.status().report(&error);
            sleep(next_pause(&mut pauses)).await;
        }
    }

    async fn connect(&self) -> Result<Open<'_>, Error> {
        let (status, mut guard) = (self.status(), SessionGuard(CancellationToken::new(), None));
        let connecting = self.broker.connect(SessionOptions {
            capacity: self.capacity,
            is_ordered: self.reader.order != Order::Any,
            cancelled: guard.0.clone(),
            budget: self.budget.clone(),
            stall_after: self.stall_after,
            lease: self.lease,
            status: Arc::clone(status),
        });
        // Connecting takes several requests.
        let deadline = self.shared.settlement.deadline.saturating_mul(3) / 2;
        let session = timeout(deadline, connecting).await;
        let session = session.map_err(Error::cannot("connect to the broker"))??;
        status.set_connected(true);
        guard.1 = Some(status);
        Ok(Open { session, guard })
    }

    /// Starts a delivery for each message, until the session fails. While no message arrives, the loop asks the broker
    /// whether any should.
    async fn receive(&self, open: &mut Open<'_>, work: &mut Work) -> Error {
        const ACTION: &str = "ask the broker for its backlog";
        let (progress, deadline) = (&self.status().progress, self.shared.settlement.deadline);
        let period = (self.stall_after / 6).clamp(Duration::from_millis(50), LONGEST_PROBE_PERIOD);
        let opened = Instant::now();
        let (failures, mut failed) = mpsc::unbounded_channel();
        let link = Arc::new(SessionLink::new(open.guard.0.clone(), failures));
        let mut probation = pin!(self.probation(opened).fuse());
        let mut ticks = interval_at(opened + period / 10, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut probe: Fuse<BoxFuture<'_, Result<Result<u64, Error>, Elapsed>>> = Fuse::terminated();
        // Operators want the backlog while messages arrive, too. That answer decides nothing.
        let mut count = Fuse::terminated();
        // Since when the broker has had messages for this session, while the process has had none.
        let (mut withheld, mut is_quiet) = (None, true);
        loop {
            tokio::select! {
                biased;
                Some(error) = failed.recv() => return error,
                () = &mut probation => work.failures = (0, None),
                _ = ticks.tick() => {
                    if std::mem::replace(&mut is_quiet, true) && probe.is_terminated() {
                        probe = timeout(deadline / 2, open.session.backlog()).boxed().fuse();
                    } else if probe.is_terminated() && count.is_terminated() {
                        count = timeout(deadline / 2, open.session.backlog()).boxed().fuse();
                    }
                }
                backlog = &mut count, if !count.is_terminated() => {
                    let backlog = backlog.ok().and_then(Result::ok);
                    self.status().set_backlog(backlog.map(|ready| ready.saturating_add(open.session.withheld())));
                }
                incoming = open.session.next() => {
                    match incoming {
                        Ok(incoming) => self.start(incoming, work, &link),
                        Err(error) => return error,
                    }
                    // A message makes the request for the backlog unnecessary.
                    (withheld, is_quiet, probe) = (None, false, Fuse::terminated());
                }
                backlog = &mut probe, if !probe.is_terminated() => {
                    let has_backlog = match backlog.map_err(Error::cannot(ACTION)).flatten() {
                        Ok(backlog) => {
                            self.status().set_backlog(Some(backlog.saturating_add(open.session.withheld())));
                            backlog > 0
                        }
                        Err(error) => return error,
                    };
                    if has_backlog { progress.suspect_backlog() } else { progress.refute_backlog() }
                    if !has_backlog || !progress.is_empty() {
                        withheld = None;
                    } else if withheld.get_or_insert_with(Instant::now).elapsed() >= self.stall_after / 2 {
                        return Error::cannot("receive messages")("the broker has some, but delivers none");
                    }
                }
            }
        }
    }

    /// Waits until the session has shown that it works, by settling a message or by lasting.
    async fn probation(&self, opened: Instant) {
        let settled = async {
            while !self.status().progress.has_settled_since(opened) {
                sleep(AFTERMATH / 4).await;
            }
            sleep(AFTERMATH).await;
        };
        timeout(STABLE.min(self.stall_after), settled).await.ok();
    }

    fn start(&self, mut incoming: Incoming, work: &mut Work, session: &Arc<SessionLink>) {
        // A waiting copy has been through these steps, and the inbox keeps its order.
        let is_new = incoming.origin.copy_for.is_none();
        if is_new {
            origin::stamp(&mut incoming);
        }
        let reader = Arc::clone(&self.reader);
        let opening = reader.open(&incoming.payload, &incoming.headers);
        let key = reader.lane(&incoming.payload, &incoming.headers, incoming.key.as_deref(), &opening);
        let key = key.filter(|_| is_new);
        let copy_place = copy_place(&reader, &incoming, &opening);
        if is_new && let Ok(opened) = &opening {
            self.inspect(&incoming, opened.as_deref(), key.as_deref(), &work.sample);
        }
        let lane = (key.as_ref()).map(|key| BuildHasherDefault::<DefaultHasher>::new().hash_one(key));
        let (tracked, mut key_permit) = (
            self.status().progress.track(lane, incoming.sent),
            key.zip(lane).map(|(key, hash)| work.lanes.join(key, hash)),
        );
        let shared = Arc::clone(&self.shared);
        let session = Arc::clone(session);
        work.deliveries.spawn(async move {
            let delivery = pin!(async {
                let identity = identify(&reader, &mut incoming, opening, &shared.settlement.status);
                let mut delivery = Delivery::new(
                    &shared,
                    incoming,
                    identity,
                    tracked,
                    &mut key_permit,
                    copy_place,
                    Arc::clone(&session),
                );
                // An interrupted message is back where it came from, or will be once its session has ended.
                deliver(&mut delivery).await.ok();
            });
            // A policy's hook can panic. Only a new session gets the message again.
            if AssertUnwindSafe(delivery).catch_unwind().await.is_err() {
                // Cancel the other messages before this one gives up its key's permit. Otherwise its successor would
                // overtake it.
                session.end(Error::cannot("settle a message")("its task has panicked"));
            }
        });
        while work.deliveries.try_join_next().is_some() {}
    }

    /// Warns about the hazards that only a message shows.
    fn inspect(&self, incoming: &Incoming, opened: Option<&Opened>, lane: Option<&[u8]>, sample: &Sample) {
        let status = self.status();
        let name = &status.consumer;
        status.warn(hazards::unordered(name, &self.reader.order, lane));
        status.warn(hazards::undated(name, &self.reader, opened));
        if sample.takes_next() {
            let id = self.reader.newest_id();
            status.warn(hazards::of_payload(
                name,
                id,
                &incoming.payload,
                &incoming.headers,
                opened,
            ));
        }
    }

    async fn close(&self, open: Option<Open<'_>>, mut work: Work, deadline: Option<Instant>) {
        if let Some(open) = &open {
            open.guard.0.cancel();
        }
        let end_of_grace = later(Instant::now(), self.grace);
        let end_of_grace = deadline.map_or(end_of_grace, |deadline| deadline.min(end_of_grace));
        self.status().deadline.set(Some(end_of_grace));
        let drained = async { while work.deliveries.join_next().await.is_some() {} };
        if timeout_at(end_of_grace, drained).await.is_err() && self.status().failures.get().is_some() {
            let consumer = &self.status().consumer;
            let deliveries = work.deliveries.len();
            announce!(
                WARN,
                "deliveries have outlasted the grace, and are cancelled",
                consumer,
                deliveries
            );
        }
        let left = end_of_grace.saturating_duration_since(Instant::now());
        let closing = async {
            work.deliveries.shutdown().await;
            let Some(Open { session, guard }) = open else {
                return Ok(());
            };
            let closed = session.close().await;
            drop(guard);
            closed
        };
        let closed = timeout(left.clamp(CLOSE_TIMEOUT.0, CLOSE_TIMEOUT.1), closing).await;
        if let Err(error) = closed.map_err(Error::cannot("close the connection")).flatten() {
            self.status().report(&error);
        }
        self.status().deadline.set(None);
        self.status().progress.refute_backlog();
    }

    fn status(&self) -> &Arc<Status> {
        &self.shared.settlement.status
    }
}

/// Reads the id, and adds it to the headers, where a dead letter keeps it.
fn identify(reader: &Reader, message: &mut Incoming, opening: Opening, status: &Status) -> Identity {
    if message.origin.copy_for.is_some()
        && let Some(id) = exact_header(&message.headers, ID_HEADER)
    {
        return Ok((String::from_utf8_lossy(id).into_owned(), opening?));
    }
    let id = reader.id(&message.payload, &message.headers, &opening);
    // Remove any such header that the producer has sent. Otherwise a message without an id could get one from a header
    // that its producer has copied.
    message.headers.retain(|(name, _)| name != ID_HEADER);
    let id = id?;
    message.headers.push((ID_HEADER.to_owned(), id.clone().into_bytes()));
    status.warn(hazards::placeholder(&status.consumer, &id));
    Ok((id, opening?))
}

/// Finds the key of a copy again, from the headers that its message was stamped with.
fn copy_place(reader: &Reader, message: &Incoming, opening: &Opening) -> Option<CopyPlace> {
    message.origin.copy_for.as_ref()?;
    let broker_key = exact_header(&message.headers, origin::KEY);
    Some(CopyPlace {
        key: reader.lane(&message.payload, &message.headers, broker_key, opening)?,
        position: message.position.as_ref()?.parse().ok()?,
    })
}
