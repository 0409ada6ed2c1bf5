//! What the doctor needs from a database, and what it passes on to the checks of each feature.

use std::collections::BTreeSet;
use std::future::ready;
use std::time::Duration;

use sqlx::Pool;

use crate::backend::group::Hazard;
use crate::backend::tables::SideTable;
use crate::backend::transactions::Transactions;
use crate::util::finding::Finding;

/// The doctor's checks that differ between databases. The default methods report nothing, for a database that lacks the
/// checked feature.
pub trait Inspect: Transactions {
    /// A query for the current user as GRANT names it, if the database has users.
    const GRANTEE: Option<&str>;

    /// Builds a query that lists those of the given tables in which row-level security may hide rows from this user's
    /// SELECT, UPDATE or DELETE. Each row has the table's name and the user's name. `None` if the database has no
    /// row-level security.
    const HIDDEN_ROWS: Option<fn(&[&str]) -> String>;

    /// The engines that speak this database's protocol, if there are any.
    const OTHER_ENGINES: Option<OtherEngines> = None;

    /// Checks the session and the tables of claims, and returns whether the claims table is there. `day_window` is how long
    /// day partitions are kept, unless that is forever.
    fn examine_all(
        conn: &mut Self::Connection,
        day_window: Option<Duration>,
        findings: &mut Vec<Finding>,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// The part of [`examine_all`](Self::examine_all) that `migrate` runs at each start: it reads no claims.
    fn examine_claims(
        conn: &mut Self::Connection,
        findings: &mut Vec<Finding>,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Warns if a table of claims is empty, while the only other one in the database has claims of these consumers. Without
    /// consumers, any claim counts. Call it outside a transaction.
    fn examine_other_schema(
        _: &mut Self::Connection,
        _consumers: &BTreeSet<&str>,
    ) -> impl Future<Output = sqlx::Result<Vec<Finding>>> + Send {
        ready(Ok(Vec::new()))
    }

    /// Finds claims whose time cannot be read. This may read every claim.
    fn examine_times(_: &mut Self::Connection) -> impl Future<Output = sqlx::Result<Option<Finding>>> + Send {
        ready(Ok(None))
    }

    /// Reports a finding if the side table with this name does not support transactions.
    fn examine_engine(_: &mut Self::Connection, _: &str) -> impl Future<Output = sqlx::Result<Option<Finding>>> + Send {
        ready(Ok(None))
    }

    /// Checks the settings on which the order and the durability of the outbox's events depend.
    #[cfg(feature = "outbox")]
    fn examine_outbox(_: &mut Self::Connection, _: Purpose) -> impl Future<Output = sqlx::Result<Vec<Finding>>> + Send {
        ready(Ok(Vec::new()))
    }

    /// Returns the session's isolation level, and the hazards that the catalog shows for groups with this turn limit.
    fn examine_groups(
        conn: &mut Self::Connection,
        turn_limit: Duration,
    ) -> impl Future<Output = sqlx::Result<(String, Vec<Hazard>)>> + Send;

    /// Finds a pooler that gives each transaction a different session.
    fn find_pooler(_: &Pool<Self>) -> impl Future<Output = Option<Pooler>> + Send {
        ready(None)
    }
}

/// What the check for a pooler has to report.
pub struct Pooler {
    pub(crate) finding: Finding,
    /// Whether the pooler answers statements itself, and so may refuse those of other checks.
    pub(crate) intercepts: bool,
}

/// The unsupported engines that speak one database's protocol.
pub struct OtherEngines {
    /// A query for a text that identifies the server. All of these engines can run it.
    pub(crate) identity: &'static str,
    pub(crate) known: &'static [OtherEngine],
    /// The supported engines to move to.
    pub(crate) instead: &'static str,
}

pub(crate) struct OtherEngine {
    pub(crate) name: &'static str,
    /// A part of this engine's [identity](OtherEngines::identity).
    pub(crate) sign: &'static str,
    /// Why idem cannot support the engine, according to the engine's own documentation.
    pub(crate) obstacle: &'static str,
}

/// What a group of tables is for.
#[derive(Clone, Copy)]
#[allow(unreachable_pub, reason = "only the feature `outbox` puts it into the trait")]
pub struct Purpose {
    /// What uses the tables, in the plural.
    pub(crate) users: &'static str,
    /// The option of `idem migrate` that creates the tables.
    pub(crate) option: &'static str,
    /// Whether this program is known to use the tables.
    pub(crate) is_needed: bool,
}

impl Purpose {
    #[cfg(feature = "outbox")]
    pub(crate) fn outbox(is_needed: bool) -> Self {
        Self {
            users: "the outbox and its relays",
            option: "--outbox",
            is_needed,
        }
    }
}

/// The names of the side tables that the doctor could read, and of those that it could not find.
#[derive(Default)]
pub(crate) struct Tables {
    pub(crate) readable: Vec<&'static str>,
    pub(crate) missing: Vec<&'static str>,
}

impl Tables {
    /// Returns the names of those tables in `group` that are missing, joined for a message, or `None` if all exist.
    pub(crate) fn missing_of(&self, group: &[SideTable]) -> Option<String> {
        let missing = group.iter().filter(|table| self.missing.contains(&table.name));
        let missing: Vec<String> = missing.map(|table| format!("`{}`", table.name)).collect();
        if missing.is_empty() {
            return None;
        }
        Some(missing.join(", "))
    }
}
