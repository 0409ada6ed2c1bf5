//! Sends a statement that changes an effect's row in `idem_effects`, and reads the row back.

use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::claims::StoredClaim;
use crate::backend::script::Script;
use crate::backend::statement::{Statement, Value, Values};
use crate::backend::tables::EFFECTS;
use crate::backend::transactions::next_nonce;
use crate::error::Error;
use crate::features::effects::queries::Statements;
use crate::features::effects::record::{OtherRow, Record, column};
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
    First(&'a Statement),
    /// Commit a later statement, such as one that stores a result. It is retried for up to ten minutes.
    Later(&'a Statement),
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

    /// Returns the queries for the message's rows in `idem_effects`, unless `only_claims`, and for its claims. All have the same
    /// columns, which lets PostgreSQL run them as one statement. The first column is `first` for this effect's row, `second` for
    /// another one, and the negative of `first` for a claim.
    fn reads(&self, values: &mut Values, [first, second]: [i64; 2], only_claims: bool) -> Vec<String> {
        let sql = self.sql;
        let first = values.bind(Value::number(first));
        let mut queries = Vec::new();
        if !only_claims {
            let second = values.bind(Value::number(second));
            let consumer = values.key(&*self.consumer);
            let own = (&self.key, format!("effect = {}", values.key(&*self.name)));
            let earlier = self.own_key.iter().map(|key| (key, "1 = 0".to_owned()));
            for (key, is_own) in [own].into_iter().chain(earlier) {
                let is_messages = format!("consumer = {consumer} AND message_id = {}", values.key(&**key));
                queries.push(format!(
                    "SELECT CASE WHEN {is_own} THEN {first} ELSE {second} END, {} {} \
                     AND ({is_own} OR state NOT IN ('rejected', 'declined'))",
                    column::of_ledger(sql),
                    (sql.by_key.rows)("idem_effects", &is_messages, "effect"),
                ));
            }
        }
        for claim in self.claims(values) {
            queries.push(format!("SELECT -{first}, {} {claim}", column::OF_CLAIM));
        }
        queries
    }

    /// Makes one attempt of [`run`](Self::run): commits `change`, if it has a statement, and reads the message's rows
    /// in `idem_effects` (the ledger) and its claims.
    async fn once<DB: Backend>(
        &self,
        slot: &mut ConnectionSlot<'_, DB>,
        change: Change<'_>,
    ) -> Result<Snapshot, Error> {
        let sql = self.sql;

        // Each query selects a nonce (a number used only once) or its negative as its first column. That shows which
        // query a row answers, and that the row is not left over from an earlier, cancelled statement.
        let first = next_nonce();
        let second = next_nonce();
        let mut values = Values::default();
        let queries = self.reads(&mut values, [first, second], matches!(change, Change::None));
        let guard = slot.outside_transaction().await?;

        // Only a single statement can be prepared. Separate ones also accept columns of other types.
        let is_fixed = matches!(change, Change::First(change) | Change::Later(change) if change.is_fixed);
        let is_prepared = is_fixed && guard.may_prepare();
        let read = Statement {
            is_fixed,
            ..values.statement(queries.join(if is_prepared { " UNION ALL " } else { "; " }))
        };
        let script = match change {
            Change::None => {
                // Only ask whether the ledger can be used.
                let has_ledger = match DB::MAY_READ_LEDGER {
                    Some(may_read) => format!("SELECT -{second} WHERE {may_read}"),
                    None => format!("SELECT -{second} FROM ({}) AS ledger", EFFECTS.find(sql)),
                };
                let claims = (!queries.is_empty()).then_some(read);
                Script::read(Statement::join(claims.into_iter().chain([has_ledger.into()])))
            }
            Change::Look => Script::read(read),
            Change::First(change) | Change::Later(change) => Script::committed(change).then(Script::read(read)),
        };
        let result = failpoints::spared(autonomous::send(guard, script)).await?;

        // Sort the rows by the query that they answer.
        let seen = result.rows.iter().try_fold(Snapshot::default(), |mut seen, row| {
            match row.number(0)? {
                found if found == first => seen.record = Some(Record::read(&**row)?),
                found if found == -first => seen.claims.push(StoredClaim {
                    key: row.text(column::MESSAGE)?,
                    version: None,
                    fingerprint: row.optional_bytes(column::CLAIMS_FINGERPRINT)?,
                    result: row.optional_text(column::RESULT)?.map(String::into_bytes),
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
