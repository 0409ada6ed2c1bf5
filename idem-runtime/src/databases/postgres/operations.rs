//! The statements behind the operator's API on PostgreSQL.

use sqlx::PgPool;

use crate::backend::operations::{Consumer, Operations, OperatorSql, Size, Table};
use crate::backend::syntax::milliseconds;
use crate::operating::operator::Operator;

/// About how many rows an estimate reads.
const SAMPLE: f64 = 300_000.0;

/// Sets a lock timeout for one transaction, because a pooler may have refused the session's own timeout.
const LIMIT_WAIT: &str = "SELECT WHERE set_config('lock_timeout', coalesce(nullif(current_setting('lock_timeout'), '0'), '5s'), true) IS NULL";

impl Operations for sqlx::Postgres {
    const OPERATOR_SQL: &OperatorSql = &OperatorSql {
        columns: "SELECT attname::text FROM pg_attribute \
            WHERE attrelid = to_regclass('processed_messages') AND attnum > 0 AND NOT attisdropped ORDER BY attnum",
        extra_columns: &[],
        shape: "SELECT current_setting('search_path'), \
            (EXISTS (SELECT FROM pg_index JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[0] \
              WHERE indrelid = to_regclass('processed_messages') AND attname = 'processed_at'))::int, \
            (to_regclass('processed_messages_by_day') IS NOT NULL)::int",
        place: |path| format!("the schemas of `search_path` ({path})"),
        // A partitioned table has no rows itself, so its partitions count. `reltuples` is -1 before the first ANALYZE.
        size: |table| {
            format!(
                "SELECT coalesce(sum(pg_total_relation_size(c.oid)), 0)::bigint, \
                   CASE WHEN min(c.reltuples) < 0 THEN NULL ELSE sum(c.reltuples)::bigint END \
                 FROM pg_class AS c WHERE c.relkind IN ('r', 'p') AND (c.oid = to_regclass('{0}') \
                   OR c.oid IN (SELECT inhrelid FROM pg_inherits WHERE inhparent = to_regclass('{0}'))) \
                   AND (c.relkind = 'r' OR NOT c.relhassubclass)",
                table.name()
            )
        },
        can_estimate: true,
        has_rights: true,
        now: "now()",
        rfc3339: |time| format!("to_char({time} AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"')"),
        milliseconds: |time| format!("floor(extract(epoch FROM {time}::timestamptz) * 1000)::bigint"),
        age: |time| format!("extract(epoch FROM now() - {time})::bigint"),
        within_last: |unit| format!("processed_at > now() - interval '1 {unit}'"),
        minutes_ago: |minutes| format!("now() - interval '{minutes} minutes'"),
        time: |time| {
            format!(
                "(timestamptz 'epoch' + {} * interval '1 millisecond')",
                milliseconds(time)
            )
        },
        text: |text| format!("convert_from(decode('{}', 'hex'), 'UTF8')", hex::encode(text)),
        limit_wait: Some(LIMIT_WAIT),
        limit_waits: None,
    };

    /// Counts each consumer's claims, ordered by the consumer's name. If `estimate` has the table's size, the counts
    /// are extrapolated from a sample of about `SAMPLE` rows.
    async fn claims_by_consumer(pool: &PgPool, table: Table, estimate: Option<Size>) -> sqlx::Result<Vec<Consumer>> {
        let operator = Operator::new(pool);
        let Some(size) = estimate else {
            return operator.count(table, "", 1.0).await;
        };
        // For a table that was never analysed, assume 100 bytes per row: hardly any row is smaller.
        #[allow(clippy::cast_precision_loss, reason = "an estimate")]
        let rows = size.rows.unwrap_or(size.bytes / 100).max(1) as f64;
        let percent = (SAMPLE / rows * 100.0).min(100.0);
        // The sample consists of whole pages, so few pages are read. It easily misses consumers with few rows, so those
        // are added below without counts.
        let sample = format!("TABLESAMPLE SYSTEM ({percent})");
        let mut consumers = operator.count(table, &sample, 100.0 / percent).await?;
        for name in operator.consumers(table, usize::MAX).await? {
            if !consumers.iter().any(|found| found.name == name) {
                consumers.push(Consumer {
                    name,
                    ..Consumer::default()
                });
            }
        }
        consumers.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(consumers)
    }
}
