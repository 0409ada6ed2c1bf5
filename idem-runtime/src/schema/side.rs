//! Creates the side tables.

use crate::database::dialect::Backend;
use crate::database::portable::run::ask;
use crate::database::side_tables::SideTable;
use crate::database::which::Kind;
use crate::error::Error;
use crate::error::step::Step;

/// Creates those that are missing. One that exists needs no right to create it, and is not hidden by a second one in an
/// earlier schema.
pub(crate) async fn create<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &[SideTable],
    step: Step,
) -> Result<(), Error> {
    let failed = || Error::database(step);
    for table in tables {
        let found = ask(DB::which(conn), table.find(DB::KIND)).await.map_err(failed())?;
        let statements = match (found.rows.is_empty(), DB::KIND) {
            (false, _) => table.probe(),
            // As for the table of claims: `IF NOT EXISTS` fails if two sessions run it at once.
            (true, Kind::Postgres) => format!("SELECT pg_advisory_xact_lock(7236837105317); {}", table.postgres()),
            (true, kind) => table.create(kind),
        };
        ask(DB::which(conn), statements).await.map_err(failed())?;
    }
    Ok(())
}
