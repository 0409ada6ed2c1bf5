//! Remembers how a dead letter looked when a plan was made, so that later changes to it are detected.

use crate::backend::Backend;
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::features::dead_letters::entry::{Letter, State};
use crate::features::history::entry::Action;
use crate::features::history::recorder::Subject;
use crate::operating::operator::actions::outcome::stamp;

/// The most dead letter ids in one statement. For a list of a thousand ids, MariaDB would scan the whole table.
pub(crate) const CHUNK: usize = 500;

/// A dead letter as it was when the plan was made.
#[derive(Debug, Clone)]
pub(crate) struct PlannedLetter {
    pub(crate) id: i64,
    pub(crate) version: Option<i64>,
    pub(crate) state: State,
    pub(crate) last_at: i64,
    /// A digest that changes when the dead letter fails again, or is corrected. The `revision` column cannot serve for
    /// this, because it also rises each time that a replay is postponed.
    pub(crate) stamp: String,
    /// How many other payloads the producer sent for this message. Only a plan that discards dead letters counts them.
    pub(crate) copies: u32,
}

impl PlannedLetter {
    pub(crate) const COLUMNS: &str = "id, version, state, last_at, corrected";

    pub(crate) fn read(row: &dyn Row) -> sqlx::Result<Self> {
        let corrected = row.optional_bytes(4)?.unwrap_or_default();
        Ok(Self {
            id: row.number(0)?,
            version: row.optional_number(1)?,
            state: State::named(&row.text(2)?),
            last_at: row.number(3)?,
            stamp: stamp(&[&row.number(3)?.to_le_bytes(), &corrected]),
            copies: 0,
        })
    }

    /// Returns a short token of the dead letter's id, state and digest. Equal tokens mean that it has not changed.
    pub(crate) fn word(&self) -> String {
        format!("{}-{}-{}", self.id, self.state, self.full_stamp())
    }

    /// Returns the stamp, followed by the number of other payloads if there are any.
    pub(crate) fn full_stamp(&self) -> String {
        match self.copies {
            0 => self.stamp.clone(),
            copies => format!("{}x{copies}", self.stamp),
        }
    }
}

/// Builds a query that counts the other payloads that producers sent for each dead letter. `letters` is an SQL list of
/// ids, or a subquery. Letters without another payload get no row.
pub(crate) fn count_copies(letters: &str) -> String {
    format!(
        "SELECT letter, count(*) FROM idem_history WHERE letter IN ({letters}) AND action = '{}' \
           AND replacement IS NOT NULL GROUP BY letter ORDER BY letter",
        Action::Copy.name()
    )
}

/// Locks those of these dead letters that still exist. For each, returns its current state, and the subject under which
/// a change to it is recorded in the history.
pub(crate) async fn lock<DB: Backend>(
    conn: &mut DB::Connection,
    ids: &[i64],
) -> sqlx::Result<Vec<(PlannedLetter, Subject)>> {
    let letters = format!("FROM idem_dead_letters WHERE {} ORDER BY id", one_of("id", ids));
    let locked = DB::query(
        conn,
        format!("SELECT {} {letters} {}", PlannedLetter::COLUMNS, DB::SYNTAX.for_update),
    )
    .await?;

    // Read the columns that the history needs. Both queries are sorted by id, so their rows match.
    let details = DB::query(conn, format!("SELECT {} {letters}", Letter::COLUMNS)).await?;
    let mut found = Vec::new();
    for (locked, details) in locked.rows.iter().zip(&details.rows) {
        let letter = Letter::read(&**details)?;
        let subject = Subject {
            consumer: Some(letter.consumer),
            key: letter.key.or(letter.message_id),
            business_key: details.optional_text(3)?,
            letter: Some(letter.id),
            effect: None,
            previous_state: Some(letter.state.to_string()),
        };
        found.push((PlannedLetter::read(&**locked)?, subject));
    }
    Ok(found)
}
