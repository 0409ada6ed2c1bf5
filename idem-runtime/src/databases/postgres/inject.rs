//! Injects the test kit's failures into PostgreSQL.

use std::collections::BTreeSet;
use std::time::Duration;

use futures_util::future::BoxFuture;
use sqlx::{AssertSqlSafe, PgConnection, Postgres};

use crate::backend::inject::{Inject, Injection, Injector};
use crate::backend::transactions::Transactions as _;
use crate::util::codes::{self, ErrorClass};
use crate::util::sqlx_internals::sleep;

/// Installs triggers that count writes and refuse the write with a given number. The counter is a sequence, which keeps
/// its value when a savepoint rolls back. The lock timeout is set because CREATE TRIGGER waits for other writers of the
/// table.
const REFUSE: &str = "CREATE TEMP SEQUENCE idem_writes; \
    CREATE FUNCTION pg_temp.idem_refuse() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER AS $idem$ BEGIN \
        IF nextval('pg_temp.idem_writes') = $number THEN \
            RAISE EXCEPTION 'idem::testing refuses this write' USING ERRCODE = 'io_error'; \
        END IF; \
        RETURN NULL; \
    END $idem$; \
    SELECT set_config('idem.lock_timeout', current_setting('lock_timeout'), true), set_config('lock_timeout', '5s', true); \
    $triggers \
    SELECT set_config('lock_timeout', current_setting('idem.lock_timeout'), true)";

/// Selects the tables that this transaction wrote to, by their `RowExclusiveLock`, which only writes take. The
/// library's own tables of claims are left out.
const WRITTEN: &str = "SELECT format('%I.%I', nspname, relname) FROM pg_locks \
    JOIN pg_class ON pg_class.oid = relation JOIN pg_namespace ON pg_namespace.oid = relnamespace \
    WHERE pid = pg_backend_pid() AND locktype = 'relation' AND mode = 'RowExclusiveLock' AND relkind IN ('r', 'p') \
    AND nspname NOT LIKE 'pg\\_%' AND relname NOT LIKE 'processed\\_messages%'";

/// Saves and resets the role before the triggers are removed, since the body may have switched to another role.
const ALLOW: &str = "SELECT set_config('idem.role', current_setting('role'), true), set_config('role', 'none', true)";

const ALLOWED: &str = "DROP FUNCTION pg_temp.idem_refuse() CASCADE; DROP SEQUENCE pg_temp.idem_writes; \
    SELECT set_config('role', current_setting('idem.role'), true)";

impl Inject for Postgres {
    fn injector(conn: &mut PgConnection) -> &mut dyn Injector {
        conn
    }
}

impl Injector for PgConnection {
    /// Uses a timeout that every user may set; `pg_terminate_backend` needs a right:
    /// <https://www.postgresql.org/docs/current/runtime-config-client.html#GUC-IDLE-IN-TRANSACTION-SESSION-TIMEOUT>
    fn kill(&mut self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            const END: &str = "SET LOCAL idle_in_transaction_session_timeout = 1";
            let mut is_there = Postgres::run(self, END).await.is_ok();
            while is_there {
                sleep(Duration::from_millis(10)).await;
                is_there = Postgres::run(self, "SELECT 1").await.is_ok();
            }
        })
    }

    fn written(&mut self) -> Injection<'_, Vec<String>> {
        Box::pin(async move {
            match sqlx::query_scalar(WRITTEN).fetch_all(self).await {
                // The handler has aborted the transaction. Report no tables, and let the check before COMMIT report the
                // abort.
                Err(error) if codes::classify(&error) == ErrorClass::Aborted => Ok(Vec::new()),
                tables => tables,
            }
        })
    }

    /// The triggers belong to this transaction: they disappear when it rolls back, and no other session sees them.
    fn refuse_write<'a>(&'a mut self, number: u32, tables: &'a BTreeSet<String>) -> Injection<'a> {
        Box::pin(async move {
            let triggers = tables.iter().map(|table| {
                format!(
                    "CREATE TRIGGER idem_refuse BEFORE INSERT OR UPDATE OR DELETE ON {table} \
                     FOR EACH STATEMENT EXECUTE FUNCTION pg_temp.idem_refuse();"
                )
            });
            let sql = REFUSE
                .replace("$number", &number.to_string())
                .replace("$triggers", &triggers.collect::<String>());
            Postgres::run(self, AssertSqlSafe(sql)).await
        })
    }

    fn allow_writes(&mut self) -> Injection<'_, u32> {
        Box::pin(async move {
            const WRITES: &str = "SELECT CASE WHEN is_called THEN last_value ELSE 0 END FROM pg_temp.idem_writes";
            match Postgres::run(self, ALLOW).await {
                // The transaction is aborted, so the count of writes cannot be read. The check before COMMIT will
                // report the abort.
                Err(error) if codes::classify(&error) == ErrorClass::Aborted => return Ok(u32::MAX),
                allowed => allowed?,
            }
            let writes: i64 = sqlx::query_scalar(WRITES).fetch_one(&mut *self).await?;
            Postgres::run(self, ALLOWED).await?;
            Ok(u32::try_from(writes).unwrap_or(u32::MAX))
        })
    }

    fn remove_claim<'a>(&'a mut self, consumer: &'a str, key: &'a str) -> Injection<'a> {
        Box::pin(async move {
            for table in ["processed_messages", "processed_messages_by_day"] {
                let is_there = sqlx::query_scalar("SELECT to_regclass($1) IS NOT NULL").bind(table);
                if is_there.fetch_one(&mut *self).await? {
                    let forget = format!("DELETE FROM {table} WHERE consumer = $1 AND message_id = $2");
                    let forget = sqlx::query(AssertSqlSafe(forget)).bind(consumer).bind(key);
                    forget.execute(&mut *self).await?;
                }
            }
            Ok(())
        })
    }
}
