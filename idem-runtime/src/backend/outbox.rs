//! The statements on the outbox that differ between databases.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use event_listener::Event;
use futures_util::future::BoxFuture;
use sqlx::{Database, Pool};

use crate::backend::pool::PoolState;
use crate::backend::query::Row;
use crate::backend::transactions::Transactions;
use crate::message::tenant::Tenant;
use crate::util::codes;

/// What the outbox and its relay need from a database.
pub trait OutboxQueries: Transactions {
    /// The database's own SQL for the outbox.
    const OUTBOX: &OutboxSql;

    /// `None` if the relays of other processes can only poll.
    const NOTIFICATIONS: Option<Notifications<Self>>;
}

/// The parts of the outbox's SQL that each database spells differently.
pub struct OutboxSql {
    /// Settings that precede a transaction's statements, so that the planner uses the indexes and does not scan deleted
    /// rows.
    pub(crate) by_index: &'static str,
    /// Begins a query that waits at most a second for a locked table.
    pub(crate) impatient_select: &'static str,
    /// Returns the hint that follows a table's alias and forces this index.
    pub(crate) force_index: fn(&str) -> String,
    /// Deletes by position, without waiting for the rows of open transactions.
    pub(crate) delete: fn(table: &str, condition: &str) -> String,
    /// An expression for the size in bytes of the payload and the headers of an event `o`.
    pub(crate) event_size: &'static str,
    /// Returns the expression for the `key_hash` of a sent event `o` that is inserted into the outbox again. The
    /// expression takes any lock that [`Writers`] needs to find the transaction.
    pub(crate) resent_key_hash: fn() -> String,
    /// Makes other transactions wait before they resend the sent events that meet this condition.
    pub(crate) lock_sent: fn(condition: &str) -> String,
    /// `None` if events always commit in the order of their positions (their sequence numbers in the outbox).
    pub(crate) writers: Option<Writers>,
    /// `None` if the database has no search paths.
    pub(crate) schemas: Option<Schemas>,
}

/// The query that finds the open transactions which may have drawn a position (a sequence number) in the outbox, and so
/// may still commit an event.
pub(crate) struct Writers {
    pub(crate) select: &'static str,
    pub(crate) read: fn(&dyn Row) -> sqlx::Result<String>,
    /// Derives the writers' names from the rows.
    pub(crate) names: fn(Vec<String>) -> BTreeSet<String>,
    /// A name under which a transaction may appear after it was seen under another, such as `prepared` for PostgreSQL's
    /// prepared transactions. It may stand for any transaction that was seen earlier.
    pub(crate) renamed: Option<&'static str>,
}

/// Looks into the outboxes of other schemas.
pub(crate) struct Schemas {
    /// Selects the quoted names of the other schemas with an outbox that this user may publish to.
    pub(crate) others: fn() -> String,
    /// Selects those of the schemas that have no relay, although an event has been due for this many milliseconds.
    pub(crate) without_relay: fn(&[String], u32) -> String,
    /// Selects the schemas of the outbox and of its leases, if they differ and another outbox may use the same leases.
    pub(crate) shared_leases: &'static str,
}

/// One notification stands for all writes in this time.
pub(crate) const NOTIFICATION_SPACING: Duration = Duration::from_millis(20);

/// How long a pool sends no notifications after one was refused. Each further try could cost it a connection.
const NOTIFICATION_PAUSE: Duration = Duration::from_mins(1);

impl PoolState {
    /// Whether a connection has to be tested before it sends a notification, because the last notification has failed.
    pub(crate) fn tests_before_notifying(&self) -> bool {
        self.has_last_notification_failed.load(Relaxed)
    }

    /// Notes how a notification has ended. A failure pauses the notifications, unless its connection was not tested and may
    /// have been dead already.
    pub(crate) fn note_notification(&self, error: Option<&sqlx::Error>, was_tested: bool) {
        self.has_last_notification_failed.store(error.is_some(), Relaxed);
        if error.is_some_and(|error| was_tested || !codes::may_have_been_dead(error)) {
            self.pause_notifications();
        }
    }

    fn pause_notifications(&self) {
        *self.notification_failed.lock() = Some(Instant::now());
    }

    pub(crate) fn are_notifications_paused(&self) -> bool {
        self.notification_failed
            .lock()
            .is_some_and(|failed| failed.elapsed() < NOTIFICATION_PAUSE)
    }
}

/// Notifies the relays and the inboxes of other processes. Polling makes up for lost notifications.
pub struct Notifications<DB: Database> {
    /// Builds the statement that notifies this tenant's relays, or all of them.
    pub(crate) notify: fn(Option<&Tenant>) -> String,
    /// Builds the statement that notifies the inboxes.
    pub(crate) notify_inbox: fn(payload: &str) -> String,
    /// Listens for notifications, and wakes the inboxes or the listeners of the `Event`. The duration is the timeout
    /// for the database's responses.
    pub(crate) listen: for<'a> fn(&'a Pool<DB>, &'a Event, Duration) -> BoxFuture<'a, !>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pool_notifies_again_a_minute_after_a_failure() {
        let pool = PoolState::default();
        pool.pause_notifications();
        assert!(pool.are_notifications_paused());
        *pool.notification_failed.lock() = Instant::now().checked_sub(Duration::from_mins(1));
        assert!(!pool.are_notifications_paused());
    }
}
