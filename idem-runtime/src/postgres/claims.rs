//! Inserts, reads and updates claims on PostgreSQL.

use std::collections::HashSet;
use std::fmt::Write as _;
use std::sync::LazyLock;

use sqlx::postgres::{PgArguments, PgRow};
use sqlx::query::Query;
use sqlx::{PgConnection, Postgres, Row as _};

use crate::backend::claims::{ClaimKey, ClaimOptions, Claims, Engine, Inserted, NoDay, Row, Stored, keys};
use crate::backend::options::GroupOptions;
use crate::backend::syntax::or_null;
use crate::backend::transactions::{PipelinedBegin, Wait, next_nonce};
use crate::codes::Unfit;
use crate::message::version::ClaimedVersion;
use crate::postgres::query::{Packet, QueryResult, Template, check, desynced, disagrees, query, quote};
use crate::postgres::tx_state::{self, COLUMNS, KEEPS_KEYS, SEAL, SESSION_COLUMNS, TxState};
use crate::postgres::{group, shortcut, wait};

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
    ) -> sqlx::Result<Inserted> {
        let mut values = vec![Value::keys(rows), Value::fingerprints(rows)];
        if let Some(days) = Value::days(rows) {
            values.insert(1, days);
            return insert_by_day(conn, options, tx_state, rows, values).await;
        }
        values.push(Value::Number(i64::try_from(rows.len()).unwrap_or(i64::MAX)));
        let row = INSERT_MANY.run(conn, options, tx_state, rows.len(), values);
        are_new(&row.await?, rows).map(Inserted::New)
    }

    /// A version that may not be the first of its key can only update a claim, not insert one.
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
        let values = vec![
            Value::Text(key.to_owned()),
            Value::Number(version.number),
            Value::Number(version.floor()),
            Value::Number(version.lowest()),
        ];
        is_one(&claiming.run(conn, options, tx_state, 1, values).await?)
    }

    async fn read(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        claim_keys: &[ClaimKey<'_>],
    ) -> sqlx::Result<Vec<Stored>> {
        let nonce = next_nonce();
        let days: Vec<i32> = claim_keys.iter().filter_map(ClaimKey::day_number).collect();
        let sql = if days.is_empty() { READ } else { READ_BY_DAY };
        let query = sqlx::query(sql)
            .persistent(options.persistent)
            .bind(nonce)
            .bind(options.consumer)
            .bind(keys(claim_keys));
        let query = if days.is_empty() { query } else { query.bind(days) };
        stored(&query.fetch_all(conn).await?, nonce, claim_keys.len())
    }

    async fn store(
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &TxState,
        claim_keys: &[ClaimKey<'_>],
        json: &str,
    ) -> sqlx::Result<u64> {
        let (json, consumer) = (quote(json), quote(options.consumer));
        let update = if let [claim] = claim_keys
            && let Some(day) = claim.day_number()
        {
            format!(
                "UPDATE processed_messages_by_day SET result = {json} \
                     WHERE consumer = {consumer} AND message_id = {} AND day = date '1970-01-01' + {day} AND result IS NULL",
                quote(claim.key)
            )
        } else {
            let keys: Vec<String> = claim_keys.iter().map(|claim| quote(claim.key)).collect();
            format!(
                "UPDATE processed_messages SET result = {json} WHERE consumer = {consumer} AND message_id IN ({}) AND result IS NULL",
                keys.join(", ")
            )
        };
        // The seal makes the UPDATE run in the claim's transaction, and with the claim's settings.
        let nonce = next_nonce();
        let seal = if options.joins {
            format!("SELECT {nonce}::pg_catalog.int8, {}", tx_state.seal_joined())
        } else {
            SEAL.with(&tx_state.seal(nonce))
        };
        let text = format!("{seal}; {update}");
        let result = query(conn, text).await.whole(nonce)?;
        result.done.last().copied().ok_or_else(desynced)
    }
}

/// Whether the claim returned a row.
fn is_one(row: &PgRow) -> sqlx::Result<bool> {
    let count: i64 = row.try_get(COLUMNS).map_err(|_| desynced())?;
    if count == 1 {
        require_local(row)?;
    }
    Ok(count == 1)
}

/// Refuses a fresh claim that has not given the transaction an id, which means that Citus has written it on another node.
/// Otherwise the body would run, and be blamed for the seal's failure.
fn require_local(row: &PgRow) -> sqlx::Result<()> {
    match row.try_get::<Option<i64>, _>(1).map_err(|_| desynced())? {
        Some(_) => Ok(()),
        None => Err(sqlx::Error::Configuration(Box::new(Unfit::Distributed))),
    }
}

/// The claims that [`READ`] found, if its result is complete.
fn stored(rows: &[PgRow], nonce: i64, expected: usize) -> sqlx::Result<Vec<Stored>> {
    if rows.len() != expected {
        return Err(desynced());
    }
    let mut found = Vec::new();
    for row in rows {
        check(row, nonce)?;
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

/// A claiming statement: a SELECT over the INSERT, so that its result always has a row with the nonce.
struct Claiming(Template);

/// The other columns of the transaction state. The bounds of the wait are lifted here, for the handler's statements.
const STATE_COLUMNS: &str = "coalesce(current_setting('idem.mark', true), ''), \
     set_config('lock_timeout', split_part(current_setting('idem.waits'), ' ', 1), true) || \
     set_config('statement_timeout', split_part(current_setting('idem.waits'), ' ', 2), true) || \
     set_config('idem.mark', ($1::int8)::text, true)";

/// The new keys, each after its length in bytes. An array would not do: sqlx 0.9.0 fails to decode some keys in a
/// plain-text array.
const KEYS: &str = "coalesce(string_agg(concat(octet_length(message_id), ':', message_id), ''), '')";

/// Stands for [`KEYS`] if every claim is new, which spares the server the list.
const ALL: &str = "all";

/// The values of the parameters from $3 on; $1 is the nonce, and $2 the consumer.
enum Value {
    Text(String),
    Number(i64),
    Texts(Vec<String>),
    Numbers(Vec<i32>),
    Bytes(Vec<Option<Vec<u8>>>),
}

impl Claiming {
    /// In the template, `{encoding}` takes the place of a table, `{columns}` that of the result's first columns, and
    /// `{keys}` or `{all}` that of the column which [`are_new`] reads.
    fn new(template: &str) -> Self {
        let columns = format!("{SESSION_COLUMNS}, {STATE_COLUMNS} || {}", wait::PROBES);
        Self(Template::new(
            template
                .replace("{encoding}", &format!("(SELECT 1 WHERE {KEEPS_KEYS}) AS encoding"))
                .replace("{columns}", &columns)
                .replace("{keys}", KEYS)
                .replace("{all}", &format!("'{ALL}'")),
        ))
    }

    /// Claims, and captures the transaction state.
    async fn run(
        &'static self,
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &mut TxState,
        claims: usize,
        values: Vec<Value>,
    ) -> sqlx::Result<PgRow> {
        let nonce = next_nonce();
        // BEGIN has bounded the wait of the first claim. Later claims, and those in a caller's transaction, must be
        // bounded by a separate statement before them, because a statement waits for the table before it runs.
        let row = if options.joins || tx_state.is_set() || tx_state.pipelined.is_some() {
            self.bounded(conn, options, tx_state, claims, nonce, &values).await?
        } else {
            let query = sqlx::query(self.0.sql.as_str())
                .persistent(options.persistent)
                .bind(nonce)
                .bind(options.consumer.to_owned());
            let query = values.into_iter().fold(query, |query, value| value.bind(query));
            match query.fetch_one(conn).await {
                Err(sqlx::Error::RowNotFound) => return Err(desynced()),
                row => row?,
            }
        };
        tx_state.set(&row, nonce)?;
        Ok(row)
    }

    /// Claims in plain text, with the bounds of the wait in the same packet.
    async fn bounded(
        &'static self,
        conn: &mut PgConnection,
        options: ClaimOptions<'_>,
        tx_state: &TxState,
        claims: usize,
        nonce: i64,
        values: &[Value],
    ) -> sqlx::Result<PgRow> {
        let mut constants = vec![format!("'{nonce}'"), quote(options.consumer)];
        constants.extend(values.iter().map(Value::constant));
        let wait = Wait {
            in_flight: options.in_flight,
            claims,
        };
        let result = match &tx_state.pipelined {
            Some(pipelined) if !tx_state.is_set() => {
                let group = tx_state.group.as_ref().map(|group| group.options);
                self.begin_and_claim(conn, pipelined, wait, group, &constants).await
            }
            _ => {
                let mut text = format!("{}; {}", wait::bound(wait), self.0.with(&constants));
                if options.joins {
                    let _ = write!(text, "; SAVEPOINT {}", tx_state::savepoint(nonce));
                }
                query(conn, text).await
            }
        };
        match result.error {
            Some(error) => Err(error),
            None => result.rows.into_iter().nth(1).ok_or_else(desynced),
        }
    }

    async fn begin_and_claim(
        &'static self,
        conn: &mut PgConnection,
        pipelined: &PipelinedBegin,
        wait: Wait,
        group: Option<GroupOptions>,
        constants: &[String],
    ) -> QueryResult {
        let packet = |first: Option<&str>| {
            let mut packet = Packet::new(&pipelined.prepared);
            for statement in first.into_iter().chain([pipelined.begin.as_str()]) {
                packet.push(statement);
            }
            // A server that has the claim has the seal too, so a pooler is noticed before the body runs.
            packet.prepare(&tx_state::SEAL);
            match group {
                Some(options) => group::guard(options).iter().for_each(|it| packet.push(it)),
                None => packet.execute(&wait::BOUND, &wait::constants(wait)),
            }
            packet.execute(&self.0, constants);
            packet
        };
        let result = packet(None).send(conn).await;
        if disagrees(&result) {
            return packet(Some("ROLLBACK")).send(conn).await;
        }
        result
    }
}

/// Whether each claim is new. The keys of the new claims follow the columns of the transaction state.
fn are_new(row: &PgRow, rows: &[Row<'_>]) -> sqlx::Result<Vec<bool>> {
    let mut keys: &str = row.try_get(COLUMNS).map_err(|_| desynced())?;
    if !keys.is_empty() && !rows.is_empty() {
        require_local(row)?;
    }
    if keys == ALL {
        return Ok(vec![true; rows.len()]);
    }
    let mut new = HashSet::with_capacity(rows.len());
    while !keys.is_empty() {
        let next = keys
            .split_once(':')
            .and_then(|(length, rest)| rest.split_at_checked(length.parse().ok()?));
        let (key, rest) = next.ok_or_else(desynced)?;
        new.insert(key);
        keys = rest;
    }
    Ok(rows.iter().map(|row| new.contains(row.place.key)).collect())
}

type Claim = Query<'static, Postgres, PgArguments>;

impl Value {
    fn keys(rows: &[Row<'_>]) -> Self {
        Self::Texts(rows.iter().map(|row| row.place.key.to_owned()).collect())
    }

    /// `None` for the plain table.
    fn days(rows: &[Row<'_>]) -> Option<Self> {
        let days: Vec<i32> = rows.iter().filter_map(|row| row.place.day_number()).collect();
        (!days.is_empty()).then_some(Self::Numbers(days))
    }

    fn fingerprints(rows: &[Row<'_>]) -> Self {
        let bytes = |row: &Row<'_>| row.fingerprint.map(|bytes| bytes.to_vec());
        Self::Bytes(rows.iter().map(bytes).collect())
    }

    fn bind(self, query: Claim) -> Claim {
        match self {
            Self::Text(text) => query.bind(text),
            Self::Number(value) => query.bind(value),
            Self::Texts(texts) => query.bind(texts),
            Self::Numbers(numbers) => query.bind(numbers),
            Self::Bytes(bytes) => query.bind(bytes),
        }
    }

    fn constant(&self) -> String {
        /// One literal, which is much cheaper to parse than `ARRAY[…]`:
        /// <https://www.postgresql.org/docs/current/arrays.html#ARRAYS-IO>
        fn array<T>(values: &[T], element: impl Fn(&T) -> String) -> String {
            let elements: Vec<String> = values.iter().map(element).collect();
            quote(&format!("{{{}}}", elements.join(",")))
        }
        match self {
            Self::Text(text) => quote(text),
            Self::Number(value) => format!("({value})::int8"),
            Self::Texts(texts) => array(texts, |text| {
                format!("\"{}\"", text.replace('\\', r"\\").replace('"', "\\\""))
            }),
            Self::Numbers(numbers) => array(numbers, i32::to_string),
            // `unnest` pads a shorter array with nulls.
            Self::Bytes(all) if all.iter().all(Option::is_none) => "NULL".to_owned(),
            // Not one literal, in which a null would depend on the setting `array_nulls`.
            Self::Bytes(all) => {
                let bytea = |bytes: &Vec<u8>| format!("E'\\\\x{}'", hex::encode(bytes));
                let all: Vec<String> = all.iter().map(|bytes| or_null(bytes.as_ref().map(bytea))).collect();
                format!("ARRAY[{}]::bytea[]", all.join(", "))
            }
        }
    }
}

/// The last day that ever had a partition, as a number of days since 1970, if it is known. The day is kept in the
/// comment on the column, because the partition itself may have been dropped.
macro_rules! last_made {
    () => {
        "(SELECT to_date(substring(col_description(attrelid, attnum) FROM '[0-9]{4}-[0-9]{2}-[0-9]{2}'), 'YYYY-MM-DD') - date '1970-01-01' \
           FROM pg_attribute WHERE attrelid = 'processed_messages_by_day'::regclass AND attname = 'day')"
    };
}

pub(crate) use last_made;

/// Rows of days without a partition are skipped, since inserting one would abort the transaction without saying which
/// days exist. Partitions are recognised by their names, which takes one index lookup in the catalogue. A partition
/// that is being detached accepts no more rows.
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
       SELECT $2, asked.message_id, asked.day, clock_timestamp(), asked.fingerprint FROM {encoding}, asked WHERE asked.has_partition ORDER BY asked.place \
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

const READ_BY_DAY: &str = "SELECT $1::int8, asked.message_id, claim.message_id IS NOT NULL, NULL::int8, claim.fingerprint, claim.result \
    FROM unnest($3::text[], $4::int[]) AS asked (message_id, number) \
    LEFT JOIN processed_messages_by_day AS claim \
      ON claim.consumer = $2 AND claim.message_id = asked.message_id AND claim.day = date '1970-01-01' + asked.number";

/// Inserts claims into the table by days. A day is sent as a number, so no date library is needed.
async fn insert_by_day(
    conn: &mut PgConnection,
    options: ClaimOptions<'_>,
    tx_state: &mut TxState,
    rows: &[Row<'_>],
    values: Vec<Value>,
) -> sqlx::Result<Inserted> {
    let row = INSERT_BY_DAY.run(conn, options, tx_state, rows.len(), values).await?;
    let day_at = |index| row.try_get::<Option<i32>, _>(COLUMNS + index);
    if let (Some(day), Some(today)) = (day_at(1)?, day_at(3)?) {
        let known: Option<Vec<Option<i32>>> = row.try_get(COLUMNS + 2)?;
        let mut known = known.unwrap_or_default().into_iter();
        let mut known = || known.next().flatten();
        return Ok(Inserted::NoDay(NoDay {
            day,
            today,
            oldest: known(),
            next: known(),
            last_made: known(),
        }));
    }
    are_new(&row, rows).map(Inserted::New)
}
