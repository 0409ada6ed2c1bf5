//! What an operator asks about claims and changes in them. The command line is built on this module, and on
//! [`DeadLetters`](crate::DeadLetters) and its like for the other tables.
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

mod rates;

use std::time::Duration;

use futures_util::TryFutureExt as _;
use sqlx::Pool;
use sqlx::pool::PoolOptions;

use crate::backend::Backend;
use crate::backend::operations::Size;
pub use crate::backend::operations::{Consumer, Table, Timestamp};
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
pub use crate::codes::Refusal;
use crate::message::tombstone::{PINNED, Tombstone};
pub use crate::operator::rates::Rate;

/// The conditions that a claim has a [`Tombstone`] in this state. No stored value starts with `!`.
const IS_GIVEN_UP: &str = "coalesce(result, '') LIKE '!%:given_up:%'";
const IS_DISCARDED: &str = "coalesce(result, '') LIKE '!%:discarded:%'";

/// The range of the primary key that holds a consumer's business keys.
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
    /// An operator for the tables that this pool reaches.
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

    /// Which tables of claims exist, and what they have.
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

    /// The time by the database's clock, in RFC 3339 format.
    pub async fn now(&self) -> sqlx::Result<String> {
        let now = (DB::OPERATOR_SQL.rfc3339)(DB::OPERATOR_SQL.now);
        self.row(&format!("SELECT {now}")).await?.text(0)
    }

    /// The size of a table, and each consumer's claims in it.
    pub async fn status(&self, table: Table, effort: Effort) -> sqlx::Result<Status> {
        /// Counting a table of this many bytes takes about a second.
        const LARGE: u64 = 512 * 1024 * 1024;
        let row = self.row(&(DB::OPERATOR_SQL.size)(table)).await?;
        let (bytes, rows) = (unsigned(&*row, 0)?.unwrap_or(0), unsigned(&*row, 1)?);
        let is_estimate =
            DB::OPERATOR_SQL.can_estimate && (effort == Effort::Estimate || effort == Effort::BySize && bytes > LARGE);
        let consumers = DB::claims_by_consumer(&self.pool, table, is_estimate.then_some(Size { bytes, rows })).await?;
        let known: Option<u64> = consumers.iter().map(|consumer| consumer.rows).sum();
        Ok(Status {
            table,
            bytes,
            is_estimate,
            rows: known.or(rows),
            consumers,
        })
    }

    /// The names of the first `limit` consumers with claims, in order. Costs one look-up in the index for each.
    pub async fn consumers(&self, table: Table, limit: usize) -> sqlx::Result<Vec<String>> {
        let (table, mut names) = (table.name(), Vec::new());
        while names.len() < limit {
            let last = (DB::OPERATOR_SQL.text)(names.last().map_or("", String::as_str));
            let next = format!("SELECT consumer FROM {table} WHERE consumer > {last} ORDER BY consumer LIMIT 1");
            match self.select(&next, |row| lossy(row, 0)).await?.pop().flatten() {
                // A name that is not stored as valid text would be found again and again.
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

    /// The claims with this key, as it is stored: a business key starts with `|`. The table by days has several if the
    /// producer used the key on several days.
    pub async fn find(&self, table: Table, consumer: &str, key: &str) -> sqlx::Result<Vec<Claim>> {
        self.claims(table, &Self::is_claim(consumer, key)).await
    }

    /// Like [`find`](Self::find), for each of these keys in each of these consumers.
    pub async fn find_among(&self, table: Table, consumers: &[String], keys: &[String]) -> sqlx::Result<Vec<Claim>> {
        let among = |column, texts: &[String]| one_of(column, texts.iter().map(|text| DB::SYNTAX.text(text)));
        let condition = format!("{} AND {}", among("consumer", consumers), among("message_id", keys));
        self.claims(table, &condition).await
    }

    /// How many claims each of the first `limit` consumers has written in each of the last `minutes`. It reads the
    /// claims of that time. In the table by days, it reads all claims of yesterday and later days, and counts no others.
    pub async fn rates(&self, table: Table, limit: usize, minutes: u16) -> sqlx::Result<Vec<Rate>> {
        rates::read(&self.pool, table, self.consumers(table, limit).await?, minutes).await
    }

    async fn claims(&self, table: Table, condition: &str) -> sqlx::Result<Vec<Claim>> {
        let columns = match table {
            Table::Plain => "version, NULL",
            Table::ByDay => "NULL, CAST(day AS text)",
        };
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
            Ok(claim.with_tombstones())
        };
        self.select(&select, read).await
    }

    /// Whether any of the consumer's claims is for a business key.
    pub async fn has_business_keys(&self, table: Table, consumer: &str) -> sqlx::Result<bool> {
        let (table, consumer) = (table.name(), (DB::OPERATOR_SQL.text)(consumer));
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

    /// Removes a claim, so that **the next delivery of its message runs again**. Returns how many rows were removed:
    /// none if the claim is gone already, or is given up, since its dead letter cannot be replayed without it.
    pub async fn forget(&self, claim: &Claim) -> sqlx::Result<u64> {
        let (table, mut is_claim) = (claim.table.name(), Self::is_claim(&claim.consumer, &claim.key));
        if let Some(day) = &claim.day {
            is_claim = format!("{is_claim} AND day = {}", DB::SYNTAX.text(day));
        }
        // COMMIT is sent separately, so that a call which is cancelled while it waits for a lock removes nothing.
        let mut tx = self.pool.begin().await?;
        if let Some(limit) = DB::OPERATOR_SQL.limit_wait {
            DB::run(&mut tx, limit).await?;
        }
        let deleted = DB::query(
            &mut tx,
            format!("DELETE FROM {table} WHERE {is_claim} AND NOT ({IS_GIVEN_UP})"),
        )
        .await?;
        tx.commit().await?;
        Ok(deleted.changed)
    }

    /// Counts each consumer's claims in one statement. `sample` follows the table's name, and `scale` extrapolates.
    pub(crate) async fn count(&self, table: Table, sample: &str, scale: f64) -> sqlx::Result<Vec<Consumer>> {
        let (counts, table) = (Self::counts(table), table.name());
        let select = format!("SELECT consumer, {counts} FROM {table} {sample} GROUP BY consumer ORDER BY consumer");
        self.select(&select, |row| consumer(row, scale)).await
    }

    /// The aggregates that [`consumer`] reads after the name.
    pub(crate) fn counts(table: Table) -> String {
        // A claim whose tombstone has no version is not an aggregate's: its `version` only keeps pruners away.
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
        let (oldest, newest) = (Self::time("min(processed_at)"), Self::time("max(processed_at)"));
        format!("count(*), {}, {oldest}, {newest}", counts.join(", "))
    }

    /// The two columns that [`time`] reads.
    pub(crate) fn time(time: &str) -> String {
        format!("{}, {}", (DB::OPERATOR_SQL.rfc3339)(time), (DB::OPERATOR_SQL.age)(time))
    }

    fn is_claim(consumer: &str, key: &str) -> String {
        let (consumer, key) = ((DB::OPERATOR_SQL.text)(consumer), (DB::OPERATOR_SQL.text)(key));
        format!("consumer = {consumer} AND message_id = {key}")
    }

    async fn rows(&self, select: &str) -> sqlx::Result<Vec<Box<dyn Row>>> {
        let mut conn = self.pool.acquire().await?;
        Ok(DB::query(&mut conn, DB::SYNTAX.read(select)).await?.rows)
    }

    pub(crate) async fn row(&self, select: &str) -> sqlx::Result<Box<dyn Row>> {
        self.rows(select).await?.pop().ok_or(sqlx::Error::RowNotFound)
    }

    async fn select<T>(&self, select: &str, read: impl Fn(&dyn Row) -> sqlx::Result<T>) -> sqlx::Result<Vec<T>> {
        self.rows(select).await?.iter().map(|row| read(&**row)).collect()
    }
}

#[allow(
    clippy::cast_precision_loss,
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "a count is not negative, and far below 2^53"
)]
pub(crate) fn consumer(row: &dyn Row, scale: f64) -> sqlx::Result<Consumer> {
    let count = |column| row.number(column).map(|it| Some((it as f64 * scale).round() as u64));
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

pub(crate) fn time(row: &dyn Row, column: usize) -> sqlx::Result<Option<Timestamp>> {
    let age_seconds = row.number(column + 1)?;
    Ok(row
        .optional_text(column)?
        .map(|rfc3339| Timestamp { rfc3339, age_seconds }))
}

fn unsigned(row: &dyn Row, column: usize) -> sqlx::Result<Option<u64>> {
    Ok(row.optional_number(column)?.map(|it| it.try_into().unwrap_or(0)))
}

/// Reads text from a column that may hold any bytes.
fn lossy(row: &dyn Row, column: usize) -> sqlx::Result<Option<String>> {
    let text = |bytes: Vec<u8>| String::from_utf8_lossy(&bytes).into_owned();
    row.optional_text(column)
        .or_else(|_| Ok(row.optional_bytes(column)?.map(text)))
}

/// Which tables of claims exist, and what they have.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Shape {
    /// The columns of `processed_messages`; empty if the table is missing.
    pub columns: Vec<String>,
    /// The columns of an up-to-date table that this one lacks.
    pub missing_columns: Vec<&'static str>,
    /// Whether the pruner's index on `processed_at` exists.
    pub has_index: bool,
    /// Whether the table by days exists.
    pub has_days: bool,
    /// Where the tables were looked for, in words: the search path, the database or the file.
    pub place: String,
    /// Whether the database has no file, and ends with this process.
    pub is_in_memory: bool,
}

impl Shape {
    /// The tables in which to look for a claim.
    pub fn tables(&self) -> impl Iterator<Item = Table> + use<> {
        [Table::Plain].into_iter().chain(self.has_days.then_some(Table::ByDay))
    }
}

/// Whether [`Operator::status`] counts or estimates. On SQLite it always counts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum Effort {
    /// Counts a table of up to 512 MiB, and estimates a larger one.
    BySize,
    /// Reads the whole table.
    Exact,
    /// Reads little, whatever the table's size.
    Estimate,
}

/// What a table of claims holds.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Status {
    /// The table that was read.
    pub table: Table,
    /// Its size, including its indexes; on SQLite, the size of the whole file.
    pub bytes: u64,
    /// Whether the figures are estimated.
    pub is_estimate: bool,
    /// How many claims it has, if that is known.
    pub rows: Option<u64>,
    /// The consumers with claims, in the order of their names.
    pub consumers: Vec<Consumer>,
}

/// A consumer's record of a message, a business key or an aggregate.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Claim {
    /// The table that holds the claim.
    pub table: Table,
    /// The consumer's name.
    pub consumer: String,
    /// The key, as it is stored.
    pub key: String,
    /// The day, such as `2026-11-30`, in the table by days.
    pub day: Option<String>,
    /// When the row was last written.
    pub processed_at: Timestamp,
    /// The message's fingerprint, in hexadecimal.
    pub fingerprint: Option<String>,
    /// An aggregate is given up if any of its versions is, and otherwise discarded if any is.
    pub state: State,
    /// The version of an aggregate.
    pub version: Option<i64>,
    /// The lowest version that is not stale. It replaces `version` while a version is given up, because the row then
    /// does not say whether the one before was applied or merely precedes the first.
    pub next_version: Option<i64>,
    /// The handler's stored result, as JSON.
    pub result: Option<String>,
    /// The messages of this claim that were given up or discarded.
    pub unprocessed: Vec<Unprocessed>,
}

impl Claim {
    /// Whether the row holds the version of an aggregate.
    #[must_use]
    pub fn is_aggregate(&self) -> bool {
        self.version.is_some() || self.unprocessed.iter().any(|message| message.version.is_some())
    }

    /// Reinterprets `result` and `version` if they hold tombstones.
    fn with_tombstones(mut self) -> Self {
        let tombstones = Tombstone::all(self.result.as_deref().unwrap_or_default().as_bytes());
        if tombstones.is_empty() {
            return self;
        }
        let state = |is_discarded| if is_discarded { State::Discarded } else { State::GivenUp };
        let unprocessed = tombstones.iter().map(|tombstone| Unprocessed {
            state: state(tombstone.is_discarded),
            version: tombstone.version,
            attempts: tombstone.attempts,
        });
        self.unprocessed = unprocessed.collect();
        self.state = state(tombstones.iter().all(|tombstone| tombstone.is_discarded));
        self.result = None;
        self.version.take_if(|version| [i64::MIN, PINNED].contains(version));
        if self.state == State::GivenUp {
            self.next_version = self.version.take().map(|version| version + 1);
        }
        self
    }
}

/// What has become of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum State {
    /// The message has taken effect.
    Done,
    /// The message waits in a dead letter.
    GivenUp,
    /// The message's dead letter was dropped or archived.
    Discarded,
}

impl State {
    /// `done`, `given_up` or `discarded`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Done => "done",
            Self::GivenUp => "given_up",
            Self::Discarded => "discarded",
        }
    }
}

/// A message that was given up or discarded.
#[derive(Debug, Clone, Copy)]
#[non_exhaustive]
pub struct Unprocessed {
    /// Which of the two happened.
    pub state: State,
    /// The message's version, if it belongs to an aggregate.
    pub version: Option<i64>,
    /// How often the message was tried.
    pub attempts: u32,
}
