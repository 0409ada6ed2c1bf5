//! How a database removes claims that are past their window: the trait, and what its statements take and return.

pub(crate) mod report;

use std::future::ready;

use sqlx::AssertSqlSafe;

use crate::backend::prune::report::{Due, Pruned};
use crate::backend::syntax::Syntax;
use crate::backend::transactions::Transactions;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;

/// The statements of the pruner. None of them takes a version, because versions belong to their aggregates.
pub trait Prune: Transactions {
    const PRUNING: PruneSql;

    type Portion: Portion;

    /// The qualified names of all tables that `name` may refer to.
    fn tables_on_path(conn: &mut Self::Connection, name: &str) -> impl Reply<Vec<String>>;

    fn create_claims_archive(conn: &mut Self::Connection) -> impl Reply<()>;

    /// Costs one lookup in an index for each consumer.
    fn consumers_with_claims(conn: &mut Self::Connection) -> impl Reply<Vec<String>>;

    /// Counts the claims that are past their windows.
    fn count_due(conn: &mut Self::Connection, scope: Scope<'_>) -> impl Reply<Vec<Due>>;

    /// Divides the claims that are past their windows into portions, for chunks of about `chunk` claims.
    fn plan_pruning(conn: &mut Self::Connection, scope: Scope<'_>, chunk: u32) -> impl Reply<Vec<Self::Portion>>;

    /// Takes the pruners' lock within a chunk's transaction. Returns `false` if another pruner has the lock.
    fn lock_pruning(conn: &mut Self::Connection) -> impl Reply<bool>;

    /// Releases the pruners' lock after the transaction, if the lock has not ended with it.
    fn unlock_pruning(conn: &mut Self::Connection) -> impl Reply<()>;

    /// Removes the portion's next chunk, and advances the portion past it.
    fn take_chunk(conn: &mut Self::Connection, portion: &mut Self::Portion, chunk: Chunk<'_>) -> impl Reply<Taken>;

    /// Maintains the index after claims were removed from these portions, if the index needs that.
    fn maintain_index(_: &mut Self::Connection, _: &[Self::Portion]) -> impl Reply<()> {
        ready(Ok(()))
    }

    /// Creates this many days ahead if there is a table by days, and returns how many were missing.
    fn create_days_ahead(_: &mut Self::Connection, _: &Windows, _ahead: u16) -> impl Reply<u32> {
        ready(Ok(0))
    }

    /// Archives and drops the days that are past the windows, if there is a table by days.
    fn drop_past_days<S: Sink>(
        _: &mut Self::Connection,
        _: &<Self::Connection as sqlx::Connection>::Options,
        _: &Windows,
        _: &S,
        _: &mut Pruned,
    ) -> impl Reply<Result<(), S::Error>> {
        ready(Ok(Ok(())))
    }
}

/// The future of a method of [`Prune`].
pub trait Reply<T>: Future<Output = sqlx::Result<T>> + Send {}

impl<T, F: Future<Output = sqlx::Result<T>> + Send> Reply<T> for F {}

/// The pruner's texts and figures that differ between databases.
pub struct PruneSql {
    /// How many claims a chunk has by default.
    pub(crate) chunk: u32,
    /// Begins a chunk's transaction, which locks only the claims that it takes, and keeps no old snapshot.
    pub(crate) begin_chunk: &'static str,
    /// Begins a transaction that searches the whole table, however long that takes.
    pub(crate) begin_search: &'static str,
    /// Selects the id of the session that has the pruners' lock, and the id of its transaction if the lock ends with
    /// that. `None` if there is no such lock.
    pub(crate) lock_holder: Option<&'static str>,
    /// Whether a comparison of rows, such as `(a, b) > (1, 2)`, can use an index.
    pub(crate) indexes_row_comparisons: bool,
    /// The function that returns the greater of two values.
    pub(crate) greatest: &'static str,
    /// The columns of `processed_messages_archive`.
    pub(crate) archive_columns: &'static str,
}

/// What a run searches.
#[derive(Clone, Copy)]
pub struct Scope<'a> {
    pub(crate) bounds: &'a Bounds,
    /// The consumers that have claims.
    pub(crate) consumers: &'a [String],
}

/// What one transaction removes.
#[derive(Clone, Copy)]
pub struct Chunk<'a> {
    pub(crate) bounds: &'a Bounds,
    /// The most claims, unless the portion already limits them.
    pub(crate) claims: u32,
    pub(crate) takes: Takes,
}

/// The databases' calendars end beyond this many seconds, some three thousand years.
const LONGEST: f64 = 1e11;

/// The windows, in seconds by the database's clock; `None` means forever.
#[derive(Debug)]
pub(crate) struct Bounds {
    pub(crate) named: Vec<Bound>,
    /// The window for the messages of all other consumers, whose business keys are kept.
    pub(crate) default: Option<f64>,
    has_inbox: bool,
}

#[derive(Debug)]
pub(crate) struct Bound {
    pub(crate) consumer: String,
    pub(crate) messages: Option<f64>,
    pub(crate) business_keys: Option<f64>,
}

impl Bounds {
    pub(crate) fn new(windows: &Windows) -> Self {
        let seconds = |retain: Retain| retain.seconds().filter(|seconds| *seconds < LONGEST);
        Self {
            named: windows
                .named()
                .map(|consumer| Bound {
                    consumer: consumer.to_owned(),
                    messages: windows.retain_of(consumer).and_then(seconds),
                    business_keys: seconds(windows.business_retain_of(consumer)),
                })
                .collect(),
            default: windows.default_retain().and_then(seconds),
            has_inbox: windows.has_inbox,
        }
    }

    /// Replaces `{unless_waiting}` in a statement with the condition that no message in the inbox has the claim's `key`
    /// as its id. A delayed message lengthens no window until it is due, but it may be a duplicate too.
    pub(crate) fn unless_waiting(&self, sql: &Syntax, statement: &str, key: &str) -> AssertSqlSafe<String> {
        let mut condition = String::new();
        if self.has_inbox {
            // A key escapes these two characters, and an id does not.
            let id = ["|", "\\"].iter().fold(key.to_owned(), |id, character| {
                let escaped = sql.text(&format!("\\{character}"));
                format!("replace({id}, {escaped}, {})", sql.text(character))
            });
            // With NOT EXISTS or a LIMIT, a planner might scan the inbox instead of using its index.
            condition = format!("AND (SELECT count(*) FROM idem_inbox AS waiting WHERE waiting.message_id = {id}) = 0");
        }
        AssertSqlSafe(statement.replace("{unless_waiting}", &condition))
    }

    /// Changes every window that has an end.
    pub(crate) fn stretch(&mut self, change: impl Fn(f64) -> f64) {
        for bound in &mut self.named {
            bound.messages = bound.messages.map(&change);
            bound.business_keys = bound.business_keys.map(&change);
        }
        self.default = self.default.map(&change);
    }

    /// The shortest window, if any has an end.
    pub(crate) fn shortest(&self) -> Option<f64> {
        let named = self
            .named
            .iter()
            .flat_map(|bound| [bound.messages, bound.business_keys]);
        named.chain([self.default]).flatten().reduce(f64::min)
    }

    /// The windows of the consumer's messages and of its business keys.
    pub(crate) fn of(&self, consumer: &str) -> [Option<f64>; 2] {
        self.named
            .iter()
            .find(|bound| bound.consumer == consumer)
            .map_or([self.default, None], |bound| [bound.messages, bound.business_keys])
    }
}

/// A part of the table that a run works through.
pub trait Portion: Clone + Send + Sync {
    /// Bisects, after the database has refused to remove one of the `claims` of a chunk. `before` is the portion as it
    /// was before that chunk.
    fn narrow(&mut self, before: Self, claims: &mut u32) -> Narrowed<Self>;

    /// The portion as one consumer's claims, if it is that. A later run can then resume where this one ended.
    fn of_consumer(&mut self) -> Option<&mut ConsumerClaims>;
}

/// How the search for a claim that cannot be removed continues.
pub enum Narrowed<P> {
    /// The search continues with the narrowed portion, and then with this remainder.
    Rest(P),
    /// The search continues with a smaller chunk.
    Again,
    /// The refused claim was the only one of the portion.
    Found,
    /// The refused claim was the only one of the chunk, and the portion continues after it.
    Passed,
}

/// The messages or the business keys of one consumer, from the oldest on. Times are in the database's format.
#[derive(Clone)]
pub struct ConsumerClaims {
    pub(crate) consumer: String,
    pub(crate) are_business_keys: bool,
    /// Claims from before this time, by the database's clock, are taken.
    pub(crate) cutoff: String,
    /// The time of the consumer's oldest claim, whether or not that claim stays.
    pub(crate) oldest: String,
    /// The time and the key of the claim at which the last chunk ended.
    pub(crate) after: Option<(String, Vec<u8>)>,
}

impl ConsumerClaims {
    /// Adds this many claims, the oldest from this time, to what is due for the consumer.
    pub(crate) fn add_to(self, due: &mut Vec<Due>, claims: i64, oldest: Option<String>) {
        let Ok(claims @ 1..) = u64::try_from(claims) else {
            return;
        };
        let business_keys = if self.are_business_keys { claims } else { 0 };
        match due.last_mut().filter(|known| known.consumer == self.consumer) {
            Some(known) => {
                known.claims += claims;
                known.business_keys += business_keys;
                known.oldest = known.oldest.take().min(oldest);
            }
            None => due.push(Due {
                consumer: self.consumer,
                claims,
                business_keys,
                oldest,
            }),
        }
    }
}

impl Portion for ConsumerClaims {
    fn narrow(&mut self, before: Self, claims: &mut u32) -> Narrowed<Self> {
        if *claims <= 1 {
            return Narrowed::Passed;
        }
        *self = before;
        *claims /= 2;
        Narrowed::Again
    }

    fn of_consumer(&mut self) -> Option<&mut Self> {
        Some(self)
    }
}

/// What the archive needs from the claims that are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    Nothing,
    /// The claims are copied into the archive's table.
    Copies,
    /// The claims are returned, for a file.
    Rows,
}

/// The claims that one transaction has removed.
#[derive(Debug, Default)]
pub struct Taken {
    pub(crate) claims: u64,
    pub(crate) business_keys: u64,
    /// Filled only for [`Takes::Rows`].
    pub(crate) rows: Vec<Removed>,
    /// Whether some claims were skipped because they were locked.
    pub(crate) has_locked: bool,
    /// Whether the portion has nothing left.
    pub(crate) is_done: bool,
}

/// A claim that was removed.
#[derive(Debug, Clone)]
pub struct Removed {
    pub(crate) consumer: String,
    pub(crate) message_id: String,
    pub(crate) day: Option<String>,
    /// In UTC, for example `2026-11-30T08:46:20.000000Z`.
    pub(crate) processed_at: String,
    pub(crate) fingerprint: Option<Vec<u8>>,
    pub(crate) result: Option<String>,
}

/// The names and values of a row in an archive's file. The first is `consumer`, by which an archive is recognised.
pub(crate) type Line = Vec<(&'static str, String)>;

impl Removed {
    pub(crate) fn line(&self) -> Line {
        let fields = [
            ("consumer", Some(self.consumer.clone())),
            ("message_id", Some(self.message_id.clone())),
            ("day", self.day.clone()),
            ("processed_at", Some(self.processed_at.clone())),
            ("fingerprint", self.fingerprint.as_deref().map(hex::encode)),
            ("result", self.result.clone()),
        ];
        let present = fields.into_iter().filter_map(|(name, value)| Some((name, value?)));
        present.collect()
    }
}

/// Where removed claims go: the pruner's archive.
pub trait Sink: Sync {
    type Error: Send;

    fn takes(&self) -> Takes;

    /// Archives the rows, and then awaits the COMMIT that removes them.
    fn commit(
        &self,
        rows: Vec<Removed>,
        commit: impl Reply<()>,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Refuses a type of `processed_at` that does not compare with the database's clock: no claim would be safe.
pub(crate) fn check_type(kind: &str, wanted: &str) -> sqlx::Result<()> {
    if kind == wanted {
        return Ok(());
    }
    Err(sqlx::Error::Configuration(format!("the column `processed_at` of `processed_messages` has the type {kind}, not {wanted}, so claims inside their window might be removed; `idem doctor` says how to convert it").into()))
}
