//! Finds claims that have stayed behind in another schema after the search path changed.
//!
//! Tests and tenants also have a table in each of several schemas. So this is only a warning, and only for a database with
//! exactly two such tables.

use std::collections::BTreeSet;

use sqlx::{PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::util::codes::{self, ErrorClass};
use crate::util::finding::{Finding, merge};

pub(super) async fn examine(conn: &mut PgConnection, consumers: &BTreeSet<&str>) -> sqlx::Result<Vec<Finding>> {
    let mut findings = Vec::new();
    for name in ["processed_messages", "processed_messages_by_day"] {
        match examine_table(conn, name, consumers).await {
            Ok(finding) => findings.extend(finding),
            Err(error) if codes::classify(&error) == ErrorClass::Disconnected => return Err(error),
            // The other table is locked, or has just been dropped. That must not keep this program from starting.
            Err(_) => {}
        }
    }
    Ok(findings)
}

async fn examine_table(
    conn: &mut PgConnection,
    name: &str,
    consumers: &BTreeSet<&str>,
) -> sqlx::Result<Option<Finding>> {
    let tables = Postgres::query(conn, list_tables(name)).await?;
    let [own, other] = &tables.rows[..] else {
        return Ok(None);
    };
    let is_on_path = own.number(1)? == 1;
    let are_readable = own.number(2)? == 1 && other.number(2)? == 1;
    if !is_on_path || !are_readable {
        return Ok(None);
    }

    let own = own.text(0)?;
    let other = other.text(0)?;
    let query = format!(
        "SELECT 1 WHERE set_config('lock_timeout', '1s', true) IS NULL; \
         SELECT 1 WHERE NOT EXISTS (SELECT FROM {own}) AND {}",
        has_claims(&other, consumers)
    );
    if Postgres::query(conn, query).await?.rows.is_empty() {
        return Ok(None);
    }
    Ok(Some(Finding::warning(
        "other-schema",
        format!(
            "the search path leads to `{own}`, which is empty, but `{other}` has claims. If the search path has \
             changed, every message that is delivered again takes effect twice"
        ),
        format!(
            "stop the handlers, move the claims with `{}`, and give all connections the same search path; or go back \
             to the earlier search path. If the schemas are meant to be separate, there is nothing to do",
            merge(&other, &own, "greatest")
        ),
    )))
}

/// Builds the query for up to three tables with this name. Each row has the qualified name, whether statements find that
/// table, and whether this user may read all of its claims.
fn list_tables(name: &str) -> String {
    format!(
        "SELECT relnamespace::regnamespace::text || '.{name}', (oid = to_regclass('{name}'))::int::int8, \
           (has_schema_privilege(relnamespace, 'USAGE') AND has_table_privilege(oid, 'SELECT') AND NOT row_security_active(oid) \
             AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = found.oid AND attname = 'consumer'))::int::int8 \
         FROM (SELECT oid, relnamespace FROM pg_class \
               WHERE relname = '{name}' AND relkind IN ('r', 'p') AND relpersistence <> 't' LIMIT 3) AS found \
         ORDER BY 2 DESC"
    )
}

/// Builds the condition that the table has a claim of one of the consumers, or any claim if there are none.
fn has_claims(table: &str, consumers: &BTreeSet<&str>) -> String {
    if consumers.is_empty() {
        return format!("EXISTS (SELECT FROM {table})");
    }
    let names: Vec<String> = consumers.iter().map(|name| Postgres::SYNTAX.literal(name)).collect();
    // The ORDER BY makes the planner use the primary key, instead of scanning the table in the hope of an early match.
    format!(
        "EXISTS (SELECT FROM unnest(ARRAY[{}]::text[]) AS wanted \
           WHERE (SELECT true FROM {table} WHERE consumer = wanted ORDER BY message_id LIMIT 1))",
        names.join(", ")
    )
}
