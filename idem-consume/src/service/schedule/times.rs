//! The times of a cron expression in its time zone.

use std::time::{Duration, SystemTime};

use croner::Cron;
use croner::errors::CronError;
use croner::parser::{CronParser, FixedTimeRule};
use jiff::tz::{TimeZone, TimeZoneDatabase};
use jiff::{Timestamp, ZonedDateTime};

use crate::error::BoxedError;

/// The most ticks that are made up for, or counted as missed. Each costs a search in the calendar.
pub(super) const MOST_TICKS: usize = 10_000;

pub(super) struct Times {
    cron: Cron,
    zone: TimeZone,
}

impl Times {
    pub(super) fn parse(text: &str) -> Result<Self, BoxedError> {
        let text = text.trim();
        let zoned = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ="));
        let (zone, cron) = zoned.and_then(|rest| rest.split_once(' ')).unwrap_or(("UTC", text));
        // Treat every expression without a wildcard in its time, such as `0 2,14 * * *`, as fixed times of day. Each of
        // those times then fires exactly once on a day when daylight saving time starts or ends.
        let parser = CronParser::builder().fixed_time_rule(FixedTimeRule::NoWildcard).build();
        let times = Self {
            cron: parser.parse(cron.trim())?,
            zone: TimeZoneDatabase::bundled().get(zone)?,
        };
        // Refuse an expression that has no future tick.
        times.next(SystemTime::now())?;
        Ok(times)
    }

    fn zoned(&self, time: SystemTime) -> Result<ZonedDateTime, BoxedError> {
        let whole = Timestamp::from_second(Timestamp::try_from(time)?.as_second())?;
        Ok(whole.to_zoned_datetime(self.zone.clone()))
    }

    pub(super) fn next(&self, after: SystemTime) -> Result<SystemTime, BoxedError> {
        match self.cron.find_next_occurrence(&self.zoned(after)?, false) {
            Err(CronError::TimeSearchLimitExceeded) => {
                Err("it names no time that will ever come; check its day and its month".into())
            }
            next => Ok(next?.timestamp().try_into()?),
        }
    }

    /// The latest tick after `last` that has come by `now`.
    pub(super) fn due(&self, last: SystemTime, now: SystemTime) -> Result<Option<Timestamp>, BoxedError> {
        let first = self.next(last)?;
        if first > now {
            return Ok(None);
        }
        let latest = self.cron.find_previous_occurrence(&self.zoned(now)?, true)?.timestamp();
        Ok(Some(latest.max(first.try_into()?)))
    }

    /// The latest `most` of the ticks after `last` that have come by `now`, the oldest first.
    pub(super) fn latest(&self, last: SystemTime, now: SystemTime, most: usize) -> Result<Vec<SystemTime>, BoxedError> {
        let mut ticks = Vec::new();
        let mut until = now;
        while ticks.len() < most
            && let Some(tick) = self.due(last, until)?
        {
            let tick = SystemTime::try_from(tick)?;
            ticks.push(tick);
            until = tick - Duration::from_secs(1);
        }
        ticks.reverse();
        Ok(ticks)
    }

    /// Counts the ticks between these two times, up to [`MOST_TICKS`].
    pub(super) fn count_between(&self, after: SystemTime, before: SystemTime) -> usize {
        let ticks = std::iter::successors(self.next(after).ok(), |tick| self.next(*tick).ok());
        ticks.take_while(|tick| *tick < before).take(MOST_TICKS).count()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn due(cron: &str, last: &str, now: &str) -> Result<Option<String>, BoxedError> {
        let last = SystemTime::try_from(last.parse::<Timestamp>()?)?;
        let now = SystemTime::try_from(now.parse::<Timestamp>()?)?;
        Ok(Times::parse(cron)?.due(last, now)?.map(|tick| tick.to_string()))
    }

    #[test]
    fn a_zone_comes_from_the_bundled_database_even_under_an_old_name() -> Result<(), BoxedError> {
        let tick = due(
            "CRON_TZ=US/Eastern 0 3 * * *",
            "2030-01-01T00:00:00Z",
            "2030-01-01T12:00:00Z",
        )?;
        assert_eq!(tick.as_deref(), Some("2030-01-01T08:00:00Z"));
        assert!(Times::parse("CRON_TZ=US/Nowhere 0 3 * * *").is_err());
        Ok(())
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
    fn ticks_are_made_up_for_exactly_as_they_would_have_come_across_daylight_saving_time() -> Result<(), BoxedError> {
        for cron in ["30 2 * * *", "0 2,14 * * *", "0 1-2 * * *", "*/20 * * * *"] {
            for start in ["2030-03-29T00:00:00Z", "2030-10-25T00:00:00Z"] {
                let times = Times::parse(&format!("CRON_TZ=Europe/Berlin {cron}"))?;
                let last = SystemTime::try_from(start.parse::<Timestamp>()?)?;
                let now = last + Duration::from_hours(100);
                let all = std::iter::successors(times.next(last).ok(), |tick| times.next(*tick).ok());
                let all: Vec<SystemTime> = all.take_while(|tick| *tick <= now).collect();
                assert_eq!(times.latest(last, now, MOST_TICKS)?, all, "{cron} from {start}");

                let latest = times.latest(last, now, 3)?;
                assert_eq!(latest, all[all.len() - 3..]);
                assert_eq!(times.count_between(last, latest[0]), all.len() - 3);
            }
        }
        Ok(())
    }

    #[test]
    fn a_daily_schedule_ticks_once_on_a_day_when_daylight_saving_time_changes() -> Result<(), BoxedError> {
        const CRON: &str = "CRON_TZ=Europe/Berlin 30 2 * * *";
        // In spring, the clocks skip 02:30, so the tick comes at 03:00 local time.
        let tick = due(CRON, "2030-03-30T01:30:00Z", "2030-03-31T12:00:00Z")?;
        assert_eq!(tick.as_deref(), Some("2030-03-31T01:00:00Z"));
        // In autumn, 02:30 occurs twice, and only the first one is a tick.
        let tick = due(CRON, "2030-10-26T00:30:00Z", "2030-10-27T00:30:00Z")?;
        assert_eq!(tick.as_deref(), Some("2030-10-27T00:30:00Z"));
        assert_eq!(due(CRON, "2030-10-27T00:30:00Z", "2030-10-27T12:00:00Z")?, None);
        Ok(())
    }

    #[test]
    fn a_schedule_with_several_fixed_hours_ticks_once_for_each_when_daylight_saving_time_changes()
    -> Result<(), BoxedError> {
        for cron in [
            "CRON_TZ=Europe/Berlin 0 2,14 * * *",
            "CRON_TZ=Europe/Berlin 0 1-2 * * *",
        ] {
            assert_eq!(due(cron, "2030-10-27T00:00:00Z", "2030-10-27T12:00:00Z")?, None);
            let tick = due(cron, "2030-03-31T00:00:00Z", "2030-03-31T11:00:00Z")?;
            assert_eq!(tick.as_deref(), Some("2030-03-31T01:00:00Z"));
        }
        // An hourly schedule is not a list of fixed times, so it also ticks in the hour that is repeated in autumn.
        let hourly = "CRON_TZ=Europe/Berlin 0 * * * *";
        let tick = due(hourly, "2030-10-27T00:00:00Z", "2030-10-27T01:30:00Z")?;
        assert_eq!(tick.as_deref(), Some("2030-10-27T01:00:00Z"));
        Ok(())
    }
}
