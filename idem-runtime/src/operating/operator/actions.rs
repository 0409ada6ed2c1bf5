//! `Actions`, through which operators make every change and read the history of those changes.

mod accept;
pub(super) mod adopt;
pub(super) mod change;
pub(super) mod correct;
pub(super) mod erase;
pub(super) mod events;
pub(super) mod forget;
pub(super) mod inbox;
pub(super) mod jobs;
pub(super) mod letters;
pub(super) mod outcome;
mod replicas;
pub(super) mod rerun;
pub(super) mod search;
pub(super) mod settle;
pub(super) mod trace;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::syntax::one_of;
use crate::backend::tables::HISTORY_TABLE;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::queries::read_all;
use crate::features::format;
use crate::features::history::entry::{Action, Record};
use crate::features::history::recorder::Recorder;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The changes that an operator makes to dead letters, effects, events and claims. Each has three steps:
///
/// 1. **Plan.** A `plan_` method changes nothing. It finds what would change and what follows from that, or objects.
/// 2. **Apply.** The `apply_` method changes only what is still as it was in the plan, and says what became of each
///    item. Applying a plan twice is safe.
/// 3. **Record.** The same transaction writes who made the change, when, and what it replaced into the
///    [history](crate::sql::HISTORY_TABLE). Without that table, the change is made and reported as not recorded.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// use idem::failures::Filter;
/// use idem::operator::{ActionError, Actions, LetterAction};
///
/// async fn replay_all<DB: idem::Backend>(pool: &sqlx::Pool<DB>) -> Result<(), ActionError> {
///     let actions = Actions::new(pool, "on-call script");
///     let plan = actions.plan_letters(LetterAction::Replay(None), &Filter::all(), usize::MAX).await?;
///     println!("{}", plan.consequences().join("\n"));
///     for (id, disposition) in actions.apply_letters(&plan, |_| {}).await?.items {
///         println!("letter {id}: {}", disposition.name());
///     }
///     Ok(())
/// }
/// ```
///
/// # Errors
///
/// A method fails with an [`Objection`](crate::operator::Objection) if the action is not possible, and then changes
/// nothing. It fails with an [`Error`] if the database does, or if the tables have a newer
/// [format](crate::sql::FORMAT). Actions on many letters or events work in steps, so some may be done by then.
#[derive(Debug)]
pub struct Actions<DB: Backend> {
    pool: Pool<DB>,
    who: String,
}

#[allow(clippy::missing_errors_doc, reason = "the type describes the errors of all methods")]
impl<DB: Backend> Actions<DB> {
    /// Creates the actions for this pool's tables. The history attributes them to `who`, of which it keeps the first
    /// 200 bytes.
    #[must_use]
    pub fn new(pool: &Pool<DB>, who: &str) -> Self {
        Self {
            pool: pool.clone(),
            who: who[..who.floor_char_boundary(200)].to_owned(),
        }
    }

    /// Reads the newest `limit` records of the history, the newest first. It selects those of the messages and events
    /// with these keys, or all records if `keys` is empty. Write a business key with a leading `|`.
    ///
    /// Returns `None` if the history table is missing, or the user may not read it.
    pub async fn history(&self, keys: &[String], limit: u32) -> Result<Option<Vec<Record>>, Error> {
        let mut condition = format!("action <> '{}'", Action::Fail.name());
        if !keys.is_empty() {
            condition = format!("{condition} AND {}", Self::has_key(keys));
        }
        self.records(&condition, limit).await
    }

    /// Returns the other payloads with which a letter's message arrived after it was dead-lettered, the newest first.
    pub async fn copies(&self, letter: i64) -> Result<Vec<Record>, Error> {
        let condition = format!(
            "letter = {letter} AND action = '{}' AND replacement IS NOT NULL",
            Action::Copy.name()
        );
        Ok(self.records(&condition, 100).await?.unwrap_or_default())
    }

    async fn records(&self, condition: &str, limit: u32) -> Result<Option<Vec<Record>>, Error> {
        let columns = Record::COLUMNS;
        let select = format!("SELECT id, {columns} FROM idem_history WHERE {condition} ORDER BY id DESC LIMIT {limit}");
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let result = autonomous::run_if_possible(&mut guard, &HISTORY_TABLE, &select).await?;
        result.map(|result| read_all(&result, Record::read)).transpose()
    }

    /// Builds the SQL condition that a dead letter or a history record has one of these keys or business keys.
    fn has_key(keys: &[String]) -> String {
        let among = |column| one_of(column, keys.iter().map(|key| DB::SYNTAX.literal(key)));
        format!("({} OR {})", among("message_id"), among("business_key"))
    }

    /// Prepares a change: fails if a newer release migrated the tables, and returns a recorder that knows whether the
    /// history can be written. Every change calls this first.
    async fn recorder(&self, step: Step) -> Result<Recorder<'_>, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        format::check_on(&mut guard, step).await?;
        Recorder::new(&mut guard, &self.who).await
    }
}
