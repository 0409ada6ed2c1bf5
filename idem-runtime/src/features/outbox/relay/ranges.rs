//! Decides which event keys belong to this relay. Keys are hashed into 1,024 *slots*, which are divided into 16
//! *ranges*. Each relay leases an equal share of the ranges.
//!
//! The leases use the same SQL as a [`Lease`](crate::features::background::lease::Lease), but one round trip renews all of them.

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::backend::transactions::random_number;
use crate::error::{Error, Step};
use crate::features::background::lease::LeaseCheck;
use crate::features::background::lease::{end_statement, is_held_by, take_statements};
use crate::features::background::poll::{Question, TICK};
use crate::features::outbox::connection::RelayConnection;
use crate::features::outbox::relay::settings::Settings;
use crate::features::outbox::status::{RANGE_LEASE, RANGES, RELAY_LEASE};
use crate::util::sqlx_internals::timeout;

/// A relay that cannot reach the broker leaves its keys to other relays for this many times the length of a lease.
const ABSENCE: u32 = 4;

/// The leases that this relay holds. Keys are hashed into 16 ranges, and only a range's holder sends its events.
pub(super) struct Ranges<'r, DB: Backend> {
    connection: &'r RelayConnection<'r, DB>,
    length: Duration,
    check: Option<&'r LeaseCheck>,
    /// Whether a lease was taken since `check` last passed.
    is_unchecked: bool,
    owner: i64,
    /// The name of this relay's own row in `idem_leases`. Relays count these rows to divide the key ranges equally.
    presence: String,
    /// For each key range that this relay holds, the fencing token of its lease. Each new holder gets a higher token.
    held: BTreeMap<i64, i64>,
    /// How many of the 16 key ranges this relay should hold.
    share: usize,
    /// How many other relays are running and want key ranges.
    others: usize,
    /// How many rows of the outbox's leases were live at the last listing. `None` if a range had no holder.
    live: Option<usize>,
    /// When the leases were last listed.
    looked: Option<Instant>,
    renewed: Option<Instant>,
    /// When this relay withdrew and left its keys to the others. `None` while it takes part.
    absent: Option<Instant>,
    /// Whether the lease on a key range was lost since the relay's loop last reacted to a change.
    pub(super) has_lost: bool,
    /// Whether the lease on a key range was gained since the relay's loop last reacted to a change.
    pub(super) has_gained: bool,
}

/// A row of `idem_leases`.
struct LeaseRow {
    name: String,
    owner: i64,
    token: i64,
    is_live: bool,
}

impl<'r, DB: Backend> Ranges<'r, DB> {
    pub(super) fn new(connection: &'r RelayConnection<'r, DB>, settings: &'r Settings) -> Self {
        let owner = random_number();
        Self {
            connection,
            length: settings.lease,
            check: settings.lease_check.get(),
            is_unchecked: false,
            owner,
            presence: format!("{RELAY_LEASE}{owner}"),
            held: BTreeMap::new(),
            share: 0,
            others: 0,
            live: None,
            looked: None,
            renewed: None,
            absent: None,
            has_lost: false,
            has_gained: false,
        }
    }

    /// How often the leases have to be checked.
    pub(super) fn interval(&self) -> Duration {
        (self.length / 4).min(Duration::from_secs(1))
    }

    /// Extends this relay's leases on key ranges, and takes free ranges until it has its equal share.
    pub(super) async fn keep(&mut self) -> Result<(), Error> {
        let started = Instant::now();

        // Do nothing if the leases were checked a moment ago.
        if !self.is_unchecked && self.looked.is_some_and(|at| started - at < self.interval()) {
            return Ok(());
        }

        // A relay that cannot reach the broker withdraws (`absent`). It returns after `ABSENCE` times the length of a
        // lease, or as soon as no other relay is left.
        let is_away = |since: &Instant| self.others > 0 && since.elapsed() < self.length * ABSENCE;
        self.absent = self.absent.filter(is_away);

        // After a third of a lease's length, extend the leases, and the row that announces this relay to the others.
        let renews = self.absent.is_none() && self.renewed.is_none_or(|at| started - at >= self.length / 3);
        let mut changes = Vec::new();
        if renews {
            changes.extend(self.held.keys().filter_map(|range| self.end_in(*range, self.length)));
            changes.push(self.be_present(self.length));
        }

        // Apply the changes, and read all relays' leases in the same round trip.
        let listed = self.change("renew its leases", changes).await?;
        if renews {
            self.renewed = Some(started);

            // Forget the ranges that another relay has taken over.
            let held_before = self.held.len();
            let owner = self.owner;
            let is_ours =
                |range, token| find(&listed, range).is_some_and(|lease| lease.owner == owner && lease.token == token);
            self.held.retain(|range, token| is_ours(*range, *token));
            self.has_lost |= self.held.len() < held_before;
        }

        // Divide the ranges equally among the running relays. A relay that has withdrawn wants none.
        let is_other =
            |lease: &&LeaseRow| lease.is_live && lease.name.starts_with(RELAY_LEASE) && lease.name != self.presence;
        self.others = listed.iter().filter(is_other).count();
        self.share = match self.absent {
            Some(_) => 0,
            None => (RANGES as usize).div_ceil(self.others + 1),
        };

        let is_held = |range| find(&listed, range).is_some_and(|lease| lease.is_live);
        self.live = if (0..i64::from(RANGES)).all(is_held) {
            Some(listed.iter().filter(|lease| lease.is_live).count())
        } else {
            None
        };

        // After losing the lease on a range of keys, take no new leases until the relay's loop has dropped the events
        // that it read under the lost one. Another relay may have sent those events since.
        if !self.has_lost {
            self.take_free(&listed).await?;
            self.looked = Some(started);
        }
        if let Some(check) = self.check.filter(|_| self.is_unchecked) {
            // The check needs a connection, and the relay's may be the pool's only one.
            self.connection.release();
            let checked = timeout(self.length, check.run()).await;
            checked.map_err(|_| Error::database(Step::Declarations)(sqlx::Error::Io(ErrorKind::TimedOut.into())))??;
        }
        self.is_unchecked = false;
        Ok(())
    }

    /// Returns the question that takes the place of [`keep`](Self::keep) while the relay is idle: it extends the leases,
    /// and asks whether any has begun or ended. Returns `None` while the ranges are being divided anew.
    pub(super) fn question(&self) -> Option<Question> {
        let every = self.length / 3;
        if every < TICK || self.absent.is_some() || self.has_lost || self.has_gained || self.has_too_many() {
            return None;
        }
        let now = DB::SYNTAX.now;
        let live = format!("name LIKE 'outbox %' AND ends_at > {now}");
        let extend = format!(
            "UPDATE idem_leases SET ends_at = {now} + {} WHERE {live} AND owner = {}",
            self.length.as_millis(),
            self.owner
        );
        Some(Question {
            every,
            condition: format!("(SELECT count(*) FROM idem_leases WHERE {live}) <> {}", self.live?),
            write: Some(extend),
        })
    }

    async fn take_free(&mut self, listed: &[LeaseRow]) -> Result<(), Error> {
        self.adopt(listed, |_, lease| lease.is_live);
        let is_free =
            |range: &i64| !self.held.contains_key(range) && find(listed, *range).is_none_or(|lease| !lease.is_live);
        let free = (0..i64::from(RANGES)).filter(is_free);
        let wanted = self.share.saturating_sub(self.held.len());
        let wanted: Vec<i64> = free.take(wanted).collect();
        if !wanted.is_empty() {
            let changes = wanted.iter().map(|range| self.take(*range)).collect();
            let listed = self.change("take leases", changes).await?;
            self.adopt(&listed, |range, _| wanted.contains(&range));
        }
        Ok(())
    }

    /// Adds the wanted ranges that the table lists under this relay to `held`. This also recovers a lease that was
    /// taken by a statement whose response was lost.
    fn adopt(&mut self, listed: &[LeaseRow], is_wanted: impl Fn(i64, &LeaseRow) -> bool) {
        for range in 0..i64::from(RANGES) {
            if let Some(lease) =
                find(listed, range).filter(|lease| lease.owner == self.owner && is_wanted(range, lease))
                && !self.held.contains_key(&range)
            {
                self.held.insert(range, lease.token);
                self.has_gained = true;
                self.is_unchecked = true;
            }
        }
    }

    /// Makes the changes, and lists all leases of the outbox.
    async fn change(&self, purpose: &'static str, mut statements: Vec<String>) -> Result<Vec<LeaseRow>, Error> {
        statements.push(format!(
            "SELECT name, owner, token, ends_at - {} FROM idem_leases WHERE name LIKE 'outbox %'",
            DB::SYNTAX.now
        ));
        self.connection.select(purpose, &statements.join("; "), listed).await
    }

    fn take(&self, range: i64) -> String {
        take_statements(DB::SYNTAX, &lease_name(range), self.owner, self.length)
    }

    /// Returns an UPDATE that makes the range's lease end after `time`, if this relay holds it.
    fn end_in(&self, range: i64, time: Duration) -> Option<String> {
        Some(end_statement(DB::SYNTAX, &self.ours(range)?, time))
    }

    /// Returns an upsert that announces this relay to the others for `time`.
    fn be_present(&self, time: Duration) -> String {
        let sql = DB::SYNTAX;
        let owner = self.owner;
        let name = sql.literal(&self.presence);
        let end = format!("{} + {}", sql.now, time.as_millis());
        format!(
            "INSERT INTO idem_leases (name, owner, token, ends_at) VALUES ({name}, {owner}, 1, {end}) {} ends_at = {end}",
            (sql.or_update)("name")
        )
    }

    pub(super) fn has_too_many(&self) -> bool {
        self.held.len() > self.share
    }

    pub(super) fn has_others(&self) -> bool {
        self.others > 0
    }

    pub(super) fn is_absent(&self) -> bool {
        self.absent.is_some()
    }

    /// Makes this relay give up all its key ranges, until some time has passed or no other relay is left.
    pub(super) fn withdraw(&mut self) {
        self.absent = Some(Instant::now());
        self.share = 0;
        self.renewed = None;
    }

    /// Ends the leases on key ranges beyond this relay's share, so that other relays can take them at once.
    pub(super) async fn hand_back_surplus(&mut self) -> Result<(), Error> {
        let surplus = self.held.keys().skip(self.share);
        let mut changes: Vec<String> = surplus
            .filter_map(|range| self.end_in(*range, Duration::ZERO))
            .collect();
        if self.absent.is_some() {
            changes.push(self.be_present(Duration::ZERO));
        }
        while self.has_too_many() {
            self.held.pop_last();
        }
        self.looked = None;
        self.change("hand back its leases", changes).await.map(drop)
    }

    /// Gives up the range of a key whose lease has turned out to be lost.
    pub(super) fn lose(&mut self, key_hash: i64) {
        self.held.remove(&range_of(key_hash));
        self.has_lost = true;
    }

    pub(super) fn is_empty(&self) -> bool {
        self.held.is_empty()
    }

    /// Returns the SQL condition for the lease of this key's range, which matches only while the lease has this relay's
    /// token. Returns `None` if this relay does not hold the range.
    pub(super) fn lease_of(&self, key_hash: i64) -> Option<String> {
        self.ours(range_of(key_hash))
    }

    fn ours(&self, range: i64) -> Option<String> {
        let token = *self.held.get(&range)?;
        Some(is_held_by(DB::SYNTAX, &lease_name(range), self.owner, token))
    }

    /// Returns the SQL condition that this relay still holds all its ranges. The condition refers to a row of `table`,
    /// so that the database does not check the leases for a read that finds no row.
    pub(super) fn fence(&self, table: &str) -> String {
        let ours = self.held.keys().filter_map(|range| self.ours(*range));
        let ours: String = ours.map(|ours| [" OR ", &ours].concat()).collect();
        let held = self.held.len();
        format!("(SELECT count(*) FROM idem_leases WHERE 1 = 0{ours}) = {held} + 0 * {table}.position")
    }

    /// Returns the SQL condition that a row of `table` belongs to one of this relay's ranges.
    pub(super) fn include(&self, table: &str) -> String {
        if self.held.len() == RANGES as usize {
            return "1 = 1".to_owned();
        }
        one_of(&format!("(({table}.key_hash >> 6) & 15)"), self.held.keys())
    }
}

fn listed(row: &dyn Row) -> sqlx::Result<LeaseRow> {
    Ok(LeaseRow {
        name: row.text(0)?,
        owner: row.number(1)?,
        token: row.number(2)?,
        is_live: row.number(3)? > 0,
    })
}

fn lease_name(range: i64) -> String {
    format!("{RANGE_LEASE}{range}")
}

fn find(listed: &[LeaseRow], range: i64) -> Option<&LeaseRow> {
    let name = lease_name(range);
    listed.iter().find(|lease| lease.name == name)
}

/// Returns which of the 16 ranges a key belongs to, which is bits 6 to 9 of its hash. Relays divide the work by leasing
/// these ranges.
pub(super) fn range_of(key_hash: i64) -> i64 {
    key_hash >> 6 & 15
}
