//! Sends a statement, and reads its row back.

use std::time::{Duration, Instant};

use crate::database::dialect::Dialect;
use crate::database::number::next_number;
use crate::database::rows::Stored;
use crate::database::side_tables::EFFECTS;
use crate::database::which::Kind;
use crate::effects::record::{Other, Record};
use crate::effects::statements::Statements;
use crate::error::Error;
use crate::protocol::aside;
use crate::protocol::backoff::Backoff;
use crate::protocol::line::Line;
use crate::protocol::points;

#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Reads the claims, and whether there is a ledger.
    None,
    /// Reads the claims and the message's rows.
    Look,
    /// Nothing is at stake yet, so it waits for a lock only once.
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
    /// A lost answer could leave an effect uncertain for no reason, so this tries again on another connection.
    pub(crate) async fn run<DB: Dialect>(&self, line: &mut Line<'_, DB>, change: Change<'_>) -> Result<Seen, Error> {
        let patience = Duration::from_secs(if matches!(change, Change::Later(_)) { 600 } else { 30 });
        let (started, mut backoff) = (Instant::now(), Backoff::new(u32::MAX));
        loop {
            match self.once(line, change).await {
                Err(error)
                    if line.may_retry(&error)
                        && !matches!(
                            (change, &error),
                            (Change::None | Change::Look | Change::First(_), Error::InFlight(_))
                        )
                        && started.elapsed() < patience =>
                {
                    line.release();
                }
                seen => return seen,
            }
            backoff.wait().await;
        }
    }

    async fn once<DB: Dialect>(&self, line: &mut Line<'_, DB>, change: Change<'_>) -> Result<Seen, Error> {
        let (
            Self {
                sql,
                row,
                others,
                claims,
                ..
            },
            number,
            second,
        ) = (self, next_number(), next_number());
        let ledger = match change {
            // A program whose effects have `no_ledger` may have no right to read the table.
            Change::None if *sql == Kind::Postgres => {
                format!("SELECT -{second} WHERE has_table_privilege(to_regclass('idem_effects'), 'SELECT')")
            }
            Change::None => format!("SELECT -{second} FROM ({}) AS ledger", EFFECTS.find(*sql)),
            _ => format!(
                "SELECT {number}, {}, {} FROM idem_effects WHERE {row}; SELECT {second}, {} FROM idem_effects WHERE {others}",
                Record::COLUMNS,
                sql.now(),
                Other::COLUMNS
            ),
        };
        let change = match change {
            Change::None | Change::Look => String::new(),
            Change::First(change) | Change::Later(change) => sql.committed(change) + "; ",
        };
        let statements = change
            + &sql.read(&format!(
                "{ledger}; SELECT -{number}, message_id, fingerprint, result {claims}"
            ));
        let answer = points::spared(aside::send(line.outside_transaction().await?, statements)).await?;
        let seen = answer.rows.iter().try_fold(Seen::default(), |mut seen, row| {
            match row.number(0)? {
                found if found == number => seen.record = Some(Record::read(&**row)?),
                found if found == -number => seen.claims.push(Stored {
                    key: row.text(1)?,
                    version: None,
                    fingerprint: row.optional_bytes(2)?,
                    result: row.optional_text(3)?.map(String::into_bytes),
                }),
                found if found == second => seen.others.push(Other::read(&**row)?),
                found if found == -second => seen.has_ledger = true,
                _ => {
                    return Err(sqlx::Error::Protocol(
                        "the connection returned the answer to another statement".to_owned(),
                    ));
                }
            }
            Ok(seen)
        });
        seen.inspect_err(|_| line.close()).map_err(Error::at_letters)
    }
}
