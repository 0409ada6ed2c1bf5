//! Creates and upgrades the tables on PostgreSQL while consumers run, and records their format.

use sqlx::{AssertSqlSafe, PgConnection, Postgres};

use crate::backend::query::Query as _;
use crate::backend::schema::{DdlRetry, Record, Schema};
use crate::databases::postgres::found::found;
use crate::databases::postgres::partitions::create::create_if_needed;
use crate::databases::postgres::query::scalars;
use crate::databases::postgres::{citus, web_roles};
use crate::features::format::FORMAT;
use crate::operating::retention::index;
use crate::operating::schema::sql;
use crate::util::sqlx_internals::nesting;

/// Fails unless the table has every column that the library uses, and the pruner's index.
const PROBE: &str = "SELECT consumer, message_id, processed_at, version, fingerprint, result FROM processed_messages WHERE 1 = 0; \
        SELECT 1 / count(*) FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0] \
        WHERE indrelid = 'processed_messages'::regclass AND attname = 'processed_at'";

const LOCATE_FORMAT: &str = "SELECT quote_ident(nspname) || '.idem_format', (record.oid IS NULL)::int::int8, \
           has_column_privilege(record.oid, attnum, 'SELECT')::int::int8 \
         FROM pg_namespace LEFT JOIN pg_class AS record ON relnamespace = pg_namespace.oid AND relname = 'idem_format' \
           LEFT JOIN pg_attribute ON attrelid = record.oid AND attname = 'version' \
         WHERE pg_namespace.oid = coalesce((SELECT relnamespace FROM pg_class WHERE oid = to_regclass('processed_messages')), \
           (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))";

/// Lets one session at a time create tables. The lock's number is arbitrary.
macro_rules! lock {
    () => {
        "SELECT pg_advisory_xact_lock(7236837105317);\n"
    };
}

/// Suppresses the notices that an object "already exists", which sqlx would put into the program's log.
macro_rules! quiet {
    () => {
        "SELECT set_config('client_min_messages', 'warning', true);\n"
    };
}

impl Schema for Postgres {
    const BEFORE_CREATE: &str = concat!(quiet!(), lock!());
    const AFTER_READING_FORMAT: Option<&str> = None;

    async fn after_create(conn: &mut PgConnection, table: &str) -> sqlx::Result<String> {
        web_roles::revoke(conn, table).await
    }

    fn create_beside(table: &str) -> String {
        let schema = Self::SYNTAX.literal(table.rsplit_once('.').unwrap_or_default().0);
        format!("SELECT set_config('search_path', {schema}, true);\n")
    }

    async fn probe_claims(conn: &mut PgConnection) -> sqlx::Result<()> {
        sqlx::raw_sql(PROBE).execute(conn).await.map(drop)
    }

    /// Upgrades the table if any schema of the search path has it, and otherwise creates it under a lock.
    /// `CREATE TABLE IF NOT EXISTS` alone is not enough: it fails if two sessions run it at once, and it looks only in
    /// the first schema, where it would create an empty table that hides one in a later schema.
    async fn upgrade_claims(conn: &mut PgConnection) -> sqlx::Result<()> {
        const CREATE: &str = concat!(lock!(), include_str!("claims.sql"), include_str!("upgrade.sql"));
        let is_there = !found(conn, "processed_messages").await?.is_empty();
        let statements = if is_there {
            sql::POSTGRES_UPGRADE.to_owned()
        } else {
            CREATE.to_owned() + &web_roles::revoke(conn, "processed_messages").await?
        };
        let index = index::OF_CLAIMS.on_postgres(conn).await?;
        change(conn, &index.put_into(&statements)).await
    }

    async fn alter_table(conn: &mut PgConnection, statements: &str) -> sqlx::Result<()> {
        change(conn, statements).await
    }

    /// Replaces the default `now()` of `processed_at` in older tables, which is the start of the transaction. Tables of
    /// other owners are skipped: only the owner may change the default, and this release does not depend on it.
    async fn upgrade_defaults(conn: &mut PgConnection) -> sqlx::Result<()> {
        // `pg_get_expr` locks its table. With `adrelid` as its argument, it could run before the join, on every table.
        const OLD: &str = "SELECT relname = 'processed_messages_by_day' FROM pg_class \
        JOIN pg_attribute ON attrelid = pg_class.oid AND attname = 'processed_at' \
        JOIN pg_attrdef ON adrelid = pg_class.oid AND adnum = attnum \
        WHERE pg_class.oid IN (to_regclass('processed_messages'), to_regclass('processed_messages_by_day')) AND pg_has_role(relowner, 'USAGE') \
          AND pg_get_expr(adbin, pg_class.oid) IN ('now()', 'CURRENT_TIMESTAMP', 'transaction_timestamp()') ORDER BY 1";
        let old: Vec<bool> = scalars(conn, OLD, &[]).await?;
        for is_by_day in old {
            let statement = if is_by_day {
                sql::POSTGRES_BY_DAY_UPGRADE
            } else {
                "ALTER TABLE processed_messages ALTER COLUMN processed_at SET DEFAULT clock_timestamp()"
            };
            change(conn, statement).await?;
        }
        Ok(())
    }

    async fn create_first_days(conn: &mut PgConnection) -> sqlx::Result<()> {
        create_if_needed(conn).await
    }

    async fn make_commits_atomic(conn: &mut PgConnection) -> sqlx::Result<()> {
        if citus::commits_in_one_phase(conn).await? {
            change(conn, &format!("{}{}", Self::BEFORE_CREATE, sql::POSTGRES_CITUS)).await?;
        }
        Ok(())
    }

    async fn locate_format(conn: &mut PgConnection) -> sqlx::Result<Record> {
        Ok(match Self::query(conn, LOCATE_FORMAT.to_owned()).await?.rows.pop() {
            Some(row) if row.number(1)? == 1 => Record::Missing(row.text(0)?),
            Some(row) if row.number(2)? == 1 => Record::Found(row.text(0)?, None),
            _ => Record::Unreadable,
        })
    }

    /// Checks the rights beforehand. Otherwise every start of the program would leave a refused statement in the
    /// server's log.
    fn may_record_format(table: &str, is_missing: bool) -> String {
        let table = Self::SYNTAX.literal(table);
        let right = if is_missing {
            format!("has_schema_privilege((parse_ident({table}))[1], 'CREATE')")
        } else {
            format!("has_table_privilege({table}, 'INSERT')")
        };
        format!("SELECT 1 WHERE {right} AND current_setting('transaction_read_only') = 'off'")
    }

    async fn record_format(conn: &mut PgConnection, table: &str, create: Option<String>) -> sqlx::Result<()> {
        let create = match create {
            Some(create) => format!("{create}{}; ", web_roles::revoke(conn, table).await?),
            None => String::new(),
        };
        let insert = format!("INSERT INTO {table} (version) VALUES ({FORMAT}) ON CONFLICT DO NOTHING");
        let statements = format!(
            "{}SELECT set_config('lock_timeout', '1s', true); {create}{insert}",
            quiet!()
        );
        Self::query(conn, statements).await.map(drop)
    }
}

/// Runs DDL with a short lock timeout, and retries when that expires. The statements of one simple query run in one
/// transaction, so the timeout applies to all of them:
/// <https://www.postgresql.org/docs/current/protocol-flow.html#PROTOCOL-FLOW-MULTI-STATEMENT>
///
/// Inside the caller's transaction, the DDL runs only once, with the session's own timeout, because an error aborts
/// that transaction.
async fn change(conn: &mut PgConnection, statements: &str) -> sqlx::Result<()> {
    if nesting::depth::<Postgres>(conn) > 0 {
        return sqlx::raw_sql(AssertSqlSafe(statements)).execute(conn).await.map(drop);
    }
    let bounded = format!(
        "{}SELECT set_config('lock_timeout', '200ms', true);\n{statements}",
        quiet!()
    );
    let mut retry = DdlRetry::new();
    loop {
        let done = sqlx::raw_sql(AssertSqlSafe(bounded.clone())).execute(&mut *conn).await;
        match done {
            Ok(_) => return Ok(()),
            Err(error) if retry.allows(&error).await => {}
            Err(error) => return Err(error),
        }
    }
}
