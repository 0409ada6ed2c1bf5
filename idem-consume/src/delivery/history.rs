//! Counts a handler's calls for each minute, with their durations, and keeps its last errors.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

const MINUTES_KEPT: u64 = 30;
const _: () = assert!(MINUTES_KEPT == idem::replicas::Minute::REPORTED);

const ERRORS_KEPT: usize = 3;

/// Errors may quote personal data, so they are not kept for long.
const ERROR_LIFETIME: Duration = Duration::from_hours(1);

#[derive(Default)]
pub(crate) struct History {
    /// The minutes in which calls have ended, by their number since 1970.
    pub(crate) minutes: BTreeMap<u64, Tally>,
    errors: VecDeque<Failure>,
}

/// The calls of one minute.
#[derive(Default)]
pub(crate) struct Tally {
    pub(crate) calls: u64,
    pub(crate) failed: u64,
    /// How many calls took each [rounded] number of microseconds.
    durations: BTreeMap<u64, u64>,
}

pub(crate) struct Failure {
    pub(crate) message_id: String,
    pub(crate) error: String,
    pub(crate) at: SystemTime,
}

impl History {
    pub(crate) fn note_call(&mut self, duration: Duration, now: SystemTime) {
        let tally = self.tally(now);
        tally.calls += 1;
        *tally.durations.entry(rounded(duration)).or_default() += 1;
    }

    /// Notes that a call which has just ended was a failure.
    pub(crate) fn note_failure(&mut self, message_id: &str, error: &str, now: SystemTime) {
        self.tally(now).failed += 1;
        if self.errors.len() == ERRORS_KEPT {
            self.errors.pop_front();
        }
        self.errors.push_back(Failure {
            message_id: message_id[..message_id.floor_char_boundary(200)].to_owned(),
            error: error[..error.floor_char_boundary(400)].to_owned(),
            at: now,
        });
    }

    pub(crate) fn errors(&self) -> impl Iterator<Item = &Failure> {
        let is_recent = |failure: &&Failure| failure.at.elapsed().unwrap_or_default() < ERROR_LIFETIME;
        self.errors.iter().filter(is_recent)
    }

    fn tally(&mut self, now: SystemTime) -> &mut Tally {
        let minute = now.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() / 60;
        if !self.minutes.contains_key(&minute) {
            self.minutes.retain(|other, _| other.abs_diff(minute) < MINUTES_KEPT);
        }
        self.minutes.entry(minute).or_default()
    }
}

impl Tally {
    /// Returns the microseconds within which this percentage of the calls have ended.
    pub(crate) fn percentile(&self, percent: u64) -> u64 {
        let mut missing = (self.calls * percent).div_ceil(100);
        for (&microseconds, &calls) in &self.durations {
            missing = missing.saturating_sub(calls);
            if missing == 0 {
                return microseconds;
            }
        }
        0
    }
}

/// Rounds a duration to microseconds with four significant bits, which bounds the number of different values.
fn rounded(duration: Duration) -> u64 {
    let microseconds = u64::try_from(duration.as_micros()).unwrap_or(u64::MAX);
    let step = 1 << microseconds.max(1).ilog2().saturating_sub(3);
    microseconds / step * step + step / 2
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_are_within_a_tenth_and_old_minutes_are_forgotten() {
        let mut history = History::default();
        let now = SystemTime::UNIX_EPOCH + Duration::from_mins(100);
        history.note_call(Duration::MAX, now - Duration::from_mins(30));
        for milliseconds in 1..=1000 {
            history.note_call(Duration::from_millis(milliseconds), now);
        }
        assert_eq!(history.minutes.keys().collect::<Vec<_>>(), [&100]);
        let tally = &history.minutes[&100];
        assert!(tally.percentile(50).abs_diff(500_000) < 50_000);
        assert!(tally.percentile(99).abs_diff(990_000) < 99_000);
    }
}
