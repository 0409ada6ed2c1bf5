//! Lets an operator look up and change idem's tables. The console and the command line are built on this module.
//!
//! [`Operator`] reads claims. `Actions`, with the features `effects` and `outbox`, plans, applies and records every
//! change that an operator can make.
//!
//! ```
//! # use idem_runtime as idem;
//! use idem::operator::{Effort, Operator, Table};
//!
//! async fn print_consumers<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> sqlx::Result<()> {
//!     let status = Operator::new(pool).status(Table::Plain, Effort::BySize).await?;
//!     for consumer in status.consumers {
//!         println!("{}: {:?} claims", consumer.name, consumer.rows);
//!     }
//!     Ok(())
//! }
//! ```

#[cfg(all(feature = "effects", feature = "outbox"))]
mod actions;
mod entry;
pub(crate) mod forms;
#[cfg(all(feature = "metrics", feature = "effects", feature = "outbox"))]
mod gauges;
mod rates;

use std::time::Duration;

use futures_util::TryFutureExt as _;
use sqlx::Pool;
use sqlx::pool::PoolOptions;

use crate::backend::Backend;
use crate::backend::operations::Size;
pub use crate::backend::operations::{Consumer, Table, Timestamp};
use crate::backend::query::Row;
use crate::backend::script::Script;
use crate::backend::syntax::one_of;
#[cfg(all(feature = "effects", feature = "outbox"))]
pub use crate::features::finished::{
    call::CallOutcome,
    cancellation::Cancellation,
    entry::{Finished, FinishedCall},
};
pub use crate::features::history::entry::{Action, Record};
pub use crate::operating::operator::entry::{Claim, Effort, Shape, State, Status, Unprocessed};
#[cfg(all(feature = "metrics", feature = "effects", feature = "outbox"))]
#[doc(hidden)]
pub use crate::operating::operator::gauges::measure;
pub use crate::operating::operator::rates::Rate;
#[cfg(all(feature = "effects", feature = "outbox"))]
pub use crate::operating::{
    operator::actions::Actions,
    operator::actions::adopt::AdoptionPlan,
    operator::actions::change::{Change, Preview, Progress},
    operator::actions::correct::CorrectionPlan,
    operator::actions::erase::{ErasurePlan, KeyMatch, Matches},
    operator::actions::events::{EventAction, EventGroup, EventPlan},
    operator::actions::forget::ForgetPlan,
    operator::actions::forget::period::ForgetPeriodPlan,
    operator::actions::inbox::{InboxAction, InboxPlan},
    operator::actions::jobs::entry::{Job, JobProgress, JobState},
    operator::actions::letters::{LetterAction, LetterPlan},
    operator::actions::outcome::{ActionError, Applied, Disposition, Objection, ObjectionKind},
    operator::actions::rerun::{LeftOut, Payload, Rerun, RerunPlan},
    operator::actions::search::{Mentions, Scope},
    operator::actions::settle::{Settlement, SettlementPlan},
    operator::actions::trace::Trace,
};
pub use crate::util::codes::refusal::Refusal;
use crate::util::codes::{self, ErrorClass};
use crate::util::erased::erased;
use crate::util::sqlx_internals::Sqlx;

/// The SQL condition that a claim's message was dead-lettered. Such a claim has a tombstone, a marker that starts with
/// `!`, in its `result` column. No handler's stored value starts with `!`.
const IS_GIVEN_UP: &str = "coalesce(result, '') LIKE '!%:given_up:%'";
/// The SQL condition that a claim's dead letter was dropped or archived.
const IS_DISCARDED: &str = "coalesce(result, '') LIKE '!%:discarded:%'";

/// The SQL condition that a claim is for a business key. These keys start with `|`, and a range can use the primary
/// key.
pub(crate) const IS_BUSINESS_KEY: &str = "message_id >= '|' AND message_id < '}'";

/// Reads and removes claims. No read takes a lock that a consumer could wait for.
///
/// Every method fails with the database's own error, which [`Refusal::of`] classifies.
#[derive(Debug)]
pub struct Operator<DB: Backend> {
    pool: Pool<DB>,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Operator<DB> {
    /// Creates an operator for the tables that this pool reaches.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// Limits waits for locks on MySQL and MariaDB, by setting `after_connect`. The other databases have a connection
    /// option for that, so their options are returned unchanged.
    #[must_use]
    pub fn limit_waits(options: PoolOptions<DB>, limit: Duration) -> PoolOptions<DB> {
        let Some(statement) = DB::OPERATOR_SQL.limit_waits else {
            return options;
        };
        let seconds = limit.as_millis().div_ceil(1000).max(1);
        options.after_connect(move |conn, _| Box::pin(DB::query(conn, statement(seconds)).map_ok(drop)))
    }

    /// Finds out which claims tables exist, and which columns and indexes they have.
    pub async fn shape(&self) -> sqlx::Result<Shape> {
        let sql = DB::OPERATOR_SQL;
        let columns = self.select(sql.columns, |row| row.text(0)).await?;
        let row = self.row(sql.shape).await?;
        let current = [
            "consumer",
            "message_id",
            "processed_at",
            "version",
            "fingerprint",
            "result",
        ];
        let mut missing_columns = [&current, sql.extra_columns].concat();
        missing_columns.retain(|wanted| !columns.iter().any(|name| name == wanted));
        Ok(Shape {
            columns,
            missing_columns,
            has_index: row.number(1)? != 0,
            has_days: row.number(2)? != 0,
            place: (sql.place)(&row.text(0)?),
            is_in_memory: DB::SYNTAX.is_embedded && row.text(0)?.is_empty(),
        })
    }

    /// Returns the time by the database's clock, in RFC 3339 format.
    pub async fn now(&self) -> sqlx::Result<String> {
        let now = (DB::OPERATOR_SQL.rfc3339)(DB::OPERATOR_SQL.now);
        self.row(&format!("SELECT {now}")).await?.text(0)
    }

    /// Measures a table, and counts or estimates each consumer's claims in it.
    pub async fn status(&self, table: Table, effort: Effort) -> sqlx::Result<Status> {
        /// Counting a table of this many bytes takes about a second.
        const LARGE: u64 = 512 * 1024 * 1024;
        let row = self.row(&(DB::OPERATOR_SQL.size)(table)).await?;
        let bytes = unsigned(&*row, 0)?.unwrap_or(0);
        let rows = unsigned(&*row, 1)?;

        let may_estimate = DB::OPERATOR_SQL.can_estimate && effort != Effort::Exact;
        let mut is_estimate = may_estimate && (effort == Effort::Estimate || bytes > LARGE);
        let consumers = loop {
            let estimate_from = if is_estimate { Some(Size { bytes, rows }) } else { None };
            match DB::claims_by_consumer(&self.pool, table, estimate_from).await {
                // The exact count timed out, so fall back to an estimate.
                Err(error)
                    if may_estimate && !is_estimate && codes::classify(&error) == ErrorClass::StatementTimeout =>
                {
                    is_estimate = true;
                }
                consumers => break consumers?,
            }
        };

        // Prefer the sum of the consumers' counts. If one is unknown, use the database's own estimate.
        let known: Option<u64> = consumers.iter().map(|consumer| consumer.rows).sum();
        Ok(Status {
            table,
            bytes,
            is_estimate,
            rows: known.or(rows),
            consumers,
        })
    }

    /// Returns the names of the first `limit` consumers that have claims, sorted. Each name costs one index lookup.
    pub async fn consumers(&self, table: Table, limit: usize) -> sqlx::Result<Vec<String>> {
        let table = table.name();
        let mut names = Vec::new();
        while names.len() < limit {
            let last = (DB::OPERATOR_SQL.text)(names.last().map_or("", String::as_str));
            let next = format!("SELECT consumer FROM {table} WHERE consumer > {last} ORDER BY consumer LIMIT 1");
            match self.select(&next, |row| lossy(row, 0)).await?.pop().flatten() {
                // Fail if a name comes back twice. A name that is not stored as valid text can sort before its stored
                // form once it is decoded, and this loop would then find it forever.
                Some(name) if names.contains(&name) => {
                    return Err(sqlx::Error::Decode(
                        format!("the consumer {name:?} is not stored as valid text").into(),
                    ));
                }
                Some(name) => names.push(name),
                None => break,
            }
        }
        Ok(names)
    }

    /// Finds a consumer's claims with this key. Pass the key in its stored form, in which a business key starts with
    /// `|`. The table by days returns several claims if the producer used the key on several days.
    pub async fn find(&self, table: Table, consumer: &str, key: &str) -> sqlx::Result<Vec<Claim>> {
        self.claims(table, &Self::is_claim(consumer, key)).await
    }

    /// Like [`find`](Self::find), for each of these keys in each of these consumers.
    pub async fn find_among(&self, table: Table, consumers: &[String], keys: &[String]) -> sqlx::Result<Vec<Claim>> {
        let among = |column, texts: &[String]| one_of(column, texts.iter().map(|text| DB::SYNTAX.literal(text)));
        let condition = format!("{} AND {}", among("consumer", consumers), among("message_id", keys));
        self.claims(table, &condition).await
    }

    /// Counts how many claims each of the first `limit` consumers wrote in each of the last `minutes`.
    ///
    /// In the plain table, this reads only the claims of that period. In the table by days, it reads all claims dated
    /// yesterday or later, and does not count claims with an earlier date.
    pub async fn rates(&self, table: Table, limit: usize, minutes: u16) -> sqlx::Result<Vec<Rate>> {
        rates::read(&self.pool, table, self.consumers(table, limit).await?, minutes).await
    }

    /// Reads the claims that meet an SQL condition, oldest first.
    async fn claims(&self, table: Table, condition: &str) -> sqlx::Result<Vec<Claim>> {
        // Only the plain table has versions, and only the other one has days.
        let columns = match table {
            Table::Plain => "version, NULL",
            Table::ByDay => "NULL, CAST(day AS text)",
        };

        // `time` expands to two columns, so `fingerprint` is column 2.
        let select = format!(
            "SELECT {}, fingerprint, result, {columns}, consumer, message_id FROM {} WHERE {condition} ORDER BY processed_at",
            Self::time("processed_at"),
            table.name(),
        );
        let read = |row: &dyn Row| {
            let claim = Claim {
                table,
                consumer: lossy(row, 6)?.unwrap_or_default(),
                key: lossy(row, 7)?.unwrap_or_default(),
                day: row.optional_text(5)?,
                processed_at: time(row, 0)?.unwrap_or_default(),
                fingerprint: row.optional_bytes(2)?.map(hex::encode),
                state: State::Done,
                version: row.optional_number(4)?,
                next_version: None,
                result: lossy(row, 3)?,
                unprocessed: Vec::new(),
            };

            // Correct the state if `result` marks the message as dead-lettered or discarded.
            Ok(claim.with_tombstones())
        };
        self.select(&select, read).await
    }

    /// Whether any of the consumer's claims is for a business key.
    pub async fn has_business_keys(&self, table: Table, consumer: &str) -> sqlx::Result<bool> {
        let table = table.name();
        let consumer = (DB::OPERATOR_SQL.text)(consumer);
        let first = format!("SELECT 1 FROM {table} WHERE consumer = {consumer} AND {IS_BUSINESS_KEY} LIMIT 1");
        Ok(!self.rows(&first).await?.is_empty())
    }

    /// Fails if the user may not delete claims. Deletes nothing.
    pub async fn check_right_to_delete(&self) -> sqlx::Result<()> {
        if DB::OPERATOR_SQL.has_rights {
            let explain = "EXPLAIN DELETE FROM processed_messages WHERE consumer = '' AND message_id = ''";
            self.rows(explain).await?;
        }
        Ok(())
    }

    /// Removes a claim, so that **the next delivery of its message runs again**. Returns the number of removed rows.
    /// That is 0 if the claim is already gone, or if its message is dead-lettered: a dead letter cannot be replayed
    /// without its claim.
    pub async fn forget(&self, claim: &Claim) -> sqlx::Result<u64> {
        let mut tx = self.begin().await?;
        let deleted = DB::query(&mut tx, Self::delete(claim)).await?;
        tx.commit().await?;
        Ok(deleted.changed)
    }

    /// Begins a transaction for a change, with a limit on lock waits where that is set for each transaction.
    ///
    /// The change is not auto-committed, so a call that is cancelled while it waits for a lock removes nothing.
    async fn begin(&self) -> sqlx::Result<sqlx::Transaction<'static, DB>> {
        let mut tx = erased(self.pool.begin()).await?;
        if let Some(limit) = DB::OPERATOR_SQL.limit_wait {
            DB::run(&mut tx, limit).await?;
        }
        Ok(tx)
    }

    /// Builds the DELETE for a claim, which spares a dead-lettered claim. The caller may append more conditions with
    /// `AND`.
    fn delete(claim: &Claim) -> String {
        let mut is_claim = Self::is_claim(&claim.consumer, &claim.key);
        if let Some(day) = &claim.day {
            is_claim = format!("{is_claim} AND day = {}", DB::SYNTAX.literal(day));
        }
        format!(
            "DELETE FROM {} WHERE {is_claim} AND NOT ({IS_GIVEN_UP})",
            claim.table.name()
        )
    }

    /// Counts each consumer's claims in one statement. To estimate instead, pass a sampling clause as `sample`, which
    /// is put after the table's name, and the factor to multiply the counts by as `scale`.
    pub(crate) async fn count(&self, table: Table, sample: &str, scale: f64) -> sqlx::Result<Vec<Consumer>> {
        let counts = Self::counts(table);
        let table = table.name();
        let select = format!("SELECT consumer, {counts} FROM {table} {sample} GROUP BY consumer ORDER BY consumer");
        self.select(&select, |row| consumer(row, scale)).await
    }

    /// Builds the SQL aggregates that [`consumer`] expects in the columns after the consumer's name. They count all
    /// claims, business keys, keys with versions, dead-lettered and discarded messages, and the claims of the last hour
    /// and day. The oldest and the newest time follow.
    pub(crate) fn counts(table: Table) -> String {
        // Count a claim as an aggregate (a key with versions) only if its `version` is real. A dead-lettered claim
        // without a version gets a placeholder there, which keeps pruners from removing it. Its `result` then starts
        // with `!:`.
        let is_aggregate = match table {
            Table::Plain => "version IS NOT NULL AND coalesce(result, '') NOT LIKE '!:%'",
            Table::ByDay => "1 = 0",
        };
        let conditions = [
            "substr(message_id, 1, 1) = '|'",
            is_aggregate,
            IS_GIVEN_UP,
            &format!("{IS_DISCARDED} AND NOT ({IS_GIVEN_UP})"),
            &(DB::OPERATOR_SQL.within_last)("hour"),
            &(DB::OPERATOR_SQL.within_last)("day"),
        ];
        let counts = conditions.map(|condition| format!("count(CASE WHEN {condition} THEN 1 END)"));
        let oldest = Self::time("min(processed_at)");
        let newest = Self::time("max(processed_at)");
        format!("count(*), {}, {oldest}, {newest}", counts.join(", "))
    }

    /// Builds the two columns that [`time`] reads: a time expression as RFC 3339 text, and its age in seconds.
    pub(crate) fn time(time: &str) -> String {
        format!("{}, {}", (DB::OPERATOR_SQL.rfc3339)(time), (DB::OPERATOR_SQL.age)(time))
    }

    /// Builds the SQL condition that selects this consumer's claims with this key.
    fn is_claim(consumer: &str, key: &str) -> String {
        let consumer = (DB::OPERATOR_SQL.text)(consumer);
        let key = (DB::OPERATOR_SQL.text)(key);
        format!("consumer = {consumer} AND message_id = {key}")
    }

    async fn rows(&self, select: &str) -> sqlx::Result<Vec<Box<dyn Row>>> {
        let mut conn = Sqlx::acquire(&self.pool).await?;
        Ok(DB::query(&mut conn, Script::read(select)).await?.rows)
    }

    pub(crate) async fn row(&self, select: &str) -> sqlx::Result<Box<dyn Row>> {
        self.rows(select).await?.pop().ok_or(sqlx::Error::RowNotFound)
    }

    async fn select<T>(&self, select: &str, read: impl Fn(&dyn Row) -> sqlx::Result<T>) -> sqlx::Result<Vec<T>> {
        self.rows(select).await?.iter().map(|row| read(&**row)).collect()
    }
}

/// Reads a consumer's name and the counts of [`Operator::counts`] from a row, and multiplies the counts by `scale`.
#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a count is not negative, and far below 2^53"
)]
pub(crate) fn consumer(row: &dyn Row, scale: f64) -> sqlx::Result<Consumer> {
    let count = |column| {
        row.number(column)
            .map(|sampled| Some((sampled as f64 * scale).round() as u64))
    };
    Ok(Consumer {
        name: lossy(row, 0)?.unwrap_or_default(),
        rows: count(1)?,
        business_keys: count(2)?,
        versions: count(3)?,
        given_up: count(4)?,
        discarded: count(5)?,
        last_hour: count(6)?,
        last_day: count(7)?,
        oldest: time(row, 8)?,
        newest: time(row, 10)?,
    })
}

/// Reads a time from `column`, and its age from the next column. Returns `None` if the time is NULL.
pub(crate) fn time(row: &dyn Row, column: usize) -> sqlx::Result<Option<Timestamp>> {
    let age_seconds = row.number(column + 1)?;
    Ok(row
        .optional_text(column)?
        .map(|rfc3339| Timestamp { rfc3339, age_seconds }))
}

fn unsigned(row: &dyn Row, column: usize) -> sqlx::Result<Option<u64>> {
    Ok(row
        .optional_number(column)?
        .map(|number| number.try_into().unwrap_or(0)))
}

/// Reads text from a column that may hold any bytes.
fn lossy(row: &dyn Row, column: usize) -> sqlx::Result<Option<String>> {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    row.optional_text(column)
        .or_else(|_| Ok(row.optional_bytes(column)?.map(text)))
}
