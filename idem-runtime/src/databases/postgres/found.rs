//! Finds the library's tables.

use sqlx::{PgConnection, Row as _};

use crate::databases::postgres::query::{fetch, scalar, scalars, text};

/// Selects the tables of this name in all schemas of the `search_path`. The first row is the table that statements
/// find. Schemas on which the user lacks USAGE are included, because PostgreSQL silently skips those, and finds a table
/// in a later schema, or none.
const FOUND: &str = "SELECT quote_ident(nspname) || '.' || relname FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
     LEFT JOIN unnest(string_to_array(current_setting('search_path'), ',')) WITH ORDINALITY AS path (part, place) \
       ON nspname = CASE WHEN btrim(part, ' \"') = '$user' THEN current_user WHEN btrim(part) LIKE '\"%' THEN btrim(part, ' \"') ELSE lower(btrim(part)) END \
     WHERE relname = $1 AND relkind IN ('r', 'p', 'v', 'm', 'f') \
       AND (place IS NOT NULL OR relnamespace = pg_my_temp_schema() OR pg_class.oid = to_regclass($1)) \
     GROUP BY pg_class.oid, nspname, relname ORDER BY pg_class.oid = to_regclass($1) DESC NULLS LAST, min(place)";

const IS_FOUND: &str = "SELECT to_regclass($1) IS NOT NULL";

/// The results of [`is_found`] and [`found`].
pub(super) struct Located {
    pub(super) is_found: bool,
    pub(super) tables: Vec<String>,
}

pub(crate) async fn found(conn: &mut PgConnection, name: &str) -> sqlx::Result<Vec<String>> {
    scalars(conn, FOUND, &[text(name)]).await
}

pub(crate) async fn is_found(conn: &mut PgConnection, name: &str) -> sqlx::Result<bool> {
    scalar(conn, IS_FOUND, &[text(name)]).await
}

/// Runs [`is_found`] and [`found`] in one round trip.
pub(super) async fn locate(conn: &mut PgConnection, name: &str) -> sqlx::Result<Located> {
    let rows = fetch(conn, &format!("{IS_FOUND}; {FOUND}"), &[text(name)]).await?;
    let (first, tables) = rows.split_first().ok_or(sqlx::Error::RowNotFound)?;
    Ok(Located {
        is_found: first.try_get(0)?,
        tables: tables.iter().map(|row| row.try_get(0)).collect::<sqlx::Result<_>>()?,
    })
}
