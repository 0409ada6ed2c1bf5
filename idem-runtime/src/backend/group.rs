//! Describes *hazards*: whatever could give the deliveries of a *group*, which share one transaction under `coalesce`,
//! other results than they would have in separate transactions.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use parking_lot::{Mutex, MutexGuard};
use sqlx::{Connection, Database};

/// How long the results of a catalog check are trusted. They expire because a migration may change the schema.
pub(crate) const RECHECK_AFTER: Duration = Duration::from_mins(1);

/// The input of the checks that run before the first handler's body in a shared transaction.
pub struct Opening<'a, DB: Database> {
    pub(crate) survey: &'a Survey,
    pub(crate) connect_options: &'a <DB::Connection as Connection>::Options,
    pub(crate) consumer: &'a str,
    /// The key of one of the group's fresh claims.
    pub(crate) key: &'a str,
}

/// Why a transaction that several deliveries share has to be rolled back.
pub enum Objection {
    /// Sharing is unsafe, so each of the handler's deliveries needs a transaction of its own.
    Hazard(Hazard),
    /// Deliveries can share later transactions, if the transaction is checked after each delivery's body.
    NeedsChecks,
    /// Deliveries can share later transactions, if all deliveries in one transaction have the same value of `coalesce`.
    NeedsOneLane,
}

/// One reason why a handler's deliveries cannot safely share a transaction.
#[derive(Clone)]
pub struct Hazard {
    pub(crate) kind: Kind,
    /// The table, trigger or setting at fault.
    pub(crate) subject: String,
}

/// A kind of hazard, with its label in the metrics and its texts in the doctor's finding.
#[derive(Clone, Copy, PartialEq)]
pub(crate) struct Kind {
    pub(crate) name: &'static str,
    /// The doctor's text. The doctor appends a colon, and the things that the hazard concerns.
    pub(crate) what: &'static str,
    pub(crate) remedy: &'static str,
}

impl Kind {
    pub(crate) const ISOLATION: Self = Self {
        name: "isolation",
        what: "`coalesce` has no effect at this isolation level, because deliveries that shared a transaction would \
            all read the first one's snapshot. This affects",
        remedy: "give the handler `isolation = \"read committed\"`, if its body is correct at that level",
    };
    pub(crate) const DEFERRED: Self = Self {
        name: "deferred",
        what: "`coalesce` has no effect where a constraint or trigger can be deferred, because it would also see the \
            writes of later deliveries in the shared transaction. This affects",
        remedy: "make the constraint or trigger `NOT DEFERRABLE`, and do not defer it in the body",
    };
    pub(crate) const HISTORY: Self = Self {
        name: "history",
        what: "`coalesce` has no effect where row versions are recorded by the transaction's id or time, because \
            deliveries in a shared transaction would all get the same one. This affects",
        remedy: "record the versions with a sequence, or with the statement's time (`clock_timestamp()` on PostgreSQL)",
    };
    pub(crate) const SESSION: Self = Self {
        name: "session",
        what: "`coalesce` has no effect on a session that was changed with `SET` or `USE`, because a pool hook may \
            have meant that setting for only one caller. This affects",
        remedy: "move the setting into the connection's options or into the body's transaction; or, if it selects a \
            tenant, name the tenant with `Tenant::on`",
    };
    pub(crate) const POOL: Self = Self {
        name: "pool",
        what: "`coalesce` has no effect together with `allow_pool`, because a read through the pool would miss the \
            writes of earlier deliveries in the shared transaction. This affects",
        remedy: "read through the transaction, and remove `allow_pool`",
    };
    pub(crate) const LANES: Self = Self {
        name: "lanes",
        what: "on this server, deliveries only share a transaction if they have the same value of `coalesce`. The \
            server may abort another client's transaction if it deadlocks with a shared one, which can still happen if \
            the deliveries lock different rows. This affects",
        remedy: "set `coalesce` to the id of the one shared row that the body locks, as in \
            `coalesce = \"event.account_id\"`",
    };

    /// Creates a hazard of this kind, caused by this table, trigger or setting.
    pub(crate) fn hazard(self, subject: impl Into<String>) -> Hazard {
        let subject = subject.into();
        Hazard { kind: self, subject }
    }
}

/// Caches what the checks of one handler's shared transactions found in the database's catalog, which is too slow to
/// read for each transaction.
#[derive(Default)]
pub struct Survey {
    finished: Mutex<Option<Instant>>,
    settings: Mutex<BTreeSet<String>>,
}

impl Survey {
    /// Whether the catalog must be read again.
    pub(crate) fn is_due(&self) -> bool {
        let finished = self.finished.lock();
        finished.is_none_or(|at| at.elapsed() >= RECHECK_AFTER)
    }

    pub(crate) fn finish(&self) {
        *self.finished.lock() = Some(Instant::now());
    }

    pub(crate) fn make_due(&self) {
        *self.finished.lock() = None;
    }

    /// The names of the custom settings that bodies may depend on.
    pub(crate) fn settings(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.settings.lock()
    }
}
