//! Removes the rows of `idem_effects` once their messages' claims are gone.
//!
//! If a row's message has no claim, either its handler never committed, and an operator has to see the row, or the
//! claim was pruned. To tell the two apart, each run of the pruner flags the rows of processed messages *before* it
//! removes any claim.

use crate::backend::Backend;
use crate::backend::ledger::{APPLIED, APPLIED_BUSINESS, LedgerSql, NOT_APPLIED, REPLACED};
use crate::backend::prune::report::Pruned;
use crate::backend::prune::{Line, Sink as _, Takes};
use crate::backend::query::Row;
use crate::backend::tables::{EFFECTS, EFFECTS_ARCHIVE};
use crate::error::Error;
use crate::features::archive::Archive;
use crate::features::pruning::{Context, PruneError};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::steps::Steps;
use crate::registry::retain::Retain;
use crate::util::erased::erased;

/// The most rows in one chunk. Rows that are archived to a file pass through memory, with up to 128 KiB each.
const LARGEST_CHUNK: u32 = 500;

const ARCHIVED: &str = "consumer, message_id, effect, effect_key, state, request, result, first_at";

/// Marks the rows of `idem_effects` (the ledger) as applied if their messages were processed. Returns `None` if that
/// table does not exist.
///
/// It reads first, and then updates by key. On MySQL, an UPDATE that joins the claims would wait for uncommitted ones.
pub(crate) async fn mark_applied<DB: Backend>(run: &Context<'_, DB>) -> Result<Option<LedgerSql>, Error> {
    let mut guard = ConnectionGuard::acquire(run.pool).await?;
    if !autonomous::exists(&mut guard, &EFFECTS).await? {
        return Ok(None);
    }

    let ledger = autonomous::ledger(&mut guard).await?;
    drop(guard);
    // Do not mark a call as applied if it succeeded late, after its idempotency key had been replaced by a new one. No
    // handler used that result, so operators must keep seeing the call as stranded.
    let is_unused = format!("({REPLACED} AND state = 'done')");
    let unmarked = format!(
        "applied = {NOT_APPLIED} AND NOT {is_unused} AND {}",
        ledger.message_is_done()
    );
    while let Some(keys) = effects_where(run, &unmarked).await? {
        // A key that starts with `|` is a business key, which gets a mark of its own.
        let mark = format!(
            "UPDATE idem_effects SET applied = CASE WHEN {is_unused} THEN {NOT_APPLIED} \
               WHEN message_id LIKE '|%' THEN {APPLIED_BUSINESS} ELSE {APPLIED} END WHERE {keys}"
        );

        // A chunk that is not full was the last one.
        if autonomous::run_on(run.pool, &mark).await?.changed < run.chunk.min(LARGEST_CHUNK).into() {
            break;
        }
        run.pause().await;
    }
    Ok(Some(ledger))
}

/// Removes and archives the rows that are past their retention period and have no claim, one consumer at a time.
pub(crate) async fn prune<DB: Backend>(
    run: &Context<'_, DB>,
    ledger: LedgerSql,
    archive: &Archive,
    pruned: &mut Pruned,
) -> Result<(), PruneError> {
    // Keep the row of an idempotency key that was replaced by a new one for as long as the same message has a row with
    // a current key.
    let has_successor = format!(
        "e.{REPLACED} AND EXISTS (SELECT 1 FROM idem_effects AS o \
         WHERE o.consumer = e.consumer AND o.message_id = e.message_id AND NOT (o.{REPLACED}))"
    );
    let mut consumer = String::new();
    while let Some((next, now)) = consumer_after(run, &consumer).await.map_err(PruneError::Database)? {
        consumer = next;
        for past in past_effects(run, &consumer, now) {
            let unclaimed = format!("{past} AND NOT {} AND NOT ({has_successor})", ledger.has_claim());
            while let Some(keys) = effects_where(run, &unclaimed).await.map_err(PruneError::Database)? {
                // Check `past` again while removing, because a delivery may have updated `seen_at` since the search.
                let removed = remove_effects(run, archive, &format!("{keys} AND {past}")).await?;
                if removed == 0 {
                    break;
                }
                pruned.effects += removed;
                run.end_chunk(pruned).await;
            }
        }
    }
    Ok(())
}

/// Returns SQL conditions for the consumer's rows that are older than their claims' retention period, and either were
/// applied or belong to a call that did nothing.
fn past_effects<DB: Backend>(run: &Context<'_, DB>, consumer: &str, now: i64) -> Vec<String> {
    let mut conditions = Vec::new();
    for (retain, applied, like) in [
        (run.windows.retain_of(consumer), APPLIED, "NOT LIKE"),
        (Some(run.windows.business_retain_of(consumer)), APPLIED_BUSINESS, "LIKE"),
    ] {
        let Some(Retain::For(window)) = retain else { continue };
        let limit = now.saturating_sub(i64::try_from(window.as_millis()).unwrap_or(i64::MAX));
        let old = format!("consumer = {} AND seen_at < {limit}", DB::SYNTAX.literal(consumer));
        conditions.push(format!("{old} AND applied = {applied}"));
        conditions.push(format!(
            "{old} AND applied = {NOT_APPLIED} AND state IN ('rejected', 'declined') AND message_id {like} '|%'"
        ));
    }
    conditions
}

/// Returns the next consumer that has rows in `idem_effects`, with one index lookup, and the database's current time.
async fn consumer_after<DB: Backend>(run: &Context<'_, DB>, consumer: &str) -> Result<Option<(String, i64)>, Error> {
    let now = DB::SYNTAX.now;
    let consumer = DB::SYNTAX.literal(consumer);
    let select =
        format!("SELECT consumer, {now} FROM idem_effects WHERE consumer > {consumer} ORDER BY consumer LIMIT 1");
    let row = autonomous::run_on(run.pool, &select).await?.rows.pop();
    let next = row.map(|row| Ok((row.text(0)?, row.number(1)?)));
    next.transpose().map_err(Error::at_letters)
}

/// Finds one chunk of the rows that meet this condition. Returns a condition that lists their keys, or `None` if there
/// are no such rows.
async fn effects_where<DB: Backend>(run: &Context<'_, DB>, condition: &str) -> Result<Option<String>, Error> {
    let limit = run.chunk.min(LARGEST_CHUNK);
    let select = format!("SELECT effect_key FROM idem_effects AS e WHERE {condition} LIMIT {limit}");
    by_keys::<DB>(&autonomous::run_on(run.pool, &select).await?.rows).map_err(Error::at_letters)
}

/// Removes and archives rows in one transaction, and returns how many.
async fn remove_effects<DB: Backend>(
    run: &Context<'_, DB>,
    archive: &Archive,
    condition: &str,
) -> Result<u64, PruneError> {
    let mut guard = ConnectionGuard::acquire(run.pool).await.map_err(PruneError::Database)?;

    // If the archive is a table, create it if it is missing, before the transaction begins.
    let nesting = async {
        if archive.takes() == Takes::Copies && !autonomous::exists(&mut guard, &EFFECTS_ARCHIVE).await? {
            let after = guard.run(|conn| DB::after_create(conn, EFFECTS_ARCHIVE.name)).await;
            let create = EFFECTS_ARCHIVE.create(DB::SYNTAX) + &after.map_err(crate::error::Error::at_letters)?;
            autonomous::send(&mut guard, create.into()).await?;
        }
        autonomous::begin(&mut guard).await
    };

    let nesting = nesting.await.map_err(PruneError::Database)?;
    let taken = take_effects::<DB>(guard.connection(), archive.takes(), condition).await;
    let mut steps = Steps::on(&mut guard, nesting);

    // Write the rows to the archive's file, if it has one, and commit. If the file or the deletion fails, no COMMIT was
    // sent, so roll back.
    let error = match taken {
        Ok((removed, lines)) => match archive
            .write_and_commit(lines, async { erased(steps.commit()).await })
            .await
        {
            Err(error @ PruneError::Archive(_)) => error,
            committed => return committed.map(|()| removed),
        },
        Err(error) => PruneError::Database(Error::at_letters(error)),
    };
    erased(steps.roll_back()).await;
    Err(error)
}

/// Deletes the rows that meet the condition, after copying them if the archive is a table. Returns how many it deleted
/// and, if the archive is a file, the lines to write there.
async fn take_effects<DB: Backend>(
    conn: &mut DB::Connection,
    takes: Takes,
    condition: &str,
) -> sqlx::Result<(u64, Vec<Line>)> {
    let is_for_file = takes == Takes::Rows;
    let contents = if is_for_file { ARCHIVED } else { "1" };
    let lock = DB::SYNTAX.for_update;
    let select = format!("SELECT effect_key, {contents} FROM idem_effects WHERE {condition} {lock}");
    let rows = DB::query(conn, select).await?.rows;
    let Some(keys) = by_keys::<DB>(&rows)? else {
        return Ok((0, Vec::new()));
    };

    if takes == Takes::Copies {
        let copy = format!(
            "INSERT INTO idem_effects_archive ({ARCHIVED}, archived_at) SELECT {ARCHIVED}, {} FROM idem_effects WHERE {keys}",
            DB::SYNTAX.now
        );
        DB::query(conn, copy).await?;
    }

    let deleted = DB::query(conn, format!("DELETE FROM idem_effects WHERE {keys}")).await?;
    let mut lines = Vec::new();
    if is_for_file {
        for row in &rows {
            lines.push(line(&**row)?);
        }
    }
    Ok((deleted.changed, lines))
}

/// Returns an SQL condition that lists the effect keys in the rows' first column, or `None` if there are no rows.
fn by_keys<DB: Backend>(rows: &[Box<dyn Row>]) -> sqlx::Result<Option<String>> {
    let keys = rows.iter().map(|row| Ok(DB::SYNTAX.literal(&row.text(0)?)));
    let keys = keys.collect::<sqlx::Result<Vec<_>>>()?;
    if keys.is_empty() {
        return Ok(None);
    }
    Ok(Some(format!("effect_key IN ({})", keys.join(", "))))
}

fn line(row: &dyn Row) -> sqlx::Result<Line> {
    let mut line = Line::new();
    for (name, column) in ARCHIVED.split(", ").zip(1..) {
        let value = match name {
            "first_at" => Some(row.number(column)?.to_string()),
            _ => row.optional_text(column)?,
        };
        line.extend(value.map(|value| (name, value)));
    }
    Ok(line)
}
