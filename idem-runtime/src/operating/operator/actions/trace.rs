//! Collects what the tables know about the messages with one id or ordering key.

use std::collections::BTreeSet;

use crate::backend::Backend;
use crate::backend::letters::{has_header, has_id};
use crate::backend::statement::Values;
use crate::backend::syntax::{any_of, one_of};
use crate::backend::tables::{INBOX_TABLE, LETTERS, SideTable};
use crate::error::Error;
use crate::error::step::Step;
use crate::features::attempts::entry::Attempts;
use crate::features::dead_letters::entry::Letter;
use crate::features::dead_letters::filter::Filter as LetterFilter;
use crate::features::dead_letters::queries::{MOST_CONSUMERS, consumers_in, select};
use crate::features::dead_letters::table::DeadLetters;
use crate::features::effects::entry::{Entry as Effect, Status};
use crate::features::effects::table::Ledger;
use crate::features::finished::cancellation::Cancellation;
use crate::features::finished::entry::Finished;
use crate::features::finished::table::FinishedMessages;
use crate::features::history::entry::{Action, Record};
use crate::features::inbox;
use crate::features::inbox::ranges::lanes_of_keys;
use crate::operating::operator::Operator;
use crate::operating::operator::actions::Actions;
use crate::operating::operator::actions::search::Mentions;
use crate::operating::operator::entry::{Claim, State};
use crate::operating::operator::forms::{self, stored_forms};
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::util::decode::EVENT_KEY;

/// The most finished messages, waiting messages, dead letters and records of a trace.
const MOST: u32 = 100;

/// The most handlers' keys that are looked up. One message can have thousands of parts.
const MOST_KEYS: u32 = 500;

const OLDER_LETTERS: &str =
    "Only the newest 10,000 dead letters were searched for this ordering key, apart from those of kept messages.";

/// Everything that is stored about the messages with one id or ordering key, or with one key of a handler.
#[derive(Debug, Default)]
#[non_exhaustive]
pub struct Trace {
    /// The newest hundred of the messages that a service has kept.
    pub finished: Vec<Finished>,
    /// The newest hundred of the delayed messages that handlers have cancelled.
    pub cancellations: Vec<Cancellation>,
    /// The messages in the inbox, and the copies that wait there for a single handler.
    pub waiting: Vec<inbox::Entry>,
    /// The dead letters, including archived ones.
    pub letters: Vec<Letter>,
    /// The handlers' claims.
    pub claims: Vec<Claim>,
    /// The counts of attempts.
    pub attempts: Vec<Attempts>,
    /// The handlers' effects.
    pub effects: Vec<Effect>,
    /// What operators have done, and the [first failures](Action::Fail) of replayed letters, the newest first.
    pub records: Vec<Record>,
    /// Sentences about what could not be searched, or was left out. Backticks mark code.
    pub gaps: Vec<&'static str>,
}

impl Trace {
    /// Whether nothing was found.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        let messages = self.finished.len() + self.cancellations.len() + self.waiting.len() + self.letters.len();
        messages + self.claims.len() + self.attempts.len() + self.effects.len() + self.records.len() == 0
    }
}

/// The keys whose rows belong to a trace.
struct Keys {
    /// The text that was searched for in each form in which it may be stored, and the ids of the messages that were found.
    of_any: BTreeSet<String>,
    /// A handler's own keys for those messages. Another handler may use the same key for something else.
    of_handlers: BTreeSet<(String, String)>,
}

impl Keys {
    fn new(spellings: &[String], trace: &Trace) -> Self {
        let mut keys = Self {
            of_any: spellings.iter().cloned().collect(),
            of_handlers: BTreeSet::new(),
        };
        for message in &trace.finished {
            keys.of_any.insert(message.id.clone());
            for call in &message.calls {
                keys.add(&call.handler, call.keys.iter().cloned());
            }
        }
        for entry in &trace.waiting {
            keys.of_any.insert(entry.id.clone());
            keys.add(entry.handler.as_deref().unwrap_or_default(), entry.key.clone());
        }
        for letter in &trace.letters {
            keys.add(&letter.consumer, letter.key.clone());
            keys.add(
                &letter.consumer,
                letter.business_key.as_ref().map(|key| format!("|{key}")),
            );
        }
        keys.of_any.remove("");
        keys
    }

    fn add(&mut self, handler: &str, keys: impl IntoIterator<Item = String>) {
        self.of_handlers
            .extend(keys.into_iter().map(|key| (handler.to_owned(), key)));
    }

    fn all(&self) -> Vec<String> {
        let own = self
            .of_handlers
            .iter()
            .map(|(_, key)| key)
            .filter(|key| !self.of_any.contains(*key));
        self.of_any
            .iter()
            .chain(own.take(MOST_KEYS as usize))
            .cloned()
            .collect()
    }

    fn has(&self, handler: &str, key: &str) -> bool {
        self.of_any.contains(key) || self.of_handlers.contains(&(handler.to_owned(), key.to_owned()))
    }
}

impl<DB: Backend> Actions<DB> {
    /// Finds the messages that have this text as their id, their ordering key or a handler's key, and what has become of them.
    ///
    /// # Errors
    ///
    /// If the database fails. A missing table is no error, unless it is that of the claims.
    pub async fn trace(&self, text: &str) -> Result<Trace, Error> {
        let spellings = stored_forms(text);
        let ordering_keys = forms::spellings(text);

        // Find the messages first, because they say which keys their handlers have used.
        let mut trace = Trace::default();
        self.trace_finished(text, &ordering_keys, &spellings, &mut trace)
            .await?;
        trace.waiting = self.waiting_with(text, &ordering_keys).await?;
        if self.has_older_rows(&LETTERS).await? {
            trace.gaps.push(OLDER_LETTERS);
        }
        let has_letters = self.exists(&LETTERS).await?;
        if has_letters {
            let ordered = LetterFilter::all().ids(self.newest_with_key(&LETTERS, &ordering_keys).await?);
            trace.letters = DeadLetters::new(&self.pool).list(&ordered, MOST).await?;
        }
        let keys = Keys::new(&spellings, &trace);

        trace.claims = self.claims_with(&keys).await.map_err(Error::database(Step::Doctor))?;
        if has_letters {
            self.trace_letters(&spellings, &keys, &mut trace).await?;
            trace.attempts = self.attempts_with(text, &spellings).await?;
            trace.effects = Ledger::new(&self.pool).of_messages(&keys.all(), MOST_KEYS).await?;
            trace
                .effects
                .retain(|effect| keys.has(&effect.consumer, &effect.message));
            // The status `applied` only says that the effect's message has been processed.
            for effect in &mut trace.effects {
                if effect.is_declined && effect.status == Status::Applied {
                    effect.status = Status::NotDone;
                }
            }
        } else {
            trace
                .gaps
                .push("This database has no tables for attempts, dead letters and effects.");
        }

        let Some(mut records) = self.records(&Self::has_key(&keys.all()), MOST).await? else {
            let gap = "Operators' changes are not recorded, because the table `idem_history` is missing or unreadable.";
            trace.gaps.push(gap);
            return Ok(trace);
        };
        records.retain(|record| {
            let handler = record.consumer.as_deref().unwrap_or_default();
            let mut own = record.key.iter().chain(&record.business_key);
            let has_letter = trace.letters.iter().any(|letter| Some(letter.id) == record.letter);
            own.any(|key| keys.has(handler, key)) && !(record.action == Action::Fail && has_letter)
        });
        trace.records = records;
        Ok(trace)
    }

    pub(super) async fn exists(&self, table: &SideTable) -> Result<bool, Error> {
        autonomous::exists(&mut ConnectionGuard::acquire(&self.pool).await?, table).await
    }

    async fn trace_finished(
        &self,
        id: &str,
        ordering_keys: &[String],
        spellings: &[String],
        trace: &mut Trace,
    ) -> Result<(), Error> {
        let table = FinishedMessages::new(&self.pool);
        let Some(mut digests) = table.find(ordering_keys, spellings, MOST as usize + 1).await? else {
            trace
                .gaps
                .push("A finished message is only kept by a service with `keep_finished`.");
            return Ok(());
        };
        if digests.len() > MOST as usize {
            digests.pop();
            trace.gaps.push("Only the newest 100 finished messages are shown.");
        }
        trace.finished = table.read(&digests, Finished::PAYLOAD_BYTES).await?;
        trace.cancellations = table.cancellations(ordering_keys, id, MOST).await?;
        Ok(())
    }

    /// Returns the rows of the inbox with this id, or with one of these ordering keys.
    async fn waiting_with(&self, id: &str, ordering_keys: &[String]) -> Result<Vec<inbox::Entry>, Error> {
        if !self.exists(&INBOX_TABLE).await? {
            return Ok(Vec::new());
        }
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let lanes = guard.run(|conn| lanes_of_keys::<DB>(conn, ordering_keys));
        let lanes = lanes.await.map_err(Error::at_inbox)?;
        drop(guard);

        let all = inbox::Filter::all;
        let mut waiting = Vec::new();
        for filter in [all().id(id), all().lanes(lanes)] {
            waiting.extend(filter.list(&self.pool, MOST as usize).await?);
        }
        waiting.sort_by_key(|entry| entry.position);
        waiting.dedup_by_key(|entry| entry.position);
        inbox::Entry::find_keys(&self.pool, &mut waiting).await;
        Ok(waiting)
    }

    /// Returns the ids of the rows whose header has one of these ordering keys. No index has it, so only the newest rows are searched.
    async fn newest_with_key(&self, table: &SideTable, keys: &[String]) -> Result<Vec<i64>, Error> {
        let mut values = Values::default();
        let has_key = |key: &String| has_header(DB::SYNTAX, EVENT_KEY, &values.text(&**key));
        let conditions: Vec<String> = keys.iter().map(has_key).collect();
        self.newest(table, table.name, "id", &any_of(&conditions), &values)
            .await
    }

    /// Whether the table has rows that [`newest_with_key`](Self::newest_with_key) does not search.
    async fn has_older_rows(&self, table: &SideTable) -> Result<bool, Error> {
        let select = format!(
            "SELECT id FROM {} ORDER BY id DESC LIMIT 1 OFFSET {}",
            table.name,
            Mentions::ROWS
        );
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let found = autonomous::run_if_possible(&mut guard, table, select).await?;
        Ok(found.is_some_and(|found| !found.rows.is_empty()))
    }

    async fn claims_with(&self, keys: &Keys) -> sqlx::Result<Vec<Claim>> {
        let operator = Operator::new(&self.pool);
        let mut claims = Vec::new();
        for table in operator.shape().await?.tables() {
            let consumers = operator.consumers(table, MOST_CONSUMERS).await?;
            claims.extend(operator.find_among(table, &consumers, &keys.all()).await?);
        }
        claims.retain(|claim| keys.has(&claim.consumer, &claim.key));
        Ok(claims)
    }

    /// Adds the dead letters with these keys. The trace has to have its claims.
    async fn trace_letters(&self, spellings: &[String], keys: &Keys, trace: &mut Trace) -> Result<(), Error> {
        let sql = DB::SYNTAX;
        let consumers = consumers_in(&self.pool, LETTERS.name).await?;
        let consumers = one_of("consumer", consumers.iter().map(|name| sql.literal(name)));
        let mut conditions = vec![one_of("message_id", keys.all().iter().map(|key| sql.literal(key)))];

        // No index has the id of a letter without a key, or a business key. So only look for those that may exist.
        let messages = trace.finished.iter().filter(|message| message.may_be_dead());
        let ids = messages.map(|message| &message.id);
        let ids: Vec<String> = spellings
            .iter()
            .chain(ids)
            .map(|id| has_id(sql, &sql.literal(id)))
            .collect();
        conditions.push(format!("message_id IS NULL AND ({})", ids.join(" OR ")));
        let given_up = trace.claims.iter().filter(|claim| claim.state == State::GivenUp);
        let business_keys = given_up.filter(|claim| claim.key.starts_with('|'));
        conditions.push(one_of(
            "business_key",
            business_keys.map(|claim| sql.literal(&claim.key)),
        ));

        for condition in conditions {
            let columns = Letter::COLUMNS;
            let query =
                format!("SELECT {columns} FROM idem_dead_letters WHERE {consumers} AND {condition} LIMIT {MOST}");
            let mut letters = select(&self.pool, &query, Letter::read).await?;
            letters.retain(|letter| match (&letter.key, &letter.business_key) {
                (Some(key), None) => keys.has(&letter.consumer, key),
                _ => true,
            });
            trace.letters.extend(letters);
        }
        trace.letters.sort_by_key(|letter| letter.id);
        trace.letters.dedup_by_key(|letter| letter.id);
        Ok(())
    }

    async fn attempts_with(&self, id: &str, spellings: &[String]) -> Result<Vec<Attempts>, Error> {
        let letters = DeadLetters::new(&self.pool);
        let mut attempts = Vec::new();
        for key in spellings {
            attempts.extend(letters.attempts(key).await?);
        }

        // A handler's key need not be the message's id.
        for key in letters.retried_keys(id).await? {
            if !spellings.contains(&key) {
                let all = letters.attempts(&key).await?.into_iter();
                attempts.extend(all.filter(|attempts| attempts.retry.is_some()));
            }
        }
        Ok(attempts)
    }
}
