//! Finds out whether an unanswered call will be repeated or is at rest, so that an operator's "not done" cannot be overtaken by a request.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::span;
use crate::backend::tables::HISTORY_TABLE;
use crate::error::Error;
use crate::features::dead_letters::entry::{Letter, State};
use crate::features::dead_letters::queries::{read_all, select};
use crate::features::effects::entry::{Entry, Status};
use crate::features::effects::filter::Filter;
use crate::features::history::entry::Action;
use crate::features::replicas::Replicas;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::outcome::{Objection, ObjectionKind};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::finding::counted;

/// Returns why the call cannot be settled as not done, unless it is at rest. `letters` are those of its message.
pub(super) async fn obstacle<DB: Backend>(
    pool: &Pool<DB>,
    entry: &Entry,
    letters: &[Letter],
) -> Result<Option<Objection>, Error> {
    const WHAT: &str = "the unanswered call cannot be settled as not done";

    // Nothing redelivers an HTTP request, and its client may never repeat it.
    let is_stopped = entry.is_for_request
        || Replicas::read(pool).await?.is_paused_everywhere(&entry.consumer)
        || !letters.iter().any(|letter| letter.state == State::Replay) && is_given_up(pool, entry).await?;
    if !is_stopped {
        let remedy = "its next delivery repeats the request, so first pause the handler, or drop the message";
        return Ok(Some(ObjectionKind::Conflict.because(format!("{WHAT} yet"), remedy)));
    }

    let now = DB::SYNTAX.now;
    let under_way = format!(
        "SELECT ends_at - {now} FROM idem_effects WHERE {} AND ends_at > {now}",
        entry.key.row()
    );
    let Some(left) = select(pool, &under_way, |row| row.number(0)).await?.pop() else {
        return Ok(None);
    };
    let left = match span(left).as_secs() + 1 {
        seconds @ ..120 => counted(seconds, "second"),
        seconds => counted(seconds.div_ceil(60), "minute"),
    };
    let remedy = "the last request may still go through, so wait until the provider's timeout has passed";
    Ok(Some(
        ObjectionKind::Conflict.because(format!("{WHAT} for another {left}"), remedy),
    ))
}

/// Whether the message is a dead letter, or was dropped since its last delivery.
async fn is_given_up<DB: Backend>(pool: &Pool<DB>, entry: &Entry) -> Result<bool, Error> {
    let mut guard = ConnectionGuard::acquire(pool).await?;
    let effect = format!("SELECT 1 FROM idem_effects AS e WHERE {}", entry.key.row());

    // An unanswered effect's message is not processed, so any claim is that of a dead or dropped letter.
    let has_claim = autonomous::ledger(&mut guard).await?.has_claim();
    let claimed = autonomous::run(&mut guard, format!("{effect} AND {has_claim}")).await?;
    if !claimed.rows.is_empty() {
        return Ok(true);
    }

    let dropped = format!("{effect} AND {}", is_dropped_from_inbox());
    let dropped = autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, dropped).await?;
    Ok(dropped.is_some_and(|dropped| !dropped.rows.is_empty()))
}

/// Returns the condition that the message of the effect `e` was dropped from the inbox since its last delivery. That leaves no
/// claim, but it is in the history.
fn is_dropped_from_inbox() -> String {
    format!(
        "EXISTS (SELECT 1 FROM idem_history AS h WHERE h.action = '{}' AND h.acted_at >= e.seen_at \
           AND (h.message_id = e.message_id OR h.business_key = e.message_id) \
           AND (h.consumer IS NULL OR h.consumer = e.consumer))",
        Action::DropMessage.name()
    )
}

impl<DB: Backend> Actions<DB> {
    /// Counts a handler's unanswered calls that a later delivery repeats with their stored requests. Those of dropped messages are
    /// left out.
    ///
    /// # Errors
    ///
    /// If the database fails, or the ledger is missing.
    pub async fn calls_to_repeat(&self, handler: &str) -> Result<u64, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let ledger = autonomous::ledger(&mut guard).await?;
        let unanswered = Filter::all().consumer(handler).status(Status::Unanswered);
        let count = format!(
            "SELECT count(*) FROM idem_effects AS e WHERE {} AND NOT {}",
            unanswered.condition(DB::SYNTAX, &ledger.status()),
            ledger.message_is_discarded()
        );
        let with_history = format!("{count} AND NOT {}", is_dropped_from_inbox());
        let counted = match autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, with_history).await? {
            Some(counted) => counted,
            None => autonomous::run(&mut guard, count).await?,
        };
        let counts = read_all(&counted, |row| row.number(0))?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }
}
