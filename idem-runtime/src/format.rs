//! Reads the format that `migrate` has recorded, and stops work that could damage the rows of a newer one.
//!
//! The table `idem_format` lies beside the table of claims, and has a row for each format that was ever recorded. Rows
//! are only added, so no process can lower the format.

use sqlx::Pool;

use crate::database::dialect::Dialect;
use crate::database::level;
use crate::database::portable::run::ask;
use crate::database::which::{Kind, Which};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::fault::{self, Fault};
use crate::finding::{Finding, Report};
use crate::protocol::connection::Link;

/// The version of what this release stores: tables, keys, fingerprints and archives. It reads every earlier format.
///
/// [`migrate`](crate::migrate()) records it in the table `idem_format`, and [`doctor`](crate::doctor()) reports what is
/// recorded. If a later release has recorded a higher one, `migrate`, the pruner and the operators' changes fail with
/// [`Error::Unfit`]. Deliveries and relays do not read the record. Nothing depends on the table's existence.
pub const FORMAT: u32 = 3;

/// What the user can tell about the table `idem_format`.
pub(crate) enum Record {
    /// It does not exist, and would have this qualified name.
    Missing(String),
    /// Its qualified name, and its highest format unless it is empty.
    Found(String, Option<u32>),
    /// The user may not read it, or it is another program's.
    Unreadable,
}

impl Record {
    /// Raises no error on PostgreSQL for a missing table or right, since that would abort the caller's transaction.
    pub(crate) async fn read<DB: Dialect>(conn: &mut DB::Connection) -> sqlx::Result<Self> {
        let table = match locate::<DB>(conn).await? {
            Self::Found(table, _) => table,
            other => return Ok(other),
        };
        let answer = ask(DB::which(conn), format!("SELECT max(version) FROM {table}")).await;
        let highest = answer.and_then(|answer| answer.rows.first().map_or(Ok(0), |row| row.count(0)));
        match highest {
            Ok(highest) => Ok(Self::Found(table, (highest > 0).then_some(highest))),
            Err(error) => match fault::of(&error) {
                Fault::NoTable | Fault::NoTableOrTransaction => Ok(Self::Missing(table)),
                Fault::Permanent => Ok(Self::Unreadable),
                _ if fault::is_denied(&error) => Ok(Self::Unreadable),
                _ => Err(error),
            },
        }
    }

    /// Like [`read`](Self::read), on a connection of the library's own, which it leaves outside a transaction.
    pub(crate) async fn of<DB: Dialect>(link: &mut Link<'_, DB>) -> sqlx::Result<Self> {
        let conn = link.guarded();
        let record = Self::read::<DB>(conn).await?;
        // With `autocommit` off, reading has begun a transaction.
        if DB::KIND == Kind::MySql && level::depth::<DB>(conn) == 0 {
            DB::run(conn, "ROLLBACK AND NO CHAIN NO RELEASE").await?;
        }
        link.disarm();
        Ok(record)
    }

    pub(crate) fn format(&self) -> Option<u32> {
        match self {
            Self::Found(_, format) => *format,
            Self::Missing(_) | Self::Unreadable => None,
        }
    }

    /// The finding, if the format is newer than this release's.
    pub(crate) fn finding(&self) -> Option<Finding> {
        let format = self.format().filter(|format| *format > FORMAT)?;
        Some(Finding::error(
            "format",
            format!(
                "a newer release of idem has migrated the tables to format {format}, and this program only knows formats up to {FORMAT}; it could damage what that release stores, so it does not migrate, prune or change it"
            ),
            format!(
                "upgrade idem in this program; or, to go back to this release for good, follow the newer release's notes on downgrading, and then run `DELETE FROM idem_format WHERE version > {FORMAT}`"
            ),
        ))
    }

    /// Fails if the format is newer than this release's.
    pub(crate) fn require_known(&self) -> Result<(), Error> {
        let Some(finding) = self.finding() else {
            return Ok(());
        };
        Err(Error::Unfit {
            report: Report::of(vec![finding]),
            source: Cause::unfit(),
        })
    }
}

/// Fails if a newer release has migrated the pool's database. Call it before deleting or rewriting rows.
pub(crate) async fn check<DB: Dialect>(pool: &Pool<DB>, step: Step) -> Result<(), Error> {
    check_on(&mut Link::of_pool(pool).await?, step).await
}

/// Like [`check`], for a caller that holds a connection.
pub(crate) async fn check_on<DB: Dialect>(link: &mut Link<'_, DB>, step: Step) -> Result<(), Error> {
    Record::of(link).await.map_err(Error::database(step))?.require_known()
}

/// Finds the record in the schema of the table of claims, or where that would be created, without reading its rows. An
/// unqualified name could find another tenant's record further along the search path.
async fn locate<DB: Dialect>(conn: &mut DB::Connection) -> sqlx::Result<Record> {
    const ON_POSTGRES: &str = "SELECT quote_ident(nspname) || '.idem_format', (record.oid IS NULL)::int::int8, \
           has_column_privilege(record.oid, attnum, 'SELECT')::int::int8 \
         FROM pg_namespace LEFT JOIN pg_class AS record ON relnamespace = pg_namespace.oid AND relname = 'idem_format' \
           LEFT JOIN pg_attribute ON attrelid = record.oid AND attname = 'version' \
         WHERE pg_namespace.oid = coalesce((SELECT relnamespace FROM pg_class WHERE oid = to_regclass('processed_messages')), \
           (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))";
    if DB::KIND == Kind::Postgres {
        let row = ask(DB::which(conn), ON_POSTGRES.to_owned()).await?.rows.pop();
        return Ok(match row {
            Some(row) if row.number(1)? == 1 => Record::Missing(row.text(0)?),
            Some(row) if row.number(2)? == 1 => Record::Found(row.text(0)?, None),
            _ => Record::Unreadable,
        });
    }
    let table = match DB::which(conn) {
        #[cfg(feature = "sqlite")]
        Which::Sqlite(conn) => {
            let databases = crate::database::sqlite::found::found(conn, "processed_messages").await?;
            format!("{}.idem_format", databases.first().map_or("main", String::as_str))
        }
        _ => "idem_format".to_owned(),
    };
    Ok(Record::Found(table, None))
}
