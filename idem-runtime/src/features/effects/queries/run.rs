//! Sends a statement that changes an effect's row in `idem_effects`, and reads the row back.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::claims::StoredClaim;
use crate::backend::tables::EFFECTS;
use crate::backend::transactions::next_nonce;
use crate::error::Error;
use crate::features::effects::queries::Statements;
use crate::features::effects::record::{OtherRow, Record};
use crate::protocol::autonomous;
use crate::protocol::failpoints;
use crate::protocol::slot::ConnectionSlot;
use crate::util::backoff::Retries;

const DESYNCED: &str = "the connection returned the answer to another statement";

/// What to commit before the rows are read.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Commit nothing. Read only the message's claims, and whether `idem_effects` exists.
    None,
    /// Commit nothing. Read the message's claims and its rows in `idem_effects`.
    Look,
    /// Commit the delivery's first statement. No call was made yet, so a lock timeout is returned instead of retried.
    First(&'a str),
    /// Commit a later statement, such as one that stores a result. It is retried for up to ten minutes.
    Later(&'a str),
}

/// The message's rows in `idem_effects` and its claims, as they were read after a change.
#[derive(Default)]
pub(crate) struct Snapshot {
    pub(crate) record: Option<Record>,
    pub(crate) others: Vec<OtherRow>,
    pub(crate) claims: Vec<StoredClaim>,
    pub(crate) has_ledger: bool,
}

impl Statements {
    /// Commits a change and reads the row back, with the message's claims.
    ///
    /// After a transient error, the change is retried on another connection, because a result that is not stored could
    /// leave the effect uncertain.
    pub(crate) async fn run<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        change: Change<'_>,
    ) -> Result<Snapshot, Error> {
        let is_later = matches!(change, Change::Later(_));
        let timeout = Duration::from_secs(if is_later { 600 } else { 30 });
        let started = Instant::now();
        let mut backoff = Retries::new(u32::MAX);

        loop {
            match self.once(slot, change).await {
                Err(error @ Error::InFlight(_)) if !is_later => return Err(error),
                Err(error) if slot.may_retry(&error) && started.elapsed() < timeout => slot.release(),
                seen => return seen,
            }
            backoff.wait().await;
        }
    }

    /// Makes one attempt of [`run`](Self::run): commits `change`, if it has a statement, and reads the message's rows
    /// in `idem_effects` (the ledger) and its claims, all in one round trip.
    async fn once<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        change: Change<'_>,
    ) -> Result<Snapshot, Error> {
        let sql = self.sql;
        let row = &self.row;
        let others = &self.others;
        let claims = &self.claims;

        // Each query selects a nonce (a number used only once) or its negative as its first column. That shows which
        // query a row answers, and that the row is not left over from an earlier, cancelled statement.
        let first = next_nonce();
        let second = next_nonce();
        let ledger = match (change, DB::MAY_READ_LEDGER) {
            // With `None`, only ask whether the ledger can be used.
            (Change::None, Some(may_read)) => format!("SELECT -{second} WHERE {may_read}"),
            (Change::None, None) => format!("SELECT -{second} FROM ({}) AS ledger", EFFECTS.find(sql)),
            // Otherwise read this effect's row, and the message's other rows.
            _ => format!(
                "SELECT {first}, {}, {} FROM idem_effects WHERE {row}; SELECT {second}, {} FROM idem_effects WHERE {others}",
                Record::COLUMNS,
                sql.now,
                OtherRow::COLUMNS
            ),
        };

        let change = match change {
            Change::None | Change::Look => String::new(),
            Change::First(change) | Change::Later(change) => (sql.committed)(change) + "; ",
        };

        let queries = format!("{ledger}; SELECT -{first}, message_id, fingerprint, result {claims}");
        let statements = change + &sql.read(&queries);
        let result = failpoints::spared(autonomous::send(slot.outside_transaction().await?, statements)).await?;

        // Sort the rows by the query that they answer.
        let seen = result.rows.iter().try_fold(Snapshot::default(), |mut seen, row| {
            match row.number(0)? {
                found if found == first => seen.record = Some(Record::read(&**row)?),
                found if found == -first => seen.claims.push(StoredClaim {
                    key: row.text(1)?,
                    version: None,
                    fingerprint: row.optional_bytes(2)?,
                    result: row.optional_text(3)?.map(String::into_bytes),
                }),
                found if found == second => seen.others.push(OtherRow::read(&**row)?),
                found if found == -second => seen.has_ledger = true,
                _ => return Err(sqlx::Error::Protocol(DESYNCED.to_owned())),
            }
            Ok(seen)
        });

        // After an unexpected row, later answers on this connection cannot be trusted, so close it.
        seen.inspect_err(|_| slot.close()).map_err(Error::at_letters)
    }
}
