//! What a relay does now and then: it checks its cursors, and tidies up.

use std::time::{Duration, Instant};

use crate::database::dialect::Backend;
use crate::error::Error;
use crate::outbox::relay::horizon::{Horizon, by_index};
use crate::outbox::relay::lanes::Lanes;
use crate::outbox::relay::ranges::Ranges;
use crate::outbox::relay::read::Reader;
use crate::outbox::relay::settings::millis;
use crate::outbox::status::RELAY_LEASE;
use crate::outbox::table::Outbox;
use crate::outbox::trace;

const INTERVAL: Duration = Duration::from_secs(5);

/// A sweep passes over all rows behind the cursors, also deleted ones. It gets at most one part in this many of the
/// relay's time.
const SHARE: u32 = 100;

/// How many copies of sent events one statement removes.
const COPIES: usize = 2000;

pub(super) struct Sweeper {
    /// `None` if it is due.
    next: Option<Instant>,
    /// How long the last one took. One slow sweep may just have waited for a connection.
    took: Duration,
    next_pruning: Option<Instant>,
    /// The time up to which copies are removed.
    pruned: i64,
}

impl Sweeper {
    pub(super) fn new() -> Self {
        Self {
            next: None,
            took: Duration::ZERO,
            next_pruning: None,
            pruned: 0,
        }
    }

    /// Sweeps if it is time to.
    pub(super) async fn sweep<DB: Backend>(
        &mut self,
        outbox: &Outbox<DB>,
        ranges: &Ranges<'_, DB>,
        reader: &mut Reader<'_, DB>,
        lanes: &mut Lanes<'_>,
    ) -> Result<(), Error> {
        let started = Instant::now();
        if self.next.is_some_and(|next| started < next) {
            return Ok(());
        }
        let swept = sweep(outbox, ranges, reader, lanes).await;
        let before = std::mem::replace(&mut self.took, started.elapsed());
        self.next = Some(Instant::now() + INTERVAL.max(before.min(self.took) * SHARE));
        swept
    }

    /// Removes some copies of events that were sent more than `keep` ago.
    pub(super) async fn prune<DB: Backend>(&mut self, outbox: &Outbox<DB>, keep: Duration) -> Result<(), Error> {
        if self.next_pruning.is_some_and(|next| Instant::now() < next) {
            return Ok(());
        }
        let pruned = self.remove_copies(outbox, keep).await;
        self.next_pruning = match pruned {
            Ok(COPIES) => None,
            Ok(_) => Some(Instant::now() + Duration::from_secs(1)),
            Err(_) => Some(Instant::now() + Duration::from_mins(1)),
        };
        pruned.map(drop)
    }

    async fn remove_copies<DB: Backend>(&mut self, outbox: &Outbox<DB>, keep: Duration) -> Result<usize, Error> {
        let (from, now, keep) = (self.pruned, DB::KIND.now(), millis(keep));
        let select = format!(
            "SELECT sent_at FROM idem_outbox_sent WHERE sent_at >= {from} AND sent_at < (SELECT {now} - {keep}) \
             ORDER BY sent_at LIMIT {COPIES}"
        );
        let times = outbox.select(&by_index(DB::KIND, &select), |row| row.number(0)).await?;
        if let Some(&last) = times.last() {
            let delete = format!("DELETE FROM idem_outbox_sent WHERE sent_at BETWEEN {from} AND {last}");
            outbox.select(&by_index(DB::KIND, &delete), |_| Ok(())).await?;
            self.pruned = last;
        }
        Ok(times.len())
    }
}

/// Looks for events behind the cursors. There are none, unless a server has lost commits and hands out their
/// positions again, or someone has changed the tables by hand. They may have been overtaken, but they are not lost.
async fn sweep<DB: Backend>(
    outbox: &Outbox<DB>,
    ranges: &Ranges<'_, DB>,
    reader: &mut Reader<'_, DB>,
    lanes: &mut Lanes<'_>,
) -> Result<(), Error> {
    reader.read_due = None;
    let select = by_index(DB::KIND, &reader.in_turn(ranges, lanes, (0, reader.front), 1));
    if !lanes.during(outbox.select(&select, |_| Ok(()))).await?.is_empty() {
        trace::found_by_sweep();
        (reader.front, reader.horizon) = (0, Horizon::default());
    }
    lanes.during(tidy(outbox, ranges)).await?;
    #[cfg(feature = "metrics")]
    trace::measured(lanes.during(outbox.status()).await?);
    Ok(())
}

/// Frees the keys of dead letters that are gone, because another relay has sent them after all. Forgets relays that are
/// gone.
async fn tidy<DB: Backend>(outbox: &Outbox<DB>, ranges: &Ranges<'_, DB>) -> Result<(), Error> {
    let statements = format!(
        "UPDATE idem_outbox_blocks SET due_at = 0 WHERE due_at IS NULL AND {} \
           AND NOT EXISTS (SELECT 1 FROM outbox WHERE outbox.position = idem_outbox_blocks.position); \
         DELETE FROM idem_leases WHERE name LIKE '{RELAY_LEASE}%' AND ends_at < {}",
        ranges.include("idem_outbox_blocks"),
        DB::KIND.now(),
    );
    outbox
        .select(&by_index(DB::KIND, &statements), |_| Ok(()))
        .await
        .map(drop)
}
