//! Inserts, reads and updates claims on PostgreSQL.

pub(super) mod by_day;
mod statement;

use std::sync::LazyLock;

use sqlx::postgres::PgRow;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::backend::claims::{ClaimKey, ClaimOptions, Claims, Engine, InsertOutcome, Row, StoredClaim, keys};
use crate::backend::statement::{Statement, Values};
use crate::backend::transactions::next_nonce;
use crate::databases::postgres::claims::by_day::{READ_BY_DAY, insert_by_day};
use crate::databases::postgres::claims::statement::{Claiming, Value, are_new, require_local};
use crate::databases::postgres::query::{check, desynced, query};
use crate::databases::postgres::tx_state::{COLUMNS, TxState};
use crate::databases::postgres::{bound, seek, shortcut};
use crate::message::version::ClaimedVersion;
use crate::util::erased::erased;

/// Inserts one claim. `processed_at` is `clock_timestamp()` and not `now()`, which is when the transaction began: a
/// caller's transaction may have been open for a long time, and the claim would then be pruned before its window is
/// over.
static INSERT: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at) SELECT $2::text, $3::text, clock_timestamp() FROM {encoding} \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT {columns}, count(*) FROM claimed",
    )
});

/// Inserts one claim with its fingerprint, without the `unnest` and the sort of [`INSERT_MANY`].
static INSERT_FINGERPRINT: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint) \
           SELECT $2::text, $3::text, clock_timestamp(), ($4::bytea[])[1] FROM {encoding} \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING 1) \
         SELECT {columns}, count(*) FROM claimed",
    )
});

/// Inserts several claims, in the order of the arrays. $5 is the number of claims. They all get the same time, as on the
/// other databases, because a rerun would otherwise take the order of their keys for that of their messages.
static INSERT_MANY: LazyLock<Claiming> = LazyLock::new(|| {
    Claiming::new(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at, fingerprint) \
           SELECT $2, claim.message_id, (SELECT clock_timestamp()), claim.fingerprint FROM {encoding}, \
             unnest($3::text[], $4::bytea[]) WITH ORDINALITY AS claim (message_id, fingerprint, place) \
           ORDER BY claim.place \
           ON CONFLICT (consumer, message_id) DO NOTHING RETURNING message_id) \
         SELECT {columns}, CASE WHEN count(*) = $5::int8 THEN {all} ELSE (SELECT {keys} FROM claimed) END FROM claimed",
    )
});

/// The condition that the new version $4 may follow the stored one. $5 replaces a missing stored version, and $6 is the
/// lowest stored version that may be followed. A version that was dead-lettered or discarded has a
/// [tombstone](crate::message::tombstone) in the column `result`, and is always refused.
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

/// Raises the version of a claim that exists. It locks the claim and inserts it again, so that it can [`seek`] it.
static UPDATE_VERSION: LazyLock<Claiming> = LazyLock::new(|| {
    let condition = concat!("consumer = $2::text AND ", may_follow!());
    let claim = seek::row("processed_messages", condition, "message_id", "$3::text");
    Claiming::new(&format!(
        "WITH claimed AS (\
           INSERT INTO processed_messages (consumer, message_id, processed_at, version) \
           SELECT consumer, message_id, clock_timestamp(), $4::int8 FROM {{encoding}}, {claim} FOR UPDATE OF processed_messages \
           ON CONFLICT (consumer, message_id) DO UPDATE SET version = excluded.version, processed_at = clock_timestamp() \
           RETURNING 1) \
         SELECT {{columns}}, count(*) FROM claimed"
    ))
});

/// Reads claims. It returns a row for each key, even one without a claim, so that the result always has the nonce.
static READ: LazyLock<String> = LazyLock::new(|| read("unnest($3::text[])"));

/// Does the same as [`READ`] for a single key, with a plan that the server keeps.
static READ_ONE: LazyLock<String> = LazyLock::new(|| read("(SELECT ($3::text[])[1])"));

fn read(keys: &str) -> String {
    format!(
        "SELECT $1::int8, asked.key, message_id IS NOT NULL, version, fingerprint, result \
         FROM {keys} AS asked (key) LEFT JOIN LATERAL {} ON true",
        seek::row("processed_messages", "consumer = $2", "message_id", "asked.key")
    )
}

impl Claims for Postgres {
    const HAS_DAYS: bool = true;

    type TxState = TxState;

    const HAS_ENGINES: bool = false;

    async fn check_engine(_: &mut PgConnection) -> sqlx::Result<Engine> {
        Ok(Engine::Transactional)
    }

    async fn insert(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        key: &str,
    ) -> sqlx::Result<bool> {
        if let Some(is_fresh) = shortcut::claim(conn, tx_state, options.consumer, key).await? {
            return Ok(is_fresh);
        }
        let values = vec![Value::Text(key.to_owned())];
        is_one(&INSERT.run(conn, options, tx_state, 1, values).await?)
    }

    async fn insert_many(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        rows: &[Row<'_>],
    ) -> sqlx::Result<InsertOutcome> {
        let mut values = vec![Value::keys(rows), Value::fingerprints(rows)];
        if let Some(days) = Value::days(rows) {
            values.insert(1, days);
            return insert_by_day(conn, options, tx_state, rows, values).await;
        }
        if let [row] = rows {
            values[0] = Value::Text(row.place.key.to_owned());
            let inserted = INSERT_FINGERPRINT.run(conn, options, tx_state, 1, values).await?;
            return Ok(InsertOutcome::New(vec![is_one(&inserted)?]));
        }
        values.push(Value::Number(i64::try_from(rows.len()).unwrap_or(i64::MAX)));
        let row = INSERT_MANY.run(conn, options, tx_state, rows.len(), values);
        are_new(&row.await?, rows).map(InsertOutcome::New)
    }

    /// Raises the key's stored version to `version`, and returns `false` if it may not follow the stored one. Uses an
    /// upsert if the version may be the first of its key. Any other version can only update an existing claim.
    async fn advance(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        key: &str,
        version: ClaimedVersion,
    ) -> sqlx::Result<bool> {
        let claiming = if version.may_be_first() {
            &INSERT_VERSION
        } else {
            &UPDATE_VERSION
        };

        // `floor` stands in for the stored version if the key has none. `lowest` is the lowest stored version that this
        // one may follow: its predecessor under `gapless`, and otherwise any.
        let values = vec![
            Value::Text(key.to_owned()),
            Value::Number(version.number),
            Value::Number(version.floor()),
            Value::Number(version.lowest()),
        ];

        // The version was applied if the statement changed its row.
        is_one(&claiming.run(conn, options, tx_state, 1, values).await?)
    }

    async fn read(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        claim_keys: &[ClaimKey<'_>],
    ) -> sqlx::Result<Vec<StoredClaim>> {
        let nonce = next_nonce();
        let days: Vec<i32> = claim_keys.iter().filter_map(ClaimKey::day_number).collect();
        let sql: &'static str = match claim_keys {
            _ if !days.is_empty() => &READ_BY_DAY,
            [_] => &READ_ONE,
            _ => &READ,
        };
        let query = sqlx::query(sql)
            .persistent(options.persistent)
            .bind(nonce)
            .bind(options.consumer)
            .bind(keys(claim_keys));
        let query = if days.is_empty() { query } else { query.bind(days) };
        stored(&query.fetch_all(conn).await?, nonce, claim_keys.len())
    }

    /// Writes the body's value into the claims with these keys, and returns how many rows were updated. The keys all
    /// belong to one table.
    async fn store(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        claim_keys: &[ClaimKey<'_>],
        json: &str,
    ) -> sqlx::Result<u64> {
        // The seal (the check that this is still the claim's transaction) also restores the claim's settings.
        let mut restore = None;
        if options.joins {
            let nonce = next_nonce();
            let text = format!("SELECT {nonce}::pg_catalog.int8, {}", tx_state.seal_joined());
            query(conn, text).await.whole(nonce)?;
        } else if !tx_state.is_sealed {
            restore = erased(tx_state.expected()?.before_writing(conn)).await?;
            tx_state.is_sealed = restore.is_none() && tx_state.group.is_none();
        }

        let mut rows = 0;
        for claim in claim_keys {
            let stored = erased(bound::execute(conn, store_result(options.consumer, claim, json))).await?;
            for row in stored.rows {
                rows += u64::from(row.count(0)?);
            }
        }
        if let Some(restore) = restore {
            query(conn, restore).await.complete()?;
        }
        Ok(rows)
    }
}

/// Returns the statement that writes a value into a claim that has none, and then returns 1.
fn store_result(consumer: &str, claim: &ClaimKey<'_>, json: &str) -> Statement {
    let mut values = Values::default();
    let json = values.text(json);
    let consumer = values.key(consumer);
    let key = values.key(claim.key);
    // An upsert always uses the key's index. The kept plan of an UPDATE scans the table if that was small once.
    let text = match claim.day_number() {
        Some(day) => format!(
            "INSERT INTO processed_messages_by_day AS claim (consumer, message_id, day, processed_at) \
             VALUES ({consumer}, {key}, date '1970-01-01' + {}::int4, clock_timestamp()) \
             ON CONFLICT (consumer, message_id, day) DO UPDATE SET result = {json} WHERE claim.result IS NULL \
             RETURNING (result IS NOT NULL)::int4::int8",
            values.bind(crate::backend::statement::Value::number(day))
        ),
        None => format!(
            "INSERT INTO processed_messages AS claim (consumer, message_id, processed_at) \
             VALUES ({consumer}, {key}, clock_timestamp()) \
             ON CONFLICT (consumer, message_id) DO UPDATE SET result = {json} WHERE claim.result IS NULL \
             RETURNING (result IS NOT NULL)::int4::int8"
        ),
    };
    values.fixed_statement(text)
}

/// Whether the claiming statement inserted or updated its row.
fn is_one(row: &PgRow) -> sqlx::Result<bool> {
    let count: i64 = row.try_get(COLUMNS).map_err(|_| desynced())?;
    if count == 1 {
        require_local(row)?;
    }
    Ok(count == 1)
}

/// Decodes the claims that [`READ`] found. Fails unless the result has the nonce and a row for each key.
fn stored(rows: &[PgRow], nonce: i64, expected: usize) -> sqlx::Result<Vec<StoredClaim>> {
    if rows.len() != expected {
        return Err(desynced());
    }
    let mut found = Vec::new();
    for row in rows {
        check(row, nonce)?;
        if row.try_get(2)? {
            found.push(StoredClaim {
                key: row.try_get(1)?,
                version: row.try_get(3)?,
                fingerprint: row.try_get(4)?,
                result: row.try_get::<Option<String>, _>(5)?.map(String::into_bytes),
            });
        }
    }
    Ok(found)
}
