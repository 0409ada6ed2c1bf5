//! What `migrate` needs from a database to create and upgrade the tables, and to record their format.

use std::future::ready;
use std::time::{Duration, Instant};

use crate::backend::transactions::Transactions;
use crate::util::backoff::Backoff;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::sleep;

/// How a database creates and upgrades the tables.
pub trait Schema: Transactions {
    /// Statements to run before creating a side table, on a database where `IF NOT EXISTS` fails if two sessions run it
    /// at once.
    const BEFORE_CREATE: &str;

    /// The statement that ends the transaction which reading the format may have begun. `None` if a query never begins
    /// one.
    const AFTER_READING_FORMAT: Option<&str>;

    /// Returns a statement after which the same query creates its tables in the schema of this qualified table.
    #[must_use]
    fn create_beside(_table: &str) -> String {
        String::new()
    }

    /// Returns the statements to run after creating this table, if default privileges would open it to the public.
    fn after_create(_: &mut Self::Connection, _table: &str) -> impl Future<Output = sqlx::Result<String>> + Send {
        ready(Ok(String::new()))
    }

    /// Fails if the claims table is missing or out of date.
    fn probe_claims(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Creates or upgrades the claims table, while consumers run and other processes do the same.
    fn upgrade_claims(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Runs the DDL of a side table's migration, all of it or none. It waits for its locks for a minute at most.
    fn alter_table(conn: &mut Self::Connection, statements: &str) -> impl Future<Output = sqlx::Result<()>> + Send;

    /// Replaces the column defaults of older releases, if there are any that this user may change.
    fn upgrade_defaults(_: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Creates the first day partitions, if the database has partitions and a handler needs them.
    fn create_first_days(_: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Inserts the rows that belong to the outbox's schema, if a dump without data has left them out.
    fn restore_outbox_rows(_: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Makes claims and events commit atomically with writes on other nodes, if the server is part of a cluster that
    /// does not do so by itself.
    fn make_commits_atomic(_: &mut Self::Connection) -> impl Future<Output = sqlx::Result<()>> + Send {
        ready(Ok(()))
    }

    /// Finds `idem_format` beside the claims table, or where that would be created, without reading its rows. An
    /// unqualified name could find another tenant's record further along the search path.
    fn locate_format(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<Record>> + Send;

    /// Returns a query that checks whether the format may be recorded. It selects no row if the write is known to be
    /// refused or unsafe.
    fn may_record_format(table: &str, is_missing: bool) -> String;

    /// Adds this release's format to the table, after running `create` if given. Waits only briefly for locks.
    fn record_format(
        conn: &mut Self::Connection,
        table: &str,
        create: Option<String>,
    ) -> impl Future<Output = sqlx::Result<()>> + Send;
}

/// What the user can tell about the table `idem_format`.
pub enum Record {
    /// The table does not exist, and would have this qualified name.
    Missing(String),
    /// The table's qualified name, and its highest format unless it is empty.
    Found(String, Option<u32>),
    /// The user may not read the table, or it is another program's.
    Unreadable,
}

/// Retries DDL that timed out waiting for a lock, for up to a minute.
///
/// DDL waits for every transaction that has used the table, and later transactions queue behind it, so one slow handler
/// would stop all consumers. DDL therefore waits only briefly, and deliveries continue in the pauses between its tries.
pub(crate) struct DdlRetry {
    deadline: Instant,
    pauses: u32,
}

impl DdlRetry {
    pub(crate) fn new() -> Self {
        let deadline = Instant::now() + Duration::from_mins(1);
        Self { deadline, pauses: 0 }
    }

    /// Returns whether to try again after this error, and pauses first if so.
    pub(crate) async fn allows(&mut self, error: &sqlx::Error) -> bool {
        let pause = Backoff::new(Duration::from_millis(100), Duration::from_secs(2)).delay(self.pauses);
        let waited = matches!(codes::classify(error), ErrorClass::LockTimeout | ErrorClass::Conflict);
        if !waited || Instant::now() + pause > self.deadline {
            return false;
        }
        sleep(pause).await;
        self.pauses += 1;
        true
    }
}
