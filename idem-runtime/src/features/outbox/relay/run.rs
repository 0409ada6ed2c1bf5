//! The relay's loop. It talks to the database one statement after the other, and sends events meanwhile.

use std::pin::pin;
use std::time::{Duration, Instant};

use crate::features::outbox::prune::SentPruner;
use crate::features::outbox::queries::{awaits_broker, by_index};
use crate::util::sqlx_internals::{sleep, timeout};
use event_listener::Event as Wakeup;
use futures_util::future::{Either, FutureExt as _, select};

use crate::backend::Backend;
use crate::backend::route::tenant_of;
use crate::error::Error;
use crate::event::wakeup;
use crate::features::background::poll::{self, Question, TICK, count_differs, exists};
use crate::features::background::schedule::Schedule;
use crate::features::health::Monitor;
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::relay::any_publisher::AnyPublisher;
use crate::features::outbox::relay::lanes::Lanes;
use crate::features::outbox::relay::progress::Progress;
use crate::features::outbox::relay::ranges::Ranges;
use crate::features::outbox::relay::read::Reader;
use crate::features::outbox::relay::record::record;
use crate::features::outbox::relay::settings::Settings;
use crate::features::outbox::relay::watermark::Watermark;
use crate::features::outbox::status::RELAY_LEASE;
use crate::features::outbox::telemetry;
use crate::util::backoff::IDLE_AFTER;
use crate::verdict::group;

/// The shortest pause after a pass of the relay's loop that found little. Events gather meanwhile, so that each
/// statement serves many.
const GATHER: Duration = Duration::from_millis(10);

/// How long the relay waits for the broker to confirm the events in flight, before it leaves their keys to another
/// relay.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

const SWEEP_INTERVAL: Duration = Duration::from_secs(5);

/// The full search for overlooked events (`sweep`) takes at most `1 / SWEEP_SHARE` of the relay's time, because it
/// scans all rows behind the cursors, even deleted ones.
const SWEEP_SHARE: u32 = 100;

/// An idle relay only polls for events behind its cursor while that search is faster than this.
const QUICK_SWEEP: Duration = Duration::from_millis(500);

/// An idle relay runs a round at least this often, since its questions may pass over events behind its cursor.
const LONGEST_REST: Duration = Duration::from_mins(5);

/// The label under which the health monitor is told that the relay's queries fail or hang. The relay then cannot know
/// whether events wait.
const DATABASE: &str = "database";

/// The state of a running relay.
pub(super) struct Run<'r, DB: Backend> {
    connection: &'r RelayConnection<'r, DB>,
    settings: &'r Settings,
    ranges: Ranges<'r, DB>,
    reader: Reader<'r, DB>,
    lanes: Lanes<'r>,
    next_sweep: Instant,
    /// How long the last full search for overlooked events took. The faster of the last two sets the pause before the
    /// next, because one slow search may only have waited for a connection.
    sweep_took: Duration,
    pruner: SentPruner,
    sent: u64,
}

impl<'r, DB: Backend> Run<'r, DB> {
    pub(super) fn new(
        connection: &'r RelayConnection<'r, DB>,
        publisher: &'r dyn AnyPublisher,
        settings: &'r Settings,
    ) -> Self {
        Self {
            connection,
            settings,
            ranges: Ranges::new(connection, settings),
            reader: Reader::new(connection, settings),
            lanes: Lanes::new(publisher, settings),
            next_sweep: Instant::now(),
            sweep_took: Duration::ZERO,
            pruner: SentPruner::default(),
            sent: 0,
        }
    }

    /// Runs rounds of reading, sending and recording until `stop` completes, and then hands back the leases. `notified`
    /// signals events that other processes have published. Fails only if the pool is closed.
    pub(super) async fn until(
        mut self,
        stop: impl Future<Output = ()> + Clone + Unpin,
        notified: &Wakeup,
        monitor: &Monitor,
    ) -> Result<(), Error> {
        let mut schedule = Schedule::start("relay", self.connection.pool, Duration::from_secs(1));
        let tolerance = self.settings.stall_after;
        let mut last_error = None;
        let mut progress = Progress::new(self.connection, monitor, tolerance);
        let mut last_busy = Instant::now();
        while stop.clone().now_or_never().is_none() {
            // Listen before the round, so that an event which is published during it still ends the wait below.
            let published = wakeup::RELAYS.listen(tenant_of(self.connection.pool));
            let woken = select(published, notified.listen());
            let started = Instant::now();

            // Start the health monitor's stall timer before querying the database. If a query hangs, this loop gets no
            // chance to report that.
            let reason = last_error.take();
            let reason = reason.unwrap_or_else(|| "the database is not responding to the relay".to_owned());
            monitor.obstruct(DATABASE, reason, tolerance);
            let round = self.round().await;
            let took = started.elapsed();

            // Update the relay's health, and let the connection go back to the pool until the next round.
            let watermark = &self.reader.watermark;
            if round.is_ok()
                && let Err(error) = progress.check(&self.ranges, watermark, &mut self.lanes).await
            {
                self.settings.report(&error);
            }
            self.connection.rest();
            match round {
                Ok(has_more) => {
                    monitor.clear(DATABASE);

                    // If the broker has been unreachable for long, leave this relay's keys to the other relays.
                    self.step_aside_in_an_outage();
                    if has_more || !self.lanes.is_empty() || !self.reader.lagging.is_empty() {
                        last_busy = Instant::now();
                    }
                    let is_idle = self.settings.every.is_none() && last_busy.elapsed() >= IDLE_AFTER;
                    if is_idle && let Some(questions) = self.questions(&progress) {
                        self.rest(&questions, select(stop.clone(), woken)).await;
                    } else if !has_more {
                        // Poll less often the longer the relay has been idle.
                        let every = self.settings.poll_interval(last_busy.elapsed());
                        // Wait for at least ten times as long as the last round of queries took, so that an idle relay
                        // does not keep a slow database busy. Still wake up in time to renew the leases.
                        let poll = pin!(sleep(every.max(took * 10).min(self.ranges.interval())));

                        // Let a few events gather. Then keep sending until a call ends, or the relay is stopped, woken
                        // or due to poll.
                        self.lanes.during(sleep(GATHER)).await;
                        self.wait(select(stop.clone(), select(woken, poll))).await;
                    }
                }
                // With a closed pool, `schedule.next` returns the error instead of pausing.
                Err(error) if self.connection.pool.is_closed() => return schedule.next(Err::<(), _>(error)).await,
                Err(error) => {
                    self.settings.report(&error);
                    let reason = group::describe(&error);
                    monitor.obstruct(DATABASE, reason.clone(), tolerance);
                    last_error = Some(reason);
                    // Back off after the error, and keep sending meanwhile. The pause's result is ignored: if the pool
                    // is closed, the next round fails and ends the loop.
                    let pause = pin!(schedule.next(Err::<(), _>(error)));
                    self.lanes.during(select(pause, stop.clone())).await;
                }
            }
        }

        // Wait for the calls in flight, record their outcomes, and hand back the leases.
        if let Err(error) = self.end().await {
            self.settings.report(&error);
        }
        Ok(())
    }

    /// Returns the questions that take the place of the rounds while the relay is idle. Returns `None` if it still waits
    /// for something that only a round can see.
    fn questions(&self, progress: &Progress<'_, DB>) -> Option<Vec<Question>> {
        let blocks = progress.blocks_if_idle()?;
        if self.reader.watermark.held_since.is_some() || self.lanes.outages.has_refusals() {
            return None;
        }

        // In an empty outbox, look for any event, even behind the cursor. Otherwise pass over the postponed events, and
        // over deleted ones if an old snapshot keeps many.
        let is_empty = blocks == 0 && self.sweep_took < QUICK_SWEEP;
        let after = if is_empty { 0 } else { self.reader.front };
        let mut condition = exists(&format!("outbox WHERE position > {after}"));
        let mut questions = vec![self.ranges.question()?];
        if blocks > 0 {
            let due = format!("idem_outbox_blocks WHERE due_at <= {}", DB::SYNTAX.soon);
            condition = format!("{condition} OR {}", exists(&due));
            questions.push(Question::new(
                SWEEP_INTERVAL,
                count_differs("idem_outbox_blocks", blocks),
            ));
        }
        questions.push(Question::new(TICK, condition));
        Some(questions)
    }

    /// Waits until the relay is `woken`, or until the poll that all idle loops share finds a reason for a round.
    async fn rest(&mut self, questions: &[Question], woken: impl Future) {
        self.connection.release();
        let longest = self
            .settings
            .keep_sent
            .unwrap_or(Duration::MAX)
            .clamp(TICK, LONGEST_REST);
        let polled = pin!(timeout(longest, poll::until(self.connection.pool, questions)));
        if let Either::Left(_) = select(pin!(woken), polled).await {
            // An event has been published, which should not wait for the maintenance that is overdue by now.
            self.next_sweep = self.next_sweep.max(Instant::now() + TICK);
        }
    }

    /// Runs rounds until nothing is due, and returns how many events the broker confirmed.
    pub(super) async fn flush(mut self) -> Result<u64, Error> {
        let flushed = async {
            loop {
                // Make each round search all postponed events for those that are due.
                self.reader.read_due = None;
                let was_empty = self.lanes.is_empty();
                let has_more = self.round().await?;
                let is_idle = !has_more && self.lanes.is_empty();

                // This round recorded the last events in memory, or some keys are still behind the main cursor. Either
                // may lead to more events, so run another round at once.
                if is_idle && !(was_empty && self.reader.lagging.is_empty()) {
                    continue;
                }

                // Nothing is left, unless events were postponed because the broker was unavailable.
                if is_idle && !self.awaits_broker().await? {
                    return Ok(());
                }

                // Let the connection go back to the pool. With nothing to read, send until a call ends or the leases
                // need a check.
                self.connection.rest();
                if !has_more {
                    self.wait(sleep(self.ranges.interval())).await;
                }
            }
        };

        // Hand back the leases even after an error.
        let flushed: Result<(), Error> = flushed.await;
        flushed.and(self.end().await).map(|()| self.sent)
    }

    /// Whether events of this relay's keys are put off because the broker was unavailable.
    async fn awaits_broker(&mut self) -> Result<bool, Error> {
        let ours = self.ranges.include("b");
        let awaits = awaits_broker();
        let select = format!("SELECT 1 FROM idem_outbox_blocks b WHERE {ours} AND {awaits} LIMIT 1");
        let found = self.connection.select("read its blocks", &select, |_| Ok(())).await?;
        Ok(!found.is_empty())
    }

    /// Gives this relay's keys to the other relays if it has been unable to reach the broker for a long time, because
    /// another relay may be able to.
    fn step_aside_in_an_outage(&mut self) {
        let is_long = |outage| outage >= self.settings.lease / 2;
        if self.lanes.outages.total().is_some_and(is_long) && self.ranges.has_others() && !self.ranges.is_empty() {
            self.ranges.withdraw();
        }
    }

    /// Runs one round: renews the leases, records the events that ended, and reads more. Returns whether there is more
    /// to read right away.
    async fn round(&mut self) -> Result<bool, Error> {
        // Forget the outages of topics that have not failed for a while. A relay without keys makes no calls, so it
        // also forgets that the whole broker was unavailable.
        self.lanes.outages.expire(self.settings.outage_memory());
        if self.ranges.is_empty() {
            self.lanes.outages.end_total();
        }

        // Renew the leases on this relay's ranges of keys, and write the outcomes of the finished calls.
        self.lanes.during(self.ranges.keep()).await?;
        self.record().await?;

        // Some keys now belong to another relay, or are about to. Finish the calls in flight and drop all other events
        // from memory, so that two relays do not send the same key.
        if self.ranges.has_lost || self.ranges.has_too_many() {
            self.drain(DRAIN_TIMEOUT).await?;
            self.ranges.has_lost = false;
            self.ranges.hand_back_surplus().await?;
            return Ok(true);
        }

        // An event has appeared behind a cursor, because the database reused old positions. Start from the beginning.
        if self.reader.has_gone_back {
            self.drain(DRAIN_TIMEOUT).await?;
            telemetry::found_by_sweep();
            self.reader.watermark = Watermark::default();
            self.reader.has_gone_back = false;
        }

        // The cursor has skipped the events of the keys that this relay just gained, so rewind it. `i64::MAX` makes the
        // reader look up again when its newest postponed event was published.
        if std::mem::take(&mut self.ranges.has_gained) {
            self.reader.rewind();
            self.reader.newest_blocked = i64::MAX;
        }

        // Now and then, search the whole table for overlooked events.
        let swept = self.sweep_if_due().await;
        let connection = self.connection;
        let lanes = &mut self.lanes;

        // Delete old rows of `idem_outbox_sent`. One relay is enough for that, so only the one that holds the lease on
        // the first range of keys does it.
        let pruned = match self.settings.keep_sent {
            Some(keep) if self.ranges.lease_of(0).is_some() => lanes.during(self.pruner.prune(connection, keep)).await,
            _ => Ok(()),
        };

        // Report errors of the two maintenance steps above without returning them, so that events are still sent if
        // maintenance keeps failing.
        for error in [swept, pruned].into_iter().filter_map(Result::err) {
            self.settings.report(&error);
        }

        let has_more = self.reader.read(&self.ranges, lanes).await?;
        telemetry::round_ended(self.reader.front, lanes.known.len());
        Ok(has_more)
    }

    async fn sweep_if_due(&mut self) -> Result<(), Error> {
        let started = Instant::now();
        if started < self.next_sweep {
            return Ok(());
        }
        let swept = self.sweep().await;
        let before = std::mem::replace(&mut self.sweep_took, started.elapsed());
        self.next_sweep = Instant::now() + SWEEP_INTERVAL.max(before.min(self.sweep_took) * SWEEP_SHARE);
        swept
    }

    /// Looks for unread events anywhere behind the main cursor, and removes leftover rows. There are no such events,
    /// unless the database reused old positions or someone changed the tables by hand.
    async fn sweep(&mut self) -> Result<(), Error> {
        let reader = &mut self.reader;
        let lanes = &mut self.lanes;
        // While retries lack slots, searching all postponed events would mostly find those again.
        if !lanes.share.is_short() {
            reader.read_due = None;
        }
        reader.look_behind("sweep the table", 0, &self.ranges, lanes).await?;
        let statements = self.tidy();
        self.lanes
            .during(self.connection.execute("tidy up", &statements))
            .await?;
        #[cfg(feature = "metrics")]
        self.lanes.during(telemetry::measure(self.connection)).await?;
        Ok(())
    }

    /// Returns statements that unblock the keys whose blocking event is gone, because another relay sent it after all
    /// or the table was emptied. They also delete the expired rows of other relays from `idem_leases`.
    fn tidy(&self) -> String {
        // `position > 0` is in an SQL comment that only MySQL runs. Under `sql_safe_updates`, MySQL refuses an UPDATE
        // without a range condition on a key.
        let statements = format!(
            "UPDATE idem_outbox_blocks SET due_at = 0 WHERE /*!80000 position > 0 AND */ \
               (due_at IS NULL OR holds IS NOT NULL) AND {} AND {} \
               AND NOT EXISTS (SELECT 1 FROM outbox o WHERE {}); \
             DELETE FROM idem_leases WHERE name LIKE '{RELAY_LEASE}%' AND ends_at < {}",
            self.ranges.include("idem_outbox_blocks"),
            self.ranges.fence("idem_outbox_blocks"),
            self.reader.belongs("idem_outbox_blocks"),
            DB::SYNTAX.now,
        );
        by_index::<DB>(&statements)
    }

    /// Sends until there is something to record, or the wait is over.
    async fn wait(&mut self, wait: impl Future) {
        self.lanes.until(|lanes| !lanes.ended.is_empty(), wait).await;
    }

    async fn record(&mut self) -> Result<(), Error> {
        self.sent += record(&mut self.ranges, &mut self.reader, &mut self.lanes).await?;
        Ok(())
    }

    /// Waits for the calls in flight, records their outcomes, and drops all other events from memory. Those are read
    /// again, by this relay or by another.
    async fn drain(&mut self, longest: Duration) -> Result<(), Error> {
        self.reader.rewind();
        self.reader.lagging.clear();
        // Return the relay's connection to the pool before waiting for the calls, because the publisher may need a
        // connection of the same pool.
        self.connection.rest();
        self.lanes.drain(sleep(longest.min(self.settings.lease / 3))).await;
        self.record().await?;
        self.reader.lagging.clear();
        Ok(())
    }

    async fn end(&mut self) -> Result<(), Error> {
        self.drain(DRAIN_TIMEOUT.min(self.settings.grace / 2)).await?;
        self.ranges.withdraw();
        self.ranges.hand_back_surplus().await
    }
}
