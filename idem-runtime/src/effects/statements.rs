//! The statements on an effect's row in the ledger.
//!
//! Each change can safely be repeated, and the row is read back *after* its commit, in the same round trip: a cluster
//! may confirm the commit of a transaction that it has already taken away.

use std::time::{Duration, Instant};

use crate::database::dialect::Dialect;
use crate::database::ledger::NOT_APPLIED;
use crate::database::number::{next_number, random_number};
use crate::database::portable::or_null;
use crate::database::rows::Stored;
use crate::database::which::Kind;
use crate::effects::effect::{Call, Json};
use crate::effects::provider::Provider;
use crate::effects::record::{Record, State};
use crate::error::Error;
use crate::message::fingerprint::Digest;
use crate::message::key::hex;
use crate::message::time::day::Day;
use crate::protocol::aside;
use crate::protocol::backoff::Backoff;
use crate::protocol::line::Line;
use crate::protocol::points;
use crate::protocol::request::MessageRequest;
use crate::verdict::group;

#[derive(Clone, Copy)]
pub(crate) enum Change<'a> {
    /// Only the claims are read.
    None,
    /// Nothing is at stake yet, so it waits for a lock only once.
    First(&'a str),
    Later(&'a str),
}

/// What a statement has found.
#[derive(Default)]
pub(crate) struct Seen {
    pub(crate) record: Option<Record>,
    pub(crate) claims: Vec<Stored>,
}

/// The statements of one delivery on one effect.
pub(crate) struct Statements {
    sql: Kind,
    /// The values of the primary key, and the day.
    values: String,
    row: String,
    /// The message's claims, from the word FROM on.
    claims: String,
    fingerprint: Option<Digest>,
    /// In a replay, the further condition that the letter is still this worker's.
    letter: String,
    owner: i64,
    lease: u128,
    window: String,
}

impl Statements {
    pub(crate) fn new(
        sql: Kind,
        message: &MessageRequest<'_>,
        effect: &str,
        provider: &Provider,
        letter: Option<(i64, i64)>,
    ) -> Self {
        let [consumer, key, effect] = [message.consumer, message.identity().key, effect].map(|text| sql.text(text));
        let places = message.places().into_iter().filter(|place| place.day.is_none());
        let keys: Vec<String> = places.map(|place| sql.text(place.key)).collect();
        let keys = or_null((!keys.is_empty()).then(|| keys.join(", ")));
        let is_replay = letter.is_some();
        let letter = letter.map(|(id, revision)| {
            format!(" AND EXISTS (SELECT 1 FROM idem_dead_letters WHERE id = {id} AND revision = {revision})")
        });
        let unless = if is_replay {
            " AND (result IS NULL OR result NOT LIKE '!:given_up:%')"
        } else {
            ""
        };
        let owner = random_number().max(1);
        points::leases(owner);
        Self {
            sql,
            values: format!("{consumer}, {key}, {effect}, {}", or_null(message.day.map(Day::number))),
            row: format!("consumer = {consumer} AND message_id = {key} AND effect = {effect}"),
            claims: format!("FROM processed_messages WHERE consumer = {consumer} AND message_id IN ({keys}){unless}"),
            // A corrected payload is meant to differ.
            fingerprint: message.fingerprint.filter(|_| !is_replay),
            letter: letter.unwrap_or_default(),
            owner,
            lease: provider.lease.as_millis(),
            window: or_null(provider.usable().map(|usable| usable.as_millis())),
        }
    }

    pub(crate) fn holds(&self, record: &Record) -> bool {
        record.owner == self.owner && record.state == State::Started
    }

    /// Fails if the effect may have been called for other content under the same key.
    pub(crate) fn compare(&self, record: &Record) -> Result<(), Error> {
        match (&self.fingerprint, &record.fingerprint) {
            (Some(ours), Some(stored)) if record.state.may_have_acted() => Error::unless_same(ours.compare(stored)),
            _ => Ok(()),
        }
    }

    /// The fingerprint as a constant. The ledger keeps it in hexadecimal.
    fn fingerprint(&self) -> String {
        let digits = self.fingerprint.map(|digest| hex(&digest.bytes));
        self.sql.text_or_null(digits.as_deref())
    }

    /// Records "started" unless the message has a claim or the row exists. An existing row ages by the time that has
    /// passed, so a clock that steps back cannot make it younger.
    pub(crate) fn start(&self, call: &Call<String>) -> String {
        let Self {
            sql,
            values,
            claims,
            letter,
            owner,
            lease,
            window,
            ..
        } = self;
        format!(
            "INSERT INTO idem_effects (consumer, message_id, effect, day, state, effect_key, request, fingerprint, owner, \
               max_age, ends_at, seen_at, first_at) \
             SELECT {values}, 'started', '{}', {}, {}, {owner}, {window}, {now} + {lease}, {now}, {now} {} \
             WHERE NOT EXISTS (SELECT 1 {claims}){letter} {} \
               age = idem_effects.age + CASE WHEN {now} > idem_effects.seen_at THEN {now} - idem_effects.seen_at ELSE 0 END, \
               seen_at = {now}, applied = {NOT_APPLIED}",
            call.key,
            sql.text(&call.request),
            self.fingerprint(),
            sql.no_table(),
            sql.or_update("consumer, message_id, effect"),
            now = sql.now(),
        )
    }

    /// Takes the lease, unless anything has happened since the record was read. With a call, the window starts again.
    pub(crate) fn take(&self, seen: &Record, afresh: Option<(i64, &Call<String>)>) -> String {
        let Self {
            sql,
            row,
            claims,
            letter,
            owner,
            lease,
            window,
            ..
        } = self;
        let afresh = afresh.map(|(generation, Call { key, request })| {
            let (request, fingerprint) = (sql.text(request), self.fingerprint());
            format!(
                ", generation = {generation}, effect_key = '{key}', request = {request}, fingerprint = {fingerprint}, \
                 max_age = {window}, age = 0, seen_at = {}",
                sql.now()
            )
        });
        format!(
            "UPDATE idem_effects SET state = 'started', owner = {owner}, token = token + 1, ends_at = {} + {lease}{} \
             WHERE {row} AND token = {} AND NOT EXISTS (SELECT 1 {claims}){letter}",
            sql.now(),
            afresh.unwrap_or_default(),
            seen.token,
        )
    }

    pub(crate) fn renew(&self) -> String {
        self.fenced(&format!("ends_at = {} + {}", self.sql.now(), self.lease))
    }

    /// Ends the lease after a call without a result.
    pub(crate) fn release(&self, state: State, error: &str) -> String {
        let (state, error) = (state.name(), self.sql.text(&group::stored(error)));
        self.fenced(&format!(
            "state = '{state}', error = {error}, owner = 0, ends_at = {}",
            self.sql.now()
        ))
    }

    fn fenced(&self, changes: &str) -> String {
        format!(
            "UPDATE idem_effects SET {changes}, token = token + 1 WHERE {} AND owner = {}",
            self.row, self.owner
        )
    }

    /// A success is a fact, so it needs no lease. The first result wins.
    pub(crate) fn finish(&self, result: &Json) -> String {
        finish(self.sql, result, &format!("{} AND result IS NULL", self.row))
    }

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
                        && !matches!((change, &error), (Change::None | Change::First(_), Error::InFlight(_)))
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
        let (Self { sql, row, claims, .. }, number) = (self, next_number());
        let change = match change {
            Change::None => None,
            Change::First(change) | Change::Later(change) => Some(change),
        };
        let record = change.map(|_| {
            format!(
                "SELECT {number}, {}, {} FROM idem_effects WHERE {row}",
                Record::COLUMNS,
                sql.now()
            )
        });
        let claims = [format!("SELECT -{number}, message_id, fingerprint, result {claims}")];
        let reads: Vec<String> = record.into_iter().chain(claims).collect();
        let change = change.map(|change| sql.committed(change) + "; ").unwrap_or_default();
        let statements = change + &sql.read(&reads.join("; "));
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

/// Records that the effects which meet this condition are done, even if their result cannot be stored.
pub(crate) fn finish(sql: Kind, result: &Json, condition: &str) -> String {
    let (result, error) = (
        sql.text_or_null(result.as_deref().ok()),
        sql.text_or_null(result.as_ref().err().map(String::as_str)),
    );
    format!(
        "UPDATE idem_effects SET state = 'done', result = {result}, error = {error}, owner = 0, token = token + 1 WHERE {condition}"
    )
}
