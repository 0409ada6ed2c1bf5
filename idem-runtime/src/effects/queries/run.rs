//! Sends a statement, and reads its row back.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::claims::Stored;
use crate::backend::tables::EFFECTS;
use crate::backend::transactions::next_nonce;
use crate::backoff::Retries;
use crate::effects::queries::Statements;
use crate::effects::record::{Other, Record};
use crate::error::Error;
use crate::protocol::autonomous;
use crate::protocol::failpoints;
use crate::protocol::slot::ConnectionSlot;

const DESYNCED: &str = "the connection returned the answer to another statement";

/// What to commit before the rows are read.
#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Reads the claims, and whether there is a ledger.
    None,
    /// Reads the claims and the message's rows.
    Look,
    /// The statement before any call. Nothing is at stake yet, so it waits for a lock only once.
    First(&'a str),
    Later(&'a str),
}

/// What a statement has found.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) record: Option<Record>,
    pub(crate) others: Vec<Other>,
    pub(crate) claims: Vec<Stored>,
    pub(crate) has_ledger: bool,
}

impl Statements {
    /// Commits a change and reads the row back, with the message's claims.
    ///
    /// A lost result could leave an effect uncertain for no reason, so the change is tried again on another connection.
    pub(crate) async fn run<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        change: Change<'_>,
    ) -> Result<Seen, Error> {
        let is_later = matches!(change, Change::Later(_));
        let timeout = Duration::from_secs(if is_later { 600 } else { 30 });
        let (started, mut backoff) = (Instant::now(), Retries::new(u32::MAX));
        loop {
            match self.once(slot, change).await {
                Err(error @ Error::InFlight(_)) if !is_later => return Err(error),
                Err(error) if slot.may_retry(&error) && started.elapsed() < timeout => slot.release(),
                seen => return seen,
            }
            backoff.wait().await;
        }
    }

    async fn once<DB: Backend>(&self, slot: &mut ConnectionSlot<'_, DB>, change: Change<'_>) -> Result<Seen, Error> {
        let (sql, row, others, claims) = (self.sql, &self.row, &self.others, &self.claims);
        // Each row starts with a nonce or its negative, which shows the query that the row answers.
        let (first, second) = (next_nonce(), next_nonce());
        let ledger = match (change, DB::MAY_READ_LEDGER) {
            (Change::None, Some(may_read)) => format!("SELECT -{second} WHERE {may_read}"),
            (Change::None, None) => format!("SELECT -{second} FROM ({}) AS ledger", EFFECTS.find(sql)),
            _ => format!(
                "SELECT {first}, {}, {} FROM idem_effects WHERE {row}; SELECT {second}, {} FROM idem_effects WHERE {others}",
                Record::COLUMNS,
                sql.now,
                Other::COLUMNS
            ),
        };
        let change = match change {
            Change::None | Change::Look => String::new(),
            Change::First(change) | Change::Later(change) => (sql.committed)(change) + "; ",
        };
        let queries = format!("{ledger}; SELECT -{first}, message_id, fingerprint, result {claims}");
        let statements = change + &sql.read(&queries);
        let result = failpoints::spared(autonomous::send(slot.outside_transaction().await?, statements)).await?;
        let seen = result.rows.iter().try_fold(Seen::default(), |mut seen, row| {
            match row.number(0)? {
                found if found == first => seen.record = Some(Record::read(&**row)?),
                found if found == -first => seen.claims.push(Stored {
                    key: row.text(1)?,
                    version: None,
                    fingerprint: row.optional_bytes(2)?,
                    result: row.optional_text(3)?.map(String::into_bytes),
                }),
                found if found == second => seen.others.push(Other::read(&**row)?),
                found if found == -second => seen.has_ledger = true,
                _ => return Err(sqlx::Error::Protocol(DESYNCED.to_owned())),
            }
            Ok(seen)
        });
        seen.inspect_err(|_| slot.close()).map_err(Error::at_letters)
    }
}
