//! How a database removes claims that are past their *window*, their retention period: the trait, and what its
//! statements take and return.

pub(crate) mod report;

use std::future::ready;

use sqlx::AssertSqlSafe;

use crate::backend::prune::report::{Due, Pruned};
use crate::backend::syntax::Syntax;
use crate::backend::transactions::Transactions;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;

/// The statements of the pruner. None of them removes a claim that holds a version, because that row must last as long
/// as its aggregate.
pub trait Prune: Transactions {
    const PRUNING: PruneSql;

    type Portion: Portion;

    /// Returns the qualified names of all tables that `name` may refer to.
    fn tables_on_path(conn: &mut Self::Connection, name: &str) -> impl Reply<Vec<String>>;

    fn create_claims_archive(conn: &mut Self::Connection) -> impl Reply<()>;

    /// Lists the consumers that have claims. This costs one index lookup for each consumer.
    fn consumers_with_claims(conn: &mut Self::Connection) -> impl Reply<Vec<String>>;

    /// Counts the claims that are past their retention periods.
    fn count_due(conn: &mut Self::Connection, scope: Scope<'_>) -> impl Reply<Vec<Due>>;

    /// Divides the expired claims into *portions*, parts of the table that are worked through one by one. Each
    /// transaction then removes a *chunk* of about `chunk` claims from a portion.
    fn plan_pruning(conn: &mut Self::Connection, scope: Scope<'_>, chunk: u32) -> impl Reply<Vec<Self::Portion>>;

    /// Takes the lock that lets only one pruner work at a time, within a transaction that removes claims. Returns
    /// `false` if another pruner has the lock.
    fn lock_pruning(conn: &mut Self::Connection) -> impl Reply<bool>;

    /// Releases the pruners' lock after the transaction, if the lock has not ended with it.
    fn unlock_pruning(conn: &mut Self::Connection) -> impl Reply<()>;

    /// Removes the next chunk of claims from this part of the table, and moves the portion's cursor past them.
    fn take_chunk(
        conn: &mut Self::Connection,
        portion: &mut Self::Portion,
        chunk: Chunk<'_>,
    ) -> impl Reply<ChunkResult>;

    /// Updates the pruner's index after claims were removed from these portions, on a database whose index needs that.
    fn maintain_index(_: &mut Self::Connection, _: &[Self::Portion]) -> impl Reply<()> {
        ready(Ok(()))
    }

    /// Creates the partitions for this many days ahead, if the partitioned table of claims exists. Returns how many
    /// were missing.
    fn create_days_ahead(_: &mut Self::Connection, _: &Windows, _ahead: u16) -> impl Reply<u32> {
        ready(Ok(0))
    }

    /// Archives and drops the expired day partitions, if the partitioned table of claims exists.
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
    /// How many claims one transaction removes by default.
    pub(crate) chunk: u32,
    /// Begins a transaction that removes one chunk of claims. It locks only those claims, and keeps no old snapshot.
    pub(crate) begin_chunk: &'static str,
    /// Begins a transaction that searches the whole table, however long that takes.
    pub(crate) begin_search: &'static str,
    /// A query for the id of the session that holds the pruners' lock, and for its transaction's id if the lock is
    /// transaction-scoped. `None` if the database has no such lock.
    pub(crate) lock_holder: Option<&'static str>,
    /// Whether a comparison of rows, such as `(a, b) > (1, 2)`, can use an index.
    pub(crate) indexes_row_comparisons: bool,
    /// The function that returns the greater of two values.
    pub(crate) greatest: &'static str,
    /// The columns of `processed_messages_archive`.
    pub(crate) archive_columns: &'static str,
}

/// Which claims a run of the pruner searches for.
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
    /// The maximum number of claims to remove. It is ignored where the portion itself sets the limit.
    pub(crate) claims: u32,
    pub(crate) takes: Takes,
}

/// A retention period of this many seconds, about three thousand years, counts as forever. A much longer one would
/// exceed the range of the databases' dates.
const LONGEST: f64 = 1e11;

/// How long each consumer's claims are kept, in seconds by the database's clock. `None` means forever.
#[derive(Debug)]
pub(crate) struct Bounds {
    pub(crate) named: Vec<Bound>,
    /// The retention period for the message claims of all consumers that are not in `named`. Their business keys are
    /// kept forever.
    pub(crate) default: Option<f64>,
    has_inbox: bool,
}

/// The retention windows of one consumer, in seconds. `None` means forever.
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
    /// as its id. This keeps the claim of a delayed message, which may turn out to be a duplicate when it becomes due.
    /// Copies, and messages that are already due, are protected differently: their waiting time extends the retention periods.
    pub(crate) fn unless_waiting(&self, sql: &Syntax, statement: &str, key: &str) -> AssertSqlSafe<String> {
        let mut condition = String::new();
        if self.has_inbox {
            // Turn the key back into an id: a key escapes these two characters, and an id does not.
            let id = ["|", "\\"].iter().fold(key.to_owned(), |id, character| {
                let escaped = sql.literal(&format!("\\{character}"));
                format!("replace({id}, {escaped}, {})", sql.literal(character))
            });
            // Count the matching rows, because with NOT EXISTS or a LIMIT, a planner might scan the inbox instead of
            // using its index.
            condition = format!(
                "AND (SELECT count(*) FROM idem_inbox AS waiting WHERE waiting.message_id = {id} AND waiting.handler = '') = 0"
            );
        }
        AssertSqlSafe(statement.replace("{unless_waiting}", &condition))
    }

    /// Applies `change` to every finite window.
    pub(crate) fn stretch(&mut self, change: impl Fn(f64) -> f64) {
        for bound in &mut self.named {
            bound.messages = bound.messages.map(&change);
            bound.business_keys = bound.business_keys.map(&change);
        }
        self.default = self.default.map(&change);
    }

    /// Returns the shortest window, or `None` if all claims are kept forever.
    pub(crate) fn shortest(&self) -> Option<f64> {
        let named = self
            .named
            .iter()
            .flat_map(|bound| [bound.messages, bound.business_keys]);
        named.chain([self.default]).flatten().reduce(f64::min)
    }

    /// Returns the windows of the consumer's messages and of its business keys, in this order.
    pub(crate) fn windows_for(&self, consumer: &str) -> [ClaimWindow; 2] {
        let bound = self.named.iter().find(|bound| bound.consumer == consumer);
        let messages = ClaimWindow {
            seconds: bound.map_or(self.default, |bound| bound.messages),
            are_business_keys: false,
        };
        let business_keys = ClaimWindow {
            seconds: bound.and_then(|bound| bound.business_keys),
            are_business_keys: true,
        };
        [messages, business_keys]
    }
}

/// The retention window of one consumer's messages, or of its business keys.
pub(crate) struct ClaimWindow {
    /// `None` means forever.
    pub(crate) seconds: Option<f64>,
    pub(crate) are_business_keys: bool,
}

/// A part of the table of claims, from which a run of the pruner removes the expired claims.
pub trait Portion: Clone + Send + Sync {
    /// Halves the range to delete after the database refused to delete a chunk of claims, to find the one claim at
    /// fault. `before` is the portion as it was before that chunk. `claims` is the chunk's size, which this method may
    /// reduce.
    fn narrow(&mut self, before: Self, claims: &mut u32) -> Narrowing<Self>;

    /// Returns the portion as one consumer's claims, or `None` for another kind of portion. The pruner remembers such a
    /// portion, so that a later run can resume where this one ended.
    fn as_consumer_claims(&mut self) -> Option<&mut ConsumerClaims>;
}

/// How the search for a claim that cannot be removed continues.
pub enum Narrowing<P> {
    /// The search continues with the narrowed portion, and then with this remainder.
    Rest(P),
    /// The search continues with a smaller chunk.
    Again,
    /// The refused claim was the only one of the portion.
    Found,
    /// The refused claim was the only one of the chunk, and the portion continues after it.
    Passed,
}

/// A cursor over one consumer's claims, from the oldest on. It covers either the claims of messages or those of
/// business keys. Times are in the database's format.
#[derive(Clone)]
pub struct ConsumerClaims {
    pub(crate) consumer: String,
    pub(crate) are_business_keys: bool,
    /// Claims from before this time, by the database's clock, are taken.
    pub(crate) cutoff: String,
    /// The time of the consumer's oldest claim, whether or not that claim is due for removal.
    pub(crate) oldest: String,
    /// The time and the key of the claim at which the last chunk ended.
    pub(crate) after: Option<(String, Vec<u8>)>,
}

impl ConsumerClaims {
    /// Adds `claims` to the consumer's entry in `due`. `oldest` is the time of the oldest of these claims.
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
    fn narrow(&mut self, before: Self, claims: &mut u32) -> Narrowing<Self> {
        if *claims <= 1 {
            return Narrowing::Passed;
        }
        *self = before;
        *claims /= 2;
        Narrowing::Again
    }

    fn as_consumer_claims(&mut self) -> Option<&mut Self> {
        Some(self)
    }
}

/// What the archive needs from the claims that are removed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Takes {
    Nothing,
    /// The claims are copied into the archive's table.
    Copies,
    /// The claims are returned, so that they can be written to an archive file.
    Rows,
}

/// The claims that one transaction has removed.
#[derive(Debug, Default)]
pub struct ChunkResult {
    pub(crate) claims: u64,
    pub(crate) business_keys: u64,
    /// Filled only for [`Takes::Rows`].
    pub(crate) rows: Vec<RemovedClaim>,
    /// Whether some claims were skipped because they were locked.
    pub(crate) has_locked: bool,
    /// Whether the portion has nothing left.
    pub(crate) is_done: bool,
}

/// A claim that was removed.
#[derive(Debug, Clone)]
pub struct RemovedClaim {
    pub(crate) consumer: String,
    pub(crate) message_id: String,
    pub(crate) day: Option<String>,
    /// In UTC, for example `2026-11-30T08:46:20.000000Z`.
    pub(crate) processed_at: String,
    pub(crate) fingerprint: Option<Vec<u8>>,
    pub(crate) result: Option<String>,
}

/// The field names and values of one row in an archive file. The first field is `consumer`, by which a file is
/// recognised as an archive.
pub(crate) type Line = Vec<(&'static str, String)>;

impl RemovedClaim {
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
        rows: Vec<RemovedClaim>,
        commit: impl Reply<()>,
    ) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Fails unless `processed_at` has the expected type. Another type would not compare correctly with the database's
/// clock, so claims could be removed too early.
pub(crate) fn check_type(kind: &str, wanted: &str) -> sqlx::Result<()> {
    if kind == wanted {
        return Ok(());
    }
    Err(sqlx::Error::Configuration(format!("the column `processed_at` of `processed_messages` has the type {kind}, not {wanted}, so claims inside their window might be removed; `idem doctor` says how to convert it").into()))
}
