//! Lists every place that holds a message's data, and every sign that the message is unfinished. A new table that
//! stores users' data has to be added here.

use std::collections::BTreeSet;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::{UNDONE, UNSETTLED};
use crate::backend::letters::ID_HEADER;
use crate::backend::query::{QueryResult, Row};
use crate::backend::syntax::{Syntax, any_of, one_of};
use crate::error::Error;
use crate::event::headers::{CAUSATION_ID, EVENT_KEY, from_key};
use crate::event::id::EventId;
use crate::features::dead_letters::queries::{MOST_CONSUMERS, consumers_in};
use crate::features::effects::table::Ledger;
use crate::features::inbox::lists::in_lanes;
use crate::features::inbox::queue::Queue;
use crate::features::inbox::ranges::lanes_of_keys;
use crate::operating::operator::actions::erase::bound::{self, among, select};
use crate::operating::operator::actions::erase::headers::{has_header_among, has_json_header_among};
use crate::operating::operator::actions::erase::kept::{KeptMessages, is_caused_by};
use crate::operating::operator::actions::erase::matches::{Meaning, forms_with_data, hashes};
use crate::operating::operator::forms::spellings;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// An event's id as a text, on every database.
pub(super) const EVENT_ID: &str = "CAST(id AS char(36))";

/// Replaces the error text of an erased effect. A delivery that still needs the effect's result fails with this reason.
const ERASED: &str = "was erased";

/// The statements of one erasure, for the tables that exist. Their texts have [placeholders](bound).
#[derive(Debug, Default)]
pub(super) struct Search {
    pub(super) places: Vec<Place>,
    pub(super) unfinished: Vec<BlockerQuery>,
    /// The statements that lock the messages' effects, so that no delivery restarts them between the check and the
    /// erasure.
    pub(super) locks: Vec<String>,
    /// The ids of the kept messages that are erased.
    pub(super) ids: BTreeSet<String>,
    /// The causation ids whose events and jobs are erased.
    pub(super) causes: BTreeSet<String>,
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
        let ids = spellings(key);
        let stored = forms_with_data(key);
        let is_stored = among("message_id", &stored);
        match self.table {
            "idem_outbox_sent" => events(sql, &ids, &ids, &ids),
            "idem_finished" => format!(
                "{} OR {} OR digest IN (SELECT digest FROM idem_finished WHERE {is_stored})",
                one_of("key_hash", hashes(key)),
                is_caused_by(sql, &ids)
            ),
            "idem_history" => has_key(&stored),
            "idem_dead_letters" => format!("{} OR {}", has_key(&stored), has_id(sql, &ids)),
            "idem_errors" => format!("{is_stored} OR {}", among("received_id", &ids)),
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

/// The messages whose data is to be erased, or one batch of them.
struct ErasureTarget<'a, DB: Backend> {
    pool: &'a Pool<DB>,
    /// The typed keys that are taken as ids, in each of their spellings.
    ids: Vec<String>,
    /// The same keys, in each form in which a handler may have stored them.
    stored: Vec<String>,
    /// The typed keys that are taken as ordering keys, in each of their spellings.
    ordering_keys: Vec<String>,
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
        let mut rows = among("message_id", &self.stored);
        // The consumers are only listed so that the index can be used. If the list may be truncated, leave it out,
        // because the erasure would otherwise miss rows.
        if consumers.len() < MOST_CONSUMERS {
            rows = format!(
                "{} AND {rows}",
                one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name)))
            );
        }
        Ok(Some(rows))
    }

    /// Like [`rows_in`](Self::rows_in), but with the rows under each handler's own keys for the kept messages.
    async fn all_rows_in(&self, table: &str) -> Result<Option<String>, Error> {
        let rows = self.rows_in(table).await?;
        Ok(rows.map(|rows| self.or_handlers_keys(rows, |keys| among("message_id", keys))))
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

    /// Builds the SQL condition for the dead letters and the rows of the inbox that have one of the ordering keys. An erasure of
    /// one handler's keys has none.
    fn has_ordering_key(&self) -> String {
        let keys = self.ordering_keys.iter().filter(|_| self.consumer.is_none());
        has_header_among(DB::SYNTAX, EVENT_KEY, keys)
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

/// Builds the SQL condition that a dead letter or a history record has one of these keys or business keys.
fn has_key(keys: &[String]) -> String {
    format!("({} OR {})", among("message_id", keys), among("business_key", keys))
}

/// Builds the SQL condition that a dead letter has no key, and that its message has one of these ids.
fn has_id(sql: &Syntax, ids: &[String]) -> String {
    format!("message_id IS NULL AND {}", has_header_among(sql, ID_HEADER, ids))
}

/// Builds the SQL condition for the events that have one of these ids, keys or causation ids.
fn events(sql: &Syntax, ids: &[String], keys: &[String], causes: &[String]) -> String {
    let ids = ids.iter().filter_map(|id| id.parse::<EventId>().ok());
    let conditions = [
        one_of("id", ids.map(|id| bound::key(&id.to_string()) + sql.as_uuid)),
        among("aggregateid", keys),
        has_json_header_among(sql, CAUSATION_ID, causes.iter().map(|cause| from_key(cause))),
    ];
    format!("{} AND position > 0", any_of(&conditions))
}

impl Search {
    /// Builds the statements that erase these messages from every table that exists, and the queries that find their unfinished
    /// work. It changes nothing yet.
    pub(super) async fn new<DB: Backend>(
        pool: &Pool<DB>,
        meaning: Meaning,
        consumer: Option<&str>,
    ) -> Result<Self, Error> {
        let mut wanted = ErasureTarget {
            pool,
            ids: meaning.ids.iter().flat_map(|key| spellings(key)).collect(),
            stored: meaning.ids.iter().flat_map(|key| forms_with_data(key)).collect(),
            ordering_keys: meaning.ordering_keys.iter().flat_map(|key| spellings(key)).collect(),
            consumer,
            kept: KeptMessages::default(),
        };
        let mut kept = if wanted.exists("idem_finished").await? {
            KeptMessages::with_consequences(pool, meaning.messages, wanted.ids.clone()).await?
        } else {
            KeptMessages::none(wanted.ids.clone())
        };
        let ids = kept.ids().map(str::to_owned).collect();
        let causes = kept.causes.iter().cloned().collect();

        // Only the first batch has the typed keys.
        wanted.kept = kept.next_batch().unwrap_or_default();
        let mut search = Self::of_batch(&wanted).await?;
        wanted.ids.clear();
        wanted.stored.clear();
        wanted.ordering_keys.clear();
        while let Some(batch) = kept.next_batch() {
            wanted.kept = batch;
            search.append(Self::of_batch(&wanted).await?);
        }
        Ok(Self { ids, causes, ..search })
    }

    async fn of_batch<DB: Backend>(wanted: &ErasureTarget<'_, DB>) -> Result<Self, Error> {
        let mut search = Self::default();
        search.claims(wanted).await?;
        search.letters(wanted).await?;
        search.effects(wanted).await?;
        search.events(wanted).await?;
        search.inbox(wanted).await?;
        search.finished(wanted);

        // Keep the records of operators' changes, but clear the payloads in them.
        if wanted.exists("idem_history").await? {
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

    /// Adds a later batch. Its places leave out the rows of the first, which would otherwise be counted twice.
    fn append(&mut self, batch: Self) {
        for mut place in batch.places {
            if let Some(first) = self.places.iter().find(|first| first.kind == place.kind) {
                place.condition = format!(
                    "{} AND CASE WHEN {} THEN 1 ELSE 0 END = 0",
                    place.condition, first.condition
                );
            }
            self.places.push(place);
        }
        self.unfinished.extend(batch.unfinished);
        self.locks.extend(batch.locks);
    }

    /// Returns the queries for the ids of the sent events that are erased.
    pub(super) fn sent_events(&self) -> Vec<String> {
        let places = self.places.iter().filter(|place| place.table == "idem_outbox_sent");
        let select = |place: &Place| format!("SELECT {EVENT_ID} FROM {} WHERE {}", place.table, place.condition);
        places.map(select).collect()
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
            let ids = among("received_id", &wanted.ids);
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

        // Match a dead letter by the id that its message arrived with, by its keys, or by its cause.
        let conditions = [
            has_id(DB::SYNTAX, &wanted.ids),
            has_key(&wanted.stored),
            wanted.kept.letters(DB::SYNTAX),
            wanted.has_ordering_key(),
            is_caused_by(DB::SYNTAX, &wanted.kept.causes),
        ];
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
            self.locks.push(format!(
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
            Queue::new(wanted.pool, "").require_upgraded().await?;
            let ids = wanted.ids.iter().map(String::as_str).chain(wanted.kept.ids());
            let mut keys = Vec::from_iter(wanted.ordering_keys.iter().cloned());
            keys.retain(|_| wanted.consumer.is_none());
            let mut guard = ConnectionGuard::acquire(wanted.pool).await?;
            let lanes = guard.run(|conn| lanes_of_keys::<DB>(conn, &keys)).await;
            let conditions = [
                among("message_id", ids),
                in_lanes(lanes.map_err(Error::at_inbox)?),
                // A copy is not in its key's lane if its consumer keeps another order, or none.
                format!(
                    "list IN ('copy', 'started', 'unordered') AND {}",
                    wanted.has_ordering_key()
                ),
            ];
            let selects = conditions.map(|condition| format!("SELECT id FROM idem_inbox WHERE {condition}"));
            self.unfinished.push(BlockerQuery {
                select: format!("{} ORDER BY id", selects.join(" UNION ")),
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
            let events = events(DB::SYNTAX, &wanted.ids, &wanted.ordering_keys, &wanted.kept.causes);
            self.unfinished.push(BlockerQuery {
                select: format!("SELECT position FROM outbox WHERE {events} ORDER BY position"),
                name: |row| Ok(format!("the unsent event at position {}", row.number(0)?)),
            });
            self.add("sent event", "idem_outbox_sent", events, None);
        }
        Ok(())
    }
}
