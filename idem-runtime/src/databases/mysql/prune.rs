//! Removes claims on MySQL and MariaDB: finds a consumer's oldest claims without locks, and deletes them by key.

use sqlx::mysql::{MySqlArguments, MySqlRow};
use sqlx::{MySql, MySqlConnection, QueryBuilder, Row as _};

use crate::backend::prune::report::Due;
use crate::backend::prune::{
    Bounds, Chunk, ChunkResult, ClaimWindow, ConsumerClaims, Prune, PruneSql, RemovedClaim, Scope, Takes, check_type,
};
use crate::backend::query::Query as _;
use crate::backend::transactions::Transactions as _;
use crate::databases::mysql::claims::text;

/// The maximum number of keys in one statement. It is limited because each key is a SELECT of its own.
const KEYS_OF_A_STATEMENT: usize = 500;

/// Formats a time in RFC 3339, in UTC, whatever the session's time zone is.
macro_rules! utc {
    ($time:literal) => {
        concat!(
            "CAST(DATE_FORMAT(TIMESTAMPADD(MICROSECOND, ROUND(UNIX_TIMESTAMP(",
            $time,
            ") * 1000000), '1970-01-01 00:00:00'), '%Y-%m-%dT%H:%i:%s.%fZ') AS CHAR)"
        )
    };
}

/// The FROM and WHERE clauses for one consumer's claims that are past their retention period. Claims that hold a
/// version are never removed. Business keys are recognised by their leading `|`.
///
/// `FROM_UNIXTIME` returns a time in the session's time zone, where one hour may occur twice a year. That condition
/// only serves the index; the next one, which does not depend on time zones, decides.
macro_rules! past_window {
    () => {
        "FROM processed_messages WHERE consumer = ? AND processed_at < FROM_UNIXTIME(?) AND UNIX_TIMESTAMP(processed_at) < ? \
         AND version IS NULL AND (LEFT(message_id, 1) = '|') = ? {unless_waiting}"
    };
}

/// Begins a SELECT that may take as long as it needs, whatever the session's time limit for statements.
macro_rules! select {
    () => {
        "/*M!100100 SET STATEMENT max_statement_time = 0 FOR */ SELECT /*+ MAX_EXECUTION_TIME(4294967295) */ "
    };
}

const DUE: &str = concat!(select!(), "COUNT(*), ", utc!("MIN(processed_at)"), " ", past_window!());

/// Selects the oldest expired claims, in an order without ties. It locks nothing, because a locking read would also
/// lock every claim that it scans and skips, such as those that hold versions.
const OLDEST: &str = concat!(
    select!(),
    "message_id, CAST(UNIX_TIMESTAMP(processed_at) AS CHAR) ",
    past_window!(),
    " AND processed_at >= FROM_UNIXTIME(CAST(? AS DECIMAL(20, 6))) \
     AND (UNIX_TIMESTAMP(processed_at) > CAST(? AS DECIMAL(20, 6)) \
       OR UNIX_TIMESTAMP(processed_at) = CAST(? AS DECIMAL(20, 6)) AND message_id > ?) \
     ORDER BY processed_at, message_id LIMIT ?"
);

/// Selects the time of a consumer's oldest claim. This costs one lookup in the pruner's index, whereas `GROUP BY` and
/// `DISTINCT` may read the whole index.
const OLDEST_OF: &str = concat!(
    select!(),
    "CAST(UNIX_TIMESTAMP(MIN(processed_at)) AS CHAR) FROM processed_messages WHERE consumer = ?"
);

const NEXT_CONSUMER: &str = concat!(
    select!(),
    "consumer FROM processed_messages WHERE consumer > ? ORDER BY consumer LIMIT 1"
);

const BEGIN: &str = "SET TRANSACTION ISOLATION LEVEL READ COMMITTED; START TRANSACTION";

impl Prune for MySql {
    const PRUNING: PruneSql = PruneSql {
        chunk: 1000,
        begin_chunk: BEGIN,
        begin_search: BEGIN,
        lock_holder: Some(
            "SELECT CAST(IS_USED_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32))) AS SIGNED), NULL",
        ),
        indexes_row_comparisons: false,
        greatest: "greatest",
        archive_columns: "consumer, message_id, processed_at, fingerprint, result, archived_at",
    };

    type Portion = ConsumerClaims;

    /// MySQL has no search path, so a name is never ambiguous.
    async fn tables_on_path(_: &mut MySqlConnection, _: &str) -> sqlx::Result<Vec<String>> {
        Ok(Vec::new())
    }

    async fn create_claims_archive(conn: &mut MySqlConnection) -> sqlx::Result<()> {
        MySql::run(conn, include_str!("archive.sql")).await
    }

    async fn consumers_with_claims(conn: &mut MySqlConnection) -> sqlx::Result<Vec<String>> {
        let mut consumers = Vec::new();
        // Start after a NUL byte instead of the empty string, which would be NULL in some SQL modes.
        let mut last = vec![0];
        loop {
            let next = sqlx::query_scalar::<_, Vec<u8>>(NEXT_CONSUMER).bind(last);
            let Some(next) = next.fetch_optional(&mut *conn).await? else {
                return Ok(consumers);
            };
            // Skip a consumer whose name is not valid UTF-8, since no retention period can be configured for it.
            consumers.extend(text(next.clone()));
            last = next;
        }
    }

    async fn count_due(conn: &mut MySqlConnection, scope: Scope<'_>) -> sqlx::Result<Vec<Due>> {
        let mut due = Vec::new();
        for portion in Self::plan_pruning(conn, scope, 0).await? {
            let row = bind(DUE, scope.bounds, &portion).fetch_one(&mut *conn).await?;
            portion.add_to(&mut due, row.try_get(0)?, row.try_get(1)?);
        }
        Ok(due)
    }

    /// Lists the consumers that have claims to prune, each with its cutoff time. Retention periods are rounded up to
    /// whole seconds, so claims are kept slightly longer.
    async fn plan_pruning(conn: &mut MySqlConnection, scope: Scope<'_>, _: u32) -> sqlx::Result<Vec<ConsumerClaims>> {
        const TYPE: &str = "SELECT CAST(data_type AS CHAR) FROM information_schema.columns \
             WHERE table_schema = DATABASE() AND table_name = 'processed_messages' AND column_name = 'processed_at'";

        // Refuse to prune unless `processed_at` is a `timestamp`, because another type would not compare correctly with
        // the database's clock.
        let query = sqlx::query_scalar(TYPE).persistent(false);
        let kind: String = query.fetch_one(&mut *conn).await?;
        check_type(&kind, "timestamp")?;
        let query = sqlx::query_scalar("SELECT CAST(UNIX_TIMESTAMP() AS SIGNED)").persistent(false);
        let now: i64 = query.fetch_one(&mut *conn).await?;
        let mut portions = Vec::new();
        for consumer in scope.consumers {
            let query = sqlx::query_scalar(OLDEST_OF).bind(consumer.as_bytes());
            let oldest: Option<String> = query.fetch_one(&mut *conn).await?;
            let Some(oldest) = oldest else { continue };
            let whole = oldest.split('.').next().map(str::parse::<i64>);
            let oldest_second = whole.and_then(Result::ok).unwrap_or_default();

            // Message keys and business keys have separate retention periods. `None` keeps them forever.
            for ClaimWindow {
                seconds,
                are_business_keys,
            } in scope.bounds.windows_for(consumer)
            {
                #[allow(clippy::cast_possible_truncation, reason = "a bound is far below")]
                let cutoff = seconds.map(|seconds| now - seconds.ceil() as i64);
                // Skip the consumer if even its oldest claim is too young to prune. Also skip a cutoff before 1970,
                // which cannot match any claim.
                if let Some(cutoff) = cutoff.filter(|cutoff| *cutoff > 0 && oldest_second < *cutoff) {
                    portions.push(ConsumerClaims {
                        consumer: consumer.clone(),
                        are_business_keys,
                        cutoff: cutoff.to_string(),
                        oldest: oldest.clone(),
                        after: None,
                    });
                }
            }
        }
        Ok(portions)
    }

    /// Takes a named lock, which lasts as long as the session. Such locks are server-wide, so the name includes a hash
    /// of the database's name. The hash is a truncated SHA-256, because a name has at most 64 characters, and MySQL 9.6
    /// has no MD5.
    async fn lock_pruning(conn: &mut MySqlConnection) -> sqlx::Result<bool> {
        const LOCK: &str = "SELECT CAST(GET_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32)), 0) AS SIGNED)";
        // Send the statement unprepared. Closing a prepared statement costs some 40 ms, because the next command waits
        // for a delayed TCP acknowledgement.
        let row = sqlx::raw_sql(LOCK).fetch_one(&mut *conn).await?;
        let is_locked = row.try_get::<Option<i64>, _>(0)? == Some(1);
        if is_locked {
            // Turn `sql_safe_updates` off: claims are deleted by joining a list of keys, and that list has no index.
            // Shorten `wait_timeout`, so that a pruner that hangs or loses its machine holds its locks for a minute and
            // not for hours. The casts are needed because MySQL would take these expressions for decimals, and refuse
            // them.
            const SESSION: &str = "SET @idem_safe_updates = @@SESSION.sql_safe_updates, SESSION sql_safe_updates = 0, \
                @idem_idle = @@SESSION.wait_timeout, SESSION wait_timeout = CAST(LEAST(@@SESSION.wait_timeout, 60) AS UNSIGNED)";
            sqlx::raw_sql(SESSION).execute(conn).await?;
        }
        Ok(is_locked)
    }

    async fn unlock_pruning(conn: &mut MySqlConnection) -> sqlx::Result<()> {
        const UNLOCK: &str = "SET SESSION sql_safe_updates = CAST(COALESCE(@idem_safe_updates, @@SESSION.sql_safe_updates) AS UNSIGNED), \
              SESSION wait_timeout = CAST(COALESCE(@idem_idle, @@SESSION.wait_timeout) AS UNSIGNED), \
              @idem_safe_updates = NULL, @idem_idle = NULL; \
            DO RELEASE_LOCK(CONCAT('idem.prune.', LEFT(SHA2(DATABASE(), 256), 32)))";
        sqlx::raw_sql(UNLOCK).execute(conn).await.map(drop)
    }

    /// Removes the consumer's next `chunk.claims` expired claims, and moves the cursor in `portion` past them. Returns
    /// what was removed, and whether that was the last chunk.
    async fn take_chunk(
        conn: &mut MySqlConnection,
        portion: &mut ConsumerClaims,
        chunk: Chunk<'_>,
    ) -> sqlx::Result<ChunkResult> {
        // Find the oldest expired claims after the cursor, which is a time and a key. This query locks nothing.
        let (time, key) = portion.after.take().unwrap_or_else(|| ("0".to_owned(), Vec::new()));
        let oldest = bind(OLDEST, chunk.bounds, portion)
            .bind(time.clone())
            .bind(time.clone())
            .bind(time)
            .bind(key)
            .bind(chunk.claims)
            .fetch_all(&mut *conn)
            .await?;
        if let Some(row) = oldest.last() {
            portion.after = Some((row.try_get(1)?, row.try_get(0)?));
        }
        let found: Vec<Vec<u8>> = oldest.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?;
        let mut taken = ChunkResult {
            is_done: oldest.len() < usize::try_from(chunk.claims).unwrap_or(usize::MAX),
            ..ChunkResult::default()
        };

        // Lock and delete those claims by their keys.
        for keys in found.chunks(KEYS_OF_A_STATEMENT) {
            take_keys(conn, portion, keys, chunk.takes, &mut taken).await?;
        }
        if portion.are_business_keys {
            taken.business_keys = taken.claims;
        }
        Ok(taken)
    }
}

fn bind(sql: &str, bounds: &Bounds, portion: &ConsumerClaims) -> sqlx::query::Query<'static, MySql, MySqlArguments> {
    sqlx::query(bounds.unless_waiting(MySql::SYNTAX, sql, "processed_messages.message_id"))
        .bind(portion.consumer.as_bytes())
        .bind(&portion.cutoff)
        .bind(&portion.cutoff)
        .bind(portion.are_business_keys)
}

/// Locks the claims that are still past the retention period and not locked by anybody else, and removes them.
///
/// `archive` says whether the claims are also copied to the archive's table, or returned as rows. The results are added
/// to `taken`.
async fn take_keys(
    conn: &mut MySqlConnection,
    portion: &ConsumerClaims,
    keys: &[Vec<u8>],
    archive: Takes,
    taken: &mut ChunkResult,
) -> sqlx::Result<()> {
    const LOCK: &str = "SELECT claim.message_id FROM ";
    const LOCK_ROWS: &str = concat!(
        "SELECT claim.message_id, ",
        utc!("claim.processed_at"),
        ", claim.fingerprint, claim.result FROM "
    );
    const COPY: &str = "INSERT INTO processed_messages_archive (consumer, message_id, processed_at, fingerprint, result) \
        SELECT claim.consumer, claim.message_id, claim.processed_at, claim.fingerprint, claim.result FROM ";
    const DELETE: &str = "DELETE claim FROM ";

    let ConsumerClaims { consumer, cutoff, .. } = portion;
    let lock = if archive == Takes::Rows { LOCK_ROWS } else { LOCK };
    let mut lock = by_keys(lock, consumer, keys);
    lock.push(" WHERE claim.version IS NULL AND UNIX_TIMESTAMP(claim.processed_at) < ")
        .push_bind(cutoff)
        .push(" FOR UPDATE SKIP LOCKED");
    let rows = lock.build().persistent(false).fetch_all(&mut *conn).await?;

    // Note if claims were skipped, so that the next run searches this part of the table again.
    taken.has_locked |= rows.len() < keys.len();
    let keys: Vec<Vec<u8>> = rows.iter().map(|row| row.try_get(0)).collect::<Result<_, _>>()?;
    if keys.is_empty() {
        return Ok(());
    }

    let statements = if archive == Takes::Copies {
        vec![COPY, DELETE]
    } else {
        vec![DELETE]
    };
    for statement in statements {
        let mut statement = by_keys(statement, consumer, &keys);

        // The statement's text depends on the number of keys, so keep only the one for a full list prepared.
        let is_full = keys.len() == KEYS_OF_A_STATEMENT;
        let statement = statement.build().persistent(is_full);
        statement.execute(&mut *conn).await?;
    }
    taken.claims += keys.len() as u64;
    if archive == Takes::Rows {
        for row in &rows {
            taken.rows.push(removed(consumer, row)?);
        }
    }
    Ok(())
}

/// Appends a join that looks up each key in the primary key. Any other form of search scans a small table, and then
/// locks or waits for every claim that it passes.
fn by_keys(statement: &'static str, consumer: &str, keys: &[Vec<u8>]) -> QueryBuilder<MySql> {
    let mut query = QueryBuilder::new(statement);
    query.push("(");
    let mut list = query.separated(" UNION ALL ");
    for key in keys {
        // Bind the key as hexadecimal. MySQL would convert a plain parameter to the connection's character set, which
        // may lack some of the key's characters.
        list.push("SELECT UNHEX(")
            .push_bind_unseparated(hex::encode(key))
            .push_unseparated(") AS message_id");
    }
    query
        .push(") AS past STRAIGHT_JOIN processed_messages AS claim FORCE INDEX (PRIMARY) ON claim.consumer = ")
        .push_bind(consumer.as_bytes().to_vec())
        .push(" AND claim.message_id = past.message_id");
    query
}

/// Decodes a removed claim. Invalid UTF-8 is replaced, because other programs may have stored bytes that are not text.
fn removed(consumer: &str, row: &MySqlRow) -> sqlx::Result<RemovedClaim> {
    let lossy = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    Ok(RemovedClaim {
        consumer: consumer.to_owned(),
        message_id: lossy(row.try_get(0)?),
        day: None,
        processed_at: row.try_get(1)?,
        fingerprint: row.try_get(2)?,
        result: row.try_get::<Option<_>, _>(3)?.map(lossy),
    })
}
