//! Archives and drops the day partitions whose claims are past their retention period.

use sqlx::postgres::PgConnectOptions;
use sqlx::{AssertSqlSafe, PgConnection, Postgres, Row as _, SqlStr};

use crate::backend::prune::report::Pruned;
use crate::backend::prune::{RemovedClaim, Sink, Takes};
use crate::databases::postgres::found::is_found;
use crate::databases::postgres::partitions::table::{
    DayTable, MARK, MARK_ARCHIVE, TABLE, Table, list, list_with_sizes,
};
use crate::databases::postgres::pooler;
use crate::databases::postgres::query::{run, scalar, scalars, text};
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;
use crate::util::sqlx_internals::nesting;

/// Begins a transaction of the pruner. `lock_timeout` limits the wait for DDL, the only thing that such a transaction
/// may wait for. `idle_in_transaction_session_timeout` ends a pruner that hangs while others wait for its lock.
/// `statement_timeout` is turned off, because the session's value is meant for interactive statements.
pub(crate) const BEGIN_CHUNK: &str = "BEGIN ISOLATION LEVEL READ COMMITTED; SET LOCAL lock_timeout = '1s'; \
    SET LOCAL idle_in_transaction_session_timeout = '1min'; SET LOCAL statement_timeout = 0";

/// Lists the consumers that have claims. This costs one index lookup for each consumer.
pub(crate) const CONSUMERS: &str = "WITH RECURSIVE found AS (\
       (SELECT consumer FROM processed_messages ORDER BY consumer LIMIT 1) \
       UNION ALL SELECT (SELECT next.consumer FROM processed_messages AS next WHERE next.consumer > found.consumer \
         ORDER BY next.consumer LIMIT 1) FROM found WHERE found.consumer IS NOT NULL) \
     SELECT consumer FROM found WHERE consumer IS NOT NULL";

/// Whether a day's partition may be dropped.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Expiry {
    Expired,
    Kept,
    /// The partition is empty, and the table as a whole has no retention period, so nothing says when it expires. Days are dropped
    /// in order, so it goes together with a later one that has expired.
    WithLaterDay,
}

impl Expiry {
    fn is_over(self, has_later_expired: bool) -> bool {
        self == Self::Expired || (self == Self::WithLaterDay && has_later_expired)
    }
}

/// Checks whether this day's partition is past the retention period of every consumer with claims in it. A consumer without a
/// retention period keeps the partition, and is added to `pruned.without_window`.
async fn expiry(
    conn: &mut PgConnection,
    table: &Table,
    windows: &Windows,
    pruned: &mut Pruned,
) -> sqlx::Result<Expiry> {
    // `age` is the number of seconds since the day ended, so this day is not over yet.
    if table.age <= 0.0 {
        return Ok(Expiry::Kept);
    }
    let is_past = |retain: Retain| retain.seconds().is_some_and(|seconds| table.age > seconds);
    // If the retention period of the whole table has not passed, return before querying the partition. The caller may
    // only be checking for work, under a role that may not read the partitions.
    let table_retention = windows.retain_of_days();
    if table_retention.is_some_and(|retain| !is_past(retain)) {
        return Ok(Expiry::Kept);
    }
    let consumers = CONSUMERS.replace("processed_messages", &table.name);
    let consumers: Vec<String> = scalars(conn, &consumers, &[]).await?;
    if table_retention.is_none() && consumers.is_empty() {
        return Ok(Expiry::WithLaterDay);
    }
    // The partition must also be past the retention period of each consumer with claims in it.
    let mut of_consumers = consumers.iter().filter_map(|name| windows.retain_of(name));
    if !of_consumers.all(is_past) {
        return Ok(Expiry::Kept);
    }
    let unknown = windows.without_window(&consumers);
    let expiry = if unknown.is_empty() {
        Expiry::Expired
    } else {
        Expiry::Kept
    };
    for consumer in unknown {
        if !pruned.without_window.contains(&consumer) {
            pruned.without_window.push(consumer);
        }
    }
    Ok(expiry)
}

/// Returns the position of the newest expired day that no kept one precedes, or 0. The empty days before it can go.
async fn last_expired(
    conn: &mut PgConnection,
    tables: &[Table],
    windows: &Windows,
    pruned: &mut Pruned,
) -> sqlx::Result<usize> {
    // With a retention period for the whole table, each empty day expires by itself.
    if windows.retain_of_days().is_some() {
        return Ok(0);
    }
    let mut attached: Vec<_> = tables
        .iter()
        .enumerate()
        .filter(|(_, table)| table.public.is_attached)
        .collect();
    // The newest partition is never dropped.
    attached.pop();

    let mut last = 0;
    for (position, table) in attached {
        match expiry(conn, table, windows, pruned).await {
            Ok(Expiry::Expired) => last = position,
            Ok(Expiry::WithLaterDay) => {}
            Ok(Expiry::Kept) => break,
            // Another process has dropped the partition meanwhile (undefined_table).
            Err(error) if has_code(&error, &["42P01"]) => break,
            Err(error) => return Err(error),
        }
    }
    Ok(last)
}

/// Returns the partitions that [`drop_past`] would drop.
pub(crate) async fn past(conn: &mut PgConnection, windows: &Windows) -> sqlx::Result<Vec<DayTable>> {
    let tables = list_with_sizes(conn).await?;
    let last = tables.iter().rposition(|table| table.public.is_attached);
    let last_expired = last_expired(conn, &tables, windows, &mut Pruned::default()).await?;
    let mut past = Vec::new();
    for (position, table) in tables.into_iter().enumerate() {
        let expiry = expiry(conn, &table, windows, &mut Pruned::default()).await?;
        let goes = table.public.is_attached || table.is_marked && !table.public.awaits_archive;
        if expiry.is_over(position < last_expired) && Some(position) != last && goes {
            past.push(table.public);
        } else if table.public.is_attached {
            break;
        }
    }
    Ok(past)
}

/// Detaches and drops expired partitions from the oldest on, up to the first one that is kept. The inner error is the
/// archive's.
///
/// Detaching cannot run in a transaction, so the lock timeout is set on the session: the caller must close the
/// connection after a cancellation or any error. Behind a pooler no timeout is set, because it would stay in a session
/// that other clients get.
pub(crate) async fn drop_past<S: Sink>(
    conn: &mut PgConnection,
    options: &PgConnectOptions,
    windows: &Windows,
    archive: &S,
    pruned: &mut Pruned,
) -> sqlx::Result<Result<(), S::Error>> {
    // Sets a lock timeout of at most ten seconds, and returns the session's previous one. `OFFSET 0` keeps the planner
    // from flattening the subquery, so the old value is read before the new one is set.
    const LIMIT: &str = "SELECT own.timeout, set_config('lock_timeout', \
           CASE WHEN own.timeout::interval BETWEEN '1ms' AND '10s' THEN own.timeout ELSE '10s' END, false) \
         FROM (SELECT current_setting('lock_timeout') AS timeout OFFSET 0) AS own";
    if !is_found(conn, TABLE).await? {
        return Ok(Ok(()));
    }
    // If the test for a pooler fails, assume that there is a pooler.
    let own_timeout: Option<String> = if pooler::is_present(options).await.unwrap_or(true) {
        None
    } else {
        Some(scalar(conn, LIMIT, &[]).await?)
    };
    let tables = list(conn).await?;
    // Find the newest attached partition, which is never dropped, whatever its age. It shows up to which day partitions
    // existed, so that none of them is created again.
    let last = tables.iter().rposition(|table| table.public.is_attached);
    let last_expired = last_expired(conn, &tables, windows, pruned).await?;
    for (position, table) in tables.iter().enumerate() {
        let is_archived = archive.takes() != Takes::Nothing;
        let position = Position {
            is_last: Some(position) == last,
            has_later_expired: position < last_expired,
        };

        // `is_dropped` is false if another process is working on this partition. The rest is then left to it.
        let is_dropped = match detach_if_over(conn, table, windows, position, is_archived, pruned).await {
            Ok(true) => match drop_table(conn, &table.name, archive, pruned).await? {
                Ok(is_dropped) => is_dropped,
                Err(error) => return Ok(Err(error)),
            },
            // This day is kept, so all later days are too.
            Ok(false) if table.public.is_attached => break,
            // Skip a detached table that has to stay, such as one that waits to be archived.
            Ok(false) => continue,
            // Another process has detached or dropped the partition meanwhile. The codes are undefined_table,
            // object_not_in_prerequisite_state, and deadlock_detected if both processes detach at once.
            Err(error) if has_code(&error, &["42P01", "55000", "40P01"]) => false,
            Err(error) => return Err(error),
        };
        if !is_dropped {
            pruned.is_busy = true;
            break;
        }
        pruned.days_dropped += 1;
    }

    // Restore the session's own lock timeout.
    if let Some(own) = own_timeout {
        run(
            conn,
            format!("SELECT set_config('lock_timeout', {}, false)", text(&own)),
        )
        .await?;
    }
    Ok(Ok(()))
}

/// Where a day stands among the others.
#[derive(Clone, Copy)]
struct Position {
    /// The newest partition always stays.
    is_last: bool,
    has_later_expired: bool,
}

/// Detaches this day's partition if it is past all retention periods. Returns whether it is now detached and may be
/// dropped.
///
/// `is_archived` says whether the caller archives the claims.
async fn detach_if_over(
    conn: &mut PgConnection,
    table: &Table,
    windows: &Windows,
    position: Position,
    is_archived: bool,
    pruned: &mut Pruned,
) -> sqlx::Result<bool> {
    let name = &table.name;
    let detach = |how| format!("ALTER TABLE processed_messages_by_day DETACH PARTITION {name} {how}");
    if table.is_detaching {
        // Finish a `DETACH … CONCURRENTLY` that was interrupted, whichever process began it. PostgreSQL cannot undo
        // one.
        run(conn, detach("FINALIZE")).await?;
    }
    let expiry = expiry(conn, table, windows, pruned).await?;
    if !expiry.is_over(position.has_later_expired) || position.is_last {
        return Ok(false);
    }

    // An already detached table may be dropped only if a pruner marked it. If that pruner meant to archive its claims,
    // only a caller with an archive may continue.
    if !table.public.is_attached {
        return Ok(table.is_marked && (is_archived || !table.public.awaits_archive));
    }

    // Mark the table before detaching it, so that the next run can drop it if this one is interrupted.
    let mark = if is_archived { MARK_ARCHIVE } else { MARK };
    run(conn, format!("COMMENT ON TABLE {name} IS '{mark}'")).await?;
    // A concurrent detach waits for the transactions that may still use the partition, but blocks no other transaction:
    // <https://www.postgresql.org/docs/current/sql-altertable.html>
    run(conn, detach("CONCURRENTLY")).await?;
    Ok(true)
}

fn has_code(error: &sqlx::Error, codes: &[&str]) -> bool {
    let code = error.as_database_error().and_then(sqlx::error::DatabaseError::code);
    code.is_some_and(|code| codes.contains(&&*code))
}

/// Drops a table that is no longer in use, after moving its claims to the archive. The claims are moved in steps, so
/// that an interruption does not archive all of them again. Each step locks the table, so that no other process drops
/// it meanwhile. Returns `false` if another process is working on the table.
///
/// The inner error is the archive's.
async fn drop_table<S: Sink>(
    conn: &mut PgConnection,
    name: &str,
    archive: &S,
    pruned: &mut Pruned,
) -> sqlx::Result<Result<bool, S::Error>> {
    loop {
        nesting::begin::<Postgres>(conn, Some(SqlStr::from_static(BEGIN_CHUNK))).await?;
        // Wait for the lock instead of using NOWAIT. Another process that tries to detach the table holds a lock on it
        // until its attempt fails, and without waiting both processes would give up.
        if let Err(error) = run(conn, format!("LOCK TABLE {name} IN SHARE ROW EXCLUSIVE MODE")).await {
            nesting::rollback::<Postgres>(conn).await?;
            // Another process holds the lock (lock_not_available) or has dropped the table (undefined_table).
            let is_of_others = has_code(&error, &["55P03", "42P01"]);
            return if is_of_others { Ok(Ok(false)) } else { Err(error) };
        }

        // Move the next claims to the archive. Once none is left, or if there is no archive, drop the table.
        let (moved, rows) = move_claims(conn, name, archive.takes()).await?;
        if moved == 0 {
            run(conn, format!("DROP TABLE {name}")).await?;
        }

        // The archive runs the COMMIT, so that it can write its rows first. Repeat until the table is dropped.
        let commit = async { nesting::commit::<Postgres>(conn).await };
        match archive.commit(rows, commit).await {
            Ok(()) if moved > 0 => pruned.archived += moved,
            ended => return Ok(ended.map(|()| true)),
        }
    }
}

/// Moves up to a thousand claims towards the archive, or does nothing without an archive. Returns how many were
/// deleted, and the rows themselves if the archive is a file.
async fn move_claims(conn: &mut PgConnection, name: &str, takes: Takes) -> sqlx::Result<(u64, Vec<RemovedClaim>)> {
    const COLUMNS: &str = "consumer, message_id, day, processed_at, fingerprint, result";
    let take = format!("DELETE FROM {name} WHERE ctid = ANY (ARRAY(SELECT ctid FROM {name} LIMIT 1000))");
    match takes {
        Takes::Nothing => Ok((0, Vec::new())),
        Takes::Copies => {
            let copy = format!(
                "WITH taken AS ({take} RETURNING {COLUMNS}) INSERT INTO processed_messages_archive ({COLUMNS}) SELECT * FROM taken"
            );
            Ok((run(conn, copy).await?, Vec::new()))
        }
        Takes::Rows => {
            let take = format!(
                "{take} RETURNING consumer, message_id, to_char(day, 'YYYY-MM-DD'), to_char(processed_at AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.US\"Z\"'), fingerprint, result"
            );
            let query = sqlx::query(AssertSqlSafe(take)).persistent(false);
            let rows = query.fetch_all(conn).await?;
            let claims = rows.iter().map(|row| removed(row, true));
            Ok((rows.len() as u64, claims.collect::<Result<_, _>>()?))
        }
    }
}

/// Reads a deleted claim. The rows of a day's table have the day as their third column.
pub(crate) fn removed(row: &sqlx::postgres::PgRow, has_day: bool) -> sqlx::Result<RemovedClaim> {
    let time = 2 + usize::from(has_day);
    Ok(RemovedClaim {
        consumer: row.try_get(0)?,
        message_id: row.try_get(1)?,
        day: if has_day { row.try_get(2)? } else { None },
        processed_at: row.try_get(time)?,
        fingerprint: row.try_get(time + 1)?,
        result: row.try_get(time + 2)?,
    })
}
