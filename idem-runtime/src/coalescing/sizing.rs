//! Decides how large the next group may be and how many may run at once, from the measurements of earlier groups.
//!
//! The size grows with each success and halves with each failure, like TCP's window. Successes also build up a budget
//! of saved time, which failures spend. So does a group that succeeds, but takes longer than its members would have
//! alone. When the budget is empty, groups *pause* and deliveries run alone for a while, so groups never cost much.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::backend::options::GroupOptions;

/// The most deliveries in one transaction.
pub const MAX_GROUP_SIZE: usize = 128;

/// The largest group whose members use savepoints. Each takes two of the 64 subtransactions that PostgreSQL keeps in
/// memory.
const MOST_NESTED: usize = 24;

const FIRST_SIZE: usize = 16;

/// The bytes of events that a group aims to stay below.
const BYTES: usize = 1 << 20;

/// Lost time is multiplied by this factor, because a group's locks may have held up this many other transactions.
const HELD_UP: u32 = 8;

/// A pause lasts this many times as long as the group that failed.
const PAUSE: u32 = 20;

/// Batches pause only after this many have failed in a row. A failed batch wastes a single call, and its messages then
/// run alone as they would in a pause, so one bad message must not cost all others their batches.
const FAILING_BATCHES: u32 = 3;

/// A turn is slow if this many would not fit into the turn limit. Faster turns are bound by the processor, which groups
/// always save. Slower ones wait for the network or for the body, and a group adds to that wait.
const QUICK_TURNS: u32 = 64;

/// After this many slow turns in a row, the handler counts as slow.
const SLOW_STREAK: u32 = 8;

/// A delivery alone takes about as long as this many turns.
const TURNS_ALONE: u32 = 3;

/// The range of round-trip times that consist mostly of processor time. A faster check did not ask the database at all.
/// A slower one crossed a network, whose jitter would look like a wait for a processor.
const LOCAL_ROUND_TRIPS: Range<Duration> = Duration::from_micros(10)..Duration::from_micros(150);

/// Throttling allows at least this many groups: while one waits for the disk, two keep the client and the server busy.
const FEWEST_GROUPS: usize = 3;

const MOST_SAVED: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

pub(super) struct Sizing {
    options: GroupOptions,
    window: usize,
    has_failed: bool,
    /// How many groups have failed since the last success.
    failures: u32,
    /// The moving averages of one member's time and bytes.
    turn: Duration,
    bytes: usize,
    saved: Duration,
    /// How many pauses there have been since the last success.
    pauses: u32,
    paused_until: Option<Instant>,
    /// How many turns in a row have been slow.
    slow_turns: u32,
    /// How many transactions there may be at a time, and until when, if that is less than the pool allows.
    throttle: Option<(usize, Instant)>,
}

/// The measurements of one group or batch, and how it ended.
#[derive(Default, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Measurements {
    /// Whether it was one call of a handler with `each`.
    pub(super) is_batch: bool,
    pub(super) is_committed: bool,
    /// Whether it was rolled back for a reason that smaller groups or a pause would not help with.
    pub(super) has_objection: bool,
    /// Whether it lost a conflict, most likely with another transaction of its own queue.
    pub(super) has_conflict: bool,
    pub(super) size: usize,
    pub(super) time: Duration,
    pub(super) turns: Timings,
    pub(super) checks: Timings,
    pub(super) time_of_commit: Duration,
    pub(super) bytes: usize,
}

/// The times of a step that a group takes for each member.
#[derive(Default, Clone, Copy)]
pub(super) struct Timings {
    pub(super) count: u32,
    pub(super) total: Duration,
    least: Duration,
}

impl Timings {
    pub(super) fn add(&mut self, time: Duration) {
        self.least = if self.count == 0 { time } else { time.min(self.least) };
        self.count += 1;
        self.total += time;
    }
}

impl Measurements {
    /// Estimates the least time that the members would have needed without a group. Their commits would have run one
    /// after the other, as they lock the same row, but their bodies could have used the idle connections too.
    fn time_alone(&self, usage: Usage) -> Duration {
        let commits = self.time_of_commit * self.turns.count;
        let running = u32::try_from(usage.running.max(1)).unwrap_or(u32::MAX);
        let idle = u32::try_from(usage.idle).unwrap_or(u32::MAX);
        commits.max((self.turns.total + commits) / running.saturating_add(idle) * running)
    }
}

/// How a queue uses its connections when a group ends.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) running: usize,
    /// How many connections are idle, although deliveries without a guaranteed order wait in the group's lanes.
    pub(super) idle: usize,
}

impl Sizing {
    pub(super) fn new(options: GroupOptions) -> Self {
        Self {
            options,
            window: FIRST_SIZE,
            has_failed: false,
            failures: 0,
            turn: Duration::ZERO,
            bytes: 0,
            saved: Duration::ZERO,
            pauses: 0,
            paused_until: None,
            slow_turns: 0,
            throttle: None,
        }
    }

    /// Returns the largest size for the next group. It is 1 during a pause, and otherwise at least 2, because only
    /// groups give new measurements.
    pub(super) fn size(&self, now: Instant) -> usize {
        if self.paused_until.is_some_and(|until| now < until) {
            return 1;
        }
        let by_time = (self.options.turn_limit / 2).as_nanos() / self.turn.as_nanos().max(1);
        let most = if self.options.nests {
            MOST_NESTED
        } else {
            MAX_GROUP_SIZE
        };
        let bounds = [by_time.try_into().unwrap_or(most), BYTES / self.bytes.max(1), most];
        bounds.into_iter().fold(self.window, usize::min).max(2)
    }

    /// Whether the latest deliveries have been slow.
    pub(super) fn is_slow(&self) -> bool {
        self.slow_turns >= SLOW_STREAK
    }

    /// How many transactions there may be at a time.
    pub(super) fn concurrency(&self, now: Instant) -> usize {
        (self.throttle.filter(|(_, until)| now < *until)).map_or(usize::MAX, |(most, _)| most)
    }

    /// Lowers the number of concurrent groups while they only compete for processors, as TCP Vegas does with its
    /// window. Each group then fits more turns into its time. The check after a turn is always the same work, so its
    /// shortest time divided by its mean time estimates the share of groups that are running rather than waiting.
    fn throttle(&mut self, group: &Measurements, running: usize, now: Instant) {
        let Timings { count, total, least } = group.checks;
        // Do not throttle if turns are much longer than their checks. They wait for something other than a processor,
        // and other groups can use that time.
        if count >= SLOW_STREAK && LOCAL_ROUND_TRIPS.contains(&least) && group.turns.total < 10 * total {
            // Twice as many groups as are at work, and one more, keep the processors busy.
            let twice_at_work = (2 * least * count).as_nanos() * running as u128 / total.as_nanos().max(1);
            let most = usize::try_from(twice_at_work).unwrap_or(usize::MAX).saturating_add(1);
            // Move the limit only by a bounded step, because the times of a single group vary.
            let before = self.concurrency(now).min(running + 1);
            let most = most.clamp(before.div_ceil(2), before + 1).max(FEWEST_GROUPS);
            self.throttle = Some((most, now + self.options.turn_limit));
        }
    }

    /// Records the time of a delivery that ran alone while no groups are formed.
    pub(super) fn ran_alone(&mut self, time: Duration) {
        let mut turn = Timings::default();
        turn.add(time / TURNS_ALONE);
        self.count_turns(turn);
    }

    fn count_turns(&mut self, Timings { count, total, least }: Timings) {
        let quick = self.options.turn_limit / QUICK_TURNS;
        // Count moderately long turns as slow only if they are even. Waits for a processor vary much more than waits
        // for the network.
        let are_slow = least > 4 * quick || least > quick && total < 2 * least * count;
        self.slow_turns = if are_slow {
            self.slow_turns.saturating_add(count)
        } else {
            0
        };
    }

    pub(super) fn learn(&mut self, group: &Measurements, usage: Usage, now: Instant) {
        self.throttle(group, usage.running, now);
        if let Some(turn) = group.turns.total.checked_div(group.turns.count) {
            self.turn = (self.turn * 3 + turn) / 4;
            self.bytes = self.bytes.midpoint(group.bytes / group.turns.count as usize);
            self.count_turns(group.turns);
        }
        // Require a slow group to be an eighth faster than single deliveries, as it makes its keys wait for each other.
        let alone = group.time_alone(usage) * 7 / 8;
        if group.has_conflict {
            self.throttle = Some((1, now + LONGEST_PAUSE.min(group.time * PAUSE)));
        } else if !group.is_committed && !group.has_objection {
            self.window = (self.window.min(group.size) / 2).max(2);
            self.has_failed = true;
            self.failures = self.failures.saturating_add(1);
            if !group.is_batch || self.failures >= FAILING_BATCHES {
                self.lose(group.time * HELD_UP, group, now);
            }
        } else if group.is_committed && group.turns.count > 0 && self.is_slow() && group.time > alone {
            self.lose(group.time.saturating_sub(alone) * HELD_UP, group, now);
        } else if group.is_committed {
            self.succeeded(group, alone);
        }
    }

    fn succeeded(&mut self, group: &Measurements, alone: Duration) {
        let saved = if self.slow_turns > 0 {
            alone.saturating_sub(group.time)
        } else {
            // Alone, each member would have had to begin, claim and commit.
            group.time.saturating_sub(group.turns.total) * group.turns.count.saturating_sub(1)
        };
        self.saved = MOST_SAVED.min(self.saved + saved);
        self.pauses = 0;
        self.failures = 0;
        if group.size >= self.window {
            let more = if self.has_failed {
                1 + self.window / 16
            } else {
                self.window
            };
            self.window = MAX_GROUP_SIZE.min(self.window + more);
        }
    }

    /// Subtracts the lost time from the saved time. If too little is saved, pauses groups instead.
    fn lose(&mut self, time: Duration, group: &Measurements, now: Instant) {
        if let Some(left) = self.saved.checked_sub(time) {
            self.saved = left;
            return;
        }
        let pause = LONGEST_PAUSE.min(group.time * PAUSE * (1 << self.pauses.min(16)));
        // Do not lengthen the next pause if one is already running, so that groups that fail together count as one.
        self.pauses += u32::from(self.paused_until.is_none_or(|until| until <= now));
        self.saved = Duration::ZERO;
        self.paused_until = self.paused_until.max(Some(now + pause));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    const BUSY: Usage = Usage { running: 8, idle: 0 };

    fn timings(count: u32, least: Duration, mean: Duration) -> Timings {
        let total = mean * count;
        Timings { count, total, least }
    }

    fn sizing() -> Sizing {
        Sizing::new(GroupOptions {
            turn_limit: 100 * MS,
            isolation: None,
            persistent: true,
            nests: false,
            checks_turns: false,
            has_tenant: false,
            has_one_lane: false,
        })
    }

    /// Runs a full group, whose members each take this time and these bytes.
    fn run(sizing: &mut Sizing, now: Instant, is_committed: bool, turn: Duration, bytes: usize) {
        let size = sizing.size(now);
        let turns = u32::try_from(size).unwrap_or_default();
        let group = Measurements {
            is_committed,
            size,
            time: turn * (turns + 1) + MS,
            time_of_commit: turn,
            turns: timings(turns, turn, turn),
            bytes: bytes * size,
            ..Measurements::default()
        };
        sizing.learn(&group, BUSY, now);
    }

    #[test]
    fn slow_groups_pause_only_where_deliveries_alone_would_be_faster() {
        let us = Duration::from_micros;
        for (case, trip, flush, in_use, pays) in [
            ("one key, nearby", us(50), us(0), 1, true),
            ("one key, far away", 10 * MS, MS, 1, false),
            ("one key, at some distance", MS, MS / 2, 1, false),
            ("one key, at some distance, with a slow disk", MS, 4 * MS, 1, true),
            ("many keys, at some distance", MS, MS / 2, 8, true),
            ("many keys, far away", 10 * MS, MS, 8, false),
        ] {
            let mut sizing = sizing();
            let now = Instant::now();
            for _ in 0..40 {
                let size = sizing.size(now);
                let mut group = Measurements {
                    is_committed: true,
                    size,
                    time_of_commit: trip + flush,
                    ..Measurements::default()
                };
                (0..size).for_each(|_| group.turns.add(2 * trip));
                group.time = group.turns.total + 6 * trip + group.time_of_commit;
                sizing.learn(
                    &group,
                    Usage {
                        running: in_use,
                        idle: 8 - in_use,
                    },
                    now,
                );
            }
            assert_eq!(sizing.size(now) > 1, pays, "{case}");
        }
    }

    #[test]
    fn groups_are_bounded_by_number_time_and_bytes() {
        for (turn, bytes, size) in [
            (MS / 10, 0, MAX_GROUP_SIZE),
            (5 * MS, 0, 10),
            (MS / 10, 200_000, 5),
            (90 * MS, 0, 2),
        ] {
            let mut sizing = sizing();
            let now = Instant::now();
            (0..40).for_each(|_| run(&mut sizing, now, true, turn, bytes));
            assert_eq!(sizing.size(now), size, "{turn:?} {bytes}");
        }
    }

    #[test]
    fn fewer_groups_run_at_once_only_while_they_wait_for_processors() {
        for (processors, expected) in [(0.5, 3), (2.2, 5), (4.0, 8), (16.0, 8)] {
            let mut sizing = sizing();
            let now = Instant::now();
            let least = MS / 10;
            let mut running = 8_u8;
            for _ in 0..20 {
                let mean = least.mul_f64((f64::from(running) / processors).max(1.0));
                let group = Measurements {
                    is_committed: true,
                    checks: timings(16, least, mean),
                    ..Measurements::default()
                };
                sizing.learn(
                    &group,
                    Usage {
                        running: running.into(),
                        idle: 0,
                    },
                    now,
                );
                running = u8::try_from(sizing.concurrency(now).min(8)).unwrap_or_default();
            }
            assert_eq!(running, expected, "{processors}");
            assert_eq!(sizing.concurrency(now + 100 * MS), usize::MAX);
        }
    }

    #[test]
    fn a_rare_failure_halves_the_size_without_a_pause() {
        let mut sizing = sizing();
        let now = Instant::now();
        (0..40).for_each(|_| run(&mut sizing, now, true, MS / 10, 0));
        run(&mut sizing, now, false, MS / 10, 0);
        assert_eq!(sizing.size(now), MAX_GROUP_SIZE / 2);
    }

    #[test]
    fn slow_batches_pause_only_while_they_keep_failing() {
        let mut sizing = sizing();
        let now = Instant::now();
        let mut size_after = |is_committed| {
            let batch = Measurements {
                is_batch: true,
                is_committed,
                size: 2,
                time: 2000 * MS,
                ..Measurements::default()
            };
            sizing.learn(&batch, BUSY, now);
            sizing.size(now)
        };
        let sizes = [false, false, true, false, false, false].map(&mut size_after);
        assert_eq!(sizes, [2, 2, 3, 2, 2, 1]);
    }

    #[test]
    fn groups_that_always_fail_are_tried_ever_more_rarely_and_can_recover() {
        let mut sizing = sizing();
        let mut now = Instant::now();
        let mut tries = 0;
        for _ in 0..60_000 {
            now += 10 * MS;
            if sizing.size(now) > 1 {
                run(&mut sizing, now, false, MS, 0);
                tries += 1;
            }
        }
        assert!((10..25).contains(&tries), "{tries} in ten minutes");
        now += LONGEST_PAUSE;
        (0..80).for_each(|_| run(&mut sizing, now, true, MS / 10, 0));
        assert_eq!(sizing.size(now), MAX_GROUP_SIZE);
    }
}
