//! Writes changes into the audit table `idem_history`, in the transaction that makes them.

use crate::backend::Backend;
use crate::backend::statement::Values;
use crate::backend::syntax::{Syntax, or_null};
use crate::backend::tables::HISTORY_TABLE;
use crate::error::Error;
use crate::features::history::entry::{Action, Record, VERSION};
use crate::message::key::MAX_KEY_BYTES;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// What a change concerns. The fields are those of a [`Record`].
#[derive(Debug, Clone, Default)]
pub(crate) struct Subject {
    pub(crate) consumer: Option<String>,
    pub(crate) key: Option<String>,
    pub(crate) business_key: Option<String>,
    pub(crate) letter: Option<i64>,
    pub(crate) effect: Option<String>,
    pub(crate) previous_state: Option<String>,
}

impl Subject {
    /// The subject for an accepted change to a handler, or for a namespace. Its name goes into the column `consumer`,
    /// since it stands for the consumers that it affects.
    pub(crate) fn named(name: &str) -> Self {
        Self {
            consumer: Some(name.to_owned()),
            ..Self::default()
        }
    }

    /// The message with this stored key, which may be a business key.
    pub(crate) fn message(consumer: Option<&str>, key: &str) -> Self {
        let mut subject = Self {
            consumer: consumer.map(str::to_owned),
            ..Self::default()
        };
        if key.starts_with('|') {
            subject.business_key = Some(key.to_owned());
        } else {
            subject.key = Some(key.to_owned());
        }
        subject
    }
}

/// Records one person's changes. It does nothing if the history cannot be written.
pub(crate) struct Recorder<'w> {
    who: &'w str,
    pub(crate) is_active: bool,
}

impl<'w> Recorder<'w> {
    /// Checks whether this user can write to the history. Call it before the change's transaction begins, because a
    /// failed INSERT would abort that transaction.
    pub(crate) async fn new<DB: Backend>(guard: &mut ConnectionGuard<'_, DB>, who: &'w str) -> Result<Self, Error> {
        let columns = Record::COLUMNS;
        let probe = format!(
            "INSERT INTO idem_history ({columns}, version) SELECT {columns}, version FROM idem_history WHERE id < 0"
        );
        let is_active = autonomous::run_if_possible(guard, &HISTORY_TABLE, &probe)
            .await?
            .is_some();
        Ok(Self { who, is_active })
    }

    /// Records the same action on each of these subjects.
    pub(crate) async fn write<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        action: Action,
        subjects: &[Subject],
    ) -> sqlx::Result<()> {
        if let Some(statement) = self.statement(DB::SYNTAX, action, subjects) {
            DB::query(conn, statement).await?;
        }
        Ok(())
    }

    /// The statement that [`write`](Self::write) runs, unless there is nothing to write.
    pub(crate) fn statement(&self, sql: &Syntax, action: Action, subjects: &[Subject]) -> Option<String> {
        self.statement_with(sql, &|text| sql.literal(text), action, subjects)
    }

    /// Like [`statement`](Self::statement), but writes the subjects' keys and names with `quote`.
    pub(crate) fn statement_with(
        &self,
        sql: &Syntax,
        quote: &dyn Fn(&str) -> String,
        action: Action,
        subjects: &[Subject],
    ) -> Option<String> {
        if !self.is_active || subjects.is_empty() {
            return None;
        }
        let row = |subject| format!("({}, NULL, NULL, {VERSION})", self.values(sql, quote, action, subject));
        let rows: Vec<String> = subjects.iter().map(row).collect();
        Some(insert(&rows.join(", ")))
    }

    /// Records when each of these dead letters first failed, unless that is on record. Call it before they are replayed.
    #[cfg(all(feature = "effects", feature = "outbox"))]
    pub(crate) async fn write_failures<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        letters: &[i64],
    ) -> sqlx::Result<()> {
        if !self.is_active || letters.is_empty() {
            return Ok(());
        }
        let action = Action::Fail.name();
        let insert = format!(
            "INSERT INTO idem_history (version, acted_at, actor, action, consumer, message_id, business_key, letter) \
             SELECT {VERSION}, first_at, '', '{action}', consumer, message_id, business_key, id FROM idem_dead_letters AS l \
             WHERE {} AND NOT EXISTS (SELECT 1 FROM idem_history AS h WHERE h.letter = l.id AND h.action = '{action}')",
            crate::backend::syntax::one_of("id", letters)
        );
        DB::query(conn, insert).await.map(drop)
    }

    /// Records an action with its data. `contents` has the data that was replaced, and then the replacement.
    pub(crate) async fn write_with<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        action: Action,
        subject: &Subject,
        contents: [&[u8]; 2],
    ) -> sqlx::Result<()> {
        if self.is_active {
            let columns = self.values(DB::SYNTAX, &|text| DB::SYNTAX.literal(text), action, subject);
            let mut values = Values::default();
            let [replaced, replacement] = contents.map(|content| values.bytes(content));
            let row = format!("({columns}, {replaced}, {replacement}, {VERSION})");
            DB::query(conn, values.statement(insert(&row))).await?;
        }
        Ok(())
    }

    fn values(&self, sql: &Syntax, quote: &dyn Fn(&str) -> String, action: Action, subject: &Subject) -> String {
        let text = |text: &Option<String>| or_null(text.as_deref().map(quote));
        // Leave out a key that is too long for its column. A dead letter that never got a claim takes its id from a
        // header, which may have any length.
        let key = subject.key.as_deref().filter(|key| key.len() <= MAX_KEY_BYTES);
        let values = [
            sql.now.to_owned(),
            sql.literal(self.who),
            sql.literal(action.name()),
            text(&subject.consumer),
            or_null(key.map(quote)),
            text(&subject.business_key),
            or_null(subject.letter),
            text(&subject.effect),
            text(&subject.previous_state),
        ];
        values.join(", ")
    }
}

fn insert(rows: &str) -> String {
    format!("INSERT INTO idem_history ({}, version) VALUES {rows}", Record::COLUMNS)
}
