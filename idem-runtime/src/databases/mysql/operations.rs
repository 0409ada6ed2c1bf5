//! The statements behind the operator's API on MySQL and MariaDB.

use sqlx::{AssertSqlSafe, MySql, MySqlPool, Row as _};

use crate::backend::operations::{Consumer, Operations, OperatorSql, Size, Table};
use crate::backend::query::Query;
use crate::backend::syntax::milliseconds;
use crate::operating::operator::{IS_BUSINESS_KEY, Operator, time};

/// The pruner's index.
const BY_TIME: &str = "processed_messages_processed_at";

impl Operations for MySql {
    const OPERATOR_SQL: &OperatorSql = &OperatorSql {
        columns: "SELECT LOWER(column_name) FROM information_schema.columns \
            WHERE table_schema = DATABASE() AND table_name = 'processed_messages' ORDER BY ordinal_position",
        extra_columns: &["repeats"],
        shape: "SELECT DATABASE(), COUNT(*) > 0, 0 FROM information_schema.statistics WHERE table_schema = DATABASE() \
            AND table_name = 'processed_messages' AND index_name = 'processed_messages_processed_at'",
        place: |database| format!("the database `{database}`"),
        size: |_| {
            "SELECT CAST(data_length + index_length AS SIGNED), CAST(table_rows AS SIGNED) \
             FROM information_schema.tables WHERE table_schema = DATABASE() AND table_name = 'processed_messages'"
                .to_owned()
        },
        can_estimate: true,
        has_rights: true,
        now: "CURRENT_TIMESTAMP(6)",
        rfc3339: |time| format!("DATE_FORMAT(CONVERT_TZ({time}, @@time_zone, '+00:00'), '%Y-%m-%dT%H:%i:%s.%fZ')"),
        milliseconds: |time| format!("CAST(FLOOR(UNIX_TIMESTAMP({time}) * 1000) AS SIGNED)"),
        age: |time| format!("TIMESTAMPDIFF(SECOND, {time}, CURRENT_TIMESTAMP(6))"),
        within_last: |unit| format!("processed_at > CURRENT_TIMESTAMP(6) - INTERVAL 1 {unit}"),
        minutes_ago: |minutes| format!("CURRENT_TIMESTAMP(6) - INTERVAL {minutes} MINUTE"),
        time: |time| format!("FROM_UNIXTIME({} / 1000)", milliseconds(time)),
        text: |text| Self::SYNTAX.literal(text),
        limit_wait: None,
        limit_waits: Some(|seconds| {
            format!("SET SESSION lock_wait_timeout = {seconds}, SESSION innodb_lock_wait_timeout = {seconds}")
        }),
    };

    /// Counts each consumer's claims. With `estimate`, it asks the query planner for the numbers instead, which reads
    /// almost no rows.
    async fn claims_by_consumer(pool: &MySqlPool, table: Table, estimate: Option<Size>) -> sqlx::Result<Vec<Consumer>> {
        let operator = Operator::new(pool);
        if estimate.is_none() {
            return operator.count(table, "", 1.0).await;
        }

        // The figures about times need the index on `processed_at`. Without it, they are left out.
        let has_index = operator.row(Self::OPERATOR_SQL.shape).await?.number(1)? != 0;
        let mut consumers = Vec::new();
        for name in operator.consumers(table, usize::MAX).await? {
            let mut found = Consumer {
                rows: planned(pool, &name, "PRIMARY", "1 = 1").await?,
                business_keys: Some(0),
                ..Consumer::default()
            };
            if operator.has_business_keys(table, &name).await? {
                found.business_keys = planned(pool, &name, "PRIMARY", IS_BUSINESS_KEY).await?;
            }
            if has_index {
                let ends = format!(
                    "SELECT {}, {} FROM (SELECT MIN(processed_at) AS oldest, MAX(processed_at) AS newest \
                       FROM processed_messages FORCE INDEX ({BY_TIME}) WHERE consumer = {}) AS ends",
                    Operator::<Self>::time("oldest"),
                    Operator::<Self>::time("newest"),
                    Self::SYNTAX.literal(&name)
                );
                let ends = operator.row(&ends).await?;
                let within_last = Self::OPERATOR_SQL.within_last;
                found.oldest = time(&*ends, 0)?;
                found.newest = time(&*ends, 2)?;
                found.last_hour = planned(pool, &name, BY_TIME, &within_last("hour")).await?;
                found.last_day = planned(pool, &name, BY_TIME, &within_last("day")).await?;
            }
            consumers.push(Consumer { name, ..found });
        }
        Ok(consumers)
    }
}

/// Returns how many of the consumer's rows the planner expects to meet the condition. For an index range, InnoDB
/// estimates this by probing the index, and not from its statistics.
async fn planned(pool: &MySqlPool, consumer: &str, index: &str, condition: &str) -> sqlx::Result<Option<u64>> {
    let sql =
        format!("EXPLAIN SELECT 1 FROM processed_messages FORCE INDEX ({index}) WHERE consumer = ? AND {condition}");
    let query = sqlx::query(AssertSqlSafe(sql)).bind(consumer.as_bytes());
    let row = query.fetch_one(pool).await?;
    // Try both types for the `rows` column of EXPLAIN: MariaDB returns it as text, and MySQL as a number.
    if let Ok(rows) = row.try_get::<Option<String>, _>("rows") {
        return Ok(rows.and_then(|rows| rows.parse().ok()));
    }
    row.try_get("rows")
}
