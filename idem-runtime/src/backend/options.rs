//! The options of a delivery's transaction: how long it waits for other workers, and its isolation level.

use std::cell::Cell;
use std::time::Duration;

/// What a delivery does when another worker is still processing the same message.
///
/// The wait ends with the other worker's verdict: after its commit this delivery is a duplicate, after its rollback it
/// takes over. If the wait takes too long, the delivery fails with [`Error::InFlight`](crate::Error::InFlight), which
/// is transient.
///
/// | | PostgreSQL | MySQL, MariaDB | SQLite |
/// |---|---|---|---|
/// | bound for one lock | `lock_timeout`, set with BEGIN, or with the claim if it joins your own transaction | `innodb_lock_wait_timeout`, and `lock_wait_timeout` for a lock on the table, set with the claim | `busy_timeout`, around BEGIN and the claim |
/// | bound for all waits of the claim, one holder after another | `statement_timeout`, set likewise | `max_statement_time`, only on MariaDB and with [`Within`](Self::Within) | the same |
/// | resolution | 1 ms | whole seconds, rounded up; on MySQL (not MariaDB) at least one | 1 ms |
/// | waits for | this message | this message | any writer, since there is only one at a time |
///
/// A lock on the whole table, such as that of an `ALTER`, counts as well; without an argument, the claim waits ten
/// seconds for it. A batch has one bound for all of its messages, plus some time for its own work. The bounds are reset
/// after the claim: the handler's own statements wait as long as the session allows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum InFlight {
    /// Waits as long as the session allows: its `lock_timeout` on PostgreSQL, or ten seconds if it sets none;
    /// `innodb_lock_wait_timeout` on MySQL and MariaDB (50 seconds unless configured); `busy_timeout` on SQLite (5
    /// seconds in sqlx).
    #[default]
    Wait,
    /// Fails at once. On PostgreSQL this means after a quarter of a second, because a shorter bound would also be hit
    /// by short waits that have nothing to do with the message, such as that for the lock that extends the table.
    /// MariaDB does not wait at all, so a lock that belongs to a neighboring key can occasionally cause this failure too.
    Fail,
    /// Waits at most this long. Less than a millisecond counts as one millisecond; 24 days is the maximum.
    Within(Duration),
}

impl InFlight {
    /// For the attribute, which has already parsed the duration.
    #[doc(hidden)]
    #[must_use]
    pub const fn within_ms(milliseconds: u64) -> Self {
        Self::Within(Duration::from_millis(milliseconds))
    }

    /// The bound in milliseconds, if there is one: 0 to fail at once.
    pub(crate) fn milliseconds(self) -> Option<i32> {
        match self {
            Self::Wait => None,
            Self::Fail => Some(0),
            // Cap the timeout at `i32::MAX`, because the databases store it in an `int`.
            Self::Within(bound) => Some(i32::try_from(bound.as_millis()).unwrap_or(i32::MAX).max(1)),
        }
    }

    /// Returns the timeout that remains after `elapsed`.
    pub(crate) fn after(self, elapsed: Duration) -> Self {
        match self {
            Self::Within(bound) => Self::Within(bound.saturating_sub(elapsed)),
            Self::Wait | Self::Fail => self,
        }
    }

    pub(crate) fn is_over(self) -> bool {
        self == Self::Within(Duration::ZERO)
    }
}

thread_local! {
    /// Whether this thread is polling a delivery whose batch already used up its timeout for other workers. All
    /// messages of a batch share one timeout.
    static HURRIES: Cell<bool> = const { Cell::new(false) };
}

/// Whether the delivery that is being polled may no longer wait for other workers.
pub(crate) fn hurries() -> bool {
    HURRIES.get()
}

/// Sets the value of [`hurries`] for whatever is polled from now on, and returns the previous value.
pub(crate) fn hurry(hurries: bool) -> bool {
    HURRIES.replace(hurries)
}

/// The settings of the transactions that one handler's deliveries share under `coalesce`. The deliveries in one such
/// transaction are the *members* of a *group*.
#[derive(Debug, Clone, Copy)]
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct GroupOptions {
    /// How long one delivery's body may run. If it reaches this limit, the shared transaction is rolled back.
    pub(crate) turn_limit: Duration,
    pub(crate) isolation: Option<Isolation>,
    /// Whether statements are kept prepared.
    pub(crate) persistent: bool,
    /// Whether each delivery runs under a savepoint, because its handler declares a `sqlx::Transaction`.
    pub(crate) nests: bool,
    /// Whether the transaction is checked after each delivery's body, even on a server where one check after the last
    /// body could be enough.
    pub(crate) checks_turns: bool,
    /// Whether the callers named their tenant. If so, all deliveries in the transaction expect the same session
    /// settings from the pool's hooks.
    pub(crate) has_tenant: bool,
    /// Whether all deliveries in the transaction have the same value of `coalesce`.
    pub(crate) has_one_lane: bool,
}

impl GroupOptions {
    /// A shared transaction starts no further body once its bodies have together run for this many times `turn_limit`.
    pub(crate) const LIMITS_PER_GROUP: u32 = 4;

    /// Returns the timeout after which the server ends a statement or an idle session of a shared transaction. If one
    /// delivery's future is no longer polled, that releases the claims of the other deliveries.
    pub(crate) fn backstop(self) -> Duration {
        Duration::from_secs((Self::LIMITS_PER_GROUP * self.turn_limit).as_secs() + 2)
    }
}

/// The isolation level of a delivery's transaction.
///
/// The library's guarantees hold at every level. A higher level protects what the handler itself reads and bases
/// decisions on. Conflicts then surface as transient errors, after which `retries` (or [`retry`](crate::retry)) runs
/// the handler again. PostgreSQL treats READ UNCOMMITTED as READ COMMITTED
/// (<https://www.postgresql.org/docs/current/transaction-iso.html>). SQLite's transactions are always serializable
/// (<https://www.sqlite.org/isolation.html>).
///
/// Your own open transaction already has its level. On PostgreSQL and MySQL, a delivery that asks for a level cannot
/// join it, and fails with [`Error::Isolation`](crate::Error::Isolation).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Isolation {
    /// READ UNCOMMITTED
    ReadUncommitted,
    /// READ COMMITTED
    ReadCommitted,
    /// REPEATABLE READ
    RepeatableRead,
    /// SERIALIZABLE
    Serializable,
}
