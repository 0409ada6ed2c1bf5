//! The statements on the tables of claims, which each database implements in its own dialect.

use sqlx::Database;

use crate::backend::options::InFlight;
use crate::message::fingerprint;
use crate::message::time::day::Day;
use crate::message::version::ClaimedVersion;

/// What all statements of one delivery have in common.
#[derive(Debug, Clone, Copy)]
pub struct ClaimOptions<'a> {
    pub(crate) consumer: &'a str,
    pub(crate) in_flight: InFlight,
    /// Whether statements are kept prepared.
    pub(crate) persistent: bool,
    /// Whether the delivery joins the caller's transaction.
    pub(crate) joins: bool,
    /// Whether several messages are claimed at once, so that some claims may be new while others already exist.
    pub(crate) is_batch: bool,
}

/// Where a claim is stored: under its key in `processed_messages`, or under its key and day in PostgreSQL's partitioned
/// table. The derived ordering is the order of locking: claims without a day first, then by key.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClaimKey<'a> {
    pub(crate) day: Option<Day>,
    pub(crate) key: &'a str,
}

impl ClaimKey<'_> {
    /// The day as a number of days since 1970-01-01.
    pub(crate) fn day_number(&self) -> Option<i32> {
        self.day.map(Day::number)
    }
}

pub(crate) fn keys<'a>(claim_keys: &[ClaimKey<'a>]) -> Vec<&'a str> {
    claim_keys.iter().map(|place| place.key).collect()
}

/// A claim to insert.
#[derive(Debug, Clone, Copy)]
pub struct Row<'a> {
    pub(crate) place: ClaimKey<'a>,
    pub(crate) fingerprint: Option<&'a fingerprint::Bytes>,
}

/// The result of inserting claims.
#[derive(Debug)]
pub enum InsertOutcome {
    /// Whether each claim is new.
    New(Vec<bool>),
    /// The partitioned table has no partition for one claim's day. The claims of other days may be inserted already;
    /// rolling the transaction back removes them.
    NoDay(NoDay),
}

/// A day without a partition, and which days have one. All are numbers of days since 1970-01-01.
#[derive(Debug, Clone, Copy)]
pub struct NoDay {
    /// The first of the claims' days that has no partition.
    pub(crate) day: i32,
    /// Today, by the database's clock.
    pub(crate) today: i32,
    /// The first day that has a partition.
    pub(crate) oldest: Option<i32>,
    /// The first day after [`day`](NoDay::day) that has a partition.
    pub(crate) next: Option<i32>,
    /// The last day for which a partition was ever created.
    pub(crate) last_made: Option<i32>,
}

/// An existing claim.
#[derive(Debug, Clone, Default)]
pub struct StoredClaim {
    pub(crate) key: String,
    pub(crate) version: Option<i64>,
    pub(crate) fingerprint: Option<Vec<u8>>,
    /// JSON, unless something other than the library has written it.
    pub(crate) result: Option<Vec<u8>>,
}

/// How the claims table is stored.
#[derive(Debug)]
pub enum Engine {
    /// The table does not exist.
    NoTable,
    /// A rollback removes a claim.
    Transactional,
    /// The name of an engine that would keep the claim of a failed delivery.
    Other(String),
}

/// The statements on the tables of claims. All keys of one call are in the same table, and only a database with
/// `HAS_DAYS` gets keys with a day. A statement waits for a transaction that holds one of its claims, for as long as
/// the options allow.
pub trait Claims: Database {
    /// Whether the database supports the second table of claims, which is partitioned by day.
    const HAS_DAYS: bool;

    /// What a claim learns about its transaction and its session, so that statements after the body can prove that they
    /// run in the same ones. Unset until a claim is made.
    type TxState: Default + Send + Sync + Unpin;

    /// Whether the claims table may be unable to roll back, so that each pool needs [`Claims::check_engine`].
    const HAS_ENGINES: bool;

    /// Finds out whether the claims table can roll back. Fails if the server cannot keep claims unique.
    fn check_engine(conn: &mut Self::Connection) -> impl Future<Output = sqlx::Result<Engine>> + Send;

    /// Inserts one claim into `processed_messages`. Returns `false` if a committed claim already exists. Like every
    /// statement that claims, it also fills `tx_state`.
    fn insert(
        conn: &mut Self::Connection,
        options: ClaimOptions<'_>,
        tx_state: &mut Self::TxState,
        key: &str,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Inserts claims in the order of the slice, which has no duplicates.
    fn insert_many(
        conn: &mut Self::Connection,
        options: ClaimOptions<'_>,
        tx_state: &mut Self::TxState,
        rows: &[Row<'_>],
    ) -> impl Future<Output = sqlx::Result<InsertOutcome>> + Send;

    /// Raises a key's stored version to `version`. Returns `false` if `version` may not follow the stored version, or
    /// if none is stored and `version` may not be the first.
    fn advance(
        conn: &mut Self::Connection,
        options: ClaimOptions<'_>,
        tx_state: &mut Self::TxState,
        key: &str,
        version: ClaimedVersion,
    ) -> impl Future<Output = sqlx::Result<bool>> + Send;

    /// Reads the committed claims with these keys.
    fn read(
        conn: &mut Self::Connection,
        options: ClaimOptions<'_>,
        claim_keys: &[ClaimKey<'_>],
    ) -> impl Future<Output = sqlx::Result<Vec<StoredClaim>>> + Send;

    /// Stores the body's return value in the delivery's claims, and returns how many rows were updated. It writes to
    /// the table in which the claims were made, even if the body changed the session. If the transaction was lost
    /// unnoticed, the claims may now be another worker's, and are left unchanged.
    fn store(
        conn: &mut Self::Connection,
        options: ClaimOptions<'_>,
        tx_state: &mut Self::TxState,
        claim_keys: &[ClaimKey<'_>],
        json: &str,
    ) -> impl Future<Output = sqlx::Result<u64>> + Send;
}
