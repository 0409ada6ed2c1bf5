//! Schedules, which add one message to an inbox for each tick, however many processes run them.

use std::ops::Deref;
use std::time::{Duration, SystemTime};

use croner::Cron;
use futures_util::future::BoxFuture;
use idem::inbox::{NewRow, Queue};
use idem::{Backend, Event};
use jiff::tz::TimeZone;
use jiff::{Timestamp, ZonedDateTime};
use sqlx::Pool;
use tokio::time::{sleep, timeout};

use crate::brokers::INBOX;
use crate::delivery::settlement::DEADLINE;
use crate::error::{BoxedError, Error, describe};
use crate::service::builder::Service;
use crate::service::health::Probe;
use crate::service::lifecycle::{Ended, Loop, Stop};
use crate::service::routes::Routes;

/// The longest time for which the database's clock is not read. A suspended machine's timers are late.
const LONGEST_SLEEP: Duration = Duration::from_mins(1);

impl<DB: Backend, S> Service<DB, S> {
    /// Adds a message of this type to the service's inbox at each tick of a cron expression, such as `0 3 * * *`. A sixth
    /// field at the front gives seconds. Times are in UTC, unless the expression begins with a zone, as in
    /// `CRON_TZ=Europe/Berlin 0 3 * * *`.
    ///
    /// All processes together make one message for each tick, by the database's clock. After downtime, only the latest
    /// missed tick gets one. The payload is the tick's time as a JSON string in RFC 3339, and the id is `TYPE@TIME`. The
    /// type is also the key, so a run waits for the one before it.
    ///
    /// The service does not start if the expression is invalid, or if no inbox has a route for the type.
    pub fn schedule(mut self, kind: impl Into<String>, cron: impl Into<String>) -> Self {
        self.settings.schedules.push((kind.into(), cron.into()));
        self
    }
}

pub(super) struct Schedule<DB: Backend> {
    queue: Queue<DB>,
    kind: String,
    /// The name under which the last tick is stored. A changed expression is a new schedule, which has missed nothing.
    name: String,
    times: Times,
}

struct Times(Cron, TimeZone);

impl Times {
    fn parse(text: &str) -> Result<Self, BoxedError> {
        let text = text.trim();
        let zoned = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ="));
        let (zone, cron) = zoned.and_then(|rest| rest.split_once(' ')).unwrap_or(("UTC", text));
        let times = Self(cron.trim().parse()?, TimeZone::get(zone)?);
        times.next(SystemTime::now())?;
        Ok(times)
    }

    fn zoned(&self, time: SystemTime) -> Result<ZonedDateTime, BoxedError> {
        let whole = Timestamp::from_second(Timestamp::try_from(time)?.as_second())?;
        Ok(whole.to_zoned_datetime(self.1.clone()))
    }

    fn next(&self, after: SystemTime) -> Result<SystemTime, BoxedError> {
        Ok(self
            .0
            .find_next_occurrence(&self.zoned(after)?, false)?
            .timestamp()
            .try_into()?)
    }

    /// The latest tick after `last` that has come by `now`.
    fn due(&self, last: SystemTime, now: SystemTime) -> Result<Option<Timestamp>, BoxedError> {
        let first = self.next(last)?;
        if first > now {
            return Ok(None);
        }
        let latest = self.0.find_previous_occurrence(&self.zoned(now)?, true)?.timestamp();
        Ok(Some(latest.max(first.try_into()?)))
    }
}

impl<DB: Backend> Schedule<DB> {
    pub(super) fn new<S>(
        pool: &Pool<DB>,
        routes: &[impl Deref<Target = Routes<DB, S>>],
        kind: &str,
        cron: &str,
    ) -> Result<Self, Error> {
        let refuse = |what: String| Error::Settings(format!("the schedule `{kind}` cannot run: {what}"));
        let times = Times::parse(cron).map_err(|error| {
            refuse(format!(
                "{error}; write it as in `0 3 * * *` or `CRON_TZ=Europe/Berlin 0 3 * * *`"
            ))
        })?;
        let mut inboxes = routes
            .iter()
            .filter(|it| it.reader.system == INBOX && it.has_route(kind));
        let (Some(inbox), None) = (inboxes.next(), inboxes.next()) else {
            return Err(refuse(format!(
                "exactly one inbox needs a route for it, as in `inbox.consumer().on(\"{kind}\", handler)`"
            )));
        };
        let schedule = Self {
            queue: Queue::new(pool, &inbox.name),
            kind: kind.to_owned(),
            name: format!("{kind} {}", &cron[..cron.floor_char_boundary(400)]),
            times,
        };
        let sample = schedule.message(Timestamp::UNIX_EPOCH);
        sample.map_err(|error| refuse(error.to_string()))?;
        Ok(schedule)
    }

    fn message(&self, tick: Timestamp) -> Result<NewRow, BoxedError> {
        let event = Event::new(&self.kind, &tick.to_string()).key(&self.kind);
        Ok(NewRow::message(
            self.queue.name(),
            &format!("{}@{tick}", self.kind),
            event,
        )?)
    }

    /// Adds the message of a tick that is due, and returns the time until the next one.
    async fn tick(&self) -> Result<Duration, BoxedError> {
        let [now, last] = self.queue.last_tick(&self.name).await?;
        if let Some(tick) = self.times.due(last, now)? {
            self.queue
                .tick(&self.name, tick.try_into()?, self.message(tick)?)
                .await?;
            return Ok(Duration::ZERO);
        }
        Ok(self.times.next(now)?.duration_since(now).unwrap_or_default())
    }
}

/// The harness keeps the time itself.
#[cfg(feature = "testing")]
impl<DB: Backend> Schedule<DB> {
    pub(super) fn next(&self, after: SystemTime) -> Option<SystemTime> {
        self.times.next(after).ok()
    }

    pub(super) async fn send(&self, tick: SystemTime) -> Result<(), BoxedError> {
        Ok(self.queue.put(&[self.message(tick.try_into()?)?]).await?)
    }
}

impl<DB: Backend> Loop for Schedule<DB> {
    fn name(&self) -> String {
        format!("schedule {}", self.name)
    }

    fn probe(&self) -> Probe {
        Probe::Supervisor
    }

    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), Ended>> {
        let ticks = async {
            loop {
                match timeout(DEADLINE, self.tick()).await.map_err(BoxedError::from).flatten() {
                    Ok(pause) => sleep(pause.min(LONGEST_SLEEP)).await,
                    Err(error) => return Ended::Failed(describe(&*error)),
                }
            }
        };
        Box::pin(async { stop.token.run_until_cancelled(ticks).await.map_or(Ok(()), Err) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(cron: &str, last: &str, now: &str) -> Result<Option<String>, BoxedError> {
        let [last, now] = [last.parse::<Timestamp>()?, now.parse()?].map(SystemTime::try_from);
        Ok(Times::parse(cron)?.due(last?, now?)?.map(|tick| tick.to_string()))
    }

    #[test]
    fn after_downtime_only_the_latest_tick_is_due() -> Result<(), BoxedError> {
        let last = "2030-01-01T03:00:00Z";
        assert_eq!(due("0 3 * * *", last, "2030-01-02T02:59:59.999Z")?, None);
        for now in ["2030-01-09T03:00:00.001Z", "2030-01-10T02:00:00Z"] {
            assert_eq!(due("0 3 * * *", last, now)?.as_deref(), Some("2030-01-09T03:00:00Z"));
        }
        Ok(())
    }

    #[test]
    fn a_daily_tick_comes_once_on_the_days_that_the_clocks_change() -> Result<(), BoxedError> {
        const CRON: &str = "CRON_TZ=Europe/Berlin 30 2 * * *";
        // In spring, 02:30 does not exist.
        let tick = due(CRON, "2030-03-30T01:30:00Z", "2030-03-31T12:00:00Z")?;
        assert_eq!(tick.as_deref(), Some("2030-03-31T01:00:00Z"));
        // In autumn, it exists twice.
        let tick = due(CRON, "2030-10-26T00:30:00Z", "2030-10-27T00:30:00Z")?;
        assert_eq!(tick.as_deref(), Some("2030-10-27T00:30:00Z"));
        assert_eq!(due(CRON, "2030-10-27T00:30:00Z", "2030-10-27T12:00:00Z")?, None);
        Ok(())
    }
}
