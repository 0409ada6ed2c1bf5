//! Creates the partitions of `processed_messages_by_day`, one for each day, in the order of their days. No day's
//! partition is ever created twice.

use sqlx::{PgConnection, Postgres, Row as _, SqlStr};

use crate::databases::postgres::claims::by_day::last_made;
use crate::databases::postgres::found::{found, is_found};
use crate::databases::postgres::partitions::table::{NAMES, TABLE, list};
use crate::databases::postgres::query::run;
use crate::databases::postgres::web_roles;
use crate::message::time::day::Day;
use crate::operating::retention::pruner::DAYS_AHEAD;
use crate::registry::handlers;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;
use crate::util::sqlx_internals::nesting;

/// How far back the first partitions reach if no retention period is known, in seconds.
const MONTH: f64 = 31.0 * 24.0 * 60.0 * 60.0;

/// How far back partitions are created at most, in seconds: three years, about a thousand partitions.
const LONGEST: f64 = 1096.0 * 24.0 * 60.0 * 60.0;

/// Selects the days whose partitions are missing, each with the name of its schema, quoted if necessary.
///
/// No partition is created twice: a dropped partition took its claims with it, so its messages would run again. The
/// list therefore starts after the last day ever created or, in a table of an earlier release, after the last existing
/// day that has begun. If $4 is set, it starts at that day instead. In a new table, it starts with the first day that
/// is within the retention period $1.
const MISSING: &str = concat!(
    "SELECT quote_ident(nspname), to_char(day, 'YYYY_MM_DD'), to_char(day, 'YYYY-MM-DD'), to_char(day + 1, 'YYYY-MM-DD'), table_of_day.oid IS NOT NULL \
     FROM pg_class AS parent JOIN pg_namespace ON pg_namespace.oid = parent.relnamespace \
     CROSS JOIN LATERAL generate_series(\
       coalesce(date '1970-01-01' + $4::int, \
         greatest(date '1970-01-01' + ",
    last_made!(),
    " + 1, \
           (SELECT coalesce(max(day) FILTER (WHERE day <= (now() AT TIME ZONE 'UTC')::date) + 1, min(day)) \
             FROM pg_inherits JOIN pg_class ON pg_class.oid = inhrelid, LATERAL (SELECT to_date(right(relname, 10), 'YYYY_MM_DD') AS day) AS known \
             WHERE inhparent = parent.oid AND relname ~ $3)), \
         ((now() AT TIME ZONE 'UTC') - make_interval(secs => $1))::date)::timestamp, \
       ((now() AT TIME ZONE 'UTC')::date + $2)::timestamp, interval '1 day') AS days (at) CROSS JOIN LATERAL (SELECT at::date AS day) AS of_day \
     LEFT JOIN pg_class AS table_of_day ON table_of_day.relnamespace = parent.relnamespace \
       AND table_of_day.relname = 'processed_messages_' || to_char(day, 'YYYY_MM_DD') \
     WHERE parent.oid = 'processed_messages_by_day'::regclass \
       AND (table_of_day.oid IS NULL OR $4 IS NOT NULL AND NOT table_of_day.relispartition) \
     ORDER BY day LIMIT 31"
);

/// Selects the date to record as the last day created: $1 days after today. Unless $2 is true, the result is never
/// earlier than the date that is already recorded.
const LAST: &str = concat!(
    "SELECT to_char(greatest((now() AT TIME ZONE 'UTC')::date + $1, CASE WHEN NOT $2 THEN date '1970-01-01' + ",
    last_made!(),
    " END), 'YYYY-MM-DD')"
);

/// The maximum number of days to create ahead. More partitions make planning slow, and a producer's clock is never
/// wrong by this much.
const FARTHEST: u16 = 366;

/// How many partitions are created in one transaction. It must equal the LIMIT of [`MISSING`]. New tables stay locked
/// until the transaction ends, and the server has room for only a few thousand locks. Partitions are created in the
/// order of their days, so an interruption leaves no gap.
const DAYS_AT_ONCE: u32 = 31;

/// The range of days that should have partitions.
#[derive(Clone, Copy)]
struct DayRange {
    /// How many seconds back the first partitions reach.
    retain: f64,
    ahead: i32,
    /// The first day to create again, although it was created before. Only an operator asks for this.
    again: Option<Day>,
}

/// Creates the partitioned table and its missing partitions, and returns how many partitions it created. Each one is
/// created as a table and then attached, because that, unlike `CREATE TABLE … PARTITION OF`, does not block consumers:
/// <https://www.postgresql.org/docs/current/ddl-partitioning.html>
///
/// The first partitions reach back as far as `retain`, and the last is `ahead` days from today. `again` is the first
/// day to create although it has existed before.
pub(crate) async fn create(
    conn: &mut PgConnection,
    retain: Option<Retain>,
    ahead: u16,
    again: Option<Day>,
) -> sqlx::Result<u32> {
    // Sets a lock timeout of ten seconds, unless the session's own is shorter.
    const BEGIN: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SELECT set_config('lock_timeout', '10s', true) \
        WHERE current_setting('lock_timeout')::interval NOT BETWEEN '1ms' AND '10s'";
    let wanted = DayRange {
        retain: retain.and_then(Retain::seconds).unwrap_or(MONTH).min(LONGEST),
        ahead: ahead.min(FARTHEST).into(),
        again,
    };

    // Create at most `DAYS_AT_ONCE` partitions in each transaction. A smaller batch is the last one.
    let mut created = 0;
    loop {
        nesting::begin::<Postgres>(conn, Some(SqlStr::from_static(BEGIN))).await?;
        let result = create_in_transaction(conn, wanted).await;
        match &result {
            Ok(_) => nesting::commit::<Postgres>(conn).await?,
            Err(_) => nesting::rollback::<Postgres>(conn).await?,
        }
        let batch = result?;
        created += batch;
        if batch < DAYS_AT_ONCE {
            return Ok(created);
        }
    }
}

/// Creates up to [`DAYS_AT_ONCE`] partitions, and returns how many. Records the last day that was created in the
/// comment on the column `day`.
async fn create_in_transaction(conn: &mut PgConnection, wanted: DayRange) -> sqlx::Result<u32> {
    // The advisory lock makes concurrent processes create the table one at a time. Its number is arbitrary.
    const CREATE: &str = concat!(
        "SELECT pg_advisory_xact_lock(7236837105318);\n",
        include_str!("../by_day.sql")
    );
    // Let one process at a time create partitions, by taking the table lock that ATTACH PARTITION takes anyway. An
    // advisory lock would be worse: a session that waits for it in a SELECT holds a snapshot, and detaching a partition
    // may have to wait for that snapshot.
    const LOCK: &str = "LOCK TABLE processed_messages_by_day IN SHARE UPDATE EXCLUSIVE MODE";

    // Create the partitioned table if it is missing, and withhold it from the roles of a web API.
    if found(conn, TABLE).await?.is_empty() {
        let revoke = web_roles::revoke(conn, TABLE).await?;
        run(conn, format!("{CREATE}{revoke}")).await?;
    }

    // Avoid the lock if there is nothing to do. Otherwise look again once it is held, because another process may have
    // been faster.
    if missing(conn, wanted).await?.is_empty() && wanted.again.is_none() {
        return Ok(0);
    }

    run(conn, LOCK.to_owned()).await?;
    let missing = missing(conn, wanted).await?;
    for day in &missing {
        let NewPartition { table, from, to, .. } = day;

        // A detached table only has to be attached again. Remove its comment, which may mark it to be dropped.
        let prepare_table = if day.is_there {
            format!("COMMENT ON TABLE {table} IS NULL")
        } else {
            let revoke = web_roles::revoke(conn, table).await?;
            format!("CREATE TABLE {table} (LIKE processed_messages_by_day INCLUDING ALL){revoke}")
        };
        let attach = format!(
            "{prepare_table}; ALTER TABLE processed_messages_by_day ATTACH PARTITION {table} FOR VALUES FROM ('{from}') TO ('{to}')"
        );
        run(conn, attach).await?;
    }

    let created = u32::try_from(missing.len()).unwrap_or(u32::MAX);
    let last = if created < DAYS_AT_ONCE {
        // This was the last batch, so all days up to `ahead` have now been created.
        let query = sqlx::query_scalar(LAST).persistent(false);
        let query = query.bind(wanted.ahead).bind(wanted.again.is_some());
        Some(query.fetch_one(&mut *conn).await?)
    } else if wanted.again.is_none() {
        // Another transaction will create more partitions. Record the last day created so far, in case the caller is
        // interrupted before then.
        missing.last().map(|day| day.from.clone())
    } else {
        // An operator is recreating old partitions, and more follow. Their days precede the recorded last day, so leave
        // the record as it is.
        None
    };
    if let Some(last) = last {
        let comment = format!(
            "COMMENT ON COLUMN processed_messages_by_day.day IS 'idem has made the days up to {last}, and makes none of them again'"
        );
        run(conn, comment).await?;
    }
    Ok(created)
}

/// The partition for one day, which is to be created or attached.
struct NewPartition {
    /// The name of its table, as SQL.
    table: String,
    from: String,
    to: String,
    /// Whether the table exists and only has to be attached.
    is_there: bool,
}

/// Returns the next days of `wanted` that need a partition.
async fn missing(conn: &mut PgConnection, wanted: DayRange) -> sqlx::Result<Vec<NewPartition>> {
    let query = sqlx::query(MISSING)
        .persistent(false)
        .bind(wanted.retain)
        .bind(wanted.ahead)
        .bind(NAMES)
        .bind(wanted.again.map(Day::number));
    let rows = query.fetch_all(conn).await?;
    let missing = |row: &sqlx::postgres::PgRow| {
        let schema: String = row.try_get(0)?;
        let name: String = row.try_get(1)?;
        Ok(NewPartition {
            table: format!("{schema}.processed_messages_{name}"),
            from: row.try_get(2)?,
            to: row.try_get(3)?,
            is_there: row.try_get(4)?,
        })
    };
    rows.iter().map(missing).collect()
}

/// Creates the first partitions if a handler has a `time`. Later partitions are left to the pruner, because this user
/// may lack the right to create them.
pub(crate) async fn create_if_needed(conn: &mut PgConnection) -> sqlx::Result<()> {
    let is_needed = handlers().any(|handler| handler.time.is_some());
    if is_needed && (!is_found(conn, TABLE).await? || list(conn).await?.is_empty()) {
        create(conn, Windows::of_handlers().retain_of_days(), DAYS_AHEAD, None).await?;
    }
    Ok(())
}
