//! Describes *hazards*: whatever could give the deliveries of a *group*, which share one transaction under `coalesce`,
//! other results than they would have in separate transactions.

use std::collections::BTreeSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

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
    pub(crate) what: &'static str,
    pub(crate) remedy: &'static str,
}

impl Kind {
    pub(crate) const ISOLATION: Self = Self {
        name: "isolation",
        what: "deliveries run alone at an isolation level where all members of a group would read the first one's snapshot",
        remedy: "if the body is correct at that level, give the handler `isolation = \"read committed\"`",
    };
    pub(crate) const DEFERRED: Self = Self {
        name: "deferred",
        what: "deliveries run alone where a constraint or trigger can be deferred, since it would see the work of a group's later members",
        remedy: "make it `NOT DEFERRABLE`, and do not defer it in the body",
    };
    pub(crate) const HISTORY: Self = Self {
        name: "history",
        what: "deliveries run alone where versions are recorded by the transaction's id or time, which the members of a group would share",
        remedy: "record them by a sequence, or by the statement's time (`clock_timestamp()` on PostgreSQL)",
    };
    pub(crate) const SESSION: Self = Self {
        name: "session",
        what: "deliveries run alone on a session with a `SET` or `USE` that a hook of the pool may have made for only one caller",
        remedy: "move it into the connection's options or into the body's transaction; or, if it selects a tenant, name that with `Tenant::on`",
    };
    pub(crate) const POOL: Self = Self {
        name: "pool",
        what: "deliveries with `allow_pool` run alone, since a read through a pool would miss the work of a group's earlier members",
        remedy: "read through the transaction, and remove `allow_pool`",
    };
    pub(crate) const LANES: Self = Self {
        name: "lanes",
        what: "only deliveries with the same value of `coalesce` share a group on this server, which may end another client's transaction \
               to resolve a deadlock with a group; that can still happen if their bodies lock different rows",
        remedy: "name the one shared row that the body locks, as in `coalesce = \"event.account_id\"`",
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
        let finished = self.finished.lock().unwrap_or_else(PoisonError::into_inner);
        finished.is_none_or(|at| at.elapsed() >= RECHECK_AFTER)
    }

    pub(crate) fn finish(&self) {
        *self.finished.lock().unwrap_or_else(PoisonError::into_inner) = Some(Instant::now());
    }

    pub(crate) fn make_due(&self) {
        *self.finished.lock().unwrap_or_else(PoisonError::into_inner) = None;
    }

    /// The names of the custom settings that bodies may depend on.
    pub(crate) fn settings(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.settings.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
