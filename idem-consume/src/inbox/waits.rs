//! Stores, counts and monitors the messages that wait in the inbox for one consumer's handlers. Each such row is a
//! *copy* of a message for one handler.

mod siblings;

use std::collections::HashMap;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use idem::inbox::{Queue, State};
use idem::internal::{HandlerOrder, NewRow, recorded_consumers};
use idem::{Backend, Policy};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use crate::delivery::outages::Outages;
use crate::delivery::result::LaggingCall;
use crate::delivery::state::{Wait, WaitReason};
use crate::delivery::workload::Workload;
use crate::error::Error;
use crate::health::finding::Finding;
use crate::health::status::{Impairment, Status};
use crate::health::wait::later;
use crate::inbox::commands::{Command, LeaseRequest};
use crate::inbox::order::CopyOrder;
use crate::inbox::statement::SharedStatement;
use crate::replicas::Peers;

/// The delay of a copy that waits for an earlier handler. It only decides if no process makes the check in `siblings.rs`.
const SIBLING_DELAY: Duration = Duration::from_mins(10);

/// How a consumer's messages wait in the inbox: see [`Consumer::wait_in_inbox`](crate::Consumer::wait_in_inbox).
#[derive(Debug, Clone)]
#[must_use]
pub struct Waiting {
    pub(crate) max_messages: u64,
    pub(crate) has_own_limit: bool,
    pub(crate) lease: Duration,
    pub(crate) overtakes_missing_rows: bool,
}

impl Waiting {
    /// Creates the default settings. Each method's documentation gives its default.
    pub fn new() -> Self {
        Self {
            max_messages: 100_000,
            has_own_limit: false,
            lease: Duration::from_secs(15),
            overtakes_missing_rows: false,
        }
    }

    /// How many copies may wait for this consumer's handlers. Beyond that, it holds messages as it would without an
    /// inbox, soon takes no more, and is unhealthy. Processes count every five seconds, so several can exceed the limit
    /// together. The messages of a busy handler may fill nine tenths of this, to let those of
    /// other handlers pass. Default: 100,000, and no limit for messages that come from an inbox.
    pub fn max_messages(mut self, messages: u64) -> Self {
        self.max_messages = messages;
        self.has_own_limit = true;
        self
    }

    /// After how long the messages that a dead or frozen process has taken go to another, from a second to an hour. A
    /// process that is alive extends its leases, so a handler may take longer. Default: 15 seconds.
    pub fn lease(mut self, time: Duration) -> Self {
        self.lease = time.clamp(Duration::from_secs(1), Duration::from_hours(1));
        self
    }

    /// Lets the later messages of a key overtake one that has failed with `sqlx::Error::RowNotFound`. Choose this if one
    /// of them may be the message that writes the row. A violated foreign key counts too. Delayed messages then overtake it as well.
    pub fn overtake_missing_rows(mut self) -> Self {
        self.overtakes_missing_rows = true;
        self
    }
}

impl Default for Waiting {
    fn default() -> Self {
        Self::new()
    }
}

/// The state that a consumer's two receive loops share. One reads the broker, and stores messages in the inbox when a
/// handler has to wait. The other reads those messages back from the inbox.
pub(crate) struct Waits<DB: Backend> {
    queue: Queue<DB>,
    pub(crate) settings: Waiting,
    /// The `consumer` name of each handler.
    pub(crate) handlers: Vec<&'static str>,
    /// Notified when a message has been stored in the inbox, to wake the task that reads them.
    pub(crate) stored: Notify,
    /// Notified when a copy may be waiting for an earlier handler of its message.
    pub(super) may_have_siblings: Notify,
    workloads: Vec<Arc<Workload>>,
    handler_orders: Vec<HandlerOrder>,
    outages: Arc<Outages>,
    policy: Policy,
    status: Arc<Status>,
    peers: Arc<Peers>,
    inserts: SharedStatement<Vec<NewRow>, ()>,
    pub(crate) order: CopyOrder<DB>,
    state: Mutex<WaitsState>,
}

#[derive(Default)]
struct WaitsState {
    /// For each handler whose inbox rows are left to other processes, the time during which this one does not fetch them.
    left_to_others: HashMap<String, Range<Instant>>,
    /// The channel to the task that reads the rows.
    reader: Option<mpsc::UnboundedSender<Command>>,
    copies: u64,
    /// Whether a busy handler's message has been stored since the inbox was last empty.
    has_backlog: bool,
    full: Option<Impairment>,
    postdated: Option<Impairment>,
}

impl<DB: Backend> Waits<DB> {
    pub(crate) fn new(
        queue: Queue<DB>,
        settings: Waiting,
        handlers: Vec<&'static str>,
        policy: Policy,
        outages: Arc<Outages>,
        status: Arc<Status>,
        peers: Arc<Peers>,
    ) -> Self {
        Self {
            inserts: SharedStatement::inserting(queue.clone(), 1),
            order: CopyOrder::new(queue.clone()),
            queue,
            settings,
            handlers,
            stored: Notify::new(),
            may_have_siblings: Notify::new(),
            workloads: Vec::new(),
            handler_orders: Vec::new(),
            outages,
            policy,
            status,
            peers,
            state: Mutex::default(),
        }
    }

    /// Adds the handlers' work in this process, which shows whether one of them hangs.
    pub(crate) fn with_workloads(self, workloads: Vec<Arc<Workload>>) -> Self {
        Self { workloads, ..self }
    }

    /// Adds which handlers wait for which.
    pub(crate) fn with_handler_orders(self, handler_orders: Vec<HandlerOrder>) -> Self {
        Self { handler_orders, ..self }
    }

    /// Inserts a message's copies in one transaction, and wakes the task that delivers such rows. Fails if the inbox is
    /// full. `reason` is that of the first copy.
    pub(crate) async fn store(&self, rows: Vec<NewRow>, reason: WaitReason) -> Result<(), String> {
        self.reserve(rows.len(), reason)?;
        let stored = self.inserts.submit(rows).await;
        self.stored.notify_one();
        stored
    }

    /// Inserts the copy for a call that is running, and has it delivered in this process together with the call.
    pub(crate) async fn store_running(&self, row: NewRow, call: LaggingCall) -> Result<(), String> {
        self.reserve(1, WaitReason::Busy)?;
        let (stored, answer) = oneshot::channel();
        let request = Command::Lease(Box::new(LeaseRequest { row, call, stored }));
        let reader = self.state.lock().reader.clone();
        match reader {
            Some(reader) => drop(reader.send(request)),
            None => drop(request),
        }
        answer.await.map_err(|_| "the copy could not be stored".to_owned())
    }

    pub(super) fn set_reader(&self, reader: mpsc::UnboundedSender<Command>) {
        self.state.lock().reader = Some(reader);
    }

    /// Whether a busy handler's messages may move to the inbox. They leave a tenth of it to messages that fail.
    pub(crate) fn has_room_for_backlog(&self) -> bool {
        let most = self.settings.max_messages;
        self.state.lock().copies < most - most / 10
    }

    /// Counts more waiting rows. If there are already `max_messages`, fails instead. That makes the consumer
    /// unhealthy, unless a handler's backlog has filled the inbox, which is no worse than a backlog at the broker.
    fn reserve(&self, rows: usize, reason: WaitReason) -> Result<(), String> {
        let mut state = self.state.lock();
        let most = self.settings.max_messages;
        state.has_backlog |= reason == WaitReason::Busy;
        if state.copies < most {
            state.copies += rows as u64;
            return Ok(());
        }
        if state.has_backlog && matches!(reason, WaitReason::Busy | WaitReason::Behind | WaitReason::Sibling) {
            return Err("the inbox has no room for more of the backlog".to_owned());
        }
        let reason = format!("the inbox is full: {most} messages are waiting, which is the source's `max_messages`");
        state.full.get_or_insert_with(|| self.status.impair(&reason));
        // Also add a warning. The health shows only one reason for being unhealthy, which is usually the outage that
        // filled the inbox.
        let remedy = "fix the outage, or raise `Waiting::max_messages`. Until then, messages stay at the broker";
        self.status.warn(Some(Finding::warning("inbox", &reason, remedy)));
        Err(reason)
    }

    /// Whether this process may fetch the handler's rows from the inbox now. It may not while the handler is paused,
    /// has an outage, or is left to other processes.
    pub(crate) fn takes_copies_of(&self, handler: &str) -> bool {
        let left = self.state.lock().left_to_others.get(handler).cloned();
        let is_left_to_others = left.is_some_and(|time| time.contains(&Instant::now()));
        !is_left_to_others && !self.outages.refuses(handler) && !self.peers.view().pauses(handler)
    }

    /// Stops fetching the handler's inbox rows for five seconds, beginning `after` this time. Even an idle process looks
    /// for rows more often than that.
    pub(crate) fn leave_to_others(&self, handler: &str, after: Duration) {
        let from = later(Instant::now(), after);
        let time = from..from + Duration::from_secs(5);
        self.state.lock().left_to_others.insert(handler.to_owned(), time);
    }

    /// Until `stop`, regularly counts the rows that wait in the inbox, and checks for a wrong database clock and for
    /// long-lived transaction snapshots. This runs beside the task that delivers the rows, because counting millions of
    /// them may be slow, or exceed the database's time limit.
    pub(crate) async fn watch(&self, stop: &CancellationToken) {
        const EVERY: Duration = Duration::from_secs(5);
        const DEADLINE: Duration = Duration::from_secs(30);
        const COUNT: &str = "count the messages that wait in the inbox";
        let mut snapshot = None;
        let mut snapshot_since = Instant::now();
        while !stop.is_cancelled() {
            let began = Instant::now();
            let counted = timeout(DEADLINE, self.count()).await.map_err(Error::cannot(COUNT));
            let counted = counted.and_then(|counted| counted.map_err(Error::cannot(COUNT)));
            if let Err(error) = &counted {
                self.status.report(error);
            }

            // Rows that were written while the clock was ahead do not look due, so the health has to show them.
            if let Ok(Ok(has_postdated_rows)) = timeout(DEADLINE, self.queue.has_postdated_rows(&self.handlers)).await {
                self.note_postdated_rows(has_postdated_rows);
            }
            // Ignore an error from this query. Some servers hide other clients' transactions, and then only the warning
            // about an old snapshot is lost.
            if let Ok(Ok(oldest)) = timeout(DEADLINE, self.queue.oldest_snapshot()).await {
                // Warn once the same snapshot has been the oldest for four leases, since it keeps finished rows from
                // being removed.
                if oldest != snapshot {
                    snapshot = oldest;
                    snapshot_since = Instant::now();
                } else if oldest.is_some() && snapshot_since.elapsed() >= self.settings.lease * 4 {
                    self.warn_of_snapshot();
                }
            }

            // Pause for ten times as long as the queries took, within bounds. A stop interrupts only this pause, never
            // a query. Dropping a query may close its connection, which would destroy an in-memory database.
            let pause = (began.elapsed() * 10).clamp(EVERY, DEADLINE);
            let has_postdated_rows = self.state.lock().postdated.is_some();
            if counted.is_ok() && self.is_empty() && !has_postdated_rows && snapshot.is_none() {
                stop.run_until_cancelled(self.rest(pause)).await;
            } else {
                timeout(pause, stop.cancelled()).await.ok();
            }
        }
    }

    /// Waits until there may be something to count or to warn of, without a query of its own.
    async fn rest(&self, every: Duration) {
        let stored_here = async {
            while self.is_empty() {
                self.end_idle_outages(|_| false);
                sleep(every).await;
            }
        };
        tokio::select! {
            () = self.queue.rest_from_counting(every) => {}
            () = stored_here => {}
        }
    }

    fn is_empty(&self) -> bool {
        self.state.lock().copies == 0
    }

    /// Keeps the consumer unhealthy while there are rows that were written when the database's clock was ahead. Such
    /// rows do not look due and are never fetched, so nothing else would show that they are stuck.
    fn note_postdated_rows(&self, has_postdated_rows: bool) {
        const REASON: &str = "some messages were written while the database's clock was ahead, so they are not due \
            until it reaches that time again. If the clock is still wrong, correct it. If it is correct, run `idem \
            inbox run --state postdated`";
        let mut state = self.state.lock();
        if !has_postdated_rows {
            state.postdated = None;
        } else if state.postdated.is_none() {
            state.postdated = Some(self.status.impair(REASON));
        }
    }

    fn warn_of_snapshot(&self) {
        let what = "an old snapshot is keeping the database from cleaning up the inbox's finished rows. While it stays \
            open, the table grows, busy ordering keys slow down, and some messages start a few seconds late";
        let remedy = "find the session with the oldest `backend_xmin` in `pg_stat_activity`, such as a `pg_dump`, and \
            end it or run it on a copy of the database";
        self.status.warn(Some(Finding::warning("inbox", what, remedy)));
    }

    /// Refreshes the number of waiting rows from the table, since other processes store and remove rows too.
    async fn count(&self) -> Result<(), idem::Error> {
        let all = self.queue.handlers_with_copies().await?.into_iter();
        let (own, foreign): (Vec<_>, Vec<_>) = all.partition(|name| self.handlers.contains(&&**name));
        let copies = self.queue.count_copies(&own).await?;
        self.warn_of_orphans(foreign).await?;

        // If the inbox is below its limit again, stop reporting it as full.
        let mut state = self.state.lock();
        state.copies = copies;
        self.status.meters.waiting.set_to(state.copies);
        state.has_backlog &= state.copies > 0;
        if state.copies > 0 {
            self.may_have_siblings.notify_one();
        }
        if state.copies < self.settings.max_messages {
            state.full = None;
        }
        drop(state);

        self.end_idle_outages(|handler| own.iter().any(|name| name == handler));
        Ok(())
    }

    /// Warns of each of these handlers with waiting rows, unless it belongs to another version, or to another service
    /// whose consumer has the same name.
    async fn warn_of_orphans(&self, mut handlers: Vec<String>) -> Result<(), idem::Error> {
        let view = self.peers.view();
        handlers.retain(|handler| !view.others.iter().any(|version| version.has(handler)));
        if handlers.is_empty() {
            return Ok(());
        }
        let recorded = recorded_consumers(self.queue.pool()).await?;
        let service = format!("{}/", self.peers.address.service);
        let is_own = |namespace: &String| service.starts_with(&format!("{namespace}/"));
        for handler in handlers {
            if recorded
                .get(&handler)
                .is_some_and(|namespaces| !namespaces.iter().any(is_own))
            {
                continue;
            }
            let what = format!(
                "messages of `{}` wait in the inbox for the handler `{handler}`, which this process does not have",
                self.status.consumer
            );
            let remedy = "deploy a version that has the handler, or drop the messages with `idem inbox drop`";
            self.status.warn(Some(Finding::warning("inbox", what, remedy)));
        }
        Ok(())
    }

    /// Ends the outages of the handlers that have no waiting rows. Otherwise only a call in this process would end one,
    /// and none may come if another process has finished those rows.
    fn end_idle_outages(&self, has_copies: impl Fn(&str) -> bool) {
        // A paused handler is not called either, and its last failure says nothing about the time when it is resumed.
        let view = self.peers.view();
        let is_called = |handler: &str| has_copies(handler) && !view.pauses(handler);
        for handler in self.outages.end_idle(is_called) {
            self.policy.end_outage(handler);
        }
    }
}

/// Converts a wait to the form that the table stores.
pub(crate) fn stored_form(wait: Wait, error: Option<&str>) -> idem::internal::Wait {
    idem::internal::Wait {
        state: match wait.reason {
            WaitReason::Ready | WaitReason::Busy => State::Ready,
            WaitReason::Behind | WaitReason::Sibling => State::Behind,
            WaitReason::Failed | WaitReason::MissingRow => State::Failed,
            WaitReason::Outage => State::Outage,
            WaitReason::Early => State::Early,
            WaitReason::InFlight => State::InFlight,
            WaitReason::Snoozed => State::Snoozed,
        },
        is_row_missing: wait.reason == WaitReason::MissingRow,
        after: match wait.reason {
            WaitReason::Sibling => SIBLING_DELAY,
            _ => wait.after,
        },
        attempt: wait.attempt,
        error: error.map(str::to_owned),
        held_up_by: None,
        holds_key: wait.holds_key,
    }
}
