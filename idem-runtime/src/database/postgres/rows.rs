use std::sync::LazyLock;

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::database::number::next_number;
use crate::database::postgres::anchor::{Anchor, COLUMNS, SEAL};
use crate::database::postgres::answer::{ask, check, out_of_step, quote};
use crate::database::postgres::by_day;
use crate::database::postgres::claiming::{Claiming, Value, are_new};
use crate::database::rows::{Call, Inserted, Place, Row, Rows, Stored, keys};
use crate::message::version::ClaimedVersion;

/// The time is that of the claim, not `now()`, which is when the transaction began: a caller's transaction may have
/// been open for long, and the claim would be pruned before its window is over.
static INSERT: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT $2::text, $3::text, clock_timestamp() FROM {encoding} \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT {columns}, count(*) FROM claimed",
    )
});

/// The rows are inserted in the order of the query. $5 is their number.
static INSERT_MANY: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint) \
           SELECT $2, claim.message_id, clock_timestamp(), claim.fingerprint FROM {encoding}, \
             unnest($3::text[], $4::bytea[]) WITH ORDINALITY AS claim (message_id, fingerprint, place) \
           ORDER BY claim.place \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING message_id) \
         SELECT {columns}, CASE WHEN count(*) = $5::int8 THEN {all} ELSE (SELECT {keys} FROM claimed) END FROM claimed",
    )
});

/// $5 is what a missing version counts as, and $6 the lowest stored version that may be followed. A version
/// with a [tombstone](crate::message::tombstone) follows none.
macro_rules! may_follow {
    () => {
        "(processed_messages.version IS NULL OR processed_messages.version < $4::int8) \
         AND coalesce(processed_messages.version, $5::int8) >= $6::int8 \
         AND (processed_messages.result IS NULL OR processed_messages.result NOT LIKE concat('%!', $4::int8, ':%'))"
    };
}

static INSERT_VERSION: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(concat!(
        "WITH claimed AS (\
               INSERT INTO processed_messages (consumer, message_id, processed_at, version) \
               SELECT $2::text, $3::text, clock_timestamp(), $4::int8 FROM {encoding} \
               ON CONFLICT (consumer, message_id) \
               DO UPDATE SET version = excluded.version, processed_at = excluded.processed_at WHERE ",
        may_follow!(),
        " RETURNING 1) SELECT {columns}, count(*) FROM claimed"
    ))
});

static UPDATE_VERSION: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(concat!(
        "WITH claimed AS (\
               UPDATE processed_messages SET version = $4::int8, processed_at = clock_timestamp() FROM {encoding} \
               WHERE consumer = $2 AND message_id = $3 AND ",
        may_follow!(),
        " RETURNING 1) SELECT {columns}, count(*) FROM claimed"
    ))
});

/// Returns a row for each key, even without a claim.
const READ: &str = "SELECT $1::int8, asked.message_id, claim.message_id IS NOT NULL, claim.version, claim.fingerprint, claim.result \
    FROM unnest($3::text[]) AS asked (message_id) \
    LEFT JOIN processed_messages AS claim ON claim.consumer = $2 AND claim.message_id = asked.message_id";

impl Rows for Postgres {
    type Anchor = Anchor;

    async fn insert(
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &mut Anchor,
        key: &str,
    ) -> Result<bool, sqlx::Error> {
        let values = vec![Value::Text(key.to_owned())];
        is_one(&INSERT.run(conn, call, anchor, 1, values).await?)
    }

    async fn insert_many(
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &mut Anchor,
        rows: &[Row<'_>],
    ) -> Result<Inserted, sqlx::Error> {
        let mut values = vec![Value::keys(rows), Value::fingerprints(rows)];
        if let Some(days) = Value::days(rows) {
            values.insert(1, days);
            return by_day::insert(conn, call, anchor, rows, values).await;
        }
        values.push(Value::Number(i64::try_from(rows.len()).unwrap_or(i64::MAX)));
        let row = INSERT_MANY.run(conn, call, anchor, rows.len(), values);
        are_new(&row.await?, rows).map(Inserted::New)
    }

    /// If the version may not be the first of its key, it can only update.
    async fn advance(
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &mut Anchor,
        key: &str,
        version: ClaimedVersion,
    ) -> Result<bool, sqlx::Error> {
        let claiming = if version.may_be_first() {
            &INSERT_VERSION
        } else {
            &UPDATE_VERSION
        };
        let values = vec![
            Value::Text(key.to_owned()),
            Value::Number(version.number),
            Value::Number(version.floor()),
            Value::Number(version.lowest()),
        ];
        is_one(&claiming.run(conn, call, anchor, 1, values).await?)
    }

    async fn read(conn: &mut PgConnection, call: Call<'_>, places: &[Place<'_>]) -> Result<Vec<Stored>, sqlx::Error> {
        let number = next_number();
        let days: Vec<i32> = places.iter().filter_map(Place::day_number).collect();
        let sql = if days.is_empty() { READ } else { by_day::READ };
        let query = sqlx::query(sql)
            .persistent(call.persistent)
            .bind(number)
            .bind(call.consumer)
            .bind(keys(places));
        let query = if days.is_empty() { query } else { query.bind(days) };
        stored(&query.fetch_all(conn).await?, number, places.len())
    }

    async fn store(
        conn: &mut PgConnection,
        call: Call<'_>,
        anchor: &Anchor,
        places: &[Place<'_>],
        json: &str,
    ) -> Result<u64, sqlx::Error> {
        let (json, consumer) = (quote(json), quote(call.consumer));
        let update = if let [place] = places
            && let Some(day) = place.day_number()
        {
            format!(
                "UPDATE processed_messages_by_day SET result = {json} \
                     WHERE consumer = {consumer} AND message_id = {} AND day = date '1970-01-01' + {day} AND result IS NULL",
                quote(place.key)
            )
        } else {
            let keys: Vec<String> = places.iter().map(|place| quote(place.key)).collect();
            format!(
                "UPDATE processed_messages SET result = {json} WHERE consumer = {consumer} AND message_id IN ({}) AND result IS NULL",
                keys.join(", ")
            )
        };
        store(conn, call, anchor, &update).await
    }
}

/// Whether the claim returned a row.
fn is_one(row: &PgRow) -> Result<bool, sqlx::Error> {
    let count: i64 = row.try_get(COLUMNS).map_err(|_| out_of_step())?;
    Ok(count == 1)
}

/// The claims that [`READ`] found, if its answer is complete.
fn stored(rows: &[PgRow], number: i64, asked: usize) -> Result<Vec<Stored>, sqlx::Error> {
    if rows.len() != asked {
        return Err(out_of_step());
    }
    let mut found = Vec::new();
    for row in rows {
        check(row, number)?;
        if row.try_get(2)? {
            found.push(Stored {
                key: row.try_get(1)?,
                version: row.try_get(3)?,
                fingerprint: row.try_get(4)?,
                result: row.try_get::<Option<String>, _>(5)?.map(String::into_bytes),
            });
        }
    }
    Ok(found)
}

/// Runs an UPDATE with the session state of the claim, and in its transaction. Returns how many rows it changed.
async fn store(conn: &mut PgConnection, call: Call<'_>, anchor: &Anchor, update: &str) -> Result<u64, sqlx::Error> {
    let number = next_number();
    let seal = if call.joins {
        format!("SELECT {number}::pg_catalog.int8, {}", anchor.seal_joined())
    } else {
        SEAL.with(&anchor.seal(number))
    };
    let text = format!("{seal}; {update}");
    let answer = ask(conn, text).await.whole(number)?;
    answer.done.last().copied().ok_or_else(out_of_step)
}
