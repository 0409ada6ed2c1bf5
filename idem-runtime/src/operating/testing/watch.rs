//! Observes a delivery for the test kit, and injects failures at its failpoints.

use std::any::Any;
use std::collections::BTreeSet;
use std::io::ErrorKind;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};

use parking_lot::Mutex;

use crate::backend::inject::Injector;
use crate::error::Error;
use crate::error::step::Step;
use crate::message::key::EncodedKey;
use crate::protocol::failpoints::{self, Point, Stage, Watcher};
use crate::protocol::request::Request;

pub(crate) type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// The user's future, which need not be `Send`.
pub(crate) type BoxFuture<'p, T> = Pin<Box<dyn Future<Output = T> + 'p>>;

/// The failure that is injected at a failpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Injection {
    /// The library gets a connection error instead of the result.
    Fail,
    Panic,
    /// The server ends the connection.
    Kill,
    /// The delivery is dropped, as if its process had died.
    Die,
    /// The database refuses the body's write with this number, counted from 1.
    RefuseWrite(u32),
}

/// Observes one run of the user's delivery closure, which may make several claims, or none.
#[derive(Debug, Default)]
pub(crate) struct Watch {
    seen: Mutex<Observations>,
    /// Set if the run's current wait must not be counted as an await point at which to cancel it.
    pub(crate) is_spared: AtomicBool,
}

/// What was observed during one run of the delivery closure, and the failure that is still to be injected.
#[derive(Debug, Default, Clone)]
pub(crate) struct Observations {
    /// The failpoints that the run passed, in order.
    pub(crate) points: Vec<Point>,
    /// The consumer and the stored key of each claim that the run made or found.
    pub(crate) claims: BTreeSet<(String, String)>,
    /// How many fresh claims were neither committed nor rolled back.
    pub(crate) open: usize,
    /// The index of a failpoint, and the failure to inject there.
    injection: Option<(usize, Injection)>,
    pub(crate) is_injected: bool,
    /// Set while a write is refused: how many claims were open when that began, including the delivery's own.
    refusing: Option<usize>,
    /// Why the database could not be made to refuse a write.
    pub(crate) cannot_refuse: Option<String>,
    /// The tables that the body writes to, as they are named in SQL.
    pub(crate) tables: BTreeSet<String>,
    /// Set if the body finished although a write was refused: how many writes it had made.
    pub(crate) writes: Option<u32>,
    /// The library's other tables in which the message may have rows.
    pub(crate) side_tables: BTreeSet<&'static str>,
    /// The owner ids under which this run took leases on effects' rows. Any other owner belongs to an earlier run, and
    /// is treated as a process that crashed.
    owners: BTreeSet<i64>,
    has_met_dead_owner: bool,
    /// Set if the run is to be dropped at once.
    pub(crate) is_killed: bool,
}

impl Observations {
    /// Returns the effect's stage if the run's last failpoint was within an effect.
    pub(crate) fn last_stage(&self) -> Option<Stage> {
        match self.points.last() {
            Some(Point::Effect(stage)) => Some(*stage),
            _ => None,
        }
    }
}

impl Watch {
    /// Creates the observer for one run. `injection` is the index of a failpoint and the failure to inject there.
    /// `tables` are those on which writes can be refused.
    pub(crate) fn new(injection: Option<(usize, Injection)>, tables: BTreeSet<String>) -> Arc<Self> {
        let seen = Observations {
            injection,
            tables,
            ..Observations::default()
        };
        Arc::new(Self {
            seen: Mutex::new(seen),
            is_spared: AtomicBool::new(false),
        })
    }

    pub(crate) fn seen(&self) -> Observations {
        self.seen.lock().clone()
    }

    /// Whether to record which tables the body writes to.
    fn learns(&self) -> bool {
        let seen = self.seen.lock();
        seen.injection.is_none() && !seen.is_injected
    }

    /// Records that the run passed a failpoint. Returns the failure to inject if this is the chosen failpoint, which
    /// happens at most once.
    fn pass(&self, point: Point) -> Option<Injection> {
        let mut seen = self.seen.lock();
        let number = seen.points.len();
        seen.points.push(point);
        let (_, injection) = seen.injection.take_if(|(at, _)| *at == number)?;
        seen.is_injected = true;
        Some(injection)
    }
}

impl Watcher for Watch {
    fn claimed(&self, request: Request<'_>, is_fresh: bool) {
        let mut seen = self.seen.lock();
        let consumer = request.consumer();
        let keys = stored_keys(request).into_iter();
        seen.claims
            .extend(keys.map(|key| (consumer.to_owned(), key.to_owned())));
        seen.open += usize::from(is_fresh);
    }

    fn ends(&self) {
        let mut seen = self.seen.lock();
        seen.open = seen.open.saturating_sub(1);
    }

    fn reach<'w>(
        &'w self,
        conn: &'w mut dyn Injector,
        point: Point,
    ) -> futures_util::future::BoxFuture<'w, Result<(), Error>> {
        Box::pin(self.at(conn, point))
    }

    fn uses(&self, table: &'static str, request: Request<'_>) {
        // Record the message's keys here too. If a handler has an effect, a duplicate ends before it inserts a claim,
        // which is where keys are normally recorded.
        self.claimed(request, false);
        self.seen.lock().side_tables.insert(table);
    }

    fn has_harmed(&self) -> bool {
        self.seen.lock().is_injected
    }

    fn leases(&self, owner: i64) {
        self.seen.lock().owners.insert(owner);
    }

    fn is_dead(&self, owner: i64) -> bool {
        let mut seen = self.seen.lock();
        let is_dead = !seen.owners.contains(&owner);
        seen.has_met_dead_owner |= is_dead;
        is_dead
    }

    fn survives(&self, stage: Stage) -> bool {
        let injection = self.pass(Point::Effect(stage));
        let mut seen = self.seen.lock();
        // Simulate a crash if one is injected at this point. Also stop the delivery if an earlier simulated crash left
        // the external call's outcome unknown: that is the correct result, and going on would only write a dead letter.
        seen.is_killed |= injection == Some(Injection::Die) || stage == Stage::Uncertain && seen.has_met_dead_owner;
        !seen.is_killed
    }

    fn spare(&self) {
        self.is_spared.store(true, Ordering::Relaxed);
    }
}

/// Returns all keys of the message or the batch, in their stored form.
fn stored_keys(request: Request<'_>) -> Vec<&str> {
    match request {
        Request::Message(message) => [&message.key, &message.business_key]
            .into_iter()
            .flatten()
            .map(EncodedKey::as_str)
            .collect(),
        Request::Batch(batch) => batch.messages.iter().map(|message| message.key.as_str()).collect(),
    }
}

impl Watch {
    /// Handles a failpoint: injects the chosen failure there. Before a commit, it also records the written tables, and
    /// stops refusing writes.
    async fn at(&self, conn: &mut dyn Injector, point: Point) -> Result<(), Error> {
        match self.pass(point) {
            // There is nothing to inject here. For `Die`, the delivery's future is dropped from outside.
            None | Some(Injection::Die) => {}
            Some(Injection::Fail) if point == Point::Committed => {
                return Err(Error::CommitUnknown(injected()));
            }
            Some(Injection::Fail) => return Err(Error::database(Step::Commit)(injected())),
            Some(Injection::Panic) => resume_unwind(Box::new(PANIC)),
            Some(Injection::Kill) => conn.kill().await,
            Some(Injection::RefuseWrite(number)) => {
                let tables = self.seen().tables;
                if let Err(error) = conn.refuse_write(number, &tables).await {
                    self.seen.lock().cannot_refuse = Some(error.to_string());
                    return Err(Error::database(Step::Begin)(error));
                }

                // Note how many claims are open, to recognise below when this handler is about to commit.
                let mut seen = self.seen.lock();
                seen.refusing = Some(seen.open);
            }
        }
        let Point::BeforeCommit { is_outermost } = point else {
            return Ok(());
        };

        // In a delivery without a fault, find out which tables the body writes to. Later steps refuse writes to those.
        if self.learns() {
            let tables = conn.written().await;
            let tables = tables.map_err(Error::database(Step::Commit))?;
            self.seen.lock().tables.extend(tables);
        }
        // Let writes succeed again only when the handler whose write was made to fail is about to commit. A nested
        // handler, which was called with that handler's transaction, reaches this point earlier, and does not count.
        let is_over = |seen: &Observations| seen.refusing.is_some_and(|open| is_outermost || seen.open < open);
        if is_over(&self.seen()) {
            let writes = conn.allow_writes().await;
            let writes = writes.map_err(Error::database(Step::Commit))?;
            let mut seen = self.seen.lock();
            seen.refusing = None;
            seen.writes = Some(writes);
        }
        Ok(())
    }
}

const PANIC: &str = "idem::testing has panicked here";

fn injected() -> sqlx::Error {
    let text = "idem::testing has cut the connection here";
    sqlx::Error::Io(std::io::Error::new(ErrorKind::ConnectionReset, text))
}

/// Wraps the user's delivery future, to observe its failpoints and catch its panics. It resolves to `Cancelled` at its
/// `cancel_at`th wait, or when the run is killed. Its owner then drops it, which cancels the delivery.
pub(crate) struct WatchedDelivery<'p> {
    pub(crate) watch: Arc<Watch>,
    pub(crate) cancel_at: Option<usize>,
    pub(crate) waits: usize,
    pub(crate) future: BoxFuture<'p, Result<(), BoxError>>,
}

/// How a run ended.
pub(crate) enum RunEnd {
    Returned(Result<(), BoxError>),
    Cancelled,
    Panicked(String),
}

impl Future for WatchedDelivery<'_> {
    type Output = RunEnd;

    /// Polls the delivery with the failpoints turned on, and counts its await points. Ends early with `Cancelled` at
    /// the chosen await point, or if the delivery is to die as if its process had crashed.
    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        // The failpoints find their watcher in a thread-local, so set that for this poll only.
        let watcher: Arc<dyn Watcher + Send + Sync> = Arc::clone(&self.watch) as _;
        let outer = failpoints::replace(Some(watcher));
        let polled = catch_unwind(AssertUnwindSafe(|| self.future.as_mut().poll(context)));
        failpoints::replace(outer);
        let is_spared = self.watch.is_spared.swap(false, Ordering::Relaxed);
        let is_killed = self.watch.seen.lock().is_killed;
        match polled {
            Ok(Poll::Ready(output)) => Poll::Ready(RunEnd::Returned(output)),
            Ok(Poll::Pending) if is_killed => Poll::Ready(RunEnd::Cancelled),
            // This wait does not count as an await point at which to cancel.
            Ok(Poll::Pending) if is_spared => Poll::Pending,
            Ok(Poll::Pending) => {
                self.waits += 1;
                if self.cancel_at == Some(self.waits) {
                    return Poll::Ready(RunEnd::Cancelled);
                }
                Poll::Pending
            }
            Err(panic) => Poll::Ready(RunEnd::Panicked(text_of(&*panic))),
        }
    }
}

/// Returns the message of a caught panic.
fn text_of(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    text.unwrap_or("a value that is not text").to_owned()
}
