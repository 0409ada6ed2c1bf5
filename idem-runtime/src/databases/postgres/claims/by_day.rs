//! Inserts and reads claims in `processed_messages_by_day`, which has a partition for each day.

use std::sync::LazyLock;

use sqlx::{PgConnection, Row as _};

use crate::backend::claims::{ClaimOptions, InsertOutcome, NoDay, Row};
use crate::databases::postgres::claims::statement::{Claiming, Value, are_new};
use crate::databases::postgres::seek;
use crate::databases::postgres::tx_state::{COLUMNS, TxState};

/// The last day that ever had a partition, as a number of days since 1970, if it is known. The day is kept in the
/// comment on the column, because the partition itself may have been dropped.
macro_rules! last_made {
    () => {
        "(SELECT to_date(substring(col_description(attrelid, attnum) FROM '[0-9]{4}-[0-9]{2}-[0-9]{2}'), 'YYYY-MM-DD') - date '1970-01-01' \
           FROM pg_attribute WHERE attrelid = 'processed_messages_by_day'::regclass AND attname = 'day')"
    };
}

pub(crate) use last_made;

/// Inserts claims, and skips those whose day has no partition: inserting such a row would abort the transaction without
/// saying which days exist. Partitions are recognised by their names, which takes one index lookup in the catalogue. A
/// partition that is being detached accepts no more rows.
static INSERT_BY_DAY: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(concat!(
        "WITH asked AS (\
       SELECT claim.*, date '1970-01-01' + claim.number AS day, EXISTS (\
         SELECT FROM pg_class AS parent JOIN pg_class AS partition ON partition.relnamespace = parent.relnamespace \
           JOIN pg_inherits ON inhrelid = partition.oid AND inhparent = parent.oid \
         WHERE parent.oid = 'processed_messages_by_day'::regclass AND NOT inhdetachpending \
           AND partition.relname = 'processed_messages_' || to_char(date '1970-01-01' + claim.number, 'YYYY_MM_DD')) AS has_partition \
       FROM unnest($3::text[], $4::int[], $5::bytea[]) WITH ORDINALITY AS claim (message_id, number, fingerprint, place)), \
     claimed AS (\
       INSERT INTO processed_messages_by_day (consumer, message_id, day, processed_at, fingerprint) \
       SELECT $2, asked.message_id, asked.day, (SELECT clock_timestamp()), asked.fingerprint FROM {encoding}, asked WHERE asked.has_partition ORDER BY asked.place \
       ON CONFLICT (consumer, message_id, day) DO NOTHING RETURNING message_id) \
     SELECT {columns}, {keys}, (SELECT min(number) FROM asked WHERE NOT has_partition), \
       CASE WHEN EXISTS (SELECT FROM asked WHERE NOT has_partition) THEN (\
         SELECT ARRAY[min(known.day), min(known.day) FILTER (WHERE known.day > (SELECT min(number) FROM asked WHERE NOT has_partition)), \
           coalesce(",
        last_made!(),
        ", max(known.day))] \
         FROM pg_inherits JOIN pg_class AS partition ON partition.oid = inhrelid, \
           LATERAL (SELECT to_date(right(partition.relname, 10), 'YYYY_MM_DD') - date '1970-01-01' AS day) AS known \
         WHERE inhparent = 'processed_messages_by_day'::regclass AND NOT inhdetachpending \
           AND partition.relname ~ '^processed_messages_[0-9]{4}_[0-9]{2}_[0-9]{2}$') END, \
       (clock_timestamp() AT TIME ZONE 'UTC')::date - date '1970-01-01' \
     FROM claimed"
    ))
});

pub(super) static READ_BY_DAY: LazyLock<String> = LazyLock::new(|| {
    let condition = "consumer = $2 AND day = date '1970-01-01' + asked.number";
    format!(
        "SELECT $1::int8, asked.key, message_id IS NOT NULL, NULL::int8, fingerprint, result \
         FROM unnest($3::text[], $4::int[]) AS asked (key, number) LEFT JOIN LATERAL {} ON true",
        seek::row("processed_messages_by_day", condition, "message_id", "asked.key")
    )
});

/// Inserts claims into the table that is partitioned by day. A day is sent as a number, so no date library is needed.
///
/// Returns whether each claim is new or, if a claim's day has no partition, which days have one.
pub(super) async fn insert_by_day(
    conn: &mut PgConnection,
    options: ClaimOptions<'_>,
    tx_state: &mut TxState,
    rows: &[Row<'_>],
    values: Vec<Value>,
) -> sqlx::Result<InsertOutcome> {
    let row = INSERT_BY_DAY.run(conn, options, tx_state, rows.len(), values).await?;
    tx_state.has_day = true;

    // After the `COLUMNS` columns of the transaction's state, the row has the new keys, the first day without a
    // partition, an array that describes the existing partitions, and today's date.
    let day_at = |index| row.try_get::<Option<i32>, _>(COLUMNS + index);
    let first_missing_day = day_at(1)?;
    let today = day_at(3)?;
    if let Some(day) = first_missing_day
        && let Some(today) = today
    {
        let known: Option<Vec<Option<i32>>> = row.try_get(COLUMNS + 2)?;
        let mut known = known.unwrap_or_default().into_iter();
        let mut known = || known.next().flatten();
        return Ok(InsertOutcome::NoDay(NoDay {
            day,
            today,
            oldest: known(),
            next: known(),
            last_made: known(),
        }));
    }
    are_new(&row, rows).map(InsertOutcome::New)
}
