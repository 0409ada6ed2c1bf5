//! The relay's loop. It talks to the database one statement after the other, and sends events meanwhile.

use std::pin::pin;
use std::time::{Duration, Instant};

use event_listener::Event as Bell;
use futures_util::future::{FusedFuture as _, FutureExt as _, select};
use sqlx_core::rt::sleep;

use crate::background::schedule::Schedule;
use crate::database::dialect::Backend;
use crate::error::Error;
use crate::event::bell;
use crate::outbox::publisher::Publisher;
use crate::outbox::relay::lanes::Lanes;
use crate::outbox::relay::ranges::Ranges;
use crate::outbox::relay::read::Reader;
use crate::outbox::relay::record::record;
use crate::outbox::relay::settings::Settings;
use crate::outbox::relay::sweep::Sweeper;
use crate::outbox::table::Outbox;
use crate::outbox::trace;

/// The least time between two rounds that find little, so that each statement serves many events.
const GATHER: Duration = Duration::from_millis(10);

/// How long the relay waits for confirms before it hands keys back.
const PATIENCE: Duration = Duration::from_secs(5);

pub(super) struct Run<'r, DB: Backend> {
    outbox: &'r Outbox<DB>,
    settings: &'r Settings,
    ranges: Ranges<'r, DB>,
    reader: Reader<'r, DB>,
    lanes: Lanes<'r>,
    sweeper: Sweeper,
    sent: u64,
}

impl<'r, DB: Backend> Run<'r, DB> {
    pub(super) fn new(outbox: &'r Outbox<DB>, publisher: &'r impl Publisher, settings: &'r Settings) -> Self {
        Self {
            outbox,
            settings,
            ranges: Ranges::new(outbox, settings.lease),
            reader: Reader::new(outbox, settings),
            lanes: Lanes::new(publisher, settings),
            sweeper: Sweeper::new(),
            sent: 0,
        }
    }

    pub(super) async fn until(mut self, stop: impl Future<Output = ()>, notified: &Bell) -> Result<(), Error> {
        let mut schedule = Schedule::start("relay", &self.outbox.pool, Duration::from_secs(1));
        let mut stop = pin!(stop.fuse());
        while !stop.is_terminated() && (&mut stop).now_or_never().is_none() {
            let (woken, started) = (select(bell::listen(), notified.listen()), Instant::now());
            match self.round().await {
                Ok(true) => {}
                Ok(false) => {
                    // A slow read that finds nothing is not repeated at once.
                    let poll = self.settings.every.max(started.elapsed() * 10);
                    let poll = pin!(sleep(poll.min(self.ranges.interval())));
                    self.lanes.during(sleep(GATHER)).await;
                    self.wait(select(&mut stop, select(woken, poll))).await;
                }
                Err(error) => {
                    if !self.outbox.pool.is_closed() {
                        self.settings.report(&error);
                    }
                    self.lanes.during(schedule.next(Err::<(), _>(error))).await?;
                }
            }
        }
        if let Err(error) = self.end().await {
            self.settings.report(&error);
        }
        Ok(())
    }

    pub(super) async fn flush(mut self) -> Result<u64, Error> {
        let flushed = async {
            loop {
                self.reader.read_due = None;
                let was_empty = self.lanes.known.is_empty();
                if self.round().await? {
                    continue;
                }
                if !self.lanes.known.is_empty() {
                    self.wait(sleep(self.ranges.interval())).await;
                } else if was_empty && self.reader.lagging.is_empty() {
                    return Ok(());
                }
            }
        };
        let flushed: Result<(), Error> = flushed.await;
        flushed.and(self.end().await).map(|()| self.sent)
    }

    /// Returns whether there is more to read right away.
    async fn round(&mut self) -> Result<bool, Error> {
        self.lanes.during(self.ranges.keep()).await?;
        self.record().await?;
        if self.ranges.has_lost || self.ranges.has_too_many() {
            self.drain().await?;
            self.ranges.has_lost = false;
            self.ranges.hand_back_surplus().await;
            return Ok(true);
        }
        if std::mem::take(&mut self.ranges.has_gained) {
            self.reader.rewind();
        }
        let (outbox, lanes) = (self.outbox, &mut self.lanes);
        let swept = self.sweeper.sweep(outbox, &self.ranges, &mut self.reader, lanes).await;
        // One relay is enough for this.
        let pruned = match (self.settings.keep_sent, self.ranges.lease_of(0)) {
            (Some(keep), Some(_)) => lanes.during(self.sweeper.prune(outbox, keep)).await,
            _ => Ok(()),
        };
        // Events go out even if these keep failing.
        for error in [swept, pruned].into_iter().filter_map(Result::err) {
            self.settings.report(&error);
        }
        let has_more = self.reader.read(&self.ranges, lanes).await?;
        trace::round_ended(self.reader.front, lanes.known.len());
        Ok(has_more)
    }

    /// Sends until there is something to record, or the wait is over.
    async fn wait(&mut self, wait: impl Future) {
        self.lanes.until(|lanes| !lanes.ended.is_empty(), wait).await;
    }

    async fn record(&mut self) -> Result<(), Error> {
        let (ranges, reader) = (&mut self.ranges, &mut self.reader);
        self.sent += record(self.outbox, self.settings, ranges, reader, &mut self.lanes).await?;
        Ok(())
    }

    /// Empties the lanes. Whatever was in them is read again, by this relay or by another.
    async fn drain(&mut self) -> Result<(), Error> {
        self.reader.rewind();
        self.reader.lagging.clear();
        self.lanes.drain(sleep(PATIENCE.min(self.settings.lease / 3))).await;
        self.record().await?;
        self.reader.lagging.clear();
        Ok(())
    }

    async fn end(&mut self) -> Result<(), Error> {
        self.drain().await?;
        self.ranges.hand_back_all().await;
        Ok(())
    }
}
