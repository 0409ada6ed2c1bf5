//! Revokes access to the library's tables from the roles of public web APIs, such as Supabase's. Default privileges
//! there grant each new table to those roles.

use sqlx::PgConnection;

use crate::databases::postgres::query::{rows, scalar};

/// The roles of Supabase, of Neon's Data API and of similar servers, unless the program itself connects as one.
const ROLES: &str = "SELECT oid, rolname FROM pg_catalog.pg_roles \
    WHERE rolname IN ('anon', 'authenticated', 'anonymous', 'web_anon') AND rolname <> current_user";

/// Returns a REVOKE statement, preceded by a semicolon, to append to this table's CREATE statement. The text is empty
/// if there are no web roles.
pub(super) async fn revoke(conn: &mut PgConnection, table: &str) -> sqlx::Result<String> {
    let select = format!("SELECT string_agg(rolname::text, ', ') FROM ({ROLES}) AS roles");
    let roles: Option<String> = scalar(conn, &select, &[]).await?;
    Ok(roles.map_or_else(String::new, |roles| format!(";\nREVOKE ALL ON {table} FROM {roles}")))
}

/// Finds the library's tables that web roles can access without row-level security. Returns the tables and the roles,
/// each as an SQL list, or `None` if there are no such tables.
pub(super) async fn exposed(conn: &mut PgConnection) -> sqlx::Result<Option<(String, String)>> {
    let select = format!(
        "SELECT string_agg(DISTINCT own.oid::regclass::text, ', '), string_agg(DISTINCT rolname::text, ', ') \
         FROM pg_catalog.pg_class AS own, aclexplode(relacl) AS granted JOIN ({ROLES}) AS roles ON roles.oid = grantee \
         WHERE relkind IN ('r', 'p') AND NOT relrowsecurity AND pg_table_is_visible(own.oid) \
           AND (relname ~ '^(processed_messages(_by_day|_archive|_[0-9_]{{10}})?|idem_[a-z_]+)$' \
             OR relname = 'outbox' AND to_regclass('idem_outbox_blocks') IS NOT NULL) \
         HAVING count(*) > 0"
    );
    Ok(rows(conn, &select, &[]).await?.pop())
}
