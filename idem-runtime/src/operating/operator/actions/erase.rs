//! Erases the data of finished messages. Their claims stay, so that the messages do not run again.

mod headers;
mod kept;
mod places;

use std::collections::HashSet;

use crate::backend::Backend;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::history::entry::Action;
use crate::features::history::recorder::{Recorder, Subject};
use crate::message::key::MAX_KEY_BYTES;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::erase::places::Search;
use crate::operating::operator::actions::outcome::{ActionError, Applied, Objection, ObjectionKind, listed};
use crate::protocol::autonomous::{self, Transaction};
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
    /// Plans to erase the messages that have one of these keys or business keys, in their stored form: of one consumer,
    /// or of all. That includes the copies of the sent events that have such a key or id, or that such a message
    /// caused. Among the messages that a service has kept, a key may also be an id or an ordering key, and each handler's
    /// data is found under whichever key it has used.
    ///
    /// It objects if any of this work is unfinished, or an effect is unsettled.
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
        // A stored business key starts with `|`. Remove that, because the search tries each key in all its forms.
        let keys: Vec<&str> = keys.iter().map(|key| key.strip_prefix('|').unwrap_or(key)).collect();
        if !(1..=MOST_KEYS).contains(&keys.len()) || keys.iter().any(|key| !(1..=MAX_KEY_BYTES).contains(&key.len())) {
            let what = format!("an erasure takes 1 to {MOST_KEYS} keys, each of 1 to {MAX_KEY_BYTES} bytes");
            return Err(ObjectionKind::Invalid
                .because(what, "write each key as it is stored")
                .into());
        }

        // Build the queries for the tables that exist, and object if they find unfinished work.
        let search = Search::new(&self.pool, &keys, consumer).await?;
        let mut unfinished = Vec::new();
        for query in &search.unfinished {
            let result = autonomous::run_on(&self.pool, &query.select).await?;
            unfinished.extend(query.describe(&result).map_err(Error::at_letters)?);
        }
        refuse_unfinished(&unfinished)?;

        // Count the rows that the erasure would change in each table.
        let mut found = Vec::new();
        let mut matched = HashSet::new();
        for place in &search.places {
            let Some(row) = autonomous::run_on(&self.pool, place.count::<DB>(&keys))
                .await?
                .rows
                .pop()
            else {
                continue;
            };
            let count = |column| row.number(column).map_err(Error::at_letters);
            if count(0)? > 0 {
                found.push((place.kind, count(0)?.unsigned_abs()));
            }
            for (column, key) in (1..).zip(&keys) {
                if count(column)? > 0 {
                    matched.insert(*key);
                }
            }
        }

        let unmatched = keys.iter().filter(|key| !matched.contains(*key));
        let unmatched = unmatched.map(|key| (*key).to_owned()).collect();
        let subjects = keys.iter().map(|key| Subject::message(consumer, key)).collect();
        Ok(ErasurePlan {
            found,
            unmatched,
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
    if let Some(lock) = &plan.search.lock {
        DB::query(conn, lock.clone()).await?;
    }
    let mut unfinished = Vec::new();
    for query in &plan.search.unfinished {
        unfinished.extend(query.describe(&DB::query(conn, query.select.clone()).await?)?);
    }
    if let Err(objection) = refuse_unfinished(&unfinished) {
        return Ok(Err(objection));
    }

    let mut erased = Vec::new();
    for place in &plan.search.places {
        let rows = DB::query(conn, place.erase()).await?.changed;
        if rows > 0 {
            erased.push((place.kind, rows));
        }
    }

    // Record the erasure in the operators' history.
    if !erased.is_empty() {
        recorder.write::<DB>(conn, Action::Erase, &plan.subjects).await?;
    }
    Ok(Ok(erased))
}
