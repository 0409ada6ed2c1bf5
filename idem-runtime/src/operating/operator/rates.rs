//! Counts the claims of the last minutes, for a chart of each consumer's rate.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::operations::Table;
use crate::backend::script::Script;
use crate::backend::syntax::one_of;
use crate::util::sqlx_internals::Sqlx;

/// How many claims a consumer has written in each of the last minutes.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Rate {
    /// The consumer's name.
    pub consumer: String,
    /// A count for each minute, the oldest first. The last minute ends now.
    pub claims: Vec<u64>,
    /// How many of each minute's claims stand for dead letters, and not for messages that have taken effect.
    pub given_up: Vec<u64>,
}

/// Counts the claims of these consumers for each of the last `minutes`. A consumer without recent claims gets zeros.
pub(super) async fn read<DB: Backend>(
    pool: &Pool<DB>,
    table: Table,
    consumers: Vec<String>,
    minutes: u16,
) -> sqlx::Result<Vec<Rate>> {
    let sql = DB::OPERATOR_SQL;
    let days = match table {
        Table::Plain => "",
        // The table that is partitioned by day has no index on `processed_at`, so limit the scan to the partitions from
        // yesterday on.
        Table::ByDay => "AND day >= current_date - 1",
    };

    // Count by consumer and by minute of age. A `result` that starts with `!` marks a message that was given up.
    let select = format!(
        "SELECT consumer, age - age % 60, count(*), count(CASE WHEN result LIKE '!%' THEN 1 END) \
         FROM (SELECT consumer, result, {} AS age FROM {} \
           WHERE {} AND processed_at > {} {days}) AS recent GROUP BY 1, 2",
        (sql.age)("processed_at"),
        table.name(),
        one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name))),
        (sql.minutes_ago)(minutes),
    );
    let idle = |consumer| Rate {
        consumer,
        claims: vec![0; minutes.into()],
        given_up: vec![0; minutes.into()],
    };
    let mut rates: Vec<Rate> = consumers.into_iter().map(idle).collect();
    let mut conn = Sqlx::acquire(pool).await?;
    for row in DB::query(&mut conn, Script::read(select)).await?.rows {
        let consumer = row.text(0)?;
        let minutes_ago = row.count(1)? / 60;
        let Some(rate) = rates.iter_mut().find(|rate| rate.consumer == consumer) else {
            continue;
        };

        // Each list ends with the current minute.
        for (column, counts) in [(2, &mut rate.claims), (3, &mut rate.given_up)] {
            if let Some(count) = counts.iter_mut().nth_back(minutes_ago as usize) {
                *count += row.number(column)?.unsigned_abs();
            }
        }
    }
    Ok(rates)
}
