//! Schedules, which add one message to an inbox for each tick, however many processes run them.

mod edits;
mod times;

use std::ops::Deref;
use std::time::{Duration, SystemTime};

use futures_util::future::BoxFuture;
use idem::health::Condition;
use idem::inbox::Queue;
use idem::internal::{NewRow, Ticks};
use idem::replicas::Schedule as Reported;
use idem::{Backend, Event};
use jiff::Timestamp;
use sqlx::Pool;
use tokio::sync::watch;
use tokio::time::{sleep, timeout};

use crate::brokers::INBOX;
use crate::delivery::settlement::DEADLINE;
use crate::error::{BoxedError, Error, describe};
use crate::log::announce;
use crate::service::builder::{ScheduleSettings, Service, Settings};
use crate::service::health::Probe;
use crate::service::lifecycle::{Loop, LoopError, Stop};
use crate::service::replica::activity::milliseconds;
use crate::service::routes::Routes;
use crate::service::schedule::edits::LONGEST_SLEEP;
use crate::service::schedule::times::{MOST_TICKS, Times};

/// When a schedule ticks: a cron expression as text.
#[diagnostic::on_unimplemented(
    message = "a schedule takes a type of message and a cron expression, and no handler",
    label = "expected text such as `\"0 3 * * *\"`",
    note = "name the tick's type, and give it a route: `.schedule(\"nightly\", \"0 3 * * *\").on(\"nightly\", handler)`"
)]
pub trait Cron {
    fn into_text(self) -> String;
}

#[diagnostic::do_not_recommend]
impl<T: Into<String>> Cron for T {
    fn into_text(self) -> String {
        self.into()
    }
}

impl<DB: Backend, S> Service<DB, S> {
    /// Adds a message of this type to the service's inbox at each tick of a cron expression, such as `0 3 * * *`. A sixth
    /// field at the front gives seconds. Times are in UTC, unless the expression begins with a zone, as in
    /// `CRON_TZ=Europe/Berlin 0 3 * * *`. The zones are compiled into your program, so that all replicas agree. When a
    /// country changes its rules, `cargo update` brings the new ones. If you give both a day of the month and a weekday, as in
    /// `0 3 1 * MON`, either one makes a tick.
    ///
    /// All processes together make one message for each tick, by the database's clock. After downtime, only the latest
    /// missed tick gets one, and the log says how many were left out; see also
    /// [`schedule_with_backfill`](Self::schedule_with_backfill). The payload is the tick's time as a JSON string in RFC 3339, and the id is `TYPE@TIME`. The
    /// type is also the key, so a run waits for the one before it.
    ///
    /// If a tick comes while an earlier one is unfinished, the service logs a warning, and its health has a
    /// [`wait`](super::Part::wait). To leave such ticks out, use [`schedule_unless_busy`](Self::schedule_unless_busy).
    ///
    /// If you edit the expression, the new one continues where the old one has stopped. So it gets a tick that falls into
    /// the deploy, and none from before.
    ///
    /// A schedule that was left out of the program for a while counts as downtime, and makes up for its ticks when it comes back.
    /// To start afresh instead, give it a type that it has never had, such as `nightly.v2`.
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// #[idempotent(key = "id", consumer = "cleanup")]
    /// async fn clean_up(tx: &mut Tx<Postgres>, id: MessageId) -> anyhow::Result<()> {
    ///     sqlx::query("DELETE FROM sessions WHERE expires_at < now()").execute(tx).await?;
    ///     Ok(())
    /// }
    ///
    /// async fn run(pool: sqlx::PgPool) -> anyhow::Result<()> {
    ///     let service = Service::new(&pool, "shop").schedule("nightly", "0 3 * * *").on("nightly", clean_up);
    ///     Ok(service.run().await?)
    /// }
    /// ```
    ///
    /// # Failures
    ///
    /// The service does not start if the expression is invalid, or unless exactly one inbox has a route for the type.
    /// If the handler fails, the tick is retried or becomes a dead letter, like any other message.
    ///
    /// If the database's clock goes back past a tick, the service is unhealthy until the clock has caught up, or you
    /// run the statement that its health gives.
    ///
    /// # Daylight saving time and other services
    ///
    /// When daylight saving time begins or ends, fixed times, as in `0 2,14 * * *`, come once. An expression with `*`
    /// or a step in its time keeps its pace, so it also ticks in a repeated hour.
    ///
    /// All services that schedule one type in one inbox need the same expressions. A different one counts as an edit.
    pub fn schedule(self, kind: impl Into<String>, cron: impl Cron) -> Self {
        self.add_schedule(ScheduleSettings {
            kind: kind.into(),
            cron: cron.into_text(),
            skips_if_busy: false,
            most_ticks: 1,
        })
    }

    /// Like [`schedule`](Self::schedule), but skips a tick if an earlier one of this type is still in the inbox, because it
    /// is running or waits for its turn or a retry. A skipped tick is not made up for.
    pub fn schedule_unless_busy(self, kind: impl Into<String>, cron: impl Cron) -> Self {
        self.add_schedule(ScheduleSettings {
            kind: kind.into(),
            cron: cron.into_text(),
            skips_if_busy: true,
            most_ticks: 1,
        })
    }

    /// Like [`schedule`](Self::schedule), but after downtime it sends each missed tick, the oldest first. If more than
    /// `limit` are due, it sends the latest `limit` of them, and logs how many it has left out.
    ///
    /// A new type has no missed ticks, but one that you have [left out for a while](Self::schedule) does. If a type has several
    /// expressions, each makes up for its own ticks separately.
    ///
    /// The service does not start unless `limit` is between 1 and 10,000.
    ///
    /// ```
    /// use idem::prelude::*;
    ///
    /// fn report_on_each_day(service: Service<Postgres>) -> Service<Postgres> {
    ///     service.schedule_with_backfill("daily.report", "0 3 * * *", 30)
    /// }
    /// ```
    pub fn schedule_with_backfill(self, kind: impl Into<String>, cron: impl Cron, limit: usize) -> Self {
        self.add_schedule(ScheduleSettings {
            kind: kind.into(),
            cron: cron.into_text(),
            skips_if_busy: false,
            most_ticks: limit,
        })
    }

    fn add_schedule(mut self, schedule: ScheduleSettings) -> Self {
        self.settings.schedules.push(schedule);
        self
    }
}

/// The loop that adds a message to an inbox at each tick of one cron expression.
pub(super) struct Schedule<DB: Backend> {
    queue: Queue<DB>,
    kind: String,
    /// The expression, as it is stored.
    cron: String,
    /// All cron expressions that this service has for the message type `kind`.
    current: Vec<String>,
    times: Times,
    skips_if_busy: bool,
    most_ticks: usize,
    /// Set while the handlers are behind the schedule: a tick's message is still in the inbox although the next tick is
    /// due.
    delay: watch::Sender<Option<Condition>>,
    /// Set from a failure until the next try that succeeds. The supervisor alone would call the loop healthy while a try
    /// waits for a lock.
    stall: watch::Sender<Option<Condition>>,
    /// The last and the next tick, for operators.
    reported: watch::Sender<Reported>,
}

impl<DB: Backend> Schedule<DB> {
    /// Creates the schedules that this process runs. A web process runs none.
    pub(super) fn all<S>(
        routes: &[impl Deref<Target = Routes<DB, S>>],
        settings: &Settings<DB>,
    ) -> Result<Vec<Self>, Error> {
        if !settings.consumes {
            return Ok(Vec::new());
        }
        let all = &settings.schedules;
        all.iter()
            .map(|own| Self::new(&settings.pool, routes, own, all))
            .collect()
    }

    /// Creates the schedule that `own` describes. `all` has every schedule of the service. Fails if the cron expression
    /// is invalid, or unless exactly one inbox has a route for the schedule's message type.
    fn new<S>(
        pool: &Pool<DB>,
        routes: &[impl Deref<Target = Routes<DB, S>>],
        own: &ScheduleSettings,
        all: &[ScheduleSettings],
    ) -> Result<Self, Error> {
        let kind = &own.kind;
        let refuse = |what: String| Error::Settings(format!("the schedule `{kind}` cannot run: {what}"));
        let times = Times::parse(&own.cron).map_err(|error| {
            refuse(format!(
                "{error}; write it as in `0 3 * * *` or `CRON_TZ=Europe/Berlin 0 3 * * *`"
            ))
        })?;
        if !(1..=MOST_TICKS).contains(&own.most_ticks) {
            let limit = own.most_ticks;
            return Err(refuse(format!(
                "its limit is {limit} ticks; choose one from 1 to {MOST_TICKS}"
            )));
        }
        let mut inboxes = routes
            .iter()
            .filter(|candidate| candidate.reader.system == INBOX && candidate.has_route(kind));
        let (Some(inbox), None) = (inboxes.next(), inboxes.next()) else {
            return Err(refuse(format!(
                "exactly one inbox needs a route for it, as in `.on(\"{kind}\", handler)`"
            )));
        };

        // The expression becomes part of a row's name in the database, so limit its length.
        let stored = |settings: &ScheduleSettings| settings.cron[..settings.cron.floor_char_boundary(400)].to_owned();
        let mut reported = Reported::default();
        reported.kind.clone_from(kind);
        reported.cron = stored(own);
        let schedule = Self {
            queue: Queue::new(pool, &inbox.name),
            kind: kind.clone(),
            cron: stored(own),
            current: all.iter().filter(|other| other.kind == *kind).map(stored).collect(),
            times,
            skips_if_busy: own.skips_if_busy,
            most_ticks: own.most_ticks,
            delay: watch::Sender::new(None),
            stall: watch::Sender::new(None),
            reported: watch::Sender::new(reported),
        };
        // Build one message now, so that a type that cannot be stored fails at startup.
        let sample = schedule.message(Timestamp::UNIX_EPOCH);
        sample.map_err(|error| refuse(error.to_string()))?;
        Ok(schedule)
    }

    pub(super) fn subscribe(&self) -> watch::Receiver<Reported> {
        self.reported.subscribe()
    }

    fn name_with(&self, cron: &str) -> String {
        format!("{} {cron}", self.kind)
    }

    fn message(&self, tick: Timestamp) -> Result<NewRow, BoxedError> {
        let event = Event::new(&self.kind, &tick.to_string()).key(&self.kind);
        Ok(NewRow::message(
            self.queue.name(),
            &format!("{}@{tick}", self.kind),
            event,
        )?)
    }

    /// Adds the messages of the ticks that are due, and returns how long to sleep: until the next tick, or not at all if one
    /// was due.
    async fn tick(&self) -> Result<Duration, BoxedError> {
        // Read the database's clock and the stored ticks. Ticks up to `last` are already dealt with.
        let ticks = self.queue.ticks(&self.kind).await?;
        let now = ticks.now;
        let name = self.name_with(&self.cron);
        let last = edits::last_tick(&ticks, &self.cron, &self.current);
        let next = self.times.next(now);

        // If `last` is so far in the future that it would swallow the next tick, the clock has gone back.
        if last > now + LONGEST_SLEEP && next.as_ref().is_ok_and(|next| *next <= last) {
            return Err(clock_has_gone_back(last, now)?.into());
        }

        // Record that a process runs this expression, and show in the health whether its handler is behind.
        self.queue.watch_schedule(&name, last).await?;
        self.report_delay(&ticks);
        self.report_ticks(last, next.as_ref().ok().copied());

        // Only the latest due ticks get messages. `schedule_unless_busy` skips even those while an earlier one is
        // unfinished.
        let due = self.times.latest(last, now, self.most_ticks)?;
        if let (Some(&first), Some(&latest)) = (due.first(), due.last()) {
            let mut messages = Vec::new();
            for tick in due.into_iter().filter(|_| !self.skips(&ticks)) {
                messages.push(self.message(tick.try_into()?)?);
            }
            if self.queue.tick(&name, first..=latest, messages).await? {
                self.log_missed_ticks(last, first)?;
            }
            return Ok(Duration::ZERO);
        }

        // Mark the ticks of removed expressions as skipped, or a rollback of the deploy would send them as missed ones.
        for (cron, tick) in edits::obsolete_ticks(&ticks, &self.current) {
            self.queue.skip_ticks(&self.name_with(cron), tick).await?;
        }
        Ok(next?.duration_since(now).unwrap_or_default())
    }

    /// Logs the ticks between these two times, which get no message.
    fn log_missed_ticks(&self, last: SystemTime, first_due: SystemTime) -> Result<(), BoxedError> {
        let missed = self.times.count_between(last, first_due);
        if missed > 0 {
            let part = self.name();
            let may_be_more = missed == MOST_TICKS;
            let first = Timestamp::try_from(self.times.next(last)?)?.to_string();
            announce!(WARN, "a schedule has missed ticks", part, missed, may_be_more, first);
        }
        Ok(())
    }

    fn skips(&self, ticks: &Ticks) -> bool {
        self.skips_if_busy && unfinished(ticks).is_some()
    }

    fn report_ticks(&self, last: SystemTime, next: Option<SystemTime>) {
        // For a new expression, `last` is only the time from which its ticks count.
        let before = last.checked_sub(Duration::from_secs(1));
        let is_tick = before.is_some_and(|before| self.times.next(before).is_ok_and(|tick| tick == last));
        self.reported.send_modify(|reported| {
            reported.last = is_tick.then(|| milliseconds(last));
            reported.next = next.map(milliseconds);
        });
    }

    fn report_failure(&self, reason: &str) {
        self.stall.send_modify(|stall| {
            let since = stall.as_ref().map_or_else(SystemTime::now, |earlier| earlier.since);
            *stall = Some(Condition::new(reason, since));
        });
    }

    /// Notes in the health whether the handlers are behind the schedule, and logs a warning when they fall behind.
    fn report_delay(&self, ticks: &Ticks) {
        // The handlers are behind if a tick's message is still in the inbox when the following tick is due. For a tick
        // that was made up for, that is the first one after it was sent.
        let delay = unfinished(ticks).and_then(|(tick, sent)| {
            let next = self.times.next(sent.max(tick.try_into().ok()?)).ok()?;
            if next > ticks.now {
                return None;
            }
            let consequence = if self.skips_if_busy {
                "later ticks are skipped"
            } else {
                "later ticks pile up. Fix or speed up the schedule's handler, or use `schedule_unless_busy`"
            };
            let reason = format!("the schedule's tick of {tick} is unfinished, so {consequence}");
            Some(Condition::new(reason, next))
        });

        // Log only when the delay begins.
        if let Some(delay) = &delay
            && self.delay.borrow().is_none()
        {
            let part = self.name();
            let reason = &delay.reason;
            announce!(WARN, "a schedule is faster than its handler", part, reason);
        }
        self.delay.send_replace(delay);
    }
}

/// The oldest tick that is still in the inbox, and when its message was sent.
fn unfinished(ticks: &Ticks) -> Option<(Timestamp, SystemTime)> {
    let (id, sent) = ticks.unfinished.as_ref()?;
    let (_, time) = id.rsplit_once('@')?;
    Some((time.parse().ok()?, *sent))
}

/// Returns the error's text for a last tick that lies in the future. The schedule does not reset itself, because only
/// an operator can tell which time is right. If it is the later one, a reset would repeat ticks.
fn clock_has_gone_back(last: SystemTime, now: SystemTime) -> Result<String, BoxedError> {
    let last = Timestamp::try_from(last)?;
    let now = Timestamp::try_from(now)?;
    Ok(format!(
        "the database's clock has gone back, so the schedule will not run before {last:.0}. If the clock is wrong, \
         correct it. If it is correct, run `DELETE FROM idem_leases WHERE name LIKE 'schedule %' AND token > {}`",
        (now.as_second() + 60) * 1000
    ))
}

/// These methods let the test harness send ticks by its simulated clock, instead of the database's.
#[cfg(feature = "testing")]
impl<DB: Backend> Schedule<DB> {
    pub(super) fn next(&self, after: SystemTime) -> Option<SystemTime> {
        self.times.next(after).ok()
    }

    pub(super) async fn send(&self, tick: SystemTime) -> Result<(), BoxedError> {
        if self.skips(&self.queue.ticks(&self.kind).await?) {
            return Ok(());
        }
        Ok(self.queue.put(&[self.message(tick.try_into()?)?]).await?)
    }
}

impl<DB: Backend> Loop for Schedule<DB> {
    fn name(&self) -> String {
        format!("schedule {}", self.name_with(&self.cron))
    }

    fn probe(&self) -> Probe {
        Probe::Schedule {
            stall: self.stall.subscribe(),
            wait: self.delay.subscribe(),
        }
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
        let ticks = async {
            loop {
                match timeout(DEADLINE, self.tick()).await.map_err(BoxedError::from).flatten() {
                    Ok(pause) => {
                        self.stall.send_replace(None);
                        sleep(pause.min(LONGEST_SLEEP)).await;
                    }
                    Err(error) => {
                        let reason = describe(&*error);
                        self.report_failure(&reason);
                        return LoopError::Failed(reason);
                    }
                }
            }
        };
        Box::pin(async { stop.token.run_until_cancelled(ticks).await.map_or(Ok(()), Err) })
    }
}
