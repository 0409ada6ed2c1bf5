//! Reads and records the tables' *format*, a version number for their layout, and stops work that could damage the rows
//! of a newer format.
//!
//! The table `idem_format` lies beside the claims table, and has a row for each format that was ever recorded. Rows are
//! only added, so no process can lower the format.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::schema::{DdlRetry, Record};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::reach::require_none;
use crate::protocol::connection::ConnectionGuard;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::Finding;
use crate::util::sqlx_internals::nesting;

/// The version of what this release stores: tables, keys, fingerprints and archives. It reads every earlier format.
///
/// [`migrate`](crate::migrate()) records it in the table `idem_format`, and [`doctor`](crate::doctor()) reports what is
/// recorded. If a later release has recorded a higher one, `migrate`, the pruner and the operators' changes fail with
/// [`Error::Unfit`]. Deliveries and relays do not read the record. Nothing depends on the table's existence.
///
/// So a rolling deploy does not stop the older processes, and their pruner still creates days ahead. A fingerprint that
/// they cannot compare is the transient [`Error::UnknownFingerprint`]. The command line refuses every command on a
/// newer format, except `doctor`.
///
/// To keep the record in your own migrations, on any database:
///
/// ```sql
/// CREATE TABLE idem_format (version integer NOT NULL PRIMARY KEY);
/// INSERT INTO idem_format VALUES (3);
/// ```
pub const FORMAT: u32 = 3;

impl Record {
    /// Reads the recorded format. On PostgreSQL, a missing table or right is detected without causing an error, because
    /// an error would abort the caller's transaction.
    async fn read<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let table = match DB::locate_format(conn).await? {
            Self::Found(table, _) => table,
            other => return Ok(other),
        };
        let result = DB::query(conn, format!("SELECT max(version) FROM {table}")).await;
        let highest = result.and_then(|result| result.rows.first().map_or(Ok(0), |row| row.count(0)));
        match highest {
            Ok(0) => Ok(Self::Found(table, None)),
            Ok(highest) => Ok(Self::Found(table, Some(highest))),
            Err(error) if codes::is_denied(&error) => Ok(Self::Unreadable),
            Err(error) => match codes::classify(&error) {
                ErrorClass::NoTable | ErrorClass::NoTableOrTransaction => Ok(Self::Missing(table)),
                ErrorClass::Permanent => Ok(Self::Unreadable),
                _ => Err(error),
            },
        }
    }

    /// Like [`read`](Self::read), but on one of the library's own connections. Ends any transaction that the read
    /// began.
    pub(crate) async fn read_guarded<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> sqlx::Result<Self> {
        let read = guard.run(|conn| async move {
            let record = Self::read::<DB>(conn).await?;
            if let Some(end) = DB::AFTER_READING_FORMAT
                && nesting::depth::<DB>(conn) == 0
            {
                DB::run(conn, end).await?;
            }
            Ok(record)
        });
        read.await
    }

    /// Like [`read`](Self::read), but tries again if another node of a cluster aborts the query by creating the table.
    pub(crate) async fn read_retrying<DB: Backend>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let mut retry = DdlRetry::new();
        loop {
            match Self::read::<DB>(conn).await {
                Err(error) if codes::classify(&error) == ErrorClass::Conflict && retry.allows(&error).await => {}
                record => return record,
            }
        }
    }

    /// Adds this release's table format to `idem_format`, unless it is already there. Nothing depends on that row, so
    /// only a broken connection is an error. If the database refuses, or another process is doing the same, the next
    /// `migrate` tries again.
    pub(crate) async fn raise<DB: Backend>(self, conn: &mut DB::Connection) -> sqlx::Result<()> {
        // Do not write the format if the caller has a transaction open: DDL would commit that transaction on MySQL, and
        // an error would abort it on PostgreSQL.
        if nesting::depth::<DB>(conn) > 0 {
            return Ok(());
        }

        // `self` is what was read from that table. Do nothing if it has this format or a newer one, or is unreadable.
        let (table, create) = match self {
            Self::Missing(table) => {
                let create = format!("CREATE TABLE IF NOT EXISTS {table} (version integer NOT NULL PRIMARY KEY)");
                (table, Some(create))
            }
            Self::Found(table, format) if format < Some(FORMAT) => (table, None),
            Self::Found(..) | Self::Unreadable => return Ok(()),
        };

        // Write only after a query has checked that the write would be neither refused nor unsafe.
        let is_missing = create.is_some();
        let written = match DB::query(conn, DB::may_record_format(&table, is_missing)).await {
            Ok(allowed) if !allowed.rows.is_empty() => DB::record_format(conn, &table, create).await,
            other => other.map(drop),
        };
        match written {
            Err(error) if codes::classify(&error) == ErrorClass::Disconnected => Err(error),
            _ => Ok(()),
        }
    }

    pub(crate) fn format(&self) -> Option<u32> {
        match self {
            Self::Found(_, format) => *format,
            Self::Missing(_) | Self::Unreadable => None,
        }
    }

    /// Returns a finding if the recorded format is newer than this release's.
    pub(crate) fn finding(&self) -> Option<Finding> {
        let format = self.format().filter(|format| *format > FORMAT)?;
        Some(Finding::error(
            "format",
            format!(
                "a newer release of idem has migrated the tables to format {format}, and this program only knows formats up to {FORMAT}; it could damage what that release stores, so it does not migrate, prune or change it"
            ),
            format!(
                "upgrade idem in this program; or, to downgrade to this release permanently, follow the newer \
                 release's notes on downgrading, and then run `DELETE FROM idem_format WHERE version > {FORMAT}`"
            ),
        ))
    }

    /// Fails if the format is newer than this release's.
    pub(crate) fn require_known(&self) -> Result<(), Error> {
        require_none(self.finding().into_iter().collect())
    }
}

/// Fails if a newer release has migrated the pool's database. Call it before deleting or rewriting rows.
pub(crate) async fn check<DB: Backend>(pool: &Pool<DB>, step: Step) -> Result<(), Error> {
    check_on(&mut ConnectionGuard::acquire(pool).await?, step).await
}

/// Like [`check`], for a caller that holds a connection.
pub(crate) async fn check_on<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, step: Step) -> Result<(), Error> {
    Record::read_guarded(guard)
        .await
        .map_err(Error::database(step))?
        .require_known()
}
