//! Lists every place that holds a message's data, and every sign that the message is unfinished. A new table that
//! stores users' data has to be added here.

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::{UNDONE, UNSETTLED};
use crate::backend::letters::has_id;
use crate::backend::query::{QueryResult, Row};
use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, from_key};
use crate::event::id::EventId;
use crate::features::dead_letters::queries::{MOST_CONSUMERS, consumers_in, select};
use crate::features::effects::table::Ledger;
use crate::features::finished::row::hash_of_key;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::erase::headers::has_json_header_among;
use crate::operating::operator::actions::erase::kept::{KeptMessages, is_caused_by};
use crate::protocol::autonomous;

/// Replaces the error text of an erased effect. A delivery that still needs the effect's result fails with this reason.
const ERASED: &str = "was erased";

/// The statements of one erasure, for the tables that exist.
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) places: Vec<Place>,
    pub(super) unfinished: Vec<BlockerQuery>,
    /// The statement that locks the messages' effects, so that no delivery restarts them between the check and the
    /// erasure.
    pub(super) lock: Option<String>,
}

/// The rows of one table that hold data to erase.
#[derive(Debug)]
pub(super) struct Place {
    pub(super) kind: &'static str,
    table: &'static str,
    condition: String,
    /// The SET clause that erases the data. If this is `None`, the rows are deleted.
    assignments: Option<String>,
}

impl Place {
    /// Returns a query for the number of rows, and then for how many of them each of these keys has.
    pub(super) fn count<DB: Backend>(&self, keys: &[&str]) -> String {
        let of_key = |key: &&str| format!("count(CASE WHEN {} THEN 1 END)", self.has_key::<DB>(key));
        let counts: Vec<String> = keys.iter().map(of_key).collect();
        format!(
            "SELECT count(*), {} FROM {} WHERE {}",
            counts.join(", "),
            self.table,
            self.condition
        )
    }

    fn has_key<DB: Backend>(&self, key: &str) -> String {
        let sql = DB::SYNTAX;
        let stored = stored_forms(key);
        let is_stored = one_of("message_id", stored.iter().map(|form| sql.literal(form)));
        match self.table {
            "idem_outbox_sent" => events(sql, &[key], [key]),
            "idem_finished" => format!(
                "key_hash = {} OR {} OR digest IN (SELECT digest FROM idem_finished WHERE {is_stored})",
                hash_of_key(key.as_bytes()),
                is_caused_by(sql, key)
            ),
            "idem_history" => Actions::<DB>::has_key(&stored),
            "idem_dead_letters" => format!(
                "{} OR {}",
                Actions::<DB>::has_key(&stored),
                has_id(sql, &sql.literal(key))
            ),
            "idem_errors" => format!("{is_stored} OR received_id = {}", sql.literal(key)),
            _ => is_stored,
        }
    }

    pub(super) fn erase(&self) -> String {
        match &self.assignments {
            Some(assignments) => format!("UPDATE {} SET {assignments} WHERE {}", self.table, self.condition),
            None => format!("DELETE FROM {} WHERE {}", self.table, self.condition),
        }
    }
}

/// A query for unfinished work, such as dead letters. Any row that it returns blocks the erasure.
#[derive(Debug)]
pub(super) struct BlockerQuery {
    pub(super) select: String,
    /// Describes one returned row for the operator.
    name: fn(&dyn Row) -> sqlx::Result<String>,
}

impl BlockerQuery {
    pub(super) fn describe(&self, result: &QueryResult) -> sqlx::Result<Vec<String>> {
        result.rows.iter().map(|row| (self.name)(&**row)).collect()
    }
}

/// The messages whose data is to be erased.
struct ErasureTarget<'a, DB: Backend> {
    pool: &'a Pool<DB>,
    keys: &'a [&'a str],
    /// All keys in each of their [`stored_forms`].
    stored: Vec<String>,
    consumer: Option<&'a str>,
    kept: KeptMessages,
}

impl<DB: Backend> ErasureTarget<'_, DB> {
    async fn exists(&self, table: &str) -> Result<bool, Error> {
        let found = autonomous::run_on(self.pool, &(DB::SYNTAX.tables.find)(table)).await?;
        Ok(!found.rows.is_empty())
    }

    /// Builds the SQL condition for the messages' rows in a table whose index starts with `consumer, message_id`.
    /// Returns `None` if the table does not exist.
    async fn rows_in(&self, table: &str) -> Result<Option<String>, Error> {
        if !self.exists(table).await? {
            return Ok(None);
        }
        let consumers = match self.consumer {
            Some(consumer) => vec![consumer.to_owned()],
            None => consumers_in(self.pool, table).await?,
        };
        let mut rows = among::<DB>("message_id", &self.stored);
        // The consumers are only listed so that the index can be used. If the list may be truncated, leave it out,
        // because the erasure would otherwise miss rows.
        if consumers.len() < MOST_CONSUMERS {
            rows = format!("{} AND {rows}", among::<DB>("consumer", &consumers));
        }
        Ok(Some(rows))
    }

    /// Like [`rows_in`](Self::rows_in), but with the rows under each handler's own keys for the kept messages.
    async fn all_rows_in(&self, table: &str) -> Result<Option<String>, Error> {
        let rows = self.rows_in(table).await?;
        Ok(rows.map(|rows| self.or_handlers_keys(rows, |keys| among::<DB>("message_id", keys))))
    }

    /// Widens an SQL condition to the rows under each handler's own keys for the kept messages.
    fn or_handlers_keys(&self, condition: String, has_key: impl Fn(&[String]) -> String) -> String {
        let mut conditions = vec![condition];
        for (handler, keys) in self.kept.keys_by_handler() {
            if self.consumer.is_none_or(|consumer| consumer == handler) {
                conditions.push(format!(
                    "consumer = {} AND {}",
                    DB::SYNTAX.literal(handler),
                    has_key(&keys)
                ));
            }
        }
        format!("({})", conditions.join(" OR "))
    }

    /// Restricts an SQL condition to the erasure's consumer, if it has one. It also adds `id > 0`, because MySQL with
    /// `sql_safe_updates` requires a condition on a key column.
    fn restrict_to_consumer(&self, condition: &str) -> String {
        let consumer = self
            .consumer
            .map(|name| format!(" AND consumer = {}", DB::SYNTAX.literal(name)));
        format!("({condition}){} AND id > 0", consumer.unwrap_or_default())
    }
}

fn among<DB: Backend>(column: &str, texts: &[String]) -> String {
    one_of(column, texts.iter().map(|text| DB::SYNTAX.literal(text)))
}

/// Builds the SQL condition for the events that have one of the keys as their key or their id, or that have one of these
/// causation ids.
fn events<'a>(sql: &Syntax, keys: &[&str], causes: impl IntoIterator<Item = &'a str>) -> String {
    let ids = keys.iter().filter_map(|key| key.parse::<EventId>().ok());
    let conditions = [
        one_of("id", ids.map(|id| format!("'{id}'"))),
        one_of("aggregateid", keys.iter().map(|key| sql.literal(key))),
        has_json_header_among(sql, CAUSATION_ID, causes.into_iter().map(from_key)),
    ];
    format!("{} AND position > 0", any_of(&conditions))
}

/// The three forms in which a key may be stored: plain, as a business key (`|key`), and as an HTTP request's reservation (`key|`),
/// which may hold the response to a declined call.
fn stored_forms(key: &str) -> [String; 3] {
    [key.to_owned(), format!("|{key}"), format!("{key}|")]
}

impl Search {
    /// Builds the statements that erase the messages with these keys from every table that exists, and the queries that
    /// find their unfinished work. It changes nothing yet.
    pub(super) async fn new<DB: Backend>(
        pool: &Pool<DB>,
        keys: &[&str],
        consumer: Option<&str>,
    ) -> Result<Self, Error> {
        let stored = keys.iter().flat_map(|key| stored_forms(key));
        let mut wanted = ErasureTarget {
            pool,
            keys,
            stored: stored.collect(),
            consumer,
            kept: KeptMessages::default(),
        };
        if wanted.exists("idem_finished").await? {
            wanted.kept = KeptMessages::find(pool, keys, &wanted.stored, consumer).await?;
        }

        let mut search = Self::default();
        search.claims(&wanted).await?;
        search.letters(&wanted).await?;
        search.effects(&wanted).await?;
        search.events(&wanted).await?;
        search.inbox(&wanted).await?;
        search.finished(&wanted);

        // Keep the records of operators' changes, but clear the payloads in them.
        if wanted.exists("idem_history").await? {
            let has_key = Actions::<DB>::has_key;
            let records = wanted.restrict_to_consumer(&wanted.or_handlers_keys(has_key(&wanted.stored), has_key));
            let condition = format!("{records} AND (length(replaced) > 0 OR length(replacement) > 0)");
            search.add(
                "history record",
                "idem_history",
                condition,
                Some("replaced = NULL, replacement = NULL"),
            );
        }
        Ok(search)
    }

    fn add(&mut self, kind: &'static str, table: &'static str, condition: String, assignments: Option<&str>) {
        self.places.push(Place {
            kind,
            table,
            condition,
            assignments: assignments.map(str::to_owned),
        });
    }

    /// Adds the statements that clear the messages' stored results and delete their last errors. Also adds a query for
    /// messages that are still being retried, which block the erasure.
    async fn claims<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) -> Result<(), Error> {
        for (kind, table) in [
            ("stored result", "processed_messages"),
            ("day's stored result", "processed_messages_by_day"),
            ("archived result", "processed_messages_archive"),
        ] {
            if let Some(rows) = wanted.all_rows_in(table).await? {
                // Keep a result that starts with `!`: it is no user data, but the tombstone that marks a dead-lettered
                // or discarded message.
                self.add(
                    kind,
                    table,
                    format!("{rows} AND result NOT LIKE '!%'"),
                    Some("result = NULL"),
                );
            }
        }

        // An error may be stored under the id that the message arrived with, instead of its key.
        if let Some(rows) = wanted.rows_in("idem_errors").await? {
            let ids = one_of("received_id", wanted.keys.iter().map(|key| DB::SYNTAX.literal(key)));
            let consumer = wanted
                .consumer
                .map(|name| format!(" AND consumer = {}", DB::SYNTAX.literal(name)));
            let kept = wanted.kept.errors(DB::SYNTAX);
            let condition = format!("({rows} OR ({ids} OR {kept}){})", consumer.unwrap_or_default());
            self.add("last error", "idem_errors", condition, None);
        }
        if let Some(rows) = wanted.rows_in("idem_attempts").await? {
            self.unfinished.push(BlockerQuery {
                select: format!(
                    "SELECT message_id, consumer FROM idem_attempts AS a WHERE {rows} AND NOT EXISTS (\
                       SELECT 1 FROM processed_messages AS c WHERE c.consumer = a.consumer AND c.message_id = a.message_id)"
                ),
                name: |row| Ok(format!("the message `{}` that `{}` is still trying", row.text(0)?, row.text(1)?)),
            });
        }
        Ok(())
    }

    /// Adds the statement that deletes the messages' archived dead letters. Also adds a query for their other dead
    /// letters, which block the erasure.
    async fn letters<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) -> Result<(), Error> {
        if !wanted.exists("idem_dead_letters").await? {
            return Ok(());
        }

        // Match a dead letter by the id that its message arrived with, or by its keys.
        let ids = wanted
            .keys
            .iter()
            .map(|key| has_id(DB::SYNTAX, &DB::SYNTAX.literal(key)));
        let mut conditions: Vec<String> = ids.collect();
        conditions.push(Actions::<DB>::has_key(&wanted.stored));
        conditions.push(wanted.kept.letters(DB::SYNTAX));
        conditions.extend(wanted.kept.with_ordering_key(DB::SYNTAX));
        let letters = wanted.restrict_to_consumer(&any_of(&conditions));

        // No index has the business key, so read the table once now. The erasure's own statements then only look at
        // the letters that were found, and at newer ones.
        let newest = "SELECT coalesce(max(id), 0) FROM idem_dead_letters";
        let newest = select(wanted.pool, newest, |row| row.number(0)).await?;
        let found = format!("SELECT id FROM idem_dead_letters WHERE {letters}");
        let found = one_of("id", select(wanted.pool, &found, |row| row.number(0)).await?);
        let letters = format!("({found} OR id > {}) AND {letters}", newest.first().unwrap_or(&0));
        self.unfinished.push(BlockerQuery {
            select: format!(
                "SELECT id, consumer FROM idem_dead_letters WHERE {letters} AND state <> 'archived' ORDER BY id"
            ),
            name: |row| Ok(format!("dead letter {} of `{}`", row.number(0)?, row.text(1)?)),
        });
        self.add(
            "archived letter",
            "idem_dead_letters",
            format!("{letters} AND state = 'archived'"),
            None,
        );
        Ok(())
    }

    /// Adds the statements that clear the requests and results of the messages' external calls (effects), including
    /// archived ones. Also adds a query for unsettled effects, which block the erasure, and a statement that locks the
    /// rows meanwhile.
    async fn effects<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) -> Result<(), Error> {
        const HAS_DATA: &str = "(request IS NOT NULL OR result IS NOT NULL)";
        const NO_DATA: &str = "request = NULL, result = NULL";
        if let Some(rows) = wanted.all_rows_in("idem_effects").await? {
            // This is the SQL expression for an effect's status.
            let status = Ledger::new(wanted.pool).status().await?;
            self.lock = Some(format!(
                "SELECT 1 FROM idem_effects WHERE {rows} {}",
                DB::SYNTAX.for_update
            ));
            self.unfinished.push(BlockerQuery {
                select: format!(
                    "SELECT effect_key, {status} FROM idem_effects AS e WHERE {rows} AND {status} IN {UNSETTLED}"
                ),
                name: |row| Ok(format!("the {} effect {}", row.text(1)?, row.text(0)?.to_uppercase())),
            });
            // Keep the error text of an undone effect, because that text is what marks it as undone.
            let assignments = format!(
                "{NO_DATA}, error = CASE WHEN error = '{UNDONE}' THEN error ELSE '{ERASED}' END, token = token + 1"
            );
            // Skip an effect whose call started after the check for unfinished work, because that call still needs its
            // request.
            let condition = format!("{rows} AND {HAS_DATA} AND (owner = 0 OR ends_at <= {})", DB::SYNTAX.now);
            self.add("effect", "idem_effects", condition, Some(&assignments));
        }
        if let Some(rows) = wanted.all_rows_in("idem_effects_archive").await? {
            self.add(
                "archived effect",
                "idem_effects_archive",
                format!("{rows} AND {HAS_DATA}"),
                Some(NO_DATA),
            );
        }
        Ok(())
    }

    async fn inbox<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) -> Result<(), Error> {
        if wanted.exists("idem_inbox").await? {
            let ids = wanted.keys.iter().copied().chain(wanted.kept.ids());
            let mut conditions = vec![one_of("message_id", ids.map(|id| DB::SYNTAX.literal(id)))];
            conditions.extend(wanted.kept.with_ordering_key(DB::SYNTAX));
            self.unfinished.push(BlockerQuery {
                select: format!("SELECT id FROM idem_inbox WHERE {} ORDER BY id", any_of(&conditions)),
                name: |row| Ok(format!("the message at position {} of the inbox", row.number(0)?)),
            });
        }
        Ok(())
    }

    /// Adds the statement that clears the content of the kept messages.
    fn finished<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) {
        let digests: Vec<String> = wanted.kept.digests().map(|digest| DB::SYNTAX.literal(digest)).collect();
        if !digests.is_empty() {
            self.add(
                "finished message",
                "idem_finished",
                format!("{} AND is_whole = 1", one_of("digest", digests)),
                Some("is_whole = 0, headers = NULL, payload = NULL"),
            );
        }
    }

    async fn events<DB: Backend>(&mut self, wanted: &ErasureTarget<'_, DB>) -> Result<(), Error> {
        // Touch `outbox` only if idem's table of sent events exists too. Without it, `outbox` may belong to another
        // program.
        if wanted.exists("idem_outbox_sent").await? {
            let events = events(DB::SYNTAX, wanted.keys, wanted.kept.causes(wanted.keys));
            self.unfinished.push(BlockerQuery {
                select: format!("SELECT position FROM outbox WHERE {events} ORDER BY position"),
                name: |row| Ok(format!("the unsent event at position {}", row.number(0)?)),
            });
            self.add("sent event", "idem_outbox_sent", events, None);
        }
        Ok(())
    }
}
