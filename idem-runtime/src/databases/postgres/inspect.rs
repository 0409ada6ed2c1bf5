//! The doctor's checks on PostgreSQL: the session, the search path, web roles and row-level security.

mod by_day;
mod other_schema;
#[cfg(feature = "outbox")]
mod outbox;
mod sequences;
mod table;

use std::collections::BTreeSet;
use std::time::Duration;

use sqlx::{PgConnection, PgPool, Postgres};

use crate::backend::group::Hazard;
#[cfg(feature = "outbox")]
use crate::backend::inspect::Purpose;
use crate::backend::inspect::{Inspect, OtherEngine, OtherEngines, Pooler};
use crate::backend::syntax::one_of;
use crate::backend::transactions::Transactions as _;
use crate::databases::postgres::found::{Located, locate};
use crate::databases::postgres::inspect::table::{hex_claims, neighbours, table};
use crate::databases::postgres::query::{row, scalar, scalars};
use crate::databases::postgres::{citus, hazards, pooler, web_roles};
use crate::util::finding::table::{SELECT_COLUMNS, columns};
use crate::util::finding::{Finding, Severity};

const USER: &str = "SELECT quote_ident(current_user)";

const NAMES: &str = "SELECT attname::text FROM pg_attribute WHERE attrelid = 'processed_messages'::regclass";

/// Selects the session's settings that the doctor checks. `fsync` counts as on for Neon, which turns it off because its
/// storage nodes make each commit durable. Only Neon's servers have the setting `neon.timeline_id`.
const SESSION: &str = "SELECT current_setting('synchronous_commit'), \
    CASE WHEN current_setting('neon.timeline_id', true) <> '' THEN 'on' ELSE current_setting('fsync') END, \
    current_setting('default_transaction_isolation'), pg_is_in_recovery(), current_setting('transaction_read_only')";

/// Whether the table has 100,000 claims, and most keys in the planner's sample begin with a version 4 UUID. No claim is
/// read: <https://www.postgresql.org/docs/current/view-pg-stats.html>
const ARE_RANDOM: &str = "SELECT count(*) FILTER (WHERE key ~* '^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-') * 2 > count(*) \
    FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
      JOIN pg_stats ON schemaname = nspname AND tablename = relname AND attname = 'message_id', \
      unnest(histogram_bounds::text::text[]) AS key \
    WHERE pg_class.oid = 'processed_messages'::regclass AND reltuples >= 100000";

/// Aurora DSQL has PostgreSQL's version text, so it is recognised by one of its system views.
const OTHER_ENGINES: OtherEngines = OtherEngines {
    identity: "SELECT concat(version(), (SELECT ' DSQL' FROM pg_class JOIN pg_namespace ON pg_namespace.oid = relnamespace \
        WHERE nspname = 'sys' AND relname = 'iam_pg_role_mappings'))",
    known: &[
        // <https://github.com/cockroachdb/cockroach/issues/41293>
        OtherEngine {
            name: "CockroachDB",
            sign: "CockroachDB",
            obstacle: "it lacks the BRIN index that `migrate` creates, and deliveries depend on PostgreSQL's own transactions",
        },
        // <https://github.com/yugabyte/yugabyte-db/issues/1337>
        OtherEngine {
            name: "YugabyteDB",
            sign: "-YB-",
            obstacle: "it lacks the BRIN index that `migrate` creates, and deliveries depend on PostgreSQL's own transactions",
        },
        // <https://docs.aws.amazon.com/aurora-dsql/latest/userguide/working-with-postgresql-compatibility-supported-sql-features.html>
        OtherEngine {
            name: "Aurora DSQL",
            sign: " DSQL",
            obstacle: "it lacks the plain CREATE INDEX that `migrate` runs",
        },
    ],
    instead: "PostgreSQL; to distribute your tables, add Citus",
};

impl Inspect for Postgres {
    const GRANTEE: Option<&str> = Some(USER);
    const HIDDEN_ROWS: Option<fn(&[&str]) -> String> = Some(hidden_rows);
    const OTHER_ENGINES: Option<OtherEngines> = Some(OTHER_ENGINES);

    async fn examine_groups(conn: &mut PgConnection, turn_limit: Duration) -> sqlx::Result<(String, Vec<Hazard>)> {
        hazards::examine(conn, turn_limit).await
    }

    /// Adds the doctor's findings about the session and the tables of claims. Returns whether `processed_messages`
    /// exists. `day_window` is how long daily partitions are kept, unless that is forever.
    async fn examine_all(
        conn: &mut PgConnection,
        day_window: Option<Duration>,
        findings: &mut Vec<Finding>,
    ) -> sqlx::Result<bool> {
        session(conn, findings).await?;
        let has_table = Self::examine_claims(conn, findings).await?;
        let prevents_reading = |finding: &Finding| {
            finding.severity == Severity::Error && ["columns", "rights", "table"].contains(&finding.check)
        };
        if has_table && !findings.iter().any(prevents_reading) {
            hex_claims(conn, findings).await?;
        }
        if has_table && scalar(conn, ARE_RANDOM, &[]).await? {
            findings.push(Finding::note(
                "random-keys",
                "most keys are random UUIDs. In a large table, nearly every claim then changes a different page of the \
                 index, and writes that whole page to the WAL. With 50 million claims, that took 7,591 bytes per \
                 message instead of 416",
                "use time-ordered ids (UUIDv7 or ULID) for new messages. This note disappears once the old claims are \
                 pruned",
            ));
        }
        if let Some((tables, roles)) = web_roles::exposed(conn).await? {
            findings.push(Finding::warning(
                "web-roles",
                format!(
                    "the roles of a web API ({roles}) have privileges on {tables}: its clients may read payloads, \
                    and add or remove claims and events"
                ),
                format!("`REVOKE ALL ON {tables} FROM {roles}`"),
            ));
        }
        sequences::examine(conn, findings).await?;
        by_day::examine(conn, day_window, findings).await?;
        Ok(has_table)
    }

    /// Checks the database's encoding and the definitions of both tables of claims. Returns whether
    /// `processed_messages` exists and is idem's.
    async fn examine_claims(conn: &mut PgConnection, findings: &mut Vec<Finding>) -> sqlx::Result<bool> {
        let encoding: String = scalar(conn, "SELECT getdatabaseencoding()::text", &[]).await?;
        // Accept `SQL_ASCII` besides UTF-8, because it stores bytes unchanged, and so keeps different keys different.
        if encoding != "UTF8" && encoding != "SQL_ASCII" {
            findings.push(Finding::encoding(Some(&encoding)));
        }
        findings.extend(citus::examine(conn).await?);
        let has_table = is_in_search_path(conn, "processed_messages", findings).await?;
        if has_table {
            let names: Vec<String> = scalars(conn, NAMES, &[]).await?;

            // A table that lacks the basic columns belongs to another program, so further checks would only mislead.
            if let Some(foreign) = Finding::foreign(&names) {
                findings.push(foreign);
                return Ok(false);
            }

            // Check the table's definition, that it has the columns of this release, and what refers to it.
            table(conn, "processed_messages", &["consumer", "message_id"], findings).await?;
            columns(Self::run(conn, SELECT_COLUMNS).await, findings)?;
            neighbours(conn, findings).await?;
        } else if !findings.iter().any(|finding| finding.check == "search-path") {
            // Report the table as missing only if no finding has explained why it cannot be found.
            findings.push(Finding::no_table(" in the search path"));
        }
        if is_in_search_path(conn, "processed_messages_by_day", findings).await? {
            let key = ["consumer", "message_id", "day"];
            table(conn, "processed_messages_by_day", &key, findings).await?;
        }
        Ok(has_table)
    }

    async fn examine_other_schema(conn: &mut PgConnection, consumers: &BTreeSet<&str>) -> sqlx::Result<Vec<Finding>> {
        other_schema::examine(conn, consumers).await
    }

    #[cfg(feature = "outbox")]
    async fn examine_outbox(conn: &mut PgConnection, _: Purpose) -> sqlx::Result<Vec<Finding>> {
        outbox::examine(conn).await
    }

    async fn find_pooler(pool: &PgPool) -> Option<Pooler> {
        pooler::examine(pool).await
    }
}

/// Builds the query for the tables in which row-level security may hide rows. A row is visible if one permissive policy
/// and all restrictive policies allow it, and only `USING (true)` is known to allow every row. The outbox's tables need
/// no policy for UPDATE, because nothing updates them.
fn hidden_rows(tables: &[&str]) -> String {
    let oids = tables.iter().map(|table| format!("to_regclass('{table}')::oid"));
    format!(
        "SELECT relname::text, quote_ident(current_user) FROM pg_catalog.pg_class AS c \
         WHERE {} AND relrowsecurity AND row_security_active(c.oid) AND EXISTS (\
           SELECT FROM unnest(ARRAY['r', 'd', 'w']) AS command \
           WHERE (command <> 'w' OR relname NOT IN ('outbox', 'idem_outbox_sent')) AND (\
             SELECT bool_or(polpermissive AND shows_all) AND bool_and(polpermissive OR shows_all) \
             FROM pg_catalog.pg_policy, coalesce(pg_get_expr(polqual, polrelid) = 'true', NOT polpermissive) AS shows_all \
             WHERE polrelid = c.oid AND polcmd::text IN ('*', command) AND EXISTS (\
               SELECT FROM unnest(polroles) AS member WHERE CASE WHEN member = 0 THEN true ELSE pg_has_role(member, 'USAGE') END)\
           ) IS NOT TRUE) ORDER BY 1",
        one_of("c.oid", oids),
    )
}

/// Returns whether statements find the table, and reports others with its name that they may find instead.
async fn is_in_search_path(conn: &mut PgConnection, name: &str, findings: &mut Vec<Finding>) -> sqlx::Result<bool> {
    let Located { is_found, tables } = locate(conn, name).await?;
    match tables.as_slice() {
        [hidden] if !is_found => findings.push(Finding::error(
            "search-path",
            format!("the table `{hidden}` is in a schema of the search path that this user may not use, so no statement finds it"),
            format!(
                "`GRANT USAGE ON SCHEMA {} TO {}`",
                hidden.trim_end_matches(name).trim_end_matches('.'),
                scalar::<String>(conn, USER, &[]).await?
            ),
        )),
        [_, _, ..] => findings.push(Finding::two_tables(&tables, "greatest")),
        _ => {}
    }
    Ok(is_found)
}

/// Reports the session's settings that may lose commits, cause retries, or prevent writes.
async fn session(conn: &mut PgConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let (synchronous_commit, fsync, isolation, standby, read_only): (String, String, String, bool, String) =
        row(conn, SESSION, &[]).await?;
    if synchronous_commit == "off" {
        findings.push(Finding::lost_commits(
            "`synchronous_commit` is off: a server crash may undo an acknowledged delivery together with its claim, and its message is lost",
            "`SET synchronous_commit = on`; or, for all sessions of the consumers, `ALTER ROLE … SET synchronous_commit = on`",
        ));
    }
    if fsync == "off" {
        findings.push(Finding::lost_commits(
            "`fsync` is off: a crash may destroy the database",
            "`ALTER SYSTEM SET fsync = on` and `SELECT pg_reload_conf()`",
        ));
    }
    if isolation != "read committed" {
        findings.push(Finding::note(
            "isolation",
            format!("the session's isolation level is {isolation}: a delivery that loses the race for a message \
                retries instead of waiting, and bodies may fail with serialization failures"),
            "`SET default_transaction_isolation = 'read committed'`; or, if the level is intended, give handlers `retries = 3`",
        ));
    }
    if standby || read_only == "on" {
        findings.push(Finding::error(
            "rights",
            "the server accepts no writes: it is a standby, or the session is read-only",
            "`SET default_transaction_read_only = off`; or, if it is a standby, connect to the primary (`target_session_attrs=read-write` in libpq's terms)",
        ));
    }
    Ok(())
}
