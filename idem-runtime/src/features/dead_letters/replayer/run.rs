//! The replayer's loop: it replays the dead letters that are marked for replay, and reports those that stay marked to
//! the health monitor.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::backend::tables::{LEASES, LETTERS};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::background::lease::Lease;
use crate::features::background::poll::{self, MOST_COUNTED, Question, TICK, count_differs, exists};
use crate::features::background::schedule::Schedule;
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::queries::read_all;
use crate::features::dead_letters::replayer::replay::End;
use crate::features::dead_letters::replayer::untried::PAGE;
use crate::features::dead_letters::replayer::{ReplayHandler, Replayer, Replays};
use crate::features::dead_letters::telemetry;
use crate::features::health::HealthText;
use crate::features::{format, reach};
use crate::util::erased::erased;
use crate::util::sqlx_internals::timeout;
use crate::verdict::group;

/// How often an idle replayer counts its dead letters, if there are too many for its poll to notice a change.
const RECOUNT: Duration = Duration::from_mins(1);

/// Flags for a graceful shutdown. While the loop holds a lease, a shutdown waits for the current replay to end. At any
/// other time, the loop is simply dropped.
#[derive(Default)]
pub(super) struct Shutdown {
    has_lease: AtomicBool,
    is_requested: AtomicBool,
}

impl Shutdown {
    pub(super) fn is_requested(&self) -> bool {
        self.is_requested.load(Relaxed)
    }
}

/// What a run has done so far.
#[derive(Default)]
pub(super) struct RunTally {
    pub(super) replays: Replays,
    /// For each dead letter that should have been replayed and was not, the reason, by id. Any entry makes the replayer
    /// unhealthy.
    pub(super) stuck: BTreeMap<i64, HealthText>,
    /// By id, why a dead letter waits on purpose, such as for an earlier version. These leave the replayer healthy.
    waiting: BTreeMap<i64, HealthText>,
    /// How many dead letters the handlers have, if they were counted for the metrics.
    letters: Option<u64>,
}

impl RunTally {
    /// Counts how a replay ended. If the dead letter still has to be replayed, also remembers why, for the health
    /// report.
    pub(super) fn note(&mut self, consumer: &str, id: i64, end: &End) {
        let (count, outcome, error) = match end {
            End::Done => (&mut self.replays.done, "done", None),
            End::Failed(error) => (&mut self.replays.failed, "failed", Some(error.as_str())),
            _ => (&mut self.replays.postponed, "postponed", None),
        };
        *count += 1;
        telemetry::replayed(consumer, id, outcome, error);
        self.stuck.remove(&id);
        self.waiting.remove(&id);

        // Keep only the error's pattern, without ids and quoted values, because a handler's error may hold personal data.
        let of_handler = |error| HealthText {
            full: group::pattern(error),
            open: Some(HealthText::WITHHELD.to_owned()),
        };
        let (letters, why) = match end {
            End::Early(State::Replay, error) | End::Postponed(error) => (&mut self.waiting, of_handler(error)),
            End::Blocked(error) | End::Outage(error) | End::Interrupted(error) => (&mut self.stuck, of_handler(error)),
            End::Hung(why) => (&mut self.stuck, why.into()),
            End::Done | End::Failed(_) | End::Early(..) => return,
        };
        let reason = why.map(|why| format!("dead letter {id} of `{consumer}` is still marked for replay: {why}"));
        letters.insert(id, reason);
    }
}

impl<DB: Backend> Replayer<'_, DB> {
    /// Replays in a loop, for as long as the future is polled. It may be dropped at any point. It returns only when the
    /// pool is closed, within ten seconds, and tries again after any other error.
    pub async fn run(&self) -> Error {
        let shutdown = Shutdown::default();
        loop {
            if let Err(closed) = self.runs(&shutdown).await {
                return closed;
            }
        }
    }

    /// Like [`run`](Self::run), until `stop` completes. It then lets the present replay end, and starts no other.
    ///
    /// # Errors
    ///
    /// If the pool is closed.
    pub async fn run_until(&self, stop: impl Future) -> Result<(), Error> {
        let shutdown = Shutdown::default();
        match select(pin!(stop), erased(self.runs(&shutdown))).await {
            Either::Left((_, runs)) if shutdown.has_lease.load(Relaxed) => {
                shutdown.is_requested.store(true, Relaxed);
                runs.await
            }
            Either::Left(_) => Ok(()),
            Either::Right((ended, _)) => ended,
        }
    }

    /// Replays at the configured interval, until a shutdown is requested or the pool is closed.
    async fn runs(&self, shutdown: &Shutdown) -> Result<(), Error> {
        let runs = async {
            let mut schedule = Schedule::start("replayer", &self.pool, self.every);
            loop {
                let mut run = RunTally::default();
                let result = erased(self.replay_marked(&mut run, shutdown)).await;
                let result = result.inspect_err(&self.on_error);
                if shutdown.is_requested() {
                    return Ok(());
                }
                let is_idle = result.is_ok() && run.stuck.is_empty() && run.waiting.is_empty();
                if is_idle && (TICK..=RECOUNT).contains(&self.every) {
                    schedule.next_after(self.rest(run.letters)).await?;
                } else {
                    schedule.next(result).await?;
                }
            }
        };
        self.supervisor.watch(&self.pool, runs).await
    }

    /// Waits until a dead letter may be marked for replay, or their number may have changed from `letters`. It only adds
    /// to the poll that all idle loops share.
    async fn rest(&self, letters: Option<u64>) {
        let consumers = self.handlers.values().flat_map(|handler| &handler.consumers);
        let consumers = one_of("consumer", consumers.map(|consumer| DB::SYNTAX.literal(consumer)));
        let rows = format!("idem_dead_letters WHERE {consumers}");
        let is_marked = exists(&format!("{rows} AND state = 'replay'"));
        let condition = match letters {
            None => is_marked,
            Some(0) => exists(&rows),
            // One marked letter outweighs all that are missing, so the consumers are only listed once.
            Some(letters @ ..MOST_COUNTED) => format!(
                "(SELECT coalesce(sum(CASE WHEN state = 'replay' THEN {MOST_COUNTED} ELSE 1 END), 0) \
                 FROM (SELECT state FROM {rows} LIMIT {MOST_COUNTED}) AS c) <> {letters}"
            ),
            Some(letters) => format!("{is_marked} OR {}", count_differs(&rows, letters)),
        };
        let questions = [Question::new(self.every, condition)];
        let polled = poll::until(&self.pool, &questions);
        if letters < Some(MOST_COUNTED) {
            polled.await;
        } else {
            timeout(RECOUNT, polled).await.ok();
        }
    }

    /// Replays marked letters until none is left that can be replayed now. It skips a consumer that another worker is
    /// replaying.
    ///
    /// # Errors
    ///
    /// [`Error`] if the letters cannot be read or updated, or have a newer [format](crate::sql::FORMAT). They stay
    /// marked. [`Error::Unfit`] if row-level security may hide some, after the others were replayed.
    pub async fn run_once(&self) -> Result<Replays, Error> {
        self.replay_marked(&mut RunTally::default(), &Shutdown::default()).await
    }

    /// Replays the marked dead letters of every handler once, and updates the health monitor. Returns the counts of the
    /// replays, or the first error. One handler's error does not stop the others.
    async fn replay_marked(&self, run: &mut RunTally, shutdown: &Shutdown) -> Result<Replays, Error> {
        let mut result = Ok(());
        for (name, handler) in &self.handlers {
            let replayed = self.under_lease(name, handler, run, shutdown).await;
            if shutdown.is_requested() {
                return replayed.map(|()| run.replays);
            }
            result = result.and(replayed.inspect_err(telemetry::replayer_failed));
        }

        // Finding nothing to replay proves little if this user cannot see the tables' rows, so check that too.
        let tables = [LETTERS.name, LEASES.name];
        if result.is_ok() {
            let seen = self.bounded(reach::check_pool(&self.pool, &tables, Step::Letters));
            result = seen.await.inspect_err(telemetry::replayer_failed);
        }

        // An error or a stuck dead letter makes the run count as failed. Until that is a stall, it is only a wait.
        let error = result.as_ref().err().map(|error| error.to_string().into());
        match error.or(run.stuck.values().next().cloned()) {
            Some(reason) => self.supervisor.failed(reason),
            None => self.supervisor.completed(),
        }
        let mut waits = run.waiting.values().chain(run.stuck.values());
        self.supervisor.monitor.set_wait(waits.next().cloned());
        result.map(|()| run.replays)
    }

    /// Takes the handler's lease, which keeps other processes from replaying the same dead letters, and replays them.
    /// Does nothing if no dead letter is ready, or another process holds the lease.
    async fn under_lease(
        &self,
        name: &str,
        handler: &ReplayHandler<'_, DB>,
        run: &mut RunTally,
        shutdown: &Shutdown,
    ) -> Result<(), Error> {
        // `bounded` gives each step a timeout.
        if self.has_work(handler, run).await? {
            // Fail if a newer release has changed the tables' format.
            self.bounded(format::check(&self.pool, Step::Letters)).await?;
            let name = format!("replay {name}");
            let taken = self.bounded(Lease::take(&self.pool, &name, self.lease, Error::at_letters));
            if let Some(mut lease) = taken.await? {
                shutdown.has_lease.store(true, Relaxed);
                let drained = async {
                    if let Some(check) = &self.lease_check {
                        self.bounded(check.run()).await?;
                    }
                    self.drain(handler, &mut lease, run, shutdown).await
                };
                let drained = drained.await;
                // Ignore a failure to release: the lease then expires by itself.
                self.supervisor.bounded(Duration::ZERO, lease.release()).await.ok();
                shutdown.has_lease.store(false, Relaxed);
                drained?;
            }
        }
        #[cfg(feature = "metrics")]
        {
            let letters = self.bounded(telemetry::measure(&self.pool, &handler.consumers)).await?;
            *run.letters.get_or_insert(0) += letters;
        }
        Ok(())
    }

    /// Whether this process may now replay any of the dead letters that are marked for replay. The check takes no
    /// lease. Otherwise a process that may not replay them would lock out another process that can.
    async fn has_work(&self, handler: &ReplayHandler<'_, DB>, run: &mut RunTally) -> Result<bool, Error> {
        let mut after = 0;
        loop {
            let ids = self.marked(&handler.consumers, after).await?;
            let Some(&last) = ids.last() else { return Ok(false) };
            for id in ids {
                match self.held(self.peek(id, handler).await?.as_ref()) {
                    Some((consumer, end)) if run.waiting.is_empty() => run.note(&consumer, id, &end),
                    Some(_) => self.supervisor.moved(),
                    None => return Ok(true),
                }
            }
            after = last;
        }
    }

    /// Returns a page of the ids above `after`, in order, of the dead letters that are marked for replay. Each consumer
    /// has its own subquery, which the index answers without sorting.
    pub(super) async fn marked(&self, consumers: &[String], after: i64) -> Result<Vec<i64>, Error> {
        let page = format!("ORDER BY id LIMIT {PAGE}");
        // Leave out consumers whose replays the service holds back entirely.
        let is_open = |consumer: &&String| !self.holds.as_ref().is_some_and(|holds| holds.holds_all(consumer));
        let consumers: Vec<&String> = consumers.iter().filter(is_open).collect();
        let of_consumer = |consumer: &String| {
            let consumer = DB::SYNTAX.literal(consumer);
            format!(
                "SELECT id FROM idem_dead_letters WHERE consumer = {consumer} AND state = 'replay' AND id > {after} {page}"
            )
        };

        let select = match &consumers[..] {
            [] => return Ok(Vec::new()),
            [consumer] => of_consumer(consumer),
            all => {
                let pages = all
                    .iter()
                    .map(|consumer| format!("SELECT id FROM ({}) AS page", of_consumer(consumer)));
                format!("{} {page}", pages.collect::<Vec<_>>().join(" UNION ALL "))
            }
        };
        read_all(&self.query(&select).await?, |row| row.number(0))
    }
}
