//! The statements behind the operator's API on SQLite.

use sqlx::{AssertSqlSafe, Row as _, Sqlite, SqlitePool};

use crate::backend::operations::{Consumer, Operations, OperatorSql, Size, Table};
use crate::backend::query::Query as _;
use crate::backend::syntax::milliseconds;
use crate::operating::operator::{Operator, consumer};

impl Operations for Sqlite {
    const OPERATOR_SQL: &OperatorSql = &OperatorSql {
        columns: "SELECT name FROM pragma_table_info('processed_messages')",
        extra_columns: &[],
        shape: "SELECT (SELECT file FROM pragma_database_list WHERE name = 'main'), count(*) > 0, 0 \
            FROM pragma_index_list('processed_messages') AS list, pragma_index_info(list.name) AS part \
            WHERE part.name = 'processed_at' AND part.seqno <= 1",
        place: |file| format!("the file `{file}`"),
        size: |_| "SELECT page_count * page_size, NULL FROM pragma_page_count, pragma_page_size".to_owned(),
        can_estimate: false,
        has_rights: false,
        now: "'now'",
        rfc3339: |time| format!("strftime('%Y-%m-%dT%H:%M:%fZ', {time})"),
        milliseconds: |time| format!("CAST(round((julianday({time}) - 2440587.5) * 86400000) AS integer)"),
        age: |time| format!("CAST(round((julianday('now') - julianday({time})) * 86400) AS integer)"),
        within_last: |unit| format!("julianday(processed_at) > julianday('now', '-1 {unit}')"),
        minutes_ago: |minutes| format!("strftime('%Y-%m-%d %H:%M:%f', 'now', '-{minutes} minutes')"),
        time: |time| {
            format!(
                "strftime('%Y-%m-%d %H:%M:%f', {} / 1000.0, 'unixepoch')",
                milliseconds(time)
            )
        },
        text: |text| Self::SYNTAX.literal(text),
        limit_wait: None,
        limit_waits: None,
    };

    async fn claims_by_consumer(pool: &SqlitePool, table: Table, _: Option<Size>) -> sqlx::Result<Vec<Consumer>> {
        let mut consumers = Vec::new();
        for name in Operator::new(pool).consumers(table, usize::MAX).await? {
            consumers.push(count(pool, name).await?);
        }
        Ok(consumers)
    }
}

/// Counts a consumer's claims, 20,000 rows at a time. Each read is kept short, because a reader blocks commits, or in
/// WAL mode the reuse of the log.
async fn count(pool: &SqlitePool, name: String) -> sqlx::Result<Consumer> {
    let select = format!(
        "SELECT max(message_id), {} FROM (SELECT message_id, version, result, processed_at FROM processed_messages \
           WHERE consumer = ? AND message_id > ? ORDER BY message_id LIMIT 20000)",
        Operator::<Sqlite>::counts(Table::Plain)
    );
    let mut total = Consumer::default();
    let mut last = String::new();
    loop {
        let query = sqlx::query(AssertSqlSafe(select.clone())).bind(&name).bind(&last);
        let row = query.fetch_one(pool).await?;

        // The first column is the page's highest key, after which the next page starts. It is NULL for an empty page.
        let Some(key) = row.try_get(0)? else {
            return Ok(Consumer { name, ..total });
        };
        last = key;

        // Decode the page's counts, with a scale of 1 because they are exact, and add them to the total.
        let part = consumer(&row, 1.0)?;
        let add = |sum: Option<u64>, more: Option<u64>| Some(sum.unwrap_or(0) + more?);
        total = Consumer {
            name: String::new(),
            rows: add(total.rows, part.rows),
            business_keys: add(total.business_keys, part.business_keys),
            versions: add(total.versions, part.versions),
            given_up: add(total.given_up, part.given_up),
            discarded: add(total.discarded, part.discarded),
            last_hour: add(total.last_hour, part.last_hour),
            last_day: add(total.last_day, part.last_day),
            oldest: total.oldest.into_iter().chain(part.oldest).min(),
            newest: total.newest.max(part.newest),
        };
    }
}
