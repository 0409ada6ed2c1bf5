//! The statements on a message's row in `idem_attempts`. Each is committed by itself, so it outlives a crash.

use std::collections::BTreeMap;
use std::sync::Once;
use std::time::Duration;

use crate::backend::letters::span;
use crate::backend::query::{QueryResult, Row};
use crate::backend::syntax::{Syntax, one_of};
use crate::error::Error;
use crate::features::dead_letters::queries::{attempts_row, read_all};
use crate::message::key::Identity;
use crate::util::warn::warn_or_print;

const INSERT: &str =
    "INSERT INTO idem_attempts (consumer, message_id, version, failures, crashes, run, first_at, last_at)";
const KEY: &str = "consumer, message_id, version";

/// What has happened to a message so far.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Count {
    pub(crate) failures: u32,
    /// How many deliveries in a row ran alone and never ended.
    pub(crate) crashes: u32,
    /// The id of the delivery that started and has no recorded end.
    pub(crate) run: Option<i64>,
    pub(crate) first_at: Option<i64>,
    pub(crate) age: Duration,
}

impl Count {
    const COLUMNS: &str = "failures, crashes, run, first_at, last_at - first_at";

    /// Reads the row that a statement returned. Returns `None` if the message has a claim, so nothing was counted.
    pub(crate) fn from_result(result: &QueryResult) -> Result<Option<Self>, Error> {
        if result.is_cut_short {
            warn_of_uncounted_attempts();
        }
        Ok(read_all(result, Self::read)?.into_iter().next())
    }

    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            failures: row.count(0)?,
            crashes: row.count(1)?,
            run: row.optional_number(2)?,
            first_at: row.optional_number(3)?,
            age: span(row.number(4)?),
        })
    }
}

/// Warns once in a process that the statement which counts an attempt never reached the server.
fn warn_of_uncounted_attempts() {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        let remedy = "a pooler such as PgDog dropped the statements that were sent in one query with BEGIN, so a \
            failing message never becomes a dead letter. Connect this pool to the server directly, or through \
            pgbouncer";
        warn_or_print!(format!("attempts are not counted: {remedy}"); remedy, "attempts are not counted");
    });
}

/// Builds the SQL statements for one message's row in `idem_attempts`.
pub(crate) struct Counts {
    sql: &'static Syntax,
    /// The values of the primary key: the consumer, the message and the version.
    key: [String; 3],
    /// The condition for the row.
    row: String,
    /// The condition for the message's claim, in any state.
    claim: String,
}

impl Counts {
    pub(crate) fn new(sql: &'static Syntax, identity: Identity<'_>) -> Self {
        let consumer = sql.literal(identity.consumer);
        let key = sql.literal(identity.key);
        let message = format!("consumer = {consumer} AND message_id = {key}");
        let (version, claim) = match identity.version {
            Some(version) => (
                version.to_string(),
                format!("{message} AND (version >= {version} OR result LIKE '%!{version}:%')"),
            ),
            None => ("-".to_owned(), message),
        };
        Self {
            sql,
            key: [consumer, key, format!("'{version}'")],
            row: attempts_row(sql, identity),
            claim,
        }
    }

    pub(super) fn key(&self) -> &[String; 3] {
        &self.key
    }

    /// Returns SQL that inserts a row with the given run id for each message that has no row yet. It returns the run id
    /// in each message's row, which tells the caller whose rows were inserted.
    pub(super) fn start_all(sql: &Syntax, starts: &[(&Self, i64)]) -> String {
        let row = |(counts, run): &(&Self, i64)| {
            format!("({}, 0, 0, {run}, {now}, {now})", counts.key.join(", "), now = sql.now)
        };
        format!(
            "{INSERT} VALUES {} {} crashes = idem_attempts.crashes {}",
            starts.iter().map(row).collect::<Vec<_>>().join(", "),
            (sql.or_update)(KEY),
            (sql.returning)("run", "idem_attempts", &Self::rows(starts)),
        )
    }

    /// Returns a DELETE for these messages' rows. It skips a row in which another delivery has since stored its run id.
    pub(super) fn delete_all(starts: &[(&Self, i64)]) -> String {
        let runs = one_of("run", starts.iter().map(|(_, run)| run));
        format!("DELETE FROM idem_attempts WHERE {} AND {runs}", Self::rows(starts))
    }

    /// Returns the SQL condition for the rows of these messages. It uses `IN` lists, which are much cheaper to plan
    /// than one `OR` for each message.
    fn rows(starts: &[(&Self, i64)]) -> String {
        let mut messages = BTreeMap::<_, Vec<_>>::new();
        for [consumer, message, version] in starts.iter().map(|(counts, _)| &counts.key) {
            messages.entry((consumer, version)).or_default().push(message);
        }
        let list = |((consumer, version), messages)| {
            let messages = one_of("message_id", messages);
            format!("consumer = {consumer} AND version = {version} AND {messages}")
        };
        format!("({})", messages.into_iter().map(list).collect::<Vec<_>>().join(" OR "))
    }

    /// Records that a redelivery starts, unless an earlier one has not ended.
    pub(crate) fn start(&self, run: i64) -> String {
        let changes = format!("run = coalesce(idem_attempts.run, {run})");
        self.upsert(&format!("0, 0, {run}"), &changes)
    }

    /// Records that a message starts to run alone in its process, and counts a crash in advance, since a real crash
    /// could not be recorded afterwards. A delivery that ends resets that count.
    pub(crate) fn start_alone(&self, run: i64) -> String {
        let changes = format!("crashes = idem_attempts.crashes + 1, run = {run}");
        self.upsert(&format!("0, 1, {run}"), &changes)
    }

    /// Records that the body returned: resets the count of crashes, and adds `charge` to the failures.
    pub(crate) fn end(&self, charge: i64) -> String {
        let now = self.sql.now;
        let sum = format!("idem_attempts.failures + {charge}");
        let changes = format!(
            "first_at = CASE WHEN idem_attempts.failures = 0 THEN {now} ELSE idem_attempts.first_at END, \
             failures = CASE WHEN {sum} > 0 THEN {sum} ELSE 0 END, crashes = 0, run = NULL"
        );
        self.upsert(&format!("{}, 0, NULL", charge.max(0)), &changes)
    }

    /// Undoes [`start`](Self::start), for a delivery whose body did not run.
    pub(crate) fn give_back(&self, run: i64) -> String {
        format!("UPDATE idem_attempts SET run = NULL WHERE {} AND run = {run}", self.row)
    }

    /// Undoes the crash that [`start_alone`](Self::start_alone) counted. The message still has to run alone next time.
    pub(crate) fn give_back_crash(&self) -> String {
        let row = &self.row;
        format!("UPDATE idem_attempts SET crashes = crashes - 1 WHERE {row} AND crashes > 0")
    }

    /// Records that the delivery with this run id ended without a crash. If another delivery has started since, its run
    /// id stays in the row.
    pub(crate) fn clear(&self, run: i64) -> String {
        let row = &self.row;
        format!("UPDATE idem_attempts SET crashes = 0, run = nullif(run, {run}) WHERE {row}")
    }

    /// Writes and returns the row, unless the message has a claim.
    fn upsert(&self, values: &str, changes: &str) -> String {
        let Self { sql, row, claim, .. } = self;
        let key = self.key.join(", ");
        format!(
            "{INSERT} SELECT {key}, {values}, {now}, {now} {} WHERE NOT EXISTS (SELECT 1 FROM processed_messages WHERE {claim}) \
             {} {changes}, last_at = {now} {}",
            sql.no_table,
            (sql.or_update)(KEY),
            (sql.returning)(Count::COLUMNS, "idem_attempts", row),
            now = sql.now,
        )
    }
}
