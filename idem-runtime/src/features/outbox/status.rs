//! The figures that show how far the relays are behind, and the query for them.

use std::time::Duration;

use crate::backend::query::Row;
use crate::backend::syntax::Syntax;
use crate::features::outbox::queries::WITH_BLOCKS;

/// Keys fall into 1,024 slots, which relays lease in this many ranges. More relays than that add nothing.
pub const RANGES: u32 = 16;

/// The prefixes of the relays' names in `idem_leases`: one for the leases on ranges of keys, and one for the rows by
/// which relays show that they are running.
pub(super) const RANGE_LEASE: &str = "outbox range ";
pub(super) const RELAY_LEASE: &str = "outbox relay ";

/// How far the relays are behind.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// How long the first due event has waited. Dead letters do not count, but what waits behind them does.
    pub oldest: Option<Duration>,
    /// How many events have failed, and will be tried again.
    pub refused: u64,
    /// How many events are dead letters.
    pub dead: u64,
    /// How many keys wait for a refused event or a dead letter.
    pub held_keys: u64,
    /// How many relays are running.
    pub relays: u32,
    /// How many of the [`RANGES`] no relay has leased.
    pub ranges_without_owner: u32,
    /// On PostgreSQL, in how many other schemas events have been due for over a minute while no relay runs there. The
    /// figures above leave those events out. The count is 0 for a pool whose search path names a schema of its own.
    pub schemas_without_relay: u64,
}

impl Status {
    pub(crate) fn select(sql: &Syntax) -> String {
        let now = sql.now;
        let since = "CASE WHEN o.not_before > o.published_at THEN o.not_before ELSE o.published_at END";
        let blocks = |condition| format!("(SELECT count(*) FROM idem_outbox_blocks WHERE {condition})");
        let leases = |name| format!("(SELECT count(*) FROM idem_leases WHERE name LIKE '{name}%' AND ends_at > {now})");
        format!(
            "SELECT (SELECT {now} - {since} FROM {WITH_BLOCKS} WHERE coalesce(o.not_before, 0) <= {now} \
               AND (b.position IS NULL OR b.due_at IS NOT NULL) ORDER BY o.position LIMIT 1), {}, {}, {}, {}, {}",
            blocks("due_at IS NOT NULL AND error IS NOT NULL"),
            blocks("due_at IS NULL"),
            blocks("holds IS NOT NULL"),
            leases(RELAY_LEASE),
            leases(RANGE_LEASE),
        )
    }

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let age = |milliseconds: i64| Duration::from_millis(milliseconds.max(0).unsigned_abs());
        Ok(Self {
            oldest: row.optional_number(0)?.map(age),
            refused: row.number(1)?.unsigned_abs(),
            dead: row.number(2)?.unsigned_abs(),
            held_keys: row.number(3)?.unsigned_abs(),
            relays: row.count(4)?,
            ranges_without_owner: RANGES.saturating_sub(row.count(5)?),
            schemas_without_relay: 0,
        })
    }
}
