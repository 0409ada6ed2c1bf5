//! Removes the ledger's rows once their messages' claims are gone.
//!
//! A row without a claim may be stranded, or its claim may have been pruned. To tell them apart, a run marks the rows
//! of messages that are done *before* it removes any claim.

use crate::database::dialect::Backend;
use crate::database::ledger::{APPLIED, APPLIED_BUSINESS, LedgerSql, NOT_APPLIED, REPLACED};
use crate::database::portable::run::{Row, ask};
use crate::database::side_tables::{EFFECTS, EFFECTS_ARCHIVE};
use crate::error::Error;
use crate::protocol::aside;
use crate::protocol::connection::Link;
use crate::protocol::session::Session;
use crate::retention::archive::Place;
use crate::retention::archive::line::Line;
use crate::retention::error::PruneError;
use crate::retention::pruner::Pruner;
use crate::retention::report::Pruned;
use crate::retention::retain::Retain;

/// The rows of a chunk pass through memory if they go into a file, with up to 128 KiB each.
const LARGEST_CHUNK: u32 = 500;

const ARCHIVED: &str = "consumer, message_id, effect, effect_key, state, request, result, first_at";

impl<DB: Backend> Pruner<DB> {
    /// Returns `None` if there is no ledger.
    ///
    /// Reads first, and then writes by key: on MySQL, a write that looks at claims would wait for those in flight.
    pub(crate) async fn mark_applied(&self) -> Result<Option<LedgerSql>, Error> {
        let mut link = Link::of_pool(&self.pool).await?;
        if !aside::exists(&mut link, &EFFECTS).await? {
            return Ok(None);
        }
        let ledger = aside::ledger(&mut link).await?;
        drop(link);
        // No message uses a result that has turned up under a replaced key, so that row stays stranded.
        let is_unused = format!("({REPLACED} AND state = 'done')");
        let unmarked = format!(
            "applied = {NOT_APPLIED} AND NOT {is_unused} AND {}",
            ledger.message_is_done()
        );
        while let Some(keys) = self.effects_where(&unmarked).await? {
            let mark = format!(
                "UPDATE idem_effects SET applied = CASE WHEN {is_unused} THEN {NOT_APPLIED} \
                   WHEN message_id LIKE '|%' THEN {APPLIED_BUSINESS} ELSE {APPLIED} END WHERE {keys}"
            );
            if aside::run_on(&self.pool, &mark).await?.changed < self.effects_of_a_chunk().into() {
                break;
            }
            self.rest().await;
        }
        Ok(Some(ledger))
    }

    pub(crate) async fn prune_effects(&self, ledger: LedgerSql, pruned: &mut Pruned) -> Result<(), PruneError> {
        // A replaced key stays as long as the message has other rows.
        let has_successor = format!(
            "e.{REPLACED} AND EXISTS (SELECT 1 FROM idem_effects AS o \
             WHERE o.consumer = e.consumer AND o.message_id = e.message_id AND NOT (o.{REPLACED}))"
        );
        let mut consumer = String::new();
        while let Some((next, now)) = self.consumer_after(&consumer).await.map_err(PruneError::Database)? {
            consumer = next;
            for past in self.past_effects(&consumer, now) {
                let unclaimed = format!("{past} AND NOT {} AND NOT ({has_successor})", ledger.has_claim());
                while let Some(keys) = self.effects_where(&unclaimed).await.map_err(PruneError::Database)? {
                    // A delivery that has come meanwhile has set `seen_at`.
                    let removed = self.remove_effects(&format!("{keys} AND {past}")).await?;
                    if removed == 0 {
                        break;
                    }
                    pruned.effects += removed;
                    self.tell(pruned);
                    self.rest().await;
                }
            }
        }
        Ok(())
    }

    /// The conditions for rows that are past their claims' windows, and whose message was done or that did nothing.
    fn past_effects(&self, consumer: &str, now: i64) -> Vec<String> {
        let mut conditions = Vec::new();
        for (retain, applied, like) in [
            (self.windows.retain_of(consumer), APPLIED, "NOT LIKE"),
            (
                Some(self.windows.business_retain_of(consumer)),
                APPLIED_BUSINESS,
                "LIKE",
            ),
        ] {
            let Some(Retain::For(window)) = retain else { continue };
            let limit = now.saturating_sub(i64::try_from(window.as_millis()).unwrap_or(i64::MAX));
            let old = format!("consumer = {} AND seen_at < {limit}", DB::KIND.text(consumer));
            conditions.push(format!("{old} AND applied = {applied}"));
            conditions.push(format!(
                "{old} AND applied = {NOT_APPLIED} AND state IN ('rejected', 'declined') AND message_id {like} '|%'"
            ));
        }
        conditions
    }

    /// The ledger's next consumer, at the cost of one lookup, and the database's time.
    async fn consumer_after(&self, consumer: &str) -> Result<Option<(String, i64)>, Error> {
        let (now, consumer) = (DB::KIND.now(), DB::KIND.text(consumer));
        let select =
            format!("SELECT consumer, {now} FROM idem_effects WHERE consumer > {consumer} ORDER BY consumer LIMIT 1");
        let row = aside::run_on(&self.pool, &select).await?.rows.pop();
        let next = row.map(|row| Ok((row.text(0)?, row.number(1)?)));
        next.transpose().map_err(Error::at_letters)
    }

    /// Names one chunk of the rows that meet this condition by their keys, if any do.
    async fn effects_where(&self, condition: &str) -> Result<Option<String>, Error> {
        let limit = self.effects_of_a_chunk();
        let select = format!("SELECT effect_key FROM idem_effects AS e WHERE {condition} LIMIT {limit}");
        by_keys::<DB>(&aside::run_on(&self.pool, &select).await?.rows).map_err(Error::at_letters)
    }

    fn effects_of_a_chunk(&self) -> u32 {
        self.chunk.min(LARGEST_CHUNK)
    }

    /// One transaction, which also fills the archive.
    async fn remove_effects(&self, condition: &str) -> Result<u64, PruneError> {
        let mut link = self.connect().await?;
        let level = async {
            if matches!(self.archive.0, Place::Table) && !aside::exists(&mut link, &EFFECTS_ARCHIVE).await? {
                aside::send(&mut link, EFFECTS_ARCHIVE.create(DB::KIND)).await?;
            }
            aside::begin(&mut link).await
        };
        let level = level.await.map_err(PruneError::Database)?;
        let taken = self.take_effects(link.connection(), condition).await;
        let taken = taken.map_err(|error| PruneError::Database(Error::at_letters(error)));
        let written = taken.and_then(|(removed, lines)| Ok((removed, self.archive.write(&lines)?)));
        let mut session = Session::on(&mut link, level);
        match written {
            Ok((removed, mut written)) => {
                written.keep();
                let committed = session.commit().await.inspect_err(|error| written.take_back(error));
                committed.map(|()| removed).map_err(PruneError::Database)
            }
            Err(error) => {
                session.roll_back().await;
                Err(error)
            }
        }
    }

    /// Deletes rows. Returns how many, and those that a file has to get.
    async fn take_effects(&self, conn: &mut DB::Connection, condition: &str) -> sqlx::Result<(u64, Vec<Line>)> {
        let is_for_file = !matches!(self.archive.0, Place::None | Place::Table);
        let (contents, lock) = (if is_for_file { ARCHIVED } else { "1" }, DB::KIND.for_update());
        let select = format!("SELECT effect_key, {contents} FROM idem_effects WHERE {condition} {lock}");
        let rows = ask(DB::which(conn), select).await?.rows;
        let Some(keys) = by_keys::<DB>(&rows)? else {
            return Ok((0, Vec::new()));
        };
        if matches!(self.archive.0, Place::Table) {
            let copy = format!(
                "INSERT INTO idem_effects_archive ({ARCHIVED}, archived_at) SELECT {ARCHIVED}, {} FROM idem_effects WHERE {keys}",
                DB::KIND.now()
            );
            ask(DB::which(conn), copy).await?;
        }
        let deleted = ask(DB::which(conn), format!("DELETE FROM idem_effects WHERE {keys}")).await?;
        let lines = rows.iter().filter(|_| is_for_file).map(|row| line(&**row));
        Ok((deleted.changed, lines.collect::<sqlx::Result<_>>()?))
    }
}

/// The condition for the effects whose keys are in the first column, unless there are none.
fn by_keys<DB: Backend>(rows: &[Box<dyn Row>]) -> sqlx::Result<Option<String>> {
    let keys = rows.iter().map(|row| Ok(DB::KIND.text(&row.text(0)?)));
    let keys = keys.collect::<sqlx::Result<Vec<_>>>()?;
    Ok((!keys.is_empty()).then(|| format!("effect_key IN ({})", keys.join(", "))))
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
