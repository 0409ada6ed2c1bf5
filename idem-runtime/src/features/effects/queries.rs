//! Builds the SQL statements that change an effect's row in `idem_effects`.
//!
//! Each change can safely be repeated. The row is read back *after* the commit, in the same packet, because a database
//! cluster may confirm the COMMIT of a transaction that it has already aborted.

pub(crate) mod run;

use crate::backend::data;
use crate::backend::ledger::{NOT_APPLIED, REPLACED, UNDONE, has_undone};
use crate::backend::letters::MARK;
use crate::backend::syntax::{Syntax, or_null};
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::features::effects::effect::{Calls, Json, KeyedRequest};
use crate::features::effects::key::EffectKey;
use crate::features::effects::record::{Content, LedgerState, Record, SKIPPED, WITH_FIND};
use crate::message::fingerprint::Digest;
use crate::message::time::day::Day;
use crate::protocol::failpoints;
use crate::protocol::request::MessageRequest;
use crate::verdict::group;

/// When an effect's idempotency key is replaced by a new one, the old key is kept in a row whose column `effect` is
/// `"{name} {key}"`. This many of the column's 255 bytes remain for the name.
const NAME_OF_REPLACED: usize = 255 - 27;

/// Builds the SQL that one delivery sends for one effect. Most fields are fragments of SQL.
pub(crate) struct Statements {
    sql: &'static Syntax,
    /// The SQL values for the columns `consumer`, `message_id`, `effect` and `day`.
    values: String,
    /// The condition for all of the message's rows in `idem_effects`.
    rows: String,
    /// The condition for this effect's row.
    row: String,
    /// The condition for the message's other rows whose calls may have acted.
    others: String,
    name: String,
    /// The FROM and WHERE clauses that select the message's claims.
    claims: String,
    fingerprint: Option<Digest>,
    pub(crate) content: Content,
    /// In a replay, an extra condition that no other worker took over the dead letter. Otherwise empty.
    letter: String,
    /// A random number that identifies this delivery as the holder of the row's lease.
    owner: i64,
    /// The length of the lease, in milliseconds.
    lease: u128,
    /// For how many milliseconds a request may be repeated under its key. `None` if the provider has no keys.
    window: Option<u128>,
    /// What each change adds to the row's fencing token: 1, or [`WITH_FIND`] if the effect has a `find`.
    step: i64,
    /// The state that `start` and `take` write: "started" for a call, and "declined" if the effect's `read` decided to
    /// skip the call.
    opening_state: LedgerState,
    /// The error text that `start` and `take` write. It is only set to mark a skipped call.
    opening_error: Option<&'static str>,
}

impl Statements {
    /// Prepares the SQL fragments for one message and one effect. When a dead letter is replayed, `letter` has its id
    /// and its revision.
    pub(crate) fn new(
        sql: &'static Syntax,
        message: &MessageRequest<'_>,
        calls: &Calls<'_>,
        letter: Option<(i64, i64)>,
    ) -> Self {
        let name = calls.name;
        let provider = calls.provider;
        let consumer = sql.text(message.consumer);
        let key = sql.text(message.identity().key);
        let effect = sql.text(name);

        // Also look for rows under the message's own key, not only under its business key. A call that was made before
        // the handler had a business key is stored there.
        let own = sql.text(message.key.as_ref().map_or(message.identity().key, |own| own.as_str()));

        // List the keys of the message's claims. Claims in the table that is partitioned by day are not covered.
        let plain = message.places().into_iter().filter(|claim| claim.day.is_none());
        let keys: Vec<String> = plain.map(|claim| sql.text(claim.key)).collect();
        let keys = or_null(if keys.is_empty() { None } else { Some(keys.join(", ")) });

        // In a replay, statements only apply while no other worker has taken over the dead letter.
        let is_replay = letter.is_some();
        let letter = letter.map(|(id, revision)| {
            format!(" AND EXISTS (SELECT 1 FROM idem_dead_letters WHERE id = {id} AND revision = {revision})")
        });

        // A claim normally prevents the call. When a dead letter is replayed, ignore the claim that only marks its
        // message as dead-lettered.
        let unless = if is_replay {
            " AND (result IS NULL OR result NOT LIKE '!:given_up:%')"
        } else {
            ""
        };

        // A random number identifies this delivery as the holder of the lease. 0 would mean that nobody holds it.
        let owner = random_number().max(1);
        failpoints::leases(owner);
        // A replay does not compare fingerprints, because an operator may have corrected the payload on purpose.
        let fingerprint = if is_replay { None } else { message.fingerprint };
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
            // What each change adds to the row's fencing token. The token thus shows whether the effect had a `find`.
            step: if calls.find.is_some() { WITH_FIND } else { 1 },
            opening_state: LedgerState::Started,
            opening_error: None,
        }
    }

    /// Makes [`start`](Self::start) and [`take`](Self::take) record that the call is skipped, instead of started. No
    /// lease is taken, because the provider is not called.
    pub(crate) fn skip_instead(&mut self) {
        self.opening_state = LedgerState::Declined;
        self.opening_error = Some(SKIPPED);
        self.lease = 0;
    }

    /// Returns an UPDATE that locks the row and raises its token, but matches only if the row still has this token.
    pub(crate) fn fence(&self, token: i64) -> String {
        let row = &self.row;
        format!("UPDATE idem_effects SET token = token + 1 WHERE {row} AND token = {token}")
    }

    /// Like [`fence`](Self::fence), but matches only if the row still has the result of the call with this key.
    pub(crate) fn fence_result(&self, key: EffectKey) -> String {
        let row = &self.row;
        format!("UPDATE idem_effects SET token = token + 1 WHERE {row} AND state = 'done' AND effect_key = '{key}'")
    }

    /// Whether this delivery holds the lease on the effect's row, and so may call the provider.
    pub(crate) fn holds(&self, record: &Record) -> bool {
        record.owner == self.owner && record.state == LedgerState::Started
    }

    /// Compares the message's fingerprint with the stored one. Fails if they differ and the stored call may have acted.
    pub(crate) fn compare(&self, record: &Record) -> Result<(), Error> {
        match (&self.fingerprint, record.content.fingerprint()) {
            (Some(ours), Some(stored)) if record.state.may_have_acted() => Error::unless_same(ours.compare(&stored)),
            _ => Ok(()),
        }
    }

    /// Returns the SQL literal for the column `fingerprint`.
    fn fingerprint(&self) -> String {
        self.sql.text_or_null(self.content.column(None).as_deref())
    }

    /// Returns an INSERT that records the call as started and takes its lease, unless the message has a claim. If the
    /// row exists already, the statement only [updates its age](Self::ageing).
    pub(crate) fn start(&self, call: &KeyedRequest) -> String {
        let sql = self.sql;
        let values = &self.values;
        let claims = &self.claims;
        let letter = &self.letter;
        let owner = self.owner;
        let lease = self.lease;
        let window = or_null(self.window);
        let state = self.opening_state.name();
        let error = sql.text_or_null(self.opening_error);

        // The fencing token starts at a value that shows whether the effect has a `find`.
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
        let ageing = self.ageing();
        let row = &self.row;
        let claims = &self.claims;
        format!("UPDATE idem_effects SET {ageing} WHERE {row} AND NOT EXISTS (SELECT 1 {claims})")
    }

    /// Returns SQL assignments that add the time since the last delivery to the row's `age`, which is compared with how
    /// long the provider remembers idempotency keys. The age only grows, so a clock that steps back cannot make an
    /// expired key look usable.
    ///
    /// The assignments also lower `max_age` to this delivery's limit, so that the status which operators see agrees
    /// with what this delivery decides.
    fn ageing(&self) -> String {
        let now = self.sql.now;
        let limit = self.window.unwrap_or(0);
        format!(
            "age = idem_effects.age + CASE WHEN {now} > idem_effects.seen_at THEN {now} - idem_effects.seen_at ELSE 0 END, \
             max_age = CASE WHEN idem_effects.max_age > {limit} THEN {limit} ELSE idem_effects.max_age END, \
             seen_at = {now}, applied = {NOT_APPLIED}"
        )
    }

    /// Returns an UPDATE that takes the row's lease, unless the row changed since `seen` was read. If `afresh` has a
    /// generation and a request, these replace the stored ones, and the age of the idempotency key starts again at
    /// zero.
    pub(crate) fn take(&self, seen: &Record, afresh: Option<&(i64, KeyedRequest)>) -> String {
        let sql = self.sql;
        let row = &self.row;
        let claims = &self.claims;
        let letter = &self.letter;
        let owner = self.owner;
        let lease = self.lease;
        let state = self.opening_state.name();
        let error = sql.text_or_null(self.opening_error);

        // Raise the fencing token, so that any other worker that read the row notices the change.
        let mut token = seen.token.saturating_add(self.step);
        let mut restart = String::new();
        let mut keep = String::new();
        if let Some((generation, KeyedRequest { key, request })) = afresh {
            // The token's remainder records whether some request was sent without a `find` (see `WITH_FIND`). Clear it
            // by rounding down to a multiple of the step, because none of the earlier requests can take effect any
            // more.
            token -= token % self.step;
            restart = format!(
                ", generation = {generation}, effect_key = '{key}', request = {}, fingerprint = {}, error = {error}, \
                 max_age = {}, age = 0, seen_at = {}",
                data::text(request),
                self.fingerprint(),
                or_null(self.window),
                sql.now
            );

            // Keep the old key in a row of its own, in case a late answer arrives for it.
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

    /// Returns an INSERT that keeps the key which this worker just replaced in a row of its own, so that a late success
    /// under that key can still be recorded.
    fn keep_replaced(&self, old: &Record) -> String {
        let sql = self.sql;
        let row = &self.row;
        let owner = self.owner;

        // The new row's name is the effect's name and the old key. Shorten the former so that both fit the column.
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

    /// Returns an UPDATE that notes in the row which corrected payload was refused because the call was made for
    /// another payload. An operator can then declare the stored call valid for the refused payload too.
    pub(crate) fn refuse(&self, seen: &Record) -> String {
        let column = self
            .sql
            .text_or_null(seen.content.column(Some(&self.content)).as_deref());
        let row = &self.row;
        let token = seen.token;
        format!("UPDATE idem_effects SET fingerprint = {column} WHERE {row} AND token = {token}")
    }

    /// Returns an UPDATE that extends this delivery's lease.
    pub(crate) fn renew(&self) -> String {
        self.fenced(&format!("ends_at = {} + {}", self.sql.now, self.lease))
    }

    /// Returns an UPDATE that stores the state and the error of a call without a result, and ends the lease.
    pub(crate) fn release(&self, state: LedgerState, error: &str) -> String {
        let state = state.name();
        let error = data::text(&group::stored(error));
        let now = self.sql.now;
        self.fenced(&format!(
            "state = '{state}', error = {error}, owner = 0, ends_at = {now}"
        ))
    }

    /// Returns an UPDATE that makes these changes only while this delivery is still the row's owner.
    fn fenced(&self, changes: &str) -> String {
        let Self { step, row, owner, .. } = self;
        format!("UPDATE idem_effects SET {changes}, token = token + {step} WHERE {row} AND owner = {owner}")
    }

    /// Returns an UPDATE that stores the result of the call with this key, unless a result is stored already. It does
    /// not check the lease, because the provider acted no matter who holds the lease now.
    pub(crate) fn finish(&self, key: EffectKey, result: &Json) -> String {
        let condition = format!("{} AND {} AND result IS NULL", self.rows, key.row());
        finish(result, "", &condition)
    }
}

/// Returns an UPDATE that marks the effects which meet this condition as done, even if their result cannot be stored.
/// It skips effects that were undone. `more` has further assignments, each after a comma.
pub(crate) fn finish(result: &Json, more: &str, condition: &str) -> String {
    let error = data::text_or_null(result.as_ref().err().map(String::as_str));
    let result = data::text_or_null(result.as_deref().ok());
    format!(
        "UPDATE idem_effects SET state = 'done', result = {result}, error = {error}, owner = 0, token = token + 1, \
           applied = CASE WHEN {REPLACED} THEN {NOT_APPLIED} ELSE applied END{more} \
         WHERE {condition} AND (state <> 'declined' OR error IS NULL OR error <> '{UNDONE}')"
    )
}

/// Returns an UPDATE that marks this key's row as not applied. The pruner may have marked it as applied, but the
/// message is being delivered again.
pub(crate) fn reopen(key: EffectKey) -> String {
    format!("UPDATE idem_effects SET applied = {NOT_APPLIED} WHERE effect_key = '{key}'")
}

/// Returns an UPDATE that marks the dead letter of the effect's message for replay, unless another effect of that
/// message was undone.
pub(crate) fn wake_letter(sql: &Syntax, key: EffectKey) -> String {
    let select = |column: &str| format!("(SELECT {column} FROM idem_effects WHERE effect_key = '{key}')");
    let consumer = select("consumer");
    let message = select("message_id");
    format!(
        "UPDATE idem_dead_letters SET {MARK} \
         WHERE consumer = {consumer} AND state IN ('dead', 'replay') AND coalesce(business_key, message_id) = {message} \
           AND NOT {}",
        has_undone(sql)
    )
}
