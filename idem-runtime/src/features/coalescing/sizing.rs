//! Decides how many deliveries the next *group* (a shared transaction) may have, and how many groups may run at once,
//! from the measurements of earlier groups. A *turn* is the time for which one delivery's body has the connection.
//!
//! The size grows with each success and halves with each failure, like TCP's window. Successes also build up a budget
//! of saved time, which failures spend. So does a group that succeeds, but takes longer than its members would have
//! alone. When the budget is empty, groups *pause* and deliveries run alone for a while, so groups never cost much.

use std::ops::Range;
use std::time::{Duration, Instant};

use crate::backend::options::GroupOptions;

/// The most deliveries in one transaction.
pub const MAX_GROUP_SIZE: usize = 128;

/// The most deliveries in one transaction if each needs a savepoint. Each then takes two of the 64 subtransactions that
/// PostgreSQL keeps in memory.
const MOST_NESTED: usize = 24;

const FIRST_SIZE: usize = 16;

/// The bytes of outbox events that one shared transaction aims to stay below.
const BYTES: usize = 1 << 20;

/// The time that a shared transaction has wasted is multiplied by this factor, because its locks may have held up this
/// many other transactions.
const HELD_UP: u32 = 8;

/// When sharing transactions is paused, the first pause lasts this many times as long as the transaction that caused
/// it.
const PAUSE: u32 = 20;

/// Batching is paused only after this many batches have failed in a row. A failed batch wastes a single call of the
/// handler, and its messages then run one by one as they would in a pause. So one bad message must not stop batching
/// for all others.
const FAILING_BATCHES: u32 = 3;

/// A body is slow if this many runs of it would not fit into the turn limit, the time limit for one body. Faster bodies
/// are bound by the processor, whose time a shared transaction always saves. Slower ones mostly wait, for example for
/// the network, and in a shared transaction those waits add up.
const QUICK_TURNS: u32 = 64;

/// After this many slow runs of its body in a row, a handler counts as slow.
const SLOW_STREAK: u32 = 8;

/// A delivery in a transaction of its own takes about this many times as long as its body takes in a shared one.
const TURNS_ALONE: u32 = 3;

/// The range of times for the check after a body in which that round trip consists mostly of processor time. A faster
/// check did not ask the database at all. A slower one crossed a network, whose jitter would look like a wait for a
/// processor.
const LOCAL_ROUND_TRIPS: Range<Duration> = Duration::from_micros(10)..Duration::from_micros(150);

/// Throttling allows at least this many shared transactions at once: while one waits for the disk, two keep the client
/// and the server busy.
const FEWEST_GROUPS: usize = 3;

const MOST_SAVED: Duration = Duration::from_secs(10);
const LONGEST_PAUSE: Duration = Duration::from_mins(1);

pub(super) struct Sizing {
    options: GroupOptions,
    window: usize,
    has_failed: bool,
    /// How many shared transactions have failed since the last success.
    failures: u32,
    /// The moving averages of one body's time, and of the bytes of events that it publishes.
    turn: Duration,
    bytes: usize,
    saved: Duration,
    /// How often sharing has been paused since the last success.
    pauses: u32,
    paused_until: Option<Instant>,
    /// How many runs of the body in a row have been slow.
    slow_turns: u32,
    /// How many transactions there may be at a time, and until when, if that is less than the pool allows.
    throttle: Option<(usize, Instant)>,
}

/// The measurements of one shared transaction or batch, and how it ended.
#[derive(Default, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(super) struct Measurements {
    /// Whether it was one call of a handler with `each`.
    pub(super) is_batch: bool,
    pub(super) is_committed: bool,
    /// Whether it was rolled back for a reason that neither fewer deliveries nor a pause would help with.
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

/// The times of a step that a shared transaction takes once for each of its deliveries.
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
    /// Estimates the least time that the deliveries would have needed in separate transactions. Their commits would
    /// have run one after the other, as they lock the same row, but their bodies could have used the idle connections
    /// too.
    fn time_alone(&self, usage: Usage) -> Duration {
        let commits = self.time_of_commit * self.turns.count;
        let running = u32::try_from(usage.running.max(1)).unwrap_or(u32::MAX);
        let idle = u32::try_from(usage.idle).unwrap_or(u32::MAX);
        commits.max((self.turns.total + commits) / running.saturating_add(idle) * running)
    }
}

/// How a queue uses its connections when a shared transaction ends.
#[derive(Clone, Copy)]
pub(super) struct Usage {
    pub(super) running: usize,
    /// How many connections are idle, although deliveries that could use them wait behind this transaction's keys. Only
    /// deliveries without a guaranteed order could.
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

    /// Returns the most deliveries that the next transaction may take. It is 1 while sharing is paused, and otherwise
    /// at least 2, because only shared transactions give new measurements.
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

    /// Lowers the number of concurrent shared transactions while they only compete for processors, as TCP Vegas does
    /// with its window. Each transaction then fits more bodies into its time. The check after a body is always the same
    /// work, so its shortest time divided by its mean time estimates the share of transactions that are running rather
    /// than waiting for a processor.
    fn throttle(&mut self, group: &Measurements, running: usize, now: Instant) {
        let Timings { count, total, least } = group.checks;
        // Do not throttle if the bodies take much longer than the checks after them. The bodies then wait for something
        // other than a processor, and other transactions can use that time.
        if count >= SLOW_STREAK && LOCAL_ROUND_TRIPS.contains(&least) && group.turns.total < 10 * total {
            // Allow twice as many transactions as are estimated to be running on a processor, plus one. That keeps the
            // processors busy.
            let twice_at_work = (2 * least * count).as_nanos() * running as u128 / total.as_nanos().max(1);
            let most = usize::try_from(twice_at_work).unwrap_or(usize::MAX).saturating_add(1);
            // Raise the limit by at most one and lower it by at most half, because the times of a single transaction
            // vary.
            let before = self.concurrency(now).min(running + 1);
            let most = most.clamp(before.div_ceil(2), before + 1).max(FEWEST_GROUPS);
            self.throttle = Some((most, now + self.options.turn_limit));
        }
    }

    /// Records the time of a delivery that ran in a transaction of its own while sharing is paused or ruled out.
    pub(super) fn ran_alone(&mut self, time: Duration) {
        let mut turn = Timings::default();
        turn.add(time / TURNS_ALONE);
        self.count_turns(turn);
    }

    fn count_turns(&mut self, Timings { count, total, least }: Timings) {
        let quick = self.options.turn_limit / QUICK_TURNS;
        // Count the bodies as slow if even the fastest one took very long, or if all took moderately long and about
        // equally long. Uneven times suggest waits for a processor, which vary much more than waits for the network.
        let are_slow = least > 4 * quick || least > quick && total < 2 * least * count;
        self.slow_turns = if are_slow {
            self.slow_turns.saturating_add(count)
        } else {
            0
        };
    }

    /// Adjusts the size and the concurrency of later shared transactions to how this one went.
    ///
    /// `window` is the most deliveries in a transaction. `lose` charges wasted time against the time that sharing has
    /// saved, and pauses sharing when that is used up. Wasted time counts `HELD_UP` times, as locks may have held up
    /// others.
    pub(super) fn learn(&mut self, group: &Measurements, usage: Usage, now: Instant) {
        self.throttle(group, usage.running, now);

        // Update the moving averages of one body's time (a turn) and of the bytes that it publishes.
        if let Some(turn) = group.turns.total.checked_div(group.turns.count) {
            self.turn = (self.turn * 3 + turn) / 4;
            self.bytes = self.bytes.midpoint(group.bytes / group.turns.count as usize);
            self.count_turns(group.turns);
        }

        // Count only seven eighths of the time that separate transactions would have taken. With slow bodies, a shared
        // transaction has to be that much faster to be worthwhile, because it makes different keys wait for each other.
        let time_if_separate = group.time_alone(usage) * 7 / 8;
        if group.has_conflict {
            // The transaction probably conflicted with another from this queue, so run only one at a time for a while.
            self.throttle = Some((1, now + LONGEST_PAUSE.min(group.time * PAUSE)));
        } else if !group.is_committed && !group.has_objection {
            // The transaction failed, and a smaller one might not have, so halve the size.
            self.window = (self.window.min(group.size) / 2).max(2);
            self.has_failed = true;
            self.failures = self.failures.saturating_add(1);

            // Record the wasted time, which pauses shared transactions once it adds up. A failed batch wastes only one
            // call of its handler, so record its time only after several failures in a row.
            if !group.is_batch || self.failures >= FAILING_BATCHES {
                self.lose(group.time * HELD_UP, group, now);
            }
        } else if group.is_committed && group.turns.count > 0 && self.is_slow() && group.time > time_if_separate {
            // The shared transaction committed, but separate transactions would have been faster.
            self.lose(group.time.saturating_sub(time_if_separate) * HELD_UP, group, now);
        } else if group.is_committed {
            self.succeeded(group, time_if_separate);
        }
    }

    /// Credits the time that a committed transaction saved, and lets the next one be larger. `alone` estimates how long
    /// its deliveries would have taken in separate transactions.
    fn succeeded(&mut self, group: &Measurements, alone: Duration) {
        // If the latest bodies were slow, that estimate gives the saving.
        let saved = if self.slow_turns > 0 {
            alone.saturating_sub(group.time)
        } else {
            // Estimate the saving for fast bodies: in separate transactions, every delivery but one would have spent
            // the time for BEGIN, claim and COMMIT again.
            group.time.saturating_sub(group.turns.total) * group.turns.count.saturating_sub(1)
        };
        self.saved = MOST_SAVED.min(self.saved + saved);
        self.pauses = 0;
        self.failures = 0;

        // Raise the size limit (`window`) only if this transaction reached it. As in TCP, it doubles until the first
        // failure, and from then on grows slowly, by about a sixteenth.
        if group.size >= self.window {
            let more = if self.has_failed {
                1 + self.window / 16
            } else {
                self.window
            };
            self.window = MAX_GROUP_SIZE.min(self.window + more);
        }
    }

    /// Subtracts the time that a shared transaction has wasted from the time that earlier ones saved. If too little is
    /// saved, pauses the sharing of transactions instead.
    fn lose(&mut self, time: Duration, group: &Measurements, now: Instant) {
        if let Some(left) = self.saved.checked_sub(time) {
            self.saved = left;
            return;
        }
        let pause = LONGEST_PAUSE.min(group.time * PAUSE * (1 << self.pauses.min(16)));
        // Make the next pause twice as long, unless a pause is already running: transactions that fail together count
        // as one failure.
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

    /// Records a shared transaction of the largest allowed size, in which each body takes this time and publishes these
    /// bytes.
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
    fn sharing_pauses_when_separate_transactions_would_be_faster() {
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
    fn shared_transactions_grow_after_successes_until_they_reach_a_limit() {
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
    fn concurrency_drops_when_transactions_wait_for_processors() {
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
    fn one_failure_after_many_successes_halves_the_size_without_a_pause() {
        let mut sizing = sizing();
        let now = Instant::now();
        (0..40).for_each(|_| run(&mut sizing, now, true, MS / 10, 0));
        run(&mut sizing, now, false, MS / 10, 0);
        assert_eq!(sizing.size(now), MAX_GROUP_SIZE / 2);
    }

    #[test]
    fn batching_pauses_after_three_failures_in_a_row() {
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
    fn sharing_backs_off_while_it_fails_and_recovers_when_it_succeeds() {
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
