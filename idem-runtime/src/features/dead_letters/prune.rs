//! Discards dead letters that are past their retention period.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::ledger::is_settled;
use crate::backend::prune::report::Pruned;
use crate::backend::syntax::Syntax;
use crate::backend::tables::{EFFECTS, LETTERS};
use crate::error::Error;
use crate::features::dead_letters::discard::{Discarded, Then, discard_if};
use crate::features::pruning::Context;
use crate::protocol::autonomous;
use crate::registry::retain::Retain;
#[cfg(feature = "metrics")]
use crate::telemetry::{catalog::PRUNER_LETTERS, series::label};

/// The most dead letters that the pruner discards between two pauses. The limit is low because each takes its own
/// transaction.
const LARGEST_CHUNK: u32 = 100;

pub(crate) async fn prune<DB: Backend>(run: &Context<'_, DB>, pruned: &mut Pruned) -> Result<(), Error> {
    for consumer in run.windows.named() {
        if let Retain::For(window) = run.windows.letter_retain_of(consumer) {
            if !run.has_table(&LETTERS).await? {
                break;
            }
            discard_past(run, consumer, window, pruned).await?;
        }
    }
    Ok(())
}

/// Discards the consumer's dead letters that are older than the retention period `window`, and counts them in `pruned`.
async fn discard_past<DB: Backend>(
    run: &Context<'_, DB>,
    consumer: &str,
    window: Duration,
    pruned: &mut Pruned,
) -> Result<(), Error> {
    let past = past(DB::SYNTAX, consumer, window);
    let limit = run.chunk.min(LARGEST_CHUNK);

    // Do not discard a dead letter whose message has an unsettled effect: an external call, such as a charge, that may
    // have happened although the message was never processed. A replay is the only way to complete that message.
    let due = if run.has_table(&EFFECTS).await? {
        format!("{past} AND (state = 'archived' OR {})", is_settled(DB::SYNTAX))
    } else {
        past.clone()
    };

    // Page through them by id. `discard_if` checks `past` again, because a letter may have changed meanwhile.
    let mut id = 0;
    loop {
        let select = format!("SELECT id FROM idem_dead_letters WHERE {due} AND id > {id} ORDER BY id LIMIT {limit}");
        let rows = autonomous::run_on(run.pool, &select).await?.rows;
        if rows.is_empty() {
            return Ok(());
        }

        for row in rows {
            id = row.number(0).map_err(Error::at_letters)?;
            let mut discarded = Discarded::default();
            discard_if(run.pool, id, &past, Then::Delete, &mut discarded).await?;
            #[cfg(feature = "metrics")]
            PRUNER_LETTERS
                .series(&[label(consumer)])
                .counter()
                .increment(discarded.letters);
            pruned.letters += discarded.letters;
        }
        run.end_chunk(pruned).await;
    }
}

/// Returns the SQL condition for the consumer's dead letters that last failed more than `window` ago, and are not
/// marked for replay.
pub(crate) fn past(sql: &Syntax, consumer: &str, window: Duration) -> String {
    let window = i64::try_from(window.as_millis()).unwrap_or(i64::MAX);
    let consumer = sql.literal(consumer);
    let now = sql.now;
    format!("consumer = {consumer} AND state <> 'replay' AND last_at < {now} - {window}")
}
