//! The doctor's checks of the *ledger*, the table that records calls to other systems (effects). They find effects that
//! need an operator's decision, and settings under which an effect can happen twice.

use crate::backend::Backend;
use crate::backend::ledger::{LedgerSql, NOT_APPLIED, REPLACED, name_of};
use crate::features::effects::retries::is_retried;
use crate::registry::handlers;
use crate::util::finding::{Finding, Severity, counted};

/// Checks the recorded external calls in `idem_effects`, and returns whether that table has any rows.
pub(crate) async fn examine<DB: Backend>(conn: &mut DB::Connection, findings: &mut Vec<Finding>) -> sqlx::Result<bool> {
    let any = "SELECT 1 FROM idem_effects LIMIT 1";
    if DB::query(conn, any.to_owned()).await?.rows.is_empty() {
        return Ok(false);
    }

    let ledger = LedgerSql::for_connection::<DB>(conn).await?;
    let status = ledger.status();
    let is_retried = is_retried::<DB>(conn, ledger).await?;
    let unanswered = format!("{status} = 'unanswered' AND {} AND NOT {is_retried}", ledger.is_quiet());
    for group in groups::<DB>(conn, &unanswered).await? {
        findings.push(Finding::warning(
            "effect-unanswered",
            format!(
                "{} that got no answer from the provider, and had no retry for two minutes",
                group.text
            ),
            "repeat each HTTP request, and deliver or replay each message; or check with the provider, and record the \
             outcome with `idem effects settle`",
        ));
    }

    for group in groups::<DB>(conn, &format!("{status} IN ('uncertain', 'too_old')")).await? {
        findings.push(Finding::warning(
            "effect-outcome",
            format!(
                "{} that may or may not have happened, and cannot safely be called again",
                group.text
            ),
            "check each with its provider, and record the outcome with `idem effects settle`",
        ));
    }

    // Warn about stranded effects: external calls that happened although their message is still unprocessed. Only those
    // older than an hour count, because a redelivery usually completes the message much sooner.
    let stranded = format!(
        "{status} = 'stranded' AND ends_at < {} - 3600000 AND NOT {is_retried}",
        DB::SYNTAX.now
    );
    for group in groups::<DB>(conn, &stranded).await? {
        findings.push(Finding::warning(
            "effect-stranded",
            format!("{} that happened over an hour ago, for messages that are still not processed", group.text),
            "fix what makes the messages fail, and deliver or replay them; or undo each effect, and record that with `idem effects settle --undone`",
        ));
    }

    let under_way = format!("{status} NOT IN ('applied', 'not_done') AND NOT ({REPLACED})");
    for group in groups::<DB>(conn, &under_way).await? {
        // Warn about unfinished calls of an effect that none of the consumer's handlers has any more, as after a
        // rename. Skip consumers without a handler in this program, which may be the command line: it cannot tell
        // whether the name is still in use.
        let mut own = handlers()
            .filter(|handler| handler.consumer == group.consumer)
            .peekable();
        if own.peek().is_some() && own.all(|handler| !handler.effects.contains(&group.effect.as_str())) {
            findings.push(Finding::warning(
                "effect-name",
                format!(
                    "{} in progress, but none of its handlers has an effect with that name. If the effect was renamed, \
                     these messages are refused",
                    group.text
                ),
                format!(
                    "give the effect its old name, with `name = {:?}`; or, if it was removed on purpose, or runs \
                     through `Delivery::effect`, there is nothing to do",
                    group.effect
                ),
            ));
        }
    }
    Ok(true)
}

/// Whether this program has a handler that writes to `idem_effects`.
pub(crate) fn are_declared() -> bool {
    handlers().any(|handler| !handler.effects.is_empty())
}

/// Turns warnings about settings that can lose commits into errors. A lost commit may be the record that an external
/// call was made, and the call would then be made twice.
pub(crate) fn require_durability(findings: &mut [Finding]) {
    for finding in findings.iter_mut().filter(|finding| finding.loses_commits) {
        finding.severity = Severity::Error;
        finding.what +=
            ". A crash may also erase the record that an effect was started, so that the effect happens twice";
    }
}

/// A summary of the rows in `idem_effects` for one effect of one consumer.
struct Tally {
    consumer: String,
    effect: String,
    /// The start of a finding's text: "the consumer … has 3 calls of the effect …".
    text: String,
}

/// Counts the rows of `idem_effects` that meet the SQL condition and are not marked as applied (their message
/// processed), for each consumer and effect.
async fn groups<DB: Backend>(conn: &mut DB::Connection, condition: &str) -> sqlx::Result<Vec<Tally>> {
    let select = format!(
        "SELECT consumer, effect, count(*), min(effect_key) FROM idem_effects AS e \
         WHERE applied = {NOT_APPLIED} AND {condition} GROUP BY consumer, effect ORDER BY consumer, effect"
    );
    let rows = DB::query(conn, select).await?.rows;
    let groups = rows.iter().map(|row| {
        let consumer = row.text(0)?;
        let effect = name_of(&row.text(1)?).to_owned();
        let key = row.text(3)?.to_uppercase();
        let calls = counted(row.number(2)?.unsigned_abs(), "call");
        let text = format!("the consumer `{consumer}` has {calls} of the effect `{effect}` (such as {key})");
        Ok(Tally { consumer, effect, text })
    });
    groups.collect()
}
