//! Reads and writes the tables that record each handler's *declaration*: its keys, effects and routes.
//!
//! A starting program uses optimistic locking, and holds no lock while it gathers facts and decides. It writes only if
//! the revision is still the one that it read, and otherwise begins again. So if two versions start at once, the second
//! is compared with the first.

use std::collections::{BTreeMap, BTreeSet};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::{milliseconds, one_of, or_null};
use crate::backend::tables::declarations::{CHANGES, DECLARATIONS};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::declarations::record::{Change, ConsumerRecord, OUTBOX};
use crate::message::tombstone::time_of;
use crate::protocol::autonomous::{self, Transaction};
use crate::protocol::connection::ConnectionGuard;
use crate::registry::recorded::RecordedWindows;
use crate::util::codes::{self, ErrorClass};

/// The version of the stored JSON's layout, and of the normalised text in which the attribute's arguments are stored. A
/// release that changes either has to raise this number, and must still compare older rows by their own version's
/// rules.
const VERSION: i64 = 1;

/// The contents of the tables `idem_declarations` and `idem_changes` at one revision.
#[derive(Debug, Clone, Default)]
pub(crate) struct Snapshot {
    /// A counter that every write raises, to detect concurrent writers. It is stored in the row of `idem_declarations`
    /// whose consumer name is empty.
    pub(crate) revision: i64,
    /// The database's clock when the tables were read, in milliseconds since 1970.
    pub(crate) now: i64,
    pub(crate) records: BTreeMap<String, ConsumerRecord>,
    /// The consumers whose record is damaged, or was written by a newer release. Their rows are never overwritten.
    pub(crate) unreadable: BTreeSet<String>,
    pub(crate) changes: BTreeMap<String, Change>,
}

impl Snapshot {
    /// Reads both tables. Returns `None` if a table is missing, or the user may not read it.
    pub(crate) async fn read<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>) -> Result<Option<Self>, Error> {
        // Read `idem_declarations` first, because it holds the revision counter. If someone writes between the two
        // reads, the revision is then outdated, and `replace` notices. A row's first column says what it is.
        let selects = format!(
            "SELECT 'record', consumer, version, revision, retain, business_retain, letter_retain, record \
               FROM idem_declarations; \
             SELECT 'change', name, description, seen_at, accepted_at, accepted_by FROM idem_changes; \
             SELECT 'clock', {}",
            DB::SYNTAX.now
        );
        let Some(result) = autonomous::run_if_all_exist(guard, &[&DECLARATIONS, &CHANGES], &selects).await? else {
            return Ok(None);
        };
        let mut stored = Self::default();
        for row in &result.rows {
            stored.add_row(&**row).map_err(failed)?;
        }
        Ok(Some(stored))
    }

    fn add_row(&mut self, row: &dyn Row) -> sqlx::Result<()> {
        match row.text(0)?.as_str() {
            "record" => self.add_record(row)?,
            "change" => self.add_change(row)?,
            _ => self.now = row.number(1)?,
        }
        Ok(())
    }

    /// Adds a row of `idem_declarations` to the snapshot. If its JSON is damaged or a newer release wrote it, only
    /// notes its consumer as unreadable.
    fn add_record(&mut self, row: &dyn Row) -> sqlx::Result<()> {
        let consumer = row.text(1)?;
        // The outbox's row also holds the revision counter for the whole table.
        if consumer == OUTBOX {
            self.revision = row.number(3)?;
        }

        // The columns after the first are: consumer, version, revision, the three retention periods, and the JSON.
        match serde_json::from_str::<ConsumerRecord>(&row.text(7)?) {
            Ok(mut record) if row.number(2)? <= VERSION => {
                record.windows = RecordedWindows {
                    retain: row.optional_number(4)?,
                    business_retain: row.optional_number(5)?,
                    letter_retain: row.optional_number(6)?,
                };
                self.records.insert(consumer, record);
            }
            _ => {
                self.unreadable.insert(consumer);
            }
        }
        Ok(())
    }

    fn add_change(&mut self, row: &dyn Row) -> sqlx::Result<()> {
        let change = Change {
            name: row.text(1)?,
            description: row.text(2)?,
            seen: time_of(row.number(3)?),
            accepted: row.optional_number(4)?.map(time_of),
            accepted_by: row.optional_text(5)?,
        };
        self.changes.insert(change.name.clone(), change);
        Ok(())
    }

    pub(crate) fn is_accepted(&self, name: &str) -> bool {
        self.changes.get(name).is_some_and(|change| change.accepted.is_some())
    }

    /// Returns the change with this name, and adds it first if it is new.
    pub(crate) fn change(&mut self, name: &str) -> &mut Change {
        self.changes.entry(name.to_owned()).or_insert_with(|| Change {
            name: name.to_owned(),
            description: String::new(),
            seen: time_of(self.now),
            accepted: None,
            accepted_by: None,
        })
    }

    /// Marks a change as accepted, unless it already is, and applies any shorter retention periods that waited for
    /// that.
    pub(crate) fn accept(&mut self, name: &str, who: &str) {
        let now = time_of(self.now);
        let change = self.change(name);
        change.accepted.get_or_insert(now);
        change.accepted_by.get_or_insert_with(|| who.to_owned());
        for record in self.records.values_mut() {
            if let Some(mut shortening) = record.shortening.take_if(|shortening| shortening.change == name) {
                std::mem::swap(&mut record.windows, &mut shortening.windows);
                record.shortened = Some(shortening);
            }
        }
    }

    /// Writes the differences between `self` and `next` to the tables, and runs the statements `also` in the same
    /// transaction. Returns `false`, and changes nothing, if someone else wrote after `self` was read.
    pub(crate) async fn replace<DB: Backend>(
        &self,
        pool: &Pool<DB>,
        next: &Self,
        also: &[String],
    ) -> Result<bool, Error> {
        let mut tx = Transaction::begin_brief(pool).await?;
        let written = self.write::<DB>(tx.connection(), next, also).await;
        match tx.end(written, failed).await {
            // Treat a conflict like an outdated revision: someone else wrote first. On a cluster with several
            // primaries, that only shows at COMMIT.
            Err(Error::Database { source, .. }) if codes::classify(&source) == ErrorClass::Conflict => Ok(false),
            ended => ended,
        }
    }

    /// Writes what differs between `self` and `next`, and runs the statements `also`, in the caller's transaction.
    /// Returns `false` if someone else wrote after `self` was read.
    async fn write<DB: Backend>(&self, conn: &mut DB::Connection, next: &Self, also: &[String]) -> sqlx::Result<bool> {
        let sql = DB::SYNTAX;
        let outbox = sql.literal(OUTBOX);
        let revision = self.revision + 1;
        // Create the row that holds the revision if it is missing. Then raise the revision, unless another writer
        // already did.
        let create = format!(
            "INSERT INTO idem_declarations (consumer, version, revision, record) VALUES ({outbox}, {VERSION}, 0, '{{}}') \
             {} revision = idem_declarations.revision",
            (sql.or_update)("consumer")
        );
        DB::query(conn, create).await?;
        let raise = format!(
            "UPDATE idem_declarations SET revision = {revision} WHERE consumer = {outbox} AND revision = {}",
            self.revision
        );
        if DB::query(conn, raise).await?.changed == 0 {
            return Ok(false);
        }

        // Write the records that changed, but never overwrite one that this release could not read.
        let mut statements = Vec::new();
        for (consumer, record) in &next.records {
            if self.records.get(consumer) != Some(record) && !self.unreadable.contains(consumer) {
                statements.push(write_record::<DB>(consumer, record, revision));
            }
        }

        // In `idem_changes`, delete the rows that are gone or differ, and insert those that are new or differ.
        let outdated = self
            .changes
            .iter()
            .filter(|(name, change)| next.changes.get(*name) != Some(change));
        let outdated: Vec<String> = outdated.map(|(name, _)| sql.literal(name)).collect();
        if !outdated.is_empty() {
            statements.push(format!("DELETE FROM idem_changes WHERE {}", one_of("name", outdated)));
        }
        for (name, change) in &next.changes {
            if self.changes.get(name) != Some(change) {
                statements.push(insert_change::<DB>(change));
            }
        }

        // Send several statements in each round trip.
        statements.extend_from_slice(also);
        for chunk in statements.chunks(20) {
            DB::query(conn, chunk.join("; ")).await?;
        }
        Ok(true)
    }
}

fn write_record<DB: Backend>(consumer: &str, record: &ConsumerRecord, revision: i64) -> String {
    let sql = DB::SYNTAX;
    let consumer = sql.literal(consumer);
    let json = sql.literal(&serde_json::to_string(record).unwrap_or_default());
    let retain = or_null(record.windows.retain);
    let business_retain = or_null(record.windows.business_retain);
    let letter_retain = or_null(record.windows.letter_retain);
    format!(
        "INSERT INTO idem_declarations (consumer, version, revision, retain, business_retain, letter_retain, record) \
         VALUES ({consumer}, {VERSION}, {revision}, {retain}, {business_retain}, {letter_retain}, {json}) \
         {} version = {VERSION}, revision = {revision}, retain = {retain}, business_retain = {business_retain}, \
         letter_retain = {letter_retain}, record = {json}",
        (sql.or_update)("consumer")
    )
}

fn insert_change<DB: Backend>(change: &Change) -> String {
    let sql = DB::SYNTAX;
    format!(
        "INSERT INTO idem_changes (name, description, seen_at, accepted_at, accepted_by) VALUES ({}, {}, {}, {}, {})",
        sql.literal(&change.name),
        sql.literal(&change.description),
        milliseconds(change.seen),
        or_null(change.accepted.map(milliseconds)),
        sql.literal_or_null(change.accepted_by.as_deref()),
    )
}

pub(crate) fn failed(error: sqlx::Error) -> Error {
    Error::database(Step::Declarations)(error)
}
