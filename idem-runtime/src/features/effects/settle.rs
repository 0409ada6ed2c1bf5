//! Records the outcome of a call that an operator or a webhook reports, within the caller's transaction.

use crate::backend::Backend;
use crate::backend::ledger::{UNDONE, is_replaced};
use crate::backend::statement::Values;
use crate::backend::syntax::one_of;
use crate::backend::tables::LETTERS;
use crate::features::dead_letters::filter::Filter as LetterFilter;
use crate::features::dead_letters::queries::next_consumer;
use crate::features::effects::entry::Status;
use crate::features::effects::key::EffectKey;
use crate::features::effects::queries::{finish, wake_letter};
use crate::features::effects::record::accept_refused;

/// The result of settling an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the effect may not have been settled"]
pub enum Settled {
    /// The ledger has recorded the outcome.
    Now,
    /// The effect was already done, and keeps its result; or it was done and undone, and stays undone.
    AlreadyDone,
    /// A worker is calling the provider, so it is too early to say that nothing happened.
    InFlight,
    /// The effect cannot have been undone, because it is not [stranded](Status::Stranded).
    NotStranded,
    /// No effect has this key: it is another deployment's, or was pruned. Also the answer to
    /// [`settle_not_done`](crate::effects::Ledger::settle_not_done) for a key that was replaced.
    NoSuchKey,
}

/// The outcome of a call, as an operator or a webhook reports it.
pub(crate) enum Answer {
    /// The call returned this JSON.
    Done(String),
    /// The call returned this JSON, which replaces any stored result.
    Replace(String),
    NotDone,
    /// The call acted and was undone. The text is the SQL expression that computes a row's status.
    Undone(String),
}

/// Records what an operator or a webhook found out about the call with this idempotency key. If it is done or not done,
/// also marks the message's dead letter for replay. Returns whether the row changed, or why it did not.
pub(crate) async fn settle<DB: Backend>(
    conn: &mut DB::Connection,
    key: EffectKey,
    finding: Answer,
) -> sqlx::Result<Settled> {
    let sql = DB::SYNTAX;
    let mut values = Values::default();
    let update = match finding {
        Answer::Done(result) => {
            // Skip a row that is done and has no request: an operator erased its data, and a repeated webhook must not
            // store the result again.
            let condition = format!(
                "{} AND result IS NULL AND NOT (state = 'done' AND request IS NULL)",
                key.row()
            );
            finish(sql, &mut values, &Ok(result), "", &condition)
        }
        // Overwrite any stored result, and accept the call for a corrected payload that was refused before.
        Answer::Replace(result) => finish(
            sql,
            &mut values,
            &Ok(result),
            &format!(", {}", accept_refused()),
            &key.row(),
        ),
        // Record that the call did not happen. Also clear a leftover "undone" marker in `error`, which earlier releases
        // carry over to the effect's next idempotency key. `error` is assigned before `state`, because on MySQL an
        // assignment sees the ones before it.
        Answer::NotDone => format!(
            "UPDATE idem_effects SET error = CASE WHEN state <> 'declined' AND error = '{UNDONE}' THEN NULL ELSE error END, \
               state = 'declined', owner = 0, token = token + 1 \
             WHERE effect_key = '{key}' AND state <> 'done' AND (owner = 0 OR ends_at <= {})",
            sql.now
        ),
        Answer::Undone(status) => return undo::<DB>(conn, key, &status).await,
    };

    if DB::query(conn, values.statement(update)).await?.changed > 0 {
        if let Some((consumer, message)) = message_of::<DB>(conn, key).await? {
            DB::query(conn, wake_letter(sql, &consumer, &message)).await?;
        }
        return Ok(Settled::Now);
    }

    // Nothing changed, so read the row to report why.
    let query = format!("SELECT state, error, effect FROM idem_effects WHERE {}", key.row());
    Ok(match DB::query(conn, query).await?.rows.pop() {
        Some(row) if row.text(0)? == "done" => Settled::AlreadyDone,
        Some(row) if row.text(0)? == "declined" && row.text(1)? == UNDONE => Settled::AlreadyDone,
        // The key is current, so a delivery's lease must have prevented the change.
        Some(row) if !is_replaced(&row.text(2)?) => Settled::InFlight,
        _ => Settled::NoSuchKey,
    })
}

/// Records that an operator undid a stranded effect, which is a call that happened although its message was never
/// processed. Also cancels any pending replay of the message's dead letters, which would call the provider again.
///
/// `status` is the SQL expression for an effect's status.
async fn undo<DB: Backend>(conn: &mut DB::Connection, key: EffectKey, status: &str) -> sqlx::Result<Settled> {
    lock::<DB>(conn, key).await?;
    let marked = lock_letters::<DB>(conn, key).await?;

    // Read the effect's status without a lock. The status depends on the message's claim, and on MySQL a locking read
    // would wait for a claim that is not committed yet.
    let query = format!("SELECT {status} FROM idem_effects AS e WHERE {}", key.row());
    let Some(row) = DB::query(conn, query).await?.rows.pop() else {
        return Ok(Settled::NoSuchKey);
    };

    if Status::named(&row.text(0)?) != Status::Stranded {
        return Ok(Settled::NotStranded);
    }

    let update = format!(
        "UPDATE idem_effects SET state = 'declined', result = NULL, error = '{UNDONE}', token = token + 1, seen_at = {} WHERE {}",
        DB::SYNTAX.now,
        key.row(),
    );
    DB::query(conn, update).await?;
    if !marked.is_empty() {
        let marked = one_of("id", marked);
        let unmark = format!("UPDATE idem_dead_letters SET state = 'dead', revision = revision + 1 WHERE {marked}");
        DB::query(conn, unmark).await?;
    }
    Ok(Settled::Now)
}

/// Locks the effect's row until the transaction ends.
pub(crate) async fn lock<DB: Backend>(conn: &mut DB::Connection, key: EffectKey) -> sqlx::Result<()> {
    let select = format!(
        "SELECT 1 FROM idem_effects WHERE {} {}",
        key.row(),
        DB::SYNTAX.for_update
    );
    DB::query(conn, select).await.map(drop)
}

/// Returns the consumer and the message of the effect with this key, unless a newer key has replaced it.
async fn message_of<DB: Backend>(conn: &mut DB::Connection, key: EffectKey) -> sqlx::Result<Option<(String, String)>> {
    let select = format!("SELECT consumer, message_id FROM idem_effects WHERE effect_key = '{key}'");
    let row = DB::query(conn, select).await?.rows.pop();
    row.map(|row| Ok((row.text(0)?, row.text(1)?))).transpose()
}

/// Returns the ids of the dead letters that [`LetterFilter::effect`] selects. Unless the message has a business key, which no index
/// has, this only reads the letters with its key, and those without a key.
pub(crate) async fn find_letters<DB: Backend>(conn: &mut DB::Connection, key: EffectKey) -> sqlx::Result<Vec<i64>> {
    let sql = DB::SYNTAX;
    let Some((_, message)) = message_of::<DB>(conn, key).await? else {
        return Ok(Vec::new());
    };
    let condition = LetterFilter::all().effect(&key).condition(sql);
    let select = format!("SELECT id FROM idem_dead_letters WHERE {condition}");
    let mut selects = Vec::new();
    if message.starts_with('|') {
        selects.push(format!(
            "{select} AND (business_key = {} OR message_id IS NULL)",
            sql.literal(&message)
        ));
    } else {
        let mut consumer = String::new();
        while let Some(row) = DB::query(conn, next_consumer::<DB>(LETTERS.name, &consumer))
            .await?
            .rows
            .pop()
        {
            consumer = row.text(0)?;
            let of_consumer = format!("{select} AND consumer = {}", sql.literal(&consumer));
            selects.push(format!(
                "{of_consumer} AND message_id = {} UNION ALL {of_consumer} AND message_id IS NULL",
                sql.literal(&message)
            ));
        }
    }

    let mut ids = Vec::new();
    for select in selects {
        for row in DB::query(conn, select).await?.rows {
            ids.push(row.number(0)?);
        }
    }
    Ok(ids)
}

/// Locks the dead letters of the effect's message, and returns the ids of those that are marked for replay. Finds none
/// for an idempotency key that was replaced by a newer one.
pub(crate) async fn lock_letters<DB: Backend>(conn: &mut DB::Connection, key: EffectKey) -> sqlx::Result<Vec<i64>> {
    let ids = find_letters::<DB>(conn, key).await?;
    let select = format!(
        "SELECT id, state FROM idem_dead_letters WHERE {} ORDER BY id {}",
        one_of("id", ids),
        DB::SYNTAX.for_update
    );
    let mut marked = Vec::new();
    for row in DB::query(conn, select).await?.rows {
        if row.text(1)? == "replay" {
            marked.push(row.number(0)?);
        }
    }
    Ok(marked)
}

impl LetterFilter {
    /// Only letters whose message has the effect with this key.
    pub fn effect(mut self, key: &EffectKey) -> Self {
        self.effects.push(key.to_string());
        self
    }
}
