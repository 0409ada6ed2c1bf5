//! Refuses to choose between several tables of one name.

use crate::database::dialect::Backend;
use crate::database::which::{Kind, Which};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::finding::{Finding, Report};
use crate::protocol::connection::Link;

/// Fails if a table of claims exists more than once.
pub(crate) async fn check<DB: Backend>(link: &mut Link<'_, DB>, step: Step) -> Result<(), Error> {
    let greatest = if DB::KIND == Kind::Sqlite { "max" } else { "greatest" };
    for name in ["processed_messages", "processed_messages_by_day"] {
        let tables = tables(link, name).await.map_err(Error::database(step))?;
        if tables.len() > 1 {
            return Err(unfit(Finding::two_tables(&tables, greatest)));
        }
    }
    Ok(())
}

/// A finding if the archive table exists more than once.
pub(crate) async fn archives<DB: Backend>(link: &mut Link<'_, DB>) -> Result<Option<Finding>, sqlx::Error> {
    let tables = tables(link, "processed_messages_archive").await?;
    let day = if DB::KIND == Kind::Postgres { "day, " } else { "" };
    let columns = format!("consumer, message_id, {day}processed_at, fingerprint, result, archived_at");
    Ok(Finding::two_archives(&tables, &columns))
}

pub(crate) fn unfit(finding: Finding) -> Error {
    Error::Unfit {
        report: Report::of(vec![finding]),
        source: Cause::unfit(),
    }
}

/// The qualified names of the tables that `name` may refer to. MySQL has no search path.
async fn tables<DB: Backend>(link: &mut Link<'_, DB>, name: &str) -> Result<Vec<String>, sqlx::Error> {
    let tables = match DB::which(link.guarded()) {
        #[cfg(feature = "postgres")]
        Which::Postgres(conn) => crate::database::postgres::found::found(conn, name).await,
        #[cfg(feature = "sqlite")]
        Which::Sqlite(conn) => {
            let found = crate::database::sqlite::found::found(conn, name).await;
            found.map(|databases| databases.iter().map(|database| format!("{database}.{name}")).collect())
        }
        #[cfg(feature = "mysql")]
        Which::MySql(_) => Ok(Vec::new()),
        #[cfg(not(any(feature = "postgres", feature = "mysql", feature = "sqlite")))]
        Which::None(none) => match *none {},
    };
    link.disarm();
    tables
}
