//! Removes claims on PostgreSQL, by ranges of pages, because the pruner's BRIN index does not order the rows.

use sqlx::postgres::{PgArguments, PgConnectOptions, PgRow};
use sqlx::{PgConnection, Postgres, Row as _};

use crate::backend::prune::report::{Due, Pruned};
use crate::backend::prune::{
    Bounds, Chunk, ChunkResult, ConsumerClaims, Narrowing, Portion, Prune, PruneSql, Scope, Sink, Takes, check_type,
};
use crate::backend::query::Query as _;
use crate::databases::postgres::found::{found, is_found};
use crate::databases::postgres::partitions::create::create;
use crate::databases::postgres::partitions::past::{BEGIN_CHUNK, CONSUMERS, drop_past, removed};
use crate::databases::postgres::partitions::table::TABLE;
use crate::databases::postgres::query::{count, fetch, rows, run, text};
use crate::databases::postgres::web_roles;
use crate::operating::retention::index::{self, Index, Name};
use crate::registry::windows::Windows;

/// The FROM and WHERE clauses for the claims that are past their retention period, with the alias `claim`. $1 to $3
/// list the consumers that have their own periods, $4 is the default period, and $5 is the shortest period of all,
/// which lets the index be used. Claims that hold a version are never removed. Business keys are recognised by their
/// leading `|`.
macro_rules! past_window {
    ($more:literal) => {
        concat!(
            "FROM processed_messages AS claim \
             LEFT JOIN unnest($1::text[], $2::float8[], $3::float8[]) AS bound (consumer, messages, business_keys) \
               ON bound.consumer = claim.consumer \
             WHERE claim.version IS NULL AND claim.processed_at < now() - make_interval(secs => $5) \
               AND claim.processed_at < now() - make_interval(secs => CASE \
                 WHEN claim.message_id LIKE '|%' THEN bound.business_keys \
                 WHEN bound.consumer IS NULL THEN $4 ELSE bound.messages END) {unless_waiting}",
            $more
        )
    };
}

const DUE: &str = concat!(
    "SELECT claim.consumer, count(*), count(*) FILTER (WHERE claim.message_id LIKE '|%'), \
     to_char(min(claim.processed_at) AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"') ",
    past_window!(" GROUP BY claim.consumer ORDER BY claim.consumer")
);

/// Selects ranges of pages that have about $6 expired claims each. A range has at most 1024 pages (eight megabytes),
/// because removing its claims reads all of its pages.
const PLAN: &str = concat!(
    "SELECT min(page), max(page) + 1 FROM (\
       SELECT page, page / 1024 AS region, (sum(claims) OVER (ORDER BY page) - claims)::bigint / $6 AS chunk FROM (\
         SELECT (claim.ctid::text::point)[0]::bigint AS page, count(*) AS claims ",
    past_window!(" GROUP BY page) AS pages) AS chunks GROUP BY region, chunk ORDER BY 1")
);

/// Deletes the expired claims between the `ctid` values $6 and $7. Locked claims are skipped, so the statement never
/// waits for a row. The retention periods are checked again, because a page may have changed since the ranges were
/// chosen. Rows are matched by `tableoid` too, since each partition of a table has its own `ctid` values.
macro_rules! take {
    () => {
        concat!(
            "WITH past AS (SELECT claim.tableoid AS part, claim.ctid AS place ",
            past_window!(
                " AND claim.ctid >= $6::tid AND claim.ctid < $7::tid FOR UPDATE OF claim SKIP LOCKED"
            ),
            "), taken AS (DELETE FROM processed_messages WHERE ctid = ANY (ARRAY(SELECT place FROM past)) \
               AND (tableoid, ctid) IN (SELECT part, place FROM past) RETURNING consumer, message_id, processed_at, fingerprint, result) "
        )
    };
}

const TAKE: &str = concat!(
    take!(),
    "SELECT count(*), count(*) FILTER (WHERE message_id LIKE '|%') FROM taken"
);

const TAKE_COPIES: &str = concat!(
    take!(),
    ", copied AS (INSERT INTO processed_messages_archive (consumer, message_id, processed_at, fingerprint, result) SELECT * FROM taken) \
     SELECT count(*), count(*) FILTER (WHERE message_id LIKE '|%') FROM taken"
);

const TAKE_ROWS: &str = concat!(
    take!(),
    "SELECT consumer, message_id, to_char(processed_at AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"'), fingerprint, result FROM taken"
);

impl Prune for Postgres {
    const PRUNING: PruneSql = PruneSql {
        chunk: 5000,
        begin_chunk: BEGIN_CHUNK,
        begin_search: "BEGIN ISOLATION LEVEL READ COMMITTED READ ONLY; SET LOCAL statement_timeout = 0",
        lock_holder: Some(
            "SELECT pid::int8, virtualtransaction FROM pg_catalog.pg_locks WHERE locktype = 'advisory' AND granted \
             AND classid = 7236837 AND objid = 'processed_messages'::regclass::oid \
             AND database = (SELECT oid FROM pg_catalog.pg_database WHERE datname = current_database())",
        ),
        indexes_row_comparisons: true,
        greatest: "greatest",
        archive_columns: "consumer, message_id, day, processed_at, fingerprint, result, archived_at",
    };

    type Portion = Pages;

    async fn tables_on_path(conn: &mut PgConnection, name: &str) -> sqlx::Result<Vec<String>> {
        found(conn, name).await
    }

    /// Creates the table in the schema of the claims, where every session that finds the claims finds it too.
    async fn create_claims_archive(conn: &mut PgConnection) -> sqlx::Result<()> {
        const CREATE: &str = concat!(
            "SELECT pg_advisory_xact_lock(7236837105319);\n",
            "SELECT set_config('search_path', relnamespace::regnamespace::text, true) \
             FROM pg_class WHERE oid = 'processed_messages'::regclass;\n",
            include_str!("archive.sql")
        );
        if found(conn, "processed_messages_archive").await?.is_empty() {
            let create = index::OF_ARCHIVE.on_postgres(conn).await?.put_into(CREATE);
            let revoke = web_roles::revoke(conn, "processed_messages_archive").await?;
            run(conn, create + &revoke).await?;
        }
        Ok(())
    }

    async fn consumers_with_claims(conn: &mut PgConnection) -> sqlx::Result<Vec<String>> {
        sqlx::query_scalar(CONSUMERS).persistent(false).fetch_all(conn).await
    }

    async fn count_due(conn: &mut PgConnection, scope: Scope<'_>) -> sqlx::Result<Vec<Due>> {
        let due = |row: &PgRow| {
            Ok(Due {
                consumer: row.try_get(0)?,
                claims: count(row.try_get(1)?),
                business_keys: count(row.try_get(2)?),
                oldest: row.try_get(3)?,
            })
        };
        bind(DUE, scope.bounds).fetch_all(conn).await?.iter().map(due).collect()
    }

    async fn plan_pruning(conn: &mut PgConnection, scope: Scope<'_>, chunk: u32) -> sqlx::Result<Vec<Pages>> {
        const TYPE: &str = "SELECT format_type(atttypid, NULL) FROM pg_attribute WHERE attrelid = 'processed_messages'::regclass AND attname = 'processed_at'";
        let query = sqlx::query_scalar(TYPE).persistent(false);
        let kind: String = query.fetch_one(&mut *conn).await?;
        check_type(&kind, "timestamp with time zone")?;
        let pages = |row: &PgRow| {
            let position = |column| row.try_get(column).map(|page: i64| page * ROWS_OF_A_PAGE);
            let first = position(0_usize)?;
            let end = position(1)?;
            Ok(Pages { first, end })
        };
        let rows = bind(PLAN, scope.bounds).bind(i64::from(chunk)).fetch_all(conn).await?;
        rows.iter().map(pages).collect()
    }

    /// Takes an advisory lock that ends with the transaction, so it also works behind a pooler. The upper half of the
    /// lock's number is arbitrary.
    async fn lock_pruning(conn: &mut PgConnection) -> sqlx::Result<bool> {
        const LOCK: &str =
            "SELECT pg_try_advisory_xact_lock((7236837::bigint << 32) | 'processed_messages'::regclass::oid::bigint)";
        sqlx::query_scalar(LOCK).persistent(false).fetch_one(conn).await
    }

    async fn unlock_pruning(_: &mut PgConnection) -> sqlx::Result<()> {
        Ok(())
    }

    /// Deletes the expired claims in a range of the table's pages, and returns how many. One statement covers the whole
    /// range, so the result is always `is_done`.
    async fn take_chunk(conn: &mut PgConnection, pages: &mut Pages, chunk: Chunk<'_>) -> sqlx::Result<ChunkResult> {
        // Choose by what the archive needs: nothing, copies in its table, or the rows themselves for a file.
        let sql = match chunk.takes {
            Takes::Nothing => TAKE,
            Takes::Copies => TAKE_COPIES,
            Takes::Rows => TAKE_ROWS,
        };

        // A position encodes a page and a row within it. Format it as PostgreSQL's physical row address.
        let ctid = |position: i64| format!("({},{})", position / ROWS_OF_A_PAGE, position % ROWS_OF_A_PAGE);
        let taking = bind(sql, chunk.bounds).bind(ctid(pages.first)).bind(ctid(pages.end));
        let rows = taking.fetch_all(conn).await?;
        let mut taken = ChunkResult {
            is_done: true,
            ..ChunkResult::default()
        };

        // `TAKE_ROWS` returns the claims, and the other statements only their counts. A business key starts with `|`.
        if chunk.takes == Takes::Rows {
            taken.rows = rows.iter().map(|row| removed(row, false)).collect::<Result<_, _>>()?;
            let business_keys = taken.rows.iter().filter(|row| row.message_id.starts_with('|'));
            taken.business_keys = business_keys.count() as u64;
            taken.claims = taken.rows.len() as u64;
        } else if let Some(row) = rows.first() {
            taken.claims = count(row.try_get(0)?);
            taken.business_keys = count(row.try_get(1)?);
        }
        Ok(taken)
    }

    /// Removes the BRIN index's summaries of the page ranges that were pruned.
    ///
    /// A BRIN index keeps the earliest and the latest time of each range of pages. Deleting rows changes neither, so a
    /// range whose pages are reused would seem to hold claims from the very beginning, and after a while every range
    /// would. Once its summary is removed, a range is summarized anew by the next vacuum, which the dead rows need
    /// anyway: <https://www.postgresql.org/docs/current/brin-intro.html#BRIN-OPERATION>
    async fn maintain_index(conn: &mut PgConnection, portions: &[Pages]) -> sqlx::Result<()> {
        // Finds the pruner's index, if it is a BRIN index that the session's user may maintain.
        const FIND: &str = "SELECT index.oid::bigint, coalesce((SELECT option_value::bigint FROM pg_options_to_table(index.reloptions) \
               WHERE option_name = 'pages_per_range'), 128) \
             FROM pg_index JOIN pg_class AS index ON index.oid = indexrelid JOIN pg_am ON pg_am.oid = index.relam \
             WHERE indrelid = 'processed_messages'::regclass AND amname = 'brin' AND pg_has_role(index.relowner, 'USAGE') LIMIT 1";
        const DESUMMARIZE: &str = "SELECT set_config('lock_timeout', '50ms', true), brin_desummarize_range($1::bigint::oid::regclass, page) FROM unnest($2::bigint[]) AS page";
        let Some((index, pages_of_a_range)) = rows::<(i64, i64)>(conn, FIND, &[]).await?.pop() else {
            return Ok(());
        };

        // List the index's ranges that overlap the pruned pages, each once, and then the first page of each.
        let pages_of_a_range = pages_of_a_range.max(1);
        let range = |position: i64| position / ROWS_OF_A_PAGE / pages_of_a_range;
        let mut ranges: Vec<i64> = Vec::new();
        for pages in portions {
            let first = range(pages.first);
            let last = range(pages.end - 1);
            let first = ranges.last().map_or(first, |known| first.max(known + 1));
            ranges.extend(first..=last);
        }
        let pages: Vec<i64> = ranges.iter().map(|range| range * pages_of_a_range).collect();
        // Remove the summaries in small batches, with a short lock timeout, because the statement takes the same lock
        // as vacuum.
        for pages in pages.chunks(100) {
            fetch(conn, DESUMMARIZE, &[index.to_string(), format!("ARRAY{pages:?}")]).await?;
        }
        Ok(())
    }

    async fn create_days_ahead(conn: &mut PgConnection, windows: &Windows, ahead: u16) -> sqlx::Result<u32> {
        if !is_found(conn, TABLE).await? {
            return Ok(0);
        }
        create(conn, windows.retain_of_days(), ahead, None).await
    }

    async fn drop_past_days<S: Sink>(
        conn: &mut PgConnection,
        options: &PgConnectOptions,
        windows: &Windows,
        archive: &S,
        pruned: &mut Pruned,
    ) -> sqlx::Result<Result<(), S::Error>> {
        drop_past(conn, options, windows, archive, pruned).await
    }
}

/// The number of positions reserved for each page, which is more than the rows of any page.
const ROWS_OF_A_PAGE: i64 = 1 << 16;

/// A range of positions in the table. A position is the page's number times [`ROWS_OF_A_PAGE`], plus the row's number.
#[derive(Clone)]
pub struct Pages {
    first: i64,
    /// The first position after the range.
    end: i64,
}

impl Portion for Pages {
    fn narrow(&mut self, _: Self, _: &mut u32) -> Narrowing<Self> {
        let Self { first, mut end } = *self;
        let page = first - first % ROWS_OF_A_PAGE;
        if end <= page + ROWS_OF_A_PAGE {
            // The range is within one page, so limit it to the first 2048 row numbers, which saves halving steps. Even
            // a page of 32 kB has only about 1200 rows.
            end = end.min(page + 2048);
        }
        if end - first <= 1 {
            return Narrowing::Found;
        }
        let mut middle = first + (end - first) / 2;
        if end - first > ROWS_OF_A_PAGE {
            middle -= middle % ROWS_OF_A_PAGE;
        }
        self.end = middle;
        Narrowing::Rest(Self { first: middle, end })
    }

    fn as_consumer_claims(&mut self) -> Option<&mut ConsumerClaims> {
        None
    }
}

impl Index {
    /// Chooses a name for the index, given the names in the schema that has the claims table, or will have it.
    pub(crate) async fn on_postgres(&self, conn: &mut PgConnection) -> sqlx::Result<Name> {
        const TAKEN: &str = "SELECT named.relname::text, EXISTS (SELECT FROM pg_index \
                 JOIN pg_class AS indexed ON indexed.oid = indrelid \
                 JOIN pg_attribute ON attrelid = indrelid AND attnum = indkey[$3] \
                 WHERE indexrelid = named.oid AND indexed.relname = $1 AND attname = $2) \
             FROM pg_class AS named WHERE named.relname ~ ('^' || $1 || '_' || $2 || '[0-9_]*$') \
               AND named.relnamespace = coalesce(\
                 (SELECT relnamespace FROM pg_class WHERE oid = to_regclass('processed_messages')), \
                 (SELECT oid FROM pg_namespace WHERE nspname = current_schema()))";
        let constants = [text(self.table), text(self.column), self.position.to_string()];
        Ok(self.choose(&rows(conn, TAKEN, &constants).await?))
    }
}

fn bind(sql: &'static str, bounds: &Bounds) -> sqlx::query::Query<'static, Postgres, PgArguments> {
    let consumers: Vec<String> = bounds.named.iter().map(|bound| bound.consumer.clone()).collect();
    let messages: Vec<Option<f64>> = bounds.named.iter().map(|bound| bound.messages).collect();
    let business_keys: Vec<Option<f64>> = bounds.named.iter().map(|bound| bound.business_keys).collect();
    sqlx::query(bounds.unless_waiting(Postgres::SYNTAX, sql, "claim.message_id COLLATE \"C\""))
        .persistent(false)
        .bind(consumers)
        .bind(messages)
        .bind(business_keys)
        .bind(bounds.default)
        .bind(bounds.shortest())
}
