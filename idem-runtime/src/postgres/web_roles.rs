//! Keeps the library's tables from the roles under which a web API serves tables to anybody, as on Supabase. Default
//! privileges there grant each new table to those roles.

use sqlx::PgConnection;

use crate::postgres::query::{rows, scalar};

/// The roles of Supabase, of Neon's Data API and of similar servers, unless the program itself connects as one.
const ROLES: &str = "SELECT oid, rolname FROM pg_catalog.pg_roles \
    WHERE rolname IN ('anon', 'authenticated', 'anonymous', 'web_anon') AND rolname <> current_user";

/// A statement to follow the one that creates this table, with its semicolon in front. Empty without web roles.
pub(super) async fn revoke(conn: &mut PgConnection, table: &str) -> sqlx::Result<String> {
    let select = format!("SELECT string_agg(rolname::text, ', ') FROM ({ROLES}) AS roles");
    let roles: Option<String> = scalar(conn, &select, &[]).await?;
    Ok(roles.map_or_else(String::new, |roles| format!(";\nREVOKE ALL ON {table} FROM {roles}")))
}

/// The library's tables that are granted to web roles without row-level security, and those roles, as two SQL lists.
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
