//! The doctor's checks of dead letters: they find those that will never be replayed or removed.

use std::time::Duration;

use crate::backend::Backend;
use crate::backend::letters::is_passed;
use crate::features::dead_letters::entry::State;
use crate::features::dead_letters::prune::past;
use crate::features::dead_letters::queries::{first_in_state, next_consumer};
use crate::message::tombstone::PINNED;
use crate::registry::handlers;
use crate::registry::retain::Retain;
use crate::registry::windows::Windows;
use crate::util::finding::{Finding, counted};

/// How many of a consumer's letters in each state are checked, starting with the oldest. A service runs these checks at
/// each start, which must not take longer because there are many letters.
const MOST_CHECKED: u32 = 1000;

/// Adds the doctor's findings about each consumer's dead letters.
pub(crate) async fn examine<DB: Backend>(
    conn: &mut DB::Connection,
    windows: &Windows,
    findings: &mut Vec<Finding>,
) -> sqlx::Result<()> {
    let mut consumer = String::new();
    while let Some(row) = DB::query(conn, next_consumer::<DB>("idem_dead_letters", &consumer))
        .await?
        .rows
        .pop()
    {
        consumer = row.text(0)?;
        let consumer = &consumer;
        let mut letters = Letters::<DB> { conn, consumer };

        // Report dead letters that have no retention period (window), or are long past it.
        findings.extend(match windows.declared_for_letters(consumer) {
            None => letters.without_window().await?,
            Some(Retain::For(window)) => letters.overdue(window).await?,
            Some(Retain::Forever) => None,
        });

        // Report dead letters whose consumer has no handler in this program. Skip the check in a program without any
        // handlers, such as the command line, which cannot tell whether a handler was removed.
        if handlers().next().is_some() && handlers().all(|handler| handler.consumer != consumer) {
            findings.extend(letters.without_handler().await?);
        }

        // Report those that no replayer picks up, and those that cannot be replayed because their claim is gone.
        findings.extend(letters.without_worker().await?);
        findings.extend(letters.without_claim().await?);
    }
    Ok(())
}

/// Runs the checks on the dead letters of one consumer.
struct Letters<'a, DB: Backend> {
    conn: &'a mut DB::Connection,
    consumer: &'a str,
}

impl<DB: Backend> Letters<'_, DB> {
    async fn without_window(&mut self) -> sqlx::Result<Option<Finding>> {
        Ok(self.find("1 = 1").await?.map(|letters| {
            Finding::warning(
                "letter-window",
                format!("{letters} and no retention window for them, so any personal data in them is kept forever"),
                "set `letter_retain` on its handler, or give the pruner a window for its dead letters; to keep them, \
                 set `letter_retain = \"forever\"`",
            )
        }))
    }

    async fn overdue(&mut self, window: Duration) -> sqlx::Result<Option<Finding>> {
        let with_grace = window.saturating_add(Duration::from_hours(24));
        let late = past(DB::SYNTAX, self.consumer, with_grace);
        Ok(self.find(&late).await?.map(|letters| {
            Finding::warning(
                "letter-window",
                format!(
                    "{letters} that should have been dropped over a day ago (window {})",
                    Retain::For(window)
                ),
                "run an `idem::Pruner` in one of your programs; or, if one is running, check its errors. A dead letter \
                 is also kept while its message has an unsettled effect or, under `gapless`, while an earlier version \
                 is missing",
            )
        }))
    }

    async fn without_handler(&mut self) -> sqlx::Result<Option<Finding>> {
        // Ignore dead letters without a key, such as undecodable messages. They may be stored under the name of the
        // `Consumer` that received them, so it is normal that no handler has their name.
        let with_key = "state <> 'archived' AND coalesce(message_id, business_key) IS NOT NULL";
        Ok(self.find(with_key).await?.map(|letters| {
            Finding::note(
                "letter-replay",
                format!("{letters}, but no handler in this program"),
                "if the handler was removed permanently, discard its dead letters with `idem dead drop`; if other \
                 code replays them, there is nothing to do",
            )
        }))
    }

    async fn without_worker(&mut self) -> sqlx::Result<Option<Finding>> {
        let lease = DB::SYNTAX.literal(&format!("replay {}", self.consumer));
        let now = DB::SYNTAX.now;
        let idle = format!(
            "state = 'replay' AND NOT EXISTS (SELECT 1 FROM idem_leases WHERE name = {lease} AND ends_at > {now} - 60000)"
        );
        Ok(self.find(&idle).await?.map(|letters| {
            Finding::warning(
                "letter-replay",
                format!(
                    "{letters} marked for replay, but no replayer has tried any in the last minute. Marked dead \
                     letters never expire"
                ),
                "run `idem::DeadLetters::worker` for this consumer name. If they were only just marked, wait for its \
                 next run",
            )
        }))
    }

    /// Returns a warning if some of the consumer's dead letters have lost the claim that keeps late copies of their
    /// message from running.
    async fn without_claim(&mut self) -> sqlx::Result<Option<Finding>> {
        // In this SQL, `l` is the dead letter and `c` is the claim. Unless the message has a version, dead-lettering
        // sets its claim's version to `PINNED`, so a claim without that has replaced the original.
        let pinned = format!("l.version IS NOT NULL OR c.version = {PINNED}");
        let lacks_claim = |key: &str, fits: &str| {
            format!(
                "l.{key} IS NOT NULL AND (SELECT count(*) FROM processed_messages AS c WHERE c.consumer = l.consumer \
                 AND c.message_id = l.{key} AND ({fits})) = 0"
            )
        };

        let key = lacks_claim("message_id", &pinned);
        // For the business key, any claim will do, not only one that is marked as dead-lettered. The replay of another
        // dead letter with the same business key may have turned it into an ordinary claim.
        let business_key = lacks_claim("business_key", "1 = 1");

        // Leave out a dead letter whose handler has already completed in a replay.
        let is_passed = is_passed(DB::SYNTAX);
        let gone = format!("state <> 'archived' AND ({key} OR {business_key}) AND NOT ({is_passed})");
        Ok(self.find(&gone).await?.map(|letters| {
            Finding::warning(
                "letter-claim",
                format!(
                    "{letters} whose claim was removed or replaced. Such a dead letter cannot be replayed, because a \
                     late copy of its message may have been processed"
                ),
                "check whether the message took effect, and send it again if it did not. Then drop the dead letter \
                 with `idem dead drop`",
            )
        }))
    }

    /// Counts the letters that meet this condition. Returns the start of a finding's text ("the consumer … has 3 dead
    /// letters"), or `None` if there are none.
    async fn find(&mut self, condition: &str) -> sqlx::Result<Option<String>> {
        let consumer = self.consumer;
        let oldest = [State::Dead, State::Waiting, State::Replay, State::Archived].map(|state| {
            let columns = "id, consumer, state, message_id, business_key, version, last_at, headers";
            let first = first_in_state::<DB>(columns, consumer, state, MOST_CHECKED);
            format!("SELECT * FROM ({first}) AS of_state")
        });
        let select = format!(
            "SELECT count(*), min(id) FROM ({}) AS l WHERE {condition} GROUP BY consumer",
            oldest.join(" UNION ALL ")
        );
        let Some(row) = DB::query(self.conn, select).await?.rows.pop() else {
            return Ok(None);
        };
        let count = row.number(0)?.unsigned_abs();
        let at_least = if count >= MOST_CHECKED.into() { "at least " } else { "" };
        let letters = counted(count, "dead letter");
        let id = row.number(1)?;
        Ok(Some(format!(
            "the consumer `{consumer}` has {at_least}{letters} (first id {id})"
        )))
    }
}
