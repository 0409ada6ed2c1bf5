//! Erases the data of finished messages. Their claims stay, so that the messages do not run again.

mod bound;
mod headers;
mod kept;
mod left;
mod matches;
mod places;

use std::collections::HashSet;

use crate::backend::Backend;
use crate::backend::tables::optional::FINISHED_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::message::key::MAX_KEY_BYTES;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::erase::matches::Found;
pub use crate::operating::operator::actions::erase::matches::{KeyMatch, Matches};
use crate::operating::operator::actions::erase::places::Search;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Objection, ObjectionKind, listed};
use crate::protocol::autonomous::Transaction;
use crate::util::finding::counted;

/// The most keys that one erasure accepts, because it runs in a single transaction.
const MOST_KEYS: usize = 200;

/// The data that is stored for some messages.
#[derive(Debug)]
#[non_exhaustive]
pub struct ErasurePlan {
    /// How many rows of each kind hold data, as in `("effect", 2)`. Kinds without any are left out.
    pub found: Vec<(&'static str, u64)>,
    /// The keys under which no data is stored.
    pub unmatched: Vec<String>,
    /// The ids of the messages and events that stay, although an erased message has caused them: those that still wait, and those
    /// that its own events and jobs have caused in turn.
    pub left: Vec<String>,
    search: Search,
    subjects: Vec<Subject>,
}

impl ErasurePlan {
    /// Describes [`found`](Self::found) in words, as in "2 effects, 1 stored result".
    #[must_use]
    pub fn summary(&self) -> String {
        let parts: Vec<String> = self.found.iter().map(|(kind, rows)| counted(*rows, kind)).collect();
        parts.join(", ")
    }

    /// Describes what the erasure would do, in whole sentences. Backticks mark code.
    #[must_use]
    pub fn consequences(&self) -> Vec<String> {
        let sentences = [
            "Payloads, headers, errors, requests and results are erased permanently, including from the history.",
            "Keys, fingerprints and states are kept, so a late copy is still a duplicate, and no effect is called \
             again. A duplicate no longer gets a stored result.",
            "Data under a business key or another handler's key is only erased if you name that key too, or if the message was \
             kept with `keep_finished`. Archive files, backups, logs and the broker are not touched.",
        ];
        sentences.map(str::to_owned).into()
    }

    /// Names the messages that are [`left`](Self::left) in a sentence, if there are any.
    #[must_use]
    pub fn warning(&self) -> Option<String> {
        let ids: Vec<String> = self.left.iter().map(|id| format!("`{id}`")).collect();
        if ids.is_empty() {
            return None;
        }
        Some(format!(
            "The data may have been copied into later events or jobs, which are left: {}. If they concern the same person, \
             erase them by these ids, once they have finished or been dropped.",
            listed(&ids)
        ))
    }
}

/// Adds rows to the count of their kind.
fn add_rows(counts: &mut Vec<(&'static str, u64)>, kind: &'static str, rows: u64) {
    match counts.iter_mut().find(|(known, _)| *known == kind) {
        Some((_, count)) => *count += rows,
        None if rows > 0 => counts.push((kind, rows)),
        None => {}
    }
}

/// A stored business key starts with `|`. That is removed, because the search tries each key in all its forms.
fn unmarked(key: &str) -> &str {
    key.strip_prefix('|').unwrap_or(key)
}

fn refuse_unfinished(unfinished: &[String]) -> Result<(), Objection> {
    if unfinished.is_empty() {
        return Ok(());
    }
    let what = format!("nothing can be erased while work is unfinished: {}", listed(unfinished));
    let remedy = "replay or drop each dead letter, settle each effect, and let the other messages and events finish";
    Err(ObjectionKind::Conflict.because(what, remedy))
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Plans to erase the messages that have one of these keys or business keys: of one consumer, or of all. That includes the
    /// copies of the sent events that have such a key or id, or that such a message caused. Among the messages that a service has
    /// kept, a key may also be an id or an ordering key, and each handler's data is found under whichever key it has used. The kept
    /// events and jobs that those messages have caused are erased too.
    ///
    /// It objects if any of this work is unfinished, or an effect is unsettled. If a key matches messages with different ordering
    /// keys, it objects that the erasure is [doubtful](ObjectionKind::Doubtful): pick among them with
    /// [`plan_erasure_of`](Self::plan_erasure_of).
    ///
    /// idem keeps data about a message in these places:
    ///
    /// | Place | Holds |
    /// |---|---|
    /// | Claims | The key, a `fingerprint` (a hash), and the handler's result if it has `replay` |
    /// | The inbox, dead letters and, with `keep_finished`, finished messages | The whole message, with its headers |
    /// | Effects | The stored request and the provider's answer |
    /// | The outbox | Unsent events, and sent ones if the relay has `keep_sent` |
    /// | Last errors and the audit log | Error texts, and payloads that an operator has replaced |
    /// | Processes' reports | The ids and errors of recent calls, which `idem erase` leaves. They go after an hour, or with a stopped process's row. |
    ///
    /// Keys and fingerprints stay until their claims are pruned.
    pub async fn plan_erasure(&self, keys: &[String], consumer: Option<&str>) -> Result<ErasurePlan, ActionError> {
        self.plan_erasure_of(keys, consumer, &Matches::Unambiguous).await
    }

    /// Says how a key matches the kept messages, once for each ordering key among them.
    pub async fn matches_of(&self, key: &str, consumer: Option<&str>) -> Result<Vec<KeyMatch>, Error> {
        let key = unmarked(key);
        Ok(self.find_matches(&[key], consumer).await?.describe(key))
    }

    async fn find_matches(&self, keys: &[&str], consumer: Option<&str>) -> Result<Found, Error> {
        if !self.exists(&FINISHED_TABLE).await? {
            return Ok(Found::default());
        }
        Found::find(&self.pool, keys, consumer).await
    }

    /// Like [`plan_erasure`](Self::plan_erasure), for some or all of the kept messages that the keys match.
    pub async fn plan_erasure_of(
        &self,
        keys: &[String],
        consumer: Option<&str>,
        matches: &Matches,
    ) -> Result<ErasurePlan, ActionError> {
        let keys: Vec<&str> = keys.iter().map(|key| unmarked(key)).collect();
        if !(1..=MOST_KEYS).contains(&keys.len()) || keys.iter().any(|key| !(1..=MAX_KEY_BYTES).contains(&key.len())) {
            let what = format!("an erasure takes 1 to {MOST_KEYS} keys, each of 1 to {MAX_KEY_BYTES} bytes");
            return Err(ObjectionKind::Invalid
                .because(what, "write each key as it is stored")
                .into());
        }

        // Build the queries for the tables that exist, and object if they find unfinished work.
        let meaning = self.find_matches(&keys, consumer).await?.pick(&keys, matches)?;
        let search = Search::new(&self.pool, meaning, consumer).await?;
        let mut unfinished = Vec::new();
        for query in &search.unfinished {
            let result = bound::query(&self.pool, &query.select).await?;
            unfinished.extend(query.describe(&result).map_err(Error::at_letters)?);
        }
        refuse_unfinished(&unfinished)?;

        // Count the rows that the erasure would change in each table.
        let mut found = Vec::new();
        let mut with_data = HashSet::new();
        for place in &search.places {
            let Some(row) = bound::query(&self.pool, &place.count::<DB>(&keys)).await?.rows.pop() else {
                continue;
            };
            let count = |column| row.number(column).map_err(Error::at_letters);
            add_rows(&mut found, place.kind, count(0)?.unsigned_abs());
            for (column, key) in (1..).zip(&keys) {
                if count(column)? > 0 {
                    with_data.insert(*key);
                }
            }
        }

        let unmatched = keys.iter().filter(|key| !with_data.contains(*key));
        let unmatched = unmatched.map(|key| (*key).to_owned()).collect();
        let subjects = keys.iter().map(|key| Subject::message(consumer, key)).collect();
        Ok(ErasurePlan {
            found,
            unmatched,
            left: left::find(&self.pool, &search).await?,
            search,
            subjects,
        })
    }

    /// Erases the data in one transaction, and updates the plan's [`found`](ErasurePlan::found) to what was erased. It
    /// objects if unfinished work for these messages appeared after the plan was made.
    pub async fn apply_erasure(&self, plan: &mut ErasurePlan) -> Result<Applied, ActionError> {
        let recorder = self.recorder(Step::Letters).await?;
        let mut tx = Transaction::begin(&self.pool).await?;
        let erased = erase::<DB>(tx.connection(), plan, &recorder).await;
        plan.found = tx.end(erased, Error::at_letters).await??;
        Ok(Applied::new(recorder.is_active))
    }
}

/// Checks again for unfinished work, erases the data, and returns how many rows of each kind it changed.
async fn erase<DB: Backend>(
    conn: &mut DB::Connection,
    plan: &ErasurePlan,
    recorder: &Recorder<'_>,
) -> sqlx::Result<Result<Vec<(&'static str, u64)>, Objection>> {
    // Lock the messages' effects, so that no delivery restarts one between the check and the erasure.
    for lock in &plan.search.locks {
        DB::query(conn, bound::statement(lock)).await?;
    }
    let mut unfinished = Vec::new();
    for query in &plan.search.unfinished {
        unfinished.extend(query.describe(&DB::query(conn, bound::statement(&query.select)).await?)?);
    }
    if let Err(objection) = refuse_unfinished(&unfinished) {
        return Ok(Err(objection));
    }

    let mut erased = Vec::new();
    for place in &plan.search.places {
        let rows = DB::query(conn, bound::statement(&place.erase())).await?.changed;
        add_rows(&mut erased, place.kind, rows);
    }

    // Record the erasure in the operators' history.
    let record = recorder.statement_with(DB::SYNTAX, &bound::key, Action::Erase, &plan.subjects);
    if let Some(record) = record.filter(|_| !erased.is_empty()) {
        DB::query(conn, bound::statement(&record)).await?;
    }
    Ok(Ok(erased))
}
