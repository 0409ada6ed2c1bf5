//! Which keys are this relay's. Each relay leases an equal share of the ranges of slots.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use crate::background::lease::Lease;
use crate::database::dialect::Backend;
use crate::database::number::random_number;
use crate::database::portable::one_of;
use crate::error::Error;
use crate::outbox::status::{RANGE_LEASE, RANGES, RELAY_LEASE};
use crate::outbox::table::Outbox;

pub(super) struct Ranges<'r, DB: Backend> {
    outbox: &'r Outbox<DB>,
    length: Duration,
    /// Tells the others that this relay wants its share.
    presence: Option<Lease<'r, DB>>,
    held: BTreeMap<i64, Lease<'r, DB>>,
    /// How many ranges are this relay's due.
    share: usize,
    looked: Option<Instant>,
    /// Whether a range was lost, or gained, since the relay last asked.
    pub(super) has_lost: bool,
    pub(super) has_gained: bool,
}

impl<'r, DB: Backend> Ranges<'r, DB> {
    pub(super) fn new(outbox: &'r Outbox<DB>, length: Duration) -> Self {
        Self {
            outbox,
            length,
            presence: None,
            held: BTreeMap::new(),
            share: 0,
            looked: None,
            has_lost: false,
            has_gained: false,
        }
    }

    /// How often the leases need looking after.
    pub(super) fn interval(&self) -> Duration {
        (self.length / 4).min(Duration::from_secs(1))
    }

    /// Extends the leases, and takes free ranges up to this relay's share.
    pub(super) async fn keep(&mut self) -> Result<(), Error> {
        if self.looked.is_some_and(|at| at.elapsed() < self.interval()) {
            return Ok(());
        }
        self.looked = Some(Instant::now());
        for range in 0..i64::from(RANGES) {
            if let Some(lease) = self.held.get_mut(&range)
                && !lease.keep().await?
            {
                self.held.remove(&range);
                self.has_lost = true;
            }
        }
        let is_present = match &mut self.presence {
            Some(lease) => lease.keep().await?,
            None => false,
        };
        if !is_present {
            self.presence = self.take(format!("{RELAY_LEASE}{}", random_number())).await?;
        }
        if self.has_lost {
            // What was read under the old leases has to be forgotten first.
            self.looked = None;
            return Ok(());
        }
        let now = DB::KIND.now();
        let select = format!("SELECT name FROM idem_leases WHERE name LIKE 'outbox %' AND ends_at > {now}");
        let taken = self.outbox.select(&select, |row| row.text(0)).await?;
        let relays = taken.iter().filter(|name| name.starts_with(RELAY_LEASE)).count();
        self.share = (RANGES as usize).div_ceil(relays.max(1));
        for range in 0..i64::from(RANGES) {
            let name = format!("{RANGE_LEASE}{range}");
            if self.held.len() < self.share
                && !self.held.contains_key(&range)
                && !taken.contains(&name)
                && let Some(lease) = self.take(name).await?
            {
                self.held.insert(range, lease);
                self.has_gained = true;
            }
        }
        Ok(())
    }

    async fn take(&self, name: String) -> Result<Option<Lease<'r, DB>>, Error> {
        Lease::take(&self.outbox.pool, &name, self.length, Error::at_outbox).await
    }

    pub(super) fn has_too_many(&self) -> bool {
        self.held.len() > self.share
    }

    pub(super) async fn hand_back_surplus(&mut self) {
        while self.has_too_many()
            && let Some((_, lease)) = self.held.pop_last()
        {
            lease.release().await;
        }
    }

    pub(super) async fn hand_back_all(&mut self) {
        if let Some(presence) = self.presence.take() {
            presence.release().await;
        }
        self.share = 0;
        self.hand_back_surplus().await;
    }

    /// Gives up the range of a key whose lease has turned out to be lost.
    pub(super) fn lose(&mut self, key_hash: i64) {
        self.held.remove(&range_of(key_hash));
        self.has_lost = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    pub(super) fn lease_of(&self, key_hash: i64) -> Option<&Lease<'r, DB>> {
        self.held.get(&range_of(key_hash))
    }

    /// The condition that a row of this table is in one of the ranges.
    pub(super) fn include(&self, table: &str) -> String {
        if self.held.len() == RANGES as usize {
            return "1 = 1".to_owned();
        }
        one_of(&format!("(({table}.key_hash >> 6) & 15)"), self.held.keys())
    }
}

/// The lowest ten bits are the slot, and a range is 64 slots.
pub(super) fn range_of(key_hash: i64) -> i64 {
    key_hash >> 6 & 15
}
