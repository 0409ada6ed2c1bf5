//! Removes claims on SQLite: each consumer's oldest claims first, in one statement for each chunk.

use sqlx::{Row as _, Sqlite, SqliteConnection};

use crate::backend::prune::report::Due;
use crate::backend::prune::{
    Bounds, Chunk, ChunkResult, ClaimWindow, ConsumerClaims, Prune, PruneSql, RemovedClaim, Scope, Takes,
};
use crate::backend::query::Query as _;
use crate::databases::sqlite::found::found;
use crate::operating::retention::index::{self, Index, Name};

const CONSUMERS: &str = "WITH RECURSIVE found (consumer) AS (\
       SELECT min(consumer) FROM processed_messages \
       UNION ALL SELECT (SELECT min(next.consumer) FROM processed_messages AS next WHERE next.consumer > found.consumer) \
       FROM found WHERE found.consumer IS NOT NULL) \
     SELECT consumer FROM found WHERE consumer IS NOT NULL";

macro_rules! is_whole_time {
    () => {
        "processed_at GLOB '[0-9][0-9][0-9][0-9]-[0-9][0-9]-[0-9][0-9] [0-9][0-9]:[0-9][0-9]:[0-9][0-9]*'"
    };
}

/// The condition for claims that are never removed because their time cannot be read.
pub(crate) const UNREADABLE: &str = concat!("julianday(processed_at) IS NULL OR NOT ", is_whole_time!());

/// Selects by how many seconds every retention period is extended: twelve hours if the default of `processed_at` uses
/// local time, and otherwise zero. Rows with a local time cannot be told from the others, and may seem up to twelve
/// hours older than they are.
const MARGIN: &str = "SELECT count(*) * 12 * 3600.0 FROM pragma_table_info('processed_messages') \
     WHERE name = 'processed_at' COLLATE NOCASE AND dflt_value LIKE '%localtime%'";

/// The FROM and WHERE clauses for one consumer's claims that are past their retention period. Claims that hold a
/// version are never removed. Business keys are recognised by their leading `|`. A claim is also kept if another
/// program stored its time in a format that cannot be compared, such as a date without a time. `julianday` takes an
/// offset such as `-08:00` into account.
macro_rules! past_window {
    () => {
        concat!(
            "FROM processed_messages WHERE consumer = ?1 AND processed_at < ?2 AND version IS NULL AND ",
            is_whole_time!(),
            " AND julianday(processed_at) <= julianday(?2) AND (substr(message_id, 1, 1) = '|') = ?3 {unless_waiting}"
        )
    };
}

/// Selects the time of a consumer's oldest claim, with one index lookup.
const OLDEST_OF: &str = "SELECT CAST(min(processed_at) AS text) FROM processed_messages WHERE consumer = ?";

const DUE: &str = concat!("SELECT count(*), min(processed_at) ", past_window!());

/// Selects the oldest expired claims. Within one writing transaction, the query finds the same claims each time.
macro_rules! oldest {
    ($columns:literal) => {
        concat!(
            "SELECT ",
            $columns,
            " ",
            past_window!(),
            " AND processed_at >= ?4 AND (processed_at > ?4 OR message_id > ?5) ORDER BY processed_at, message_id LIMIT ?6"
        )
    };
}

const COPY: &str = concat!(
    "INSERT INTO processed_messages_archive (consumer, message_id, processed_at, fingerprint, result) ",
    oldest!("consumer, message_id, processed_at, fingerprint, result")
);

const TAKE: &str = concat!(
    "DELETE FROM processed_messages WHERE consumer = ?1 AND message_id IN (",
    oldest!("message_id"),
    ") RETURNING processed_at, message_id"
);

/// Finds the last claim of the chunk.
const LAST: &str = concat!(
    "SELECT max(processed_at), max(message_id) FROM (",
    oldest!("processed_at, message_id"),
    ")"
);

/// Like [`TAKE`], and also returns the columns that an archive file keeps.
const TAKE_ROWS: &str = concat!(
    "DELETE FROM processed_messages WHERE consumer = ?1 AND message_id IN (",
    oldest!("message_id"),
    ") RETURNING processed_at, message_id, fingerprint, result"
);

impl Prune for Sqlite {
    const PRUNING: PruneSql = PruneSql {
        chunk: 1000,
        begin_chunk: "BEGIN IMMEDIATE",
        begin_search: "BEGIN",
        lock_holder: None,
        indexes_row_comparisons: true,
        greatest: "max",
        archive_columns: "consumer, message_id, processed_at, fingerprint, result, archived_at",
    };

    type Portion = ConsumerClaims;

    async fn tables_on_path(conn: &mut SqliteConnection, name: &str) -> sqlx::Result<Vec<String>> {
        let databases = found(conn, name).await?;
        Ok(databases.iter().map(|database| format!("{database}.{name}")).collect())
    }

    async fn create_claims_archive(conn: &mut SqliteConnection) -> sqlx::Result<()> {
        if !found(conn, "processed_messages_archive").await?.is_empty() {
            return Ok(());
        }
        let index = index::OF_ARCHIVE.on_sqlite(conn).await?;
        let create = index.put_into(include_str!("archive.sql"));
        sqlx::raw_sql(sqlx::AssertSqlSafe(create)).execute(conn).await.map(drop)
    }

    async fn consumers_with_claims(conn: &mut SqliteConnection) -> sqlx::Result<Vec<String>> {
        sqlx::query_scalar(CONSUMERS).persistent(false).fetch_all(conn).await
    }

    async fn count_due(conn: &mut SqliteConnection, scope: Scope<'_>) -> sqlx::Result<Vec<Due>> {
        let mut due = Vec::new();
        for portion in Self::plan_pruning(conn, scope, 0).await? {
            let row = bind(DUE, scope.bounds, &portion).fetch_one(&mut *conn).await?;
            let claims: i64 = row.try_get(0)?;
            let oldest: Option<String> = row.try_get(1)?;
            portion.add_to(&mut due, claims, oldest.map(|time| utc(&time)));
        }
        Ok(due)
    }

    /// Lists the consumers that have claims to prune, each with its cutoff time. Message keys and business keys have
    /// separate retention periods, so a consumer may be listed twice.
    async fn plan_pruning(conn: &mut SqliteConnection, scope: Scope<'_>, _: u32) -> sqlx::Result<Vec<ConsumerClaims>> {
        // If the table's default uses local time, claims may seem older than they are. `margin` allows for that.
        let margin: f64 = sqlx::query_scalar(MARGIN).fetch_one(&mut *conn).await?;
        let mut portions = Vec::new();
        for consumer in scope.consumers {
            for ClaimWindow {
                seconds,
                are_business_keys,
            } in scope.bounds.windows_for(consumer)
            {
                // Claims without a retention period are kept forever.
                let Some(seconds) = seconds else { continue };
                let query = sqlx::query_scalar("SELECT strftime('%Y-%m-%d %H:%M:%f', 'now', ?)");
                let query = query.bind(format!("-{:.3} seconds", seconds + margin));
                // The cutoff is NULL if the retention period reaches back beyond SQLite's earliest date. No claim is
                // that old, so nothing is pruned then.
                let cutoff: Option<String> = query.fetch_one(&mut *conn).await?;
                let query = sqlx::query_scalar(OLDEST_OF).bind(consumer);
                let oldest: Option<String> = query.fetch_one(&mut *conn).await?;
                if let Some(cutoff) = cutoff
                    && let Some(oldest) = oldest
                    && oldest < cutoff
                {
                    portions.push(ConsumerClaims {
                        consumer: consumer.clone(),
                        are_business_keys,
                        cutoff,
                        oldest,
                        after: None,
                    });
                }
            }
        }
        Ok(portions)
    }

    /// SQLite allows only one writer at a time, so pruners need no lock of their own.
    async fn lock_pruning(_: &mut SqliteConnection) -> sqlx::Result<bool> {
        Ok(true)
    }

    async fn unlock_pruning(_: &mut SqliteConnection) -> sqlx::Result<()> {
        Ok(())
    }

    /// Removes the consumer's next `chunk.claims` expired claims, and moves the cursor in `portion` past them. Returns
    /// what was removed, and whether that was the last chunk.
    async fn take_chunk(
        conn: &mut SqliteConnection,
        portion: &mut ConsumerClaims,
        chunk: Chunk<'_>,
    ) -> sqlx::Result<ChunkResult> {
        // The cursor is a time and a key. `next` binds a statement to the chunk of claims that follows it.
        let from = portion.after.take().unwrap_or_default();
        let next = |sql, portion: &ConsumerClaims| {
            let key = String::from_utf8_lossy(&from.1).into_owned();
            bind(sql, chunk.bounds, portion)
                .bind(&from.0)
                .bind(key)
                .bind(chunk.claims)
        };
        // With a chunk of one claim, advance the cursor past that claim before deleting it. If the DELETE is refused,
        // its error does not say which claim to skip.
        if chunk.claims == 1 {
            let row = next(LAST, portion).fetch_one(&mut *conn).await?;
            let last: Option<String> = row.try_get(0)?;
            let key: Option<String> = row.try_get(1)?;
            portion.after = last.zip(key.map(String::into_bytes));
        }

        // The archive needs either copies in its table, or the deleted rows themselves for a file.
        if chunk.takes == Takes::Copies {
            next(COPY, portion).execute(&mut *conn).await?;
        }
        let take = if chunk.takes == Takes::Rows { TAKE_ROWS } else { TAKE };
        let rows = next(take, portion).fetch_all(&mut *conn).await?;
        let mut taken = ChunkResult {
            claims: rows.len() as u64,
            is_done: rows.len() < usize::try_from(chunk.claims).unwrap_or(usize::MAX),
            ..ChunkResult::default()
        };
        if portion.are_business_keys {
            taken.business_keys = taken.claims;
        }

        // The deleted rows come back in no particular order, so take the highest as the new cursor.
        let mut last = from.clone();
        for row in rows {
            let processed_at: String = row.try_get(0)?;
            let message_id: String = row.try_get(1)?;
            last = last.max((processed_at.clone(), message_id.clone().into_bytes()));
            if chunk.takes == Takes::Rows {
                taken.rows.push(RemovedClaim {
                    consumer: portion.consumer.clone(),
                    message_id,
                    day: None,
                    processed_at: utc(&processed_at),
                    fingerprint: row.try_get(2)?,
                    result: row.try_get(3)?,
                });
            }
        }
        portion.after = Some(last);
        Ok(taken)
    }
}

impl Index {
    /// Chooses a name for the index, given the names in the database that has the table, or will have it.
    pub(crate) async fn on_sqlite(&self, conn: &mut SqliteConnection) -> sqlx::Result<Name> {
        let databases = found(conn, self.table).await?;
        let database = databases.first().map_or("main", String::as_str);
        let taken = format!(
            "SELECT lower(named.name), lower(tbl_name) = ?1 AND EXISTS (SELECT 1 \
                 FROM pragma_index_info(named.name, ?3) AS part WHERE lower(part.name) = ?2 AND seqno <= 1) \
             FROM {database}.sqlite_master AS named \
             WHERE rtrim(lower(named.name), '0123456789_') = ?1 || '_' || ?2"
        );
        let unquoted = database.trim_matches('"').replace("\"\"", "\"");
        let query = sqlx::query_as(sqlx::AssertSqlSafe(taken)).persistent(false);
        let query = query.bind(self.table).bind(self.column).bind(unquoted);
        Ok(self.choose(&query.fetch_all(conn).await?))
    }
}

/// Binds the parameters of `past_window!`.
fn bind(
    sql: &'static str,
    bounds: &Bounds,
    portion: &ConsumerClaims,
) -> sqlx::query::Query<'static, Sqlite, sqlx::sqlite::SqliteArguments> {
    let sql = bounds.unless_waiting(Sqlite::SYNTAX, sql, "processed_messages.message_id");
    let query = sqlx::query(sql).bind(&portion.consumer);
    query.bind(&portion.cutoff).bind(portion.are_business_keys)
}

/// Turns `2026-11-30 08:46:20.123` into `2026-11-30T08:46:20.123Z`.
fn utc(time: &str) -> String {
    format!("{}Z", time.replacen(' ', "T", 1))
}
