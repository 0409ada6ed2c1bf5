//! Builds the SQL statements that change an effect's row in `idem_effects`.
//!
//! Each change can safely be repeated. The row is read back *after* the commit, because a database cluster may confirm the COMMIT
//! of a transaction that it has already aborted, and because of two processes that write, one has to see the other.

pub(crate) mod run;

use std::time::Duration;

use crate::backend::ledger::{NOT_APPLIED, REPLACED, UNDONE, has_undone};
use crate::backend::letters::MARK;
use crate::backend::statement::{Statement, Value, Values};
use crate::backend::syntax::{Syntax, or_null};
use crate::backend::tables::EFFECTS;
use crate::backend::transactions::random_number;
use crate::error::Error;
use crate::features::effects::effect::{Calls, Json, KeyedRequest};
use crate::features::effects::key::EffectKey;
use crate::features::effects::record::{Content, LedgerState, Record, SKIPPED, WITH_FIND};
use crate::message::fingerprint::Digest;
use crate::message::key::EncodedKey;
use crate::message::time::day::Day;
use crate::protocol::failpoints;
use crate::protocol::request::MessageRequest;
use crate::verdict::group;

/// When an effect's idempotency key is replaced by a new one, the old key is kept in a row whose column `effect` is
/// `"{name} {key}"`. This many of the column's 255 bytes remain for the name.
const NAME_OF_REPLACED: usize = 255 - 27;

/// Builds the SQL that one delivery sends for one effect.
pub(crate) struct Statements {
    sql: &'static Syntax,
    consumer: String,
    /// The key under which the effect's row is stored.
    key: String,
    /// The message's own key, if `key` is its business key. A call from before the handler had one is stored under this.
    own_key: Option<String>,
    /// The keys of the message's claims. Those in the table that is partitioned by day are not covered.
    claim_keys: Vec<String>,
    day: Option<i64>,
    /// The id and the revision of the dead letter that is replayed.
    letter: Option<(i64, i64)>,
    /// The condition for this effect's row.
    row: String,
    name: String,
    fingerprint: Option<Digest>,
    pub(crate) content: Content,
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
        let key = message.identity().key;
        let own_key = message.key.as_ref().map(EncodedKey::as_str).filter(|own| *own != key);
        let plain_claims = message.places().into_iter().filter(|claim| claim.day.is_none());

        // A random number identifies this delivery as the holder of the lease. 0 would mean that nobody holds it.
        let owner = random_number().max(1);
        failpoints::leases(owner);
        // A replay does not compare fingerprints, because an operator may have corrected the payload on purpose.
        let fingerprint = if letter.is_some() { None } else { message.fingerprint };
        Self {
            sql,
            consumer: message.consumer.to_owned(),
            key: key.to_owned(),
            own_key: own_key.map(str::to_owned),
            claim_keys: plain_claims.map(|claim| claim.key.to_owned()).collect(),
            day: message.day.map(|day| Day::number(day).into()),
            row: format!(
                "consumer = {} AND message_id = {} AND effect = {}",
                sql.literal(message.consumer),
                sql.literal(key),
                sql.literal(name)
            ),
            name: name.to_owned(),
            fingerprint,
            content: Content {
                origin: Vec::new(),
                fingerprint: fingerprint.map(|digest| hex::encode(digest.bytes)),
                correction: None,
            },
            letter,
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
        self.sql.literal_or_null(self.content.column(None).as_deref())
    }

    /// Returns the FROM and WHERE clauses for each of the message's claims.
    fn claims(&self, values: &mut Values) -> Vec<String> {
        // A claim normally prevents the call. When a dead letter is replayed, ignore the claim that only marks its
        // message as dead-lettered.
        let unless = match self.letter {
            Some(_) => " AND (result IS NULL OR result NOT LIKE '!:given_up:%')",
            None => "",
        };
        let is_consumers = format!("consumer = {}", values.key(&*self.consumer));
        let claim = |key: &str| (self.sql.by_key.row)("processed_messages", &is_consumers, "message_id", key) + unless;
        self.claim_keys.iter().map(|key| claim(&values.key(&**key))).collect()
    }

    /// Returns the conditions, each after an AND, that the message has no claim.
    fn is_unclaimed(&self, values: &mut Values) -> String {
        let mut conditions = String::new();
        for claim in self.claims(values) {
            conditions.extend([" AND NOT EXISTS (SELECT 1 ", &claim, ")"]);
        }
        conditions
    }

    /// Like [`is_unclaimed`](Self::is_unclaimed). In a replay, no other worker may have taken over the dead letter either.
    fn may_call(&self, values: &mut Values) -> String {
        let is_unclaimed = self.is_unclaimed(values);
        let Some((id, revision)) = self.letter else {
            return is_unclaimed;
        };
        let id = values.bind(Value::number(id));
        let is_unchanged = format!("revision = {}", values.bind(Value::number(revision)));
        let letter = (self.sql.by_key.row)("idem_dead_letters", &is_unchanged, "id", &id);
        format!("{is_unclaimed} AND EXISTS (SELECT 1 {letter})")
    }

    /// Returns an INSERT that records the call as started and takes its lease, unless the message has a claim. If the
    /// row exists already, the statement only [updates its age](Self::ageing).
    pub(crate) fn start(&self, call: &KeyedRequest) -> Statement {
        let sql = self.sql;
        let now = sql.now;
        let mut values = Values::default();
        let columns = [
            Value::key(&*self.consumer),
            Value::key(&*self.key),
            Value::key(&*self.name),
            Value::Number(self.day),
            Value::key(self.opening_state.name()),
            Value::key(self.opening_error),
            Value::key(&*call.key.to_string()),
            Value::text(&*call.request),
            Value::key(self.content.column(None).as_deref()),
            Value::number(self.owner),
            // The fencing token starts at a value that shows whether the effect has a `find`.
            Value::number(if self.step == WITH_FIND { WITH_FIND } else { 0 }),
            self.window.map_or(Value::Number(None), Value::number),
        ];
        let text = format!(
            "INSERT INTO idem_effects (consumer, message_id, effect, day, state, error, effect_key, request, fingerprint, \
               owner, token, max_age, ends_at, seen_at, first_at) \
             SELECT {}, {now} + {}, {now}, {now} {} WHERE {}{} {} {}",
            columns.map(|value| values.bind(value)).join(", "),
            values.bind(Value::number(self.lease)),
            sql.no_table,
            values.bind(Value::Guard),
            self.may_call(&mut values),
            (sql.or_update)("consumer, message_id, effect"),
            self.ageing(&mut values),
        );
        values.fixed_statement(text)
    }

    /// Like [`start`](Self::start), for a delivery that has no request yet, and so inserts nothing.
    pub(crate) fn touch(&self) -> Statement {
        let mut values = Values::default();
        let ageing = self.ageing(&mut values);
        let is_unclaimed = self.is_unclaimed(&mut values);
        values.statement(format!(
            "UPDATE idem_effects SET {ageing} WHERE {}{is_unclaimed}",
            self.row
        ))
    }

    /// Returns SQL assignments that add the time since the last delivery to the row's `age`, which is compared with how
    /// long the provider remembers idempotency keys. The age only grows, so a clock that steps back cannot make an
    /// expired key look usable.
    ///
    /// The assignments also lower `max_age` to this delivery's limit, so that the status which operators see agrees
    /// with what this delivery decides.
    fn ageing(&self, values: &mut Values) -> String {
        let now = self.sql.now;
        let limit = values.bind(Value::number(self.window.unwrap_or(0)));
        format!(
            "age = idem_effects.age + CASE WHEN {now} > idem_effects.seen_at THEN {now} - idem_effects.seen_at ELSE 0 END, \
             max_age = CASE WHEN idem_effects.max_age > {limit} THEN {limit} ELSE idem_effects.max_age END, \
             seen_at = {now}, applied = {NOT_APPLIED}"
        )
    }

    /// Returns an UPDATE that takes the row's lease, unless the row changed since `seen` was read. If `afresh` has a
    /// generation and a request, these replace the stored ones, and the age of the idempotency key starts again at
    /// zero.
    pub(crate) fn take(&self, seen: &Record, afresh: Option<&(i64, KeyedRequest)>) -> Statement {
        let sql = self.sql;
        let row = &self.row;
        let mut values = Values::default();
        let may_call = self.may_call(&mut values);
        let owner = self.owner;
        let lease = self.lease;
        let state = self.opening_state.name();
        let error = sql.literal_or_null(self.opening_error);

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
                values.text(&**request),
                self.fingerprint(),
                or_null(self.window),
                sql.now
            );

            // Keep the old key in a row of its own, in case a late answer arrives for it. That row takes over `first_at`.
            if *key != seen.key {
                keep = format!(
                    "; {}; UPDATE idem_effects SET first_at = {} WHERE {row} AND owner = {owner} AND token = {token}",
                    self.keep_replaced(seen, &mut values),
                    sql.now
                );
            }
        }
        values.statement(format!(
            "UPDATE idem_effects SET state = '{state}', owner = {owner}, token = {token}, ends_at = {} + {lease}{restart} \
             WHERE {row} AND token = {}{may_call}{keep}",
            sql.now, seen.token,
        ))
    }

    /// Returns an INSERT that keeps the key which this worker just replaced in a row of its own, so that a late success
    /// under that key can still be recorded.
    fn keep_replaced(&self, old: &Record, values: &mut Values) -> String {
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
             SELECT consumer, message_id, {}, day, 'declined', {}, '{key}', {}, {}, {now}, {now}, first_at FROM idem_effects \
             WHERE {row} AND owner = {owner} AND NOT EXISTS (SELECT 1 FROM idem_effects WHERE effect_key = '{key}')",
            sql.literal(&format!("{name} {}", old.key)),
            old.generation,
            values.text(&*old.request),
            values.text(error.map(String::as_str)),
            key = old.key.replaced(),
            now = sql.now,
        )
    }

    /// Returns an UPDATE that notes in the row which corrected payload was refused because the call was made for
    /// another payload. An operator can then declare the stored call valid for the refused payload too.
    pub(crate) fn refuse(&self, seen: &Record) -> String {
        let column = self
            .sql
            .literal_or_null(seen.content.column(Some(&self.content)).as_deref());
        let row = &self.row;
        let token = seen.token;
        format!("UPDATE idem_effects SET fingerprint = {column} WHERE {row} AND token = {token}")
    }

    /// Returns an UPDATE that extends this delivery's lease.
    pub(crate) fn renew(&self) -> String {
        self.fenced(&format!("ends_at = {} + {}", self.sql.now, self.lease))
    }

    /// Returns an UPDATE that stores the state and the error of a call without a result, and ends the lease. The provider
    /// may go on working on the request for as long as it is `under_way`.
    pub(crate) fn release(&self, state: LedgerState, error: &str, under_way: Duration) -> Statement {
        let state = state.name();
        let mut values = Values::default();
        let error = values.text(&*group::stored(error));
        let now = self.sql.now;
        values.statement(self.fenced(&format!(
            "state = '{state}', error = {error}, owner = 0, ends_at = {now} + {}",
            under_way.as_millis()
        )))
    }

    /// Returns an UPDATE that makes these changes only while this delivery is still the row's owner.
    fn fenced(&self, changes: &str) -> String {
        let Self { step, row, owner, .. } = self;
        format!("UPDATE idem_effects SET {changes}, token = token + {step} WHERE {row} AND owner = {owner}")
    }

    /// Returns an UPDATE that stores the result of the call with this key, unless a result is stored already. It does
    /// not check the lease, because the provider acted no matter who holds the lease now.
    pub(crate) fn finish(&self, key: EffectKey, result: &Json) -> Statement {
        let mut values = Values::default();
        let condition = format!(
            "{} AND consumer = {} AND message_id = {} AND effect_key IN ({}, {}) AND result IS NULL AND {}",
            values.bind(Value::Guard),
            values.key(&*self.consumer),
            values.key(&*self.key),
            values.key(&*key.to_string()),
            values.key(&*key.replaced()),
            is_not_undone(),
        );
        let changes = finished(self.sql, &mut values, result);
        values.fixed_statement((self.sql.by_key.update)(&EFFECTS.keyed(), &changes, &condition))
    }
}

/// Returns an UPDATE that marks the effects which meet this condition as done, even if their result cannot be stored.
/// It skips effects that were undone. `more` has further assignments, each after a comma.
pub(crate) fn finish(sql: &Syntax, values: &mut Values, result: &Json, more: &str, condition: &str) -> String {
    let changes = finished(sql, values, result);
    format!(
        "UPDATE idem_effects SET {changes}{more} WHERE {condition} AND {}",
        is_not_undone()
    )
}

/// Returns the assignments of [`finish`].
fn finished(sql: &Syntax, values: &mut Values, result: &Json) -> String {
    let error = values.text(result.as_ref().err().map(String::as_str));
    let result = values.text(result.as_deref().ok());
    let now = sql.now;
    // No request is under way any more. `ends_at` comes first, because on MySQL an assignment sees the ones before it.
    format!(
        "ends_at = CASE WHEN idem_effects.owner = 0 AND idem_effects.ends_at > {now} THEN {now} ELSE idem_effects.ends_at END, \
         state = 'done', result = {result}, error = {error}, owner = 0, token = idem_effects.token + 1, \
         applied = CASE WHEN idem_effects.{REPLACED} THEN {NOT_APPLIED} ELSE idem_effects.applied END"
    )
}

fn is_not_undone() -> String {
    format!("(state <> 'declined' OR error IS NULL OR error <> '{UNDONE}')")
}

/// Returns an UPDATE that marks this key's row as not applied. The pruner may have marked it as applied, but the
/// message is being delivered again.
pub(crate) fn reopen(key: EffectKey) -> String {
    format!("UPDATE idem_effects SET applied = {NOT_APPLIED} WHERE effect_key = '{key}'")
}

/// Returns an UPDATE that marks a consumer's dead letter for replay, unless an effect of that message was undone. `message` is the
/// key under which the ledger has the message.
pub(crate) fn wake_letter(sql: &Syntax, consumer: &str, message: &str) -> String {
    // The `coalesce` keeps the planner from reading all of the consumer's letters through the index on `state`.
    let is_of_message = if message.starts_with('|') {
        format!("business_key = {}", sql.literal(message))
    } else {
        format!("message_id = {} AND business_key IS NULL", sql.literal(message))
    };
    format!(
        "UPDATE idem_dead_letters SET {MARK} \
         WHERE consumer = {} AND {is_of_message} AND coalesce(state, '') IN ('dead', 'replay') AND NOT {}",
        sql.literal(consumer),
        has_undone(sql)
    )
}
