//! The doctor's checks on MySQL and MariaDB: the session, the server and the tables' engines.

mod columns;
mod lost_machines;
#[cfg(feature = "outbox")]
mod outbox;
mod table;

use std::time::Duration;

use sqlx::{MySql, MySqlConnection, Row as _};

use crate::backend::group::Hazard;
#[cfg(feature = "outbox")]
use crate::backend::inspect::Purpose;
use crate::backend::inspect::{Inspect, OtherEngine, OtherEngines};
use crate::backend::query::Query as _;
use crate::backend::transactions::Transactions as _;
use crate::databases::mysql::claims::engine;
use crate::databases::mysql::group;
use crate::databases::mysql::inspect::columns::{COLUMNS, Column};
use crate::databases::mysql::inspect::table::{indexes, primaries, references, rights, triggers};
use crate::util::finding::Finding;
use crate::util::finding::table::columns;

const ALL_COLUMNS: &str = "SELECT consumer, message_id, processed_at, version, fingerprint, result, repeats FROM processed_messages WHERE 1 = 0";

const SESSION: &str = "SELECT CAST(@@autocommit AS SIGNED), CAST(@@innodb_flush_log_at_trx_commit AS SIGNED), \
    CAST(@@global.read_only AS CHAR), CAST(VERSION() AS CHAR), CAST(@@global.binlog_format AS CHAR), CAST(@@global.log_bin AS SIGNED), \
    CAST(ABS(UNIX_TIMESTAMP(SYSDATE()) - UNIX_TIMESTAMP()) AS SIGNED), CAST(SUBSTRING_INDEX(USER(), '@', -1) AS CHAR)";

// <https://vitess.io/docs/22.0/reference/features/distributed-transaction>
const VITESS: OtherEngine = OtherEngine {
    name: "Vitess",
    sign: "-Vitess",
    obstacle: "by default it does not commit several shards atomically, so a message whose claim and writes are on different shards can be lost or applied twice",
};

const OTHER_ENGINES: OtherEngines = OtherEngines {
    identity: "SELECT VERSION()",
    known: &[
        OtherEngine {
            name: "TiDB",
            sign: "-TiDB",
            obstacle: "it lacks the read-only sessions that stop a handler's writes once its transaction is lost, so claims fail",
        },
        VITESS,
        OtherEngine {
            sign: "-PlanetScale",
            ..VITESS
        },
    ],
    instead: "MySQL or MariaDB; for several nodes that take writes, use MariaDB Galera",
};

impl Inspect for MySql {
    const GRANTEE: Option<&str> = Some(
        "SELECT CONCAT(QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', 1)), '@', QUOTE(SUBSTRING_INDEX(CURRENT_USER(), '@', -1)))",
    );
    const HIDDEN_ROWS: Option<fn(&[&str]) -> String> = None;
    const OTHER_ENGINES: Option<OtherEngines> = Some(OTHER_ENGINES);

    async fn examine_groups(conn: &mut MySqlConnection, _: Duration) -> sqlx::Result<(String, Vec<Hazard>)> {
        group::examine(conn).await
    }

    async fn examine_all(
        conn: &mut MySqlConnection,
        _: Option<Duration>,
        findings: &mut Vec<Finding>,
    ) -> sqlx::Result<bool> {
        session(conn, findings).await?;
        let has_table = Self::examine_claims(conn, findings).await?;
        if has_table {
            columns(Self::run(conn, ALL_COLUMNS).await, findings)?;
            references(conn, findings).await?;
            rights(conn, findings).await?;
        }
        engines(conn, findings).await?;
        Ok(has_table)
    }

    /// Checks the definition of `processed_messages`, and adds what is wrong to `findings`. Returns whether that table
    /// exists and is idem's.
    async fn examine_claims(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<bool> {
        let columns = sqlx::query(COLUMNS).persistent(false).fetch_all(&mut *conn).await?;
        if columns.is_empty() {
            findings.push(Finding::no_table(" in the database, or the user may not see it"));
            return Ok(false);
        }

        // Only a view has no storage engine.
        let engine = engine(conn).await?;
        if engine.as_deref() == Some("") {
            findings.push(Finding::view("processed_messages"));
            return Ok(false);
        }
        let columns = columns.iter().map(Column::from_row).collect::<Result<Vec<_>, _>>()?;
        let names: Vec<String> = columns.iter().map(|column| column.name.clone()).collect();

        // A table that lacks the basic columns belongs to another program, so further checks would only mislead.
        if let Some(foreign) = Finding::foreign(&names) {
            findings.push(foreign);
            return Ok(false);
        }

        columns::examine(&columns, findings);
        indexes(conn, findings).await?;
        if let Some(engine) = engine
            && engine != "InnoDB"
        {
            findings.push(Finding::engine(&engine));
        }
        triggers(conn, findings).await?;

        // Report a cluster in which several nodes accept writes.
        findings.extend(primaries(conn).await?);
        Ok(true)
    }

    async fn examine_engine(conn: &mut MySqlConnection, name: &str) -> sqlx::Result<Option<Finding>> {
        let select = format!(
            "SELECT engine FROM information_schema.tables \
             WHERE table_schema = DATABASE() AND table_name = '{name}' AND engine <> 'InnoDB'"
        );
        let Some(row) = Self::query(conn, select).await?.rows.pop() else {
            return Ok(None);
        };
        Ok(Some(Finding::error(
            "side-tables",
            format!(
                "the engine of `{name}` is {}, so its rows do not commit and roll back with the claims, and messages may be lost",
                row.text(0)?
            ),
            format!("`ALTER TABLE {name} ENGINE = InnoDB`"),
        )))
    }

    #[cfg(feature = "outbox")]
    async fn examine_outbox(conn: &mut MySqlConnection, purpose: Purpose) -> sqlx::Result<Vec<Finding>> {
        outbox::examine(conn, purpose).await
    }
}

/// Finds tables without transactions, in which the writes of a failed delivery stay.
async fn engines(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    const SHOWN: usize = 10;
    let select = "SELECT CAST(CONCAT(t.table_name, ' (', t.engine, ')') AS CHAR) FROM information_schema.tables AS t \
        JOIN information_schema.engines AS e ON e.engine = t.engine \
        WHERE t.table_schema = DATABASE() AND t.table_type = 'BASE TABLE' AND COALESCE(e.transactions, 'NO') <> 'YES' \
          AND t.table_name <> 'processed_messages' ORDER BY t.table_name";
    let query = sqlx::query_scalar(select).persistent(false);
    let tables: Vec<String> = query.fetch_all(conn).await?;
    if tables.is_empty() {
        return Ok(());
    }
    let alter: Vec<String> = tables
        .iter()
        .take(SHOWN)
        .filter_map(|table| table.split(' ').next())
        .map(|table| format!("`ALTER TABLE {table} ENGINE = InnoDB`"))
        .collect();
    let more = tables.len().saturating_sub(SHOWN);
    let mut shown = tables[..tables.len().min(SHOWN)].join(", ");
    if more > 0 {
        shown = format!("{shown} and {more} more");
    }
    findings.push(Finding::warning(
        "engines",
        format!(
            "these tables do not support transactions: {shown}. If a handler writes to one and then fails, the write \
             is not rolled back, and the redelivery writes it again"
        ),
        format!("convert the tables that handlers write to: {}", alter.join(" and ")),
    ));
    Ok(())
}

/// Reports the settings of the session and the server that endanger claims, or keep the pruner from working.
async fn session(conn: &mut MySqlConnection, findings: &mut Vec<Finding>) -> sqlx::Result<()> {
    let row = sqlx::query(SESSION).persistent(false).fetch_one(&mut *conn).await?;

    // Column 6 is how many seconds the session's clock differs from the server's.
    if row.try_get::<i64, _>(6)? > 1 {
        findings.push(Finding::error(
            "clock",
            "`SET timestamp` has changed this session's clock. Its claims get the wrong time, so they are pruned too \
             early or too late",
            "`SET timestamp = DEFAULT`",
        ));
    }

    // A client on another machine can disappear without closing its connections, so check the timeouts for that.
    let host: String = row.try_get(7)?;
    if !["localhost", "127.0.0.1", "::1"].contains(&host.as_str()) {
        findings.extend(lost_machines::find(conn).await?);
    }

    let autocommit: i64 = row.try_get(0)?;
    let flush: i64 = row.try_get(1)?;
    let read_only: String = row.try_get(2)?;
    if autocommit != 1 {
        findings.push(Finding::error(
            "isolation",
            "`autocommit` is 0, so a transaction is always open. That keeps idem from noticing when a transaction with \
             deliveries in it ends early",
            "`SET autocommit = 1`, and leave it on",
        ));
    }
    if flush != 1 {
        findings.push(Finding::lost_commits(
            format!("`innodb_flush_log_at_trx_commit` is {flush}: a server crash may undo an acknowledged delivery together with its claim, and its message is lost"),
            "`SET GLOBAL innodb_flush_log_at_trx_commit = 1`, and the same in the server's configuration",
        ));
    }
    // MariaDB 12 has words such as `OFF` and `NO_LOCK` in place of the numbers.
    if !matches!(read_only.as_str(), "0" | "OFF") {
        findings.push(Finding::error(
            "rights",
            "the server accepts no writes: it is a replica, or `read_only` is on",
            "connect to the primary; if this is the primary, `SET GLOBAL read_only = 0`",
        ));
    }

    let version: String = row.try_get(3)?;
    if !knows_skip_locked(&version) {
        findings.push(Finding::warning(
            "pruner",
            format!("the server ({version}) does not support SKIP LOCKED, which the pruner needs"),
            "upgrade to MySQL 8.0 or MariaDB 10.6, or remove old claims by other means, while no consumer runs",
        ));
    }

    let binlog_format: String = row.try_get(4)?;
    let log_bin: i64 = row.try_get(5)?;
    if log_bin != 0 && binlog_format.eq_ignore_ascii_case("STATEMENT") {
        findings.push(Finding::warning(
            "pruner",
            "`binlog_format` is STATEMENT, so the server refuses the pruner's transactions, which use READ COMMITTED",
            "`SET GLOBAL binlog_format = 'ROW'` (or MIXED), and the same in the server's configuration; then reconnect",
        ));
    }
    Ok(())
}

/// Whether a server of this version supports SKIP LOCKED. Versions look like `8.0.36` or `10.11.6-MariaDB-0+deb12u1`.
fn knows_skip_locked(version: &str) -> bool {
    let mut numbers = version
        .split(['.', '-'])
        .map(|part| part.parse::<u32>().unwrap_or_default());
    let version_number = (numbers.next().unwrap_or_default(), numbers.next().unwrap_or_default());
    version_number >= if version.contains("MariaDB") { (10, 6) } else { (8, 0) }
}
