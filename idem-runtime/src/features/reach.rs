//! Finds out which tables exist, and whose rows may be hidden from a worker, so that an empty result is not taken for an
//! empty table.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::SideTable;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::step::Step;
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::{Finding, Report};

/// Returns the names of those of the tables that exist, in one round trip.
pub(crate) async fn existing<DB: Backend>(
    conn: &mut DB::Connection,
    tables: &[&SideTable],
) -> sqlx::Result<Vec<String>> {
    let mut selects = Vec::new();
    for table in tables {
        let find = table.find(DB::SYNTAX);
        selects.push(format!("SELECT '{}' FROM ({find}) AS found", table.name));
    }
    let rows = DB::query(conn, selects.join("; ")).await?.rows;
    rows.iter().map(|row| row.text(0)).collect()
}

/// Returns a finding for each of these tables in which row-level security may hide rows from this user's SELECT, UPDATE
/// or DELETE.
pub(crate) async fn hidden<DB: Backend>(conn: &mut DB::Connection, tables: &[&str]) -> sqlx::Result<Vec<Finding>> {
    let Some(select) = DB::HIDDEN_ROWS else {
        return Ok(Vec::new());
    };
    let rows = DB::query(conn, select(tables)).await?.rows;
    let findings = rows.iter().map(|row| {
        let table = row.text(0)?;
        let user = row.text(1)?;
        Ok(Finding::error(
            "row-security",
            format!("row-level security may hide rows of `{table}` from this user, so they are never sent, replayed or pruned, and no count includes them"),
            format!("`ALTER TABLE {table} DISABLE ROW LEVEL SECURITY`; or `CREATE POLICY idem ON {table} TO {user} USING (true)`, without restrictive policies; or `ALTER ROLE {user} BYPASSRLS`"),
        ))
    });
    findings.collect()
}

/// Fails if rows of these tables may be [`hidden`].
pub(crate) async fn check<DB: Backend>(
    guard: &mut ConnectionGuard<'_, DB>,
    tables: &[&str],
    step: Step,
) -> Result<(), Error> {
    let findings = guard.run(|conn| hidden::<DB>(conn, tables)).await;
    require_none(findings.map_err(Error::database(step))?)
}

/// Like [`check`], on any connection of the pool.
pub(crate) async fn check_pool<DB: Backend>(pool: &Pool<DB>, tables: &[&str], step: Step) -> Result<(), Error> {
    if DB::HIDDEN_ROWS.is_none() {
        return Ok(());
    }
    check(&mut ConnectionGuard::acquire(pool).await?, tables, step).await
}

/// Fails with [`Error::Unfit`] if there are any findings.
pub(crate) fn require_none(findings: Vec<Finding>) -> Result<(), Error> {
    if findings.is_empty() {
        return Ok(());
    }
    let report = Report::new(findings);
    let source = Cause::unfit();
    Err(Error::Unfit { report, source })
}
