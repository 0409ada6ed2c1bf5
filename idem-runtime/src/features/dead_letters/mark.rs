//! Marks dead letters for replay.
//!
//! If a message's effect (its call to another system) was undone, a replay makes that call again, which could charge a
//! customer who was refunded. So such a dead letter is marked only if the filter selects it alone, by its id.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::has_undone;
use crate::backend::letters::MARK;
use crate::backend::syntax::or_null;
use crate::backend::tables::EFFECTS;
use crate::error::Error;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// Returns the SQL condition that a dead letter's message has an effect (an external call) that an operator has undone,
/// for example by a refund. If `idem_effects` is missing or this user cannot read it, the condition is always false, so
/// that marking dead letters for replay needs no privilege on that table.
pub(crate) async fn undone_condition<DB: Backend>(pool: &Pool<DB>) -> Result<String, Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let probed = autonomous::run_if_possible(&mut guard, &EFFECTS, &EFFECTS.probe()).await?;
    Ok(probed.map_or_else(|| "(1 = 0)".to_owned(), |_| has_undone(DB::SYNTAX)))
}

/// Returns an UPDATE that marks the dead letters which meet this condition for replay. `rate` limits their replays per
/// second.
pub(crate) fn statement(condition: &str, rate: Option<u32>) -> String {
    // `id > 0` is always true. It is there because MySQL with `sql_safe_updates` rejects an UPDATE without a condition
    // on a key.
    format!(
        "UPDATE idem_dead_letters SET {MARK}, rate = {} WHERE {condition} AND state <> 'archived' AND id > 0",
        or_null(rate)
    )
}

/// Marks the dead letters that meet this condition for replay, and returns how many. It skips those whose message has
/// an effect that an operator has undone, because a replay would make that external call again.
pub(crate) async fn unless_undone<DB: Backend>(
    pool: &Pool<DB>,
    condition: &str,
    rate: Option<u32>,
) -> Result<u64, Error> {
    let update = statement(&format!("{condition} AND NOT {}", undone_condition(pool).await?), rate);

    // Lock the dead letters in a separate statement before the UPDATE. An operator who undoes an effect locks its dead
    // letter too. An UPDATE that waited for that lock would still read `idem_effects` as it was before the undo, and
    // mark the dead letter anyway.
    let lock = format!(
        "SELECT count(*) FROM (SELECT id FROM idem_dead_letters WHERE {condition} {}) AS locked",
        DB::SYNTAX.for_update
    );
    let mut tx = autonomous::Transaction::begin(pool).await?;
    let marked = match DB::query(tx.connection(), lock).await {
        Ok(_) => DB::query(tx.connection(), update).await,
        failed => failed,
    };
    Ok(tx.end(marked, Error::at_letters).await?.changed)
}
