//! The statements on an effect's row in the ledger.
//!
//! Each change can safely be repeated, and the row is read back *after* its commit, in the same packet: a cluster
//! may confirm the commit of a transaction that it has already taken away.

pub(crate) mod run;

use crate::backend::data;
use crate::backend::ledger::{NOT_APPLIED, REPLACED, UNDONE, has_undone};
use crate::backend::letters::MARK;
use crate::backend::syntax::{Syntax, or_null};
use crate::backend::transactions::random_number;
use crate::effects::effect::{Calls, Json, Sent};
use crate::effects::key::EffectKey;
use crate::effects::record::{Content, Record, SKIPPED, State, WITH_FIND};
use crate::error::Error;
use crate::message::fingerprint::Digest;
use crate::message::time::day::Day;
use crate::protocol::failpoints;
use crate::protocol::request::MessageRequest;
use crate::verdict::group;

/// How much of an effect's name fits into its column beside a space and a key.
const NAME_OF_REPLACED: usize = 255 - 27;

/// The statements of one delivery on one effect.
pub(crate) struct Statements {
    sql: &'static Syntax,
    /// The values of the primary key, and the day.
    values: String,
    /// The conditions for the message's rows, for this effect's, and for other calls that may have acted.
    rows: String,
    row: String,
    others: String,
    name: String,
    /// The message's claims, from the word FROM on.
    claims: String,
    fingerprint: Option<Digest>,
    pub(crate) content: Content,
    /// In a replay, the further condition that the letter is still this worker's.
    letter: String,
    owner: i64,
    lease: u128,
    window: Option<u128>,
    /// What each change adds to the token.
    step: i64,
    /// The state and the error with which `start` and `take` open a key.
    opens_as: (State, Option<&'static str>),
}

impl Statements {
    pub(crate) fn new(
        sql: &'static Syntax,
        message: &MessageRequest<'_>,
        calls: &Calls<'_>,
        letter: Option<(i64, i64)>,
    ) -> Self {
        let (name, provider) = (calls.name, calls.provider);
        let [consumer, key, effect] = [message.consumer, message.identity().key, name].map(|text| sql.text(text));
        // A call from before the handler had a business key is under the message's own.
        let own = sql.text(message.key.as_ref().map_or(message.identity().key, |own| own.as_str()));
        let plain = message.places().into_iter().filter(|claim| claim.day.is_none());
        let keys: Vec<String> = plain.map(|claim| sql.text(claim.key)).collect();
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
        failpoints::leases(owner);
        // A corrected payload is meant to differ.
        let fingerprint = message.fingerprint.filter(|_| !is_replay);
        Self {
            sql,
            values: format!("{consumer}, {key}, {effect}, {}", or_null(message.day.map(Day::number))),
            rows: format!("consumer = {consumer} AND message_id = {key}"),
            row: format!("consumer = {consumer} AND message_id = {key} AND effect = {effect}"),
            others: format!(
                "consumer = {consumer} AND message_id IN ({key}, {own}) AND NOT (message_id = {key} AND effect = {effect}) \
                 AND state NOT IN ('rejected', 'declined')"
            ),
            name: name.to_owned(),
            claims: format!("FROM processed_messages WHERE consumer = {consumer} AND message_id IN ({keys}){unless}"),
            fingerprint,
            content: Content {
                origin: Vec::new(),
                fingerprint: fingerprint.map(|digest| hex::encode(digest.bytes)),
                correction: None,
            },
            letter: letter.unwrap_or_default(),
            owner,
            lease: provider.lease.as_millis(),
            window: provider.usable().map(|usable| usable.as_millis()),
            step: if calls.find.is_some() { WITH_FIND } else { 1 },
            opens_as: (State::Started, None),
        }
    }

    /// Makes [`start`](Self::start) and [`take`](Self::take) record a skip, which needs no lease.
    pub(crate) fn skip_instead(&mut self) {
        (self.opens_as, self.lease) = ((State::Declined, Some(SKIPPED)), 0);
    }

    /// Changes the row if it still has this token.
    pub(crate) fn fence(&self, token: i64) -> String {
        let row = &self.row;
        format!("UPDATE idem_effects SET token = token + 1 WHERE {row} AND token = {token}")
    }

    /// Changes the row if it still has the result of the call with this key.
    pub(crate) fn fence_result(&self, key: EffectKey) -> String {
        let row = &self.row;
        format!("UPDATE idem_effects SET token = token + 1 WHERE {row} AND state = 'done' AND effect_key = '{key}'")
    }

    pub(crate) fn holds(&self, record: &Record) -> bool {
        record.owner == self.owner && record.state == State::Started
    }

    /// Fails if the effect may have been called for other content under the same key.
    pub(crate) fn compare(&self, record: &Record) -> Result<(), Error> {
        match (&self.fingerprint, record.content.fingerprint()) {
            (Some(ours), Some(stored)) if record.state.may_have_acted() => Error::unless_same(ours.compare(&stored)),
            _ => Ok(()),
        }
    }

    /// The column `fingerprint` as a constant.
    fn fingerprint(&self) -> String {
        self.sql.text_or_null(self.content.column(None).as_deref())
    }

    /// Records "started" unless the message has a claim or the row exists. An existing row [ages](Self::ageing).
    pub(crate) fn start(&self, call: &Sent) -> String {
        let (sql, values, claims, letter) = (self.sql, &self.values, &self.claims, &self.letter);
        let (owner, lease, window) = (self.owner, self.lease, or_null(self.window));
        let (state, error) = (self.opens_as.0.name(), sql.text_or_null(self.opens_as.1));
        let token = if self.step == WITH_FIND { WITH_FIND } else { 0 };
        format!(
            "INSERT INTO idem_effects (consumer, message_id, effect, day, state, error, effect_key, request, fingerprint, \
               owner, token, max_age, ends_at, seen_at, first_at) \
             SELECT {values}, '{state}', {error}, '{}', {}, {}, {owner}, {token}, {window}, {now} + {lease}, {now}, {now} {} \
             WHERE NOT EXISTS (SELECT 1 {claims}){letter} {} {}",
            call.key,
            data::text(&call.request),
            self.fingerprint(),
            sql.no_table,
            (sql.or_update)("consumer, message_id, effect"),
            self.ageing(),
            now = sql.now,
        )
    }

    /// Like [`start`](Self::start), for a delivery that has no request yet, and so inserts nothing.
    pub(crate) fn touch(&self) -> String {
        let (ageing, row, claims) = (self.ageing(), &self.row, &self.claims);
        format!("UPDATE idem_effects SET {ageing} WHERE {row} AND NOT EXISTS (SELECT 1 {claims})")
    }

    /// The assignments by which a row ages by the time that has passed, so a clock that steps back cannot make it
    /// younger. It also takes on a shorter window, so that its status agrees with what this delivery decides.
    fn ageing(&self) -> String {
        let (now, limit) = (self.sql.now, self.window.unwrap_or(0));
        format!(
            "age = idem_effects.age + CASE WHEN {now} > idem_effects.seen_at THEN {now} - idem_effects.seen_at ELSE 0 END, \
             max_age = CASE WHEN idem_effects.max_age > {limit} THEN {limit} ELSE idem_effects.max_age END, \
             seen_at = {now}, applied = {NOT_APPLIED}"
        )
    }

    /// Takes the lease, unless anything has happened since the record was read. With a call, the window starts again.
    pub(crate) fn take(&self, seen: &Record, afresh: Option<&(i64, Sent)>) -> String {
        let (sql, row, claims, letter) = (self.sql, &self.row, &self.claims, &self.letter);
        let (owner, lease) = (self.owner, self.lease);
        let (state, error) = (self.opens_as.0.name(), sql.text_or_null(self.opens_as.1));
        let mut token = seen.token.saturating_add(self.step);
        let (mut restart, mut keep) = (String::new(), String::new());
        if let Some((generation, Sent { key, request })) = afresh {
            // No earlier request can act, so it no longer matters how those were sent.
            token -= token % self.step;
            restart = format!(
                ", generation = {generation}, effect_key = '{key}', request = {}, fingerprint = {}, error = {error}, \
                 max_age = {}, age = 0, seen_at = {}",
                data::text(request),
                self.fingerprint(),
                or_null(self.window),
                sql.now
            );
            if *key != seen.key {
                keep = format!("; {}", self.keep_replaced(seen));
            }
        }
        format!(
            "UPDATE idem_effects SET state = '{state}', owner = {owner}, token = {token}, ends_at = {} + {lease}{restart} \
             WHERE {row} AND token = {} AND NOT EXISTS (SELECT 1 {claims}){letter}{keep}",
            sql.now, seen.token,
        )
    }

    /// Gives the key that this worker has just replaced a row of its own.
    fn keep_replaced(&self, old: &Record) -> String {
        let (sql, row, owner) = (self.sql, &self.row, self.owner);
        let end = self.name.floor_char_boundary(NAME_OF_REPLACED);
        let name = self.name.get(..end).unwrap_or_default();
        let error = old.result.as_ref().err().filter(|error| !error.is_empty());
        format!(
            "INSERT INTO idem_effects (consumer, message_id, effect, day, state, generation, effect_key, request, error, \
               ends_at, seen_at, first_at) \
             SELECT consumer, message_id, {}, day, 'declined', {}, '{key}', {}, {}, {now}, {now}, {now} - {} FROM idem_effects \
             WHERE {row} AND owner = {owner} AND NOT EXISTS (SELECT 1 FROM idem_effects WHERE effect_key = '{key}')",
            sql.text(&format!("{name} {}", old.key)),
            old.generation,
            data::text(&old.request),
            data::text_or_null(error.map(String::as_str)),
            old.age.as_millis(),
            key = old.key.replaced(),
            now = sql.now,
        )
    }

    /// Notes that this delivery's payload was refused, so that an operator can accept the call for it.
    pub(crate) fn refuse(&self, seen: &Record) -> String {
        let column = self
            .sql
            .text_or_null(seen.content.column(Some(&self.content)).as_deref());
        let (row, token) = (&self.row, seen.token);
        format!("UPDATE idem_effects SET fingerprint = {column} WHERE {row} AND token = {token}")
    }

    pub(crate) fn renew(&self) -> String {
        self.fenced(&format!("ends_at = {} + {}", self.sql.now, self.lease))
    }

    /// Ends the lease after a call without a result.
    pub(crate) fn release(&self, state: State, error: &str) -> String {
        let (state, error) = (state.name(), data::text(&group::stored(error)));
        let now = self.sql.now;
        self.fenced(&format!(
            "state = '{state}', error = {error}, owner = 0, ends_at = {now}"
        ))
    }

    fn fenced(&self, changes: &str) -> String {
        let Self { step, row, owner, .. } = self;
        format!("UPDATE idem_effects SET {changes}, token = token + {step} WHERE {row} AND owner = {owner}")
    }

    /// A success is a fact, so it needs no lease, but it counts only for its own key. The first result wins.
    pub(crate) fn finish(&self, key: EffectKey, result: &Json) -> String {
        let condition = format!("{} AND {} AND result IS NULL", self.rows, key.row());
        finish(result, "", &condition)
    }
}

/// Records that the effects which meet this condition are done, even if their result cannot be stored, unless they were
/// undone. `more` has further assignments, each after a comma.
pub(crate) fn finish(result: &Json, more: &str, condition: &str) -> String {
    let error = data::text_or_null(result.as_ref().err().map(String::as_str));
    let result = data::text_or_null(result.as_deref().ok());
    format!(
        "UPDATE idem_effects SET state = 'done', result = {result}, error = {error}, owner = 0, token = token + 1, \
           applied = CASE WHEN {REPLACED} THEN {NOT_APPLIED} ELSE applied END{more} \
         WHERE {condition} AND (state <> 'declined' OR error IS NULL OR error <> '{UNDONE}')"
    )
}

/// Undoes the pruner's note that this key's message is done, since that message has come again.
pub(crate) fn reopen(key: EffectKey) -> String {
    format!("UPDATE idem_effects SET applied = {NOT_APPLIED} WHERE effect_key = '{key}'")
}

/// Marks the letter of the effect's message for replay, unless another of its effects was undone.
pub(crate) fn wake_letter(sql: &Syntax, key: EffectKey) -> String {
    let [consumer, message] = ["consumer", "message_id"]
        .map(|column| format!("(SELECT {column} FROM idem_effects WHERE effect_key = '{key}')"));
    format!(
        "UPDATE idem_dead_letters SET {MARK} \
         WHERE consumer = {consumer} AND state IN ('dead', 'replay') AND coalesce(business_key, message_id) = {message} \
           AND NOT {}",
        has_undone(sql)
    )
}
