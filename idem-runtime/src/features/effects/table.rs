//! The operator's API for effects: list them, settle them, and get from dead letters to their effects and back.

use std::collections::HashSet;
use std::fmt;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::{LedgerSql, NOT_APPLIED, UNSETTLED};
use crate::backend::letters::{ACTION, ID_HEADER, is_for_others, is_passed};
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::filter::Filter as LetterFilter;
use crate::features::dead_letters::queries::{consumers_in, select};
use crate::features::dead_letters::table::DeadLetters;
use crate::features::effects::entry::{Entry, Status};
use crate::features::effects::filter::Filter;
use crate::features::effects::key::EffectKey;
use crate::features::effects::retries::is_retried;
use crate::features::effects::settle::{Answer, Settled, settle};
use crate::features::format;
use crate::message::replay::Replay;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::letter::progress::decode_headers;

/// The table that records effects. Use it to find those that need attention, and to say what became of a call: from a
/// provider's webhook, for example. Tools for people use `operator::Actions`, which also guards against two people with
/// different answers, and records the change.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool, key: idem::effects::EffectKey) -> Result<(), idem::Error> {
/// use idem::effects::{Filter, Ledger, Settled, Status};
///
/// let ledger = Ledger::new(pool);
///
/// // Find the effects that happened although their messages were never processed.
/// for entry in ledger.list(&Filter::all().status(Status::Stranded), 100).await? {
///     println!("{} of {} returned {:?}", entry.effect, entry.message, entry.result);
/// }
///
/// // A webhook reports that the call with this key succeeded. Store what `call` would have returned.
/// let charge_id = "ch_1042".to_owned();
/// if ledger.settle(&key, &charge_id).await? == Settled::NoSuchKey {
///     println!("{key} belongs to another deployment, or was pruned");
/// }
/// # Ok(())
/// # }
/// ```
///
/// Settling an effect as done or not done marks its message's dead letter for replay, unless another of its effects
/// was undone. Without a letter, the next delivery goes on from there: settling runs no handler, so an HTTP request stays
/// unrecorded until it is repeated. Settling fails with [`Error::Unfit`] if the tables have a newer
/// [format](crate::sql::FORMAT).
///
/// # What an operator's actions do
///
/// A call is *open* from "started" until its message is processed, unless it was rejected, declined or undone.
///
/// | An operator | What happens |
/// |---|---|
/// | corrects a letter whose call is not open | The corrected request is sent under a new key. |
/// | corrects a letter whose call is open, even done | The replay goes on if the effect has a `request`, and the correction leaves it the same. Otherwise refused. |
/// | forgets a claim | The next delivery gets the stored result, and does not call. |
/// | drops a letter | An open call stays in the ledger until you settle it. |
/// | settles an unanswered call as not done | Only allowed while its handler is paused or its message is dead or dropped, and after the provider's timeout. The next delivery builds its request afresh, under a new key. |
/// | settles as done, after "not done" | The result counts. |
/// | settles as done, after "undone" | Nothing changes, so a repeated webhook cannot revive a refunded charge. Neither can a late answer. |
/// | settles as not done, after "done" | Nothing changes. Undo the effect instead. |
/// | settles as done under an earlier key | That entry becomes stranded, even if the message is processed. Further calls are refused until you undo it. |
///
/// Earlier keys stay in the ledger as long as the latest. `idem effects show KEY` finds them, and `idem effects list
/// --status replaced` lists them. A dead letter that is being written at the very moment of the settling has to be
/// marked for replay by hand.
///
/// # Retention
///
/// The pruner looks after the ledger, and puts what it removes into its archive.
///
/// | The effect's message | Its row leaves |
/// |---|---|
/// | was processed | With its claim, and never before. With a business key, that is the business key's claim. |
/// | was processed, but its claim was forgotten or its day dropped | One retention window after its last delivery. Until then, a new delivery gets the stored result, and does not call. |
/// | is not processed, and the effect was rejected, declined or undone | Likewise, but not while the message is given up. |
/// | is not processed, and the effect has or may have happened | Never. Settle it first. |
///
/// Each run notes which messages are processed before it removes any claim. If a claim is removed by other means before
/// a pruner has seen it, its effect looks stranded, so check your own records before you undo an effect.
///
/// # Correcting a dead letter after a call
///
/// If you correct a dead letter's payload after a call, the body could record an amount that was never charged. So idem
/// refuses the replay until you settle the earlier call:
///
/// | The earlier call | Settle it with | The next replay |
/// |---|---|---|
/// | did not happen | `--not-done` | sends the corrected request |
/// | happened, and was refunded | `--done JSON` if it has no result yet, then `--undone` | sends the corrected request |
/// | is also right for the corrected payload | `--done JSON --replace` | gives the body that result |
///
/// `idem effects settle --undone` is refused while the dead letter is marked for replay.
pub struct Ledger<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

impl<DB: Backend> Ledger<DB> {
    /// The ledger in this pool's database.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// At most `limit` entries, the oldest first. [`Filter::after`] selects the next page.
    ///
    /// # Errors
    ///
    /// A transient [`Error`] if the database fails, or the ledger has not been created.
    pub async fn list(&self, filter: &Filter, limit: u32) -> Result<Vec<Entry>, Error> {
        let status = self.status().await?;
        self.entries(&status, &self.condition(filter, &status).await?, limit)
            .await
    }

    /// How many entries the filter selects.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn count(&self, filter: &Filter) -> Result<u64, Error> {
        let condition = self.condition(filter, &self.status().await?).await?;
        let query = format!("SELECT count(*) FROM idem_effects AS e WHERE {condition}");
        let counts = select(&self.pool, &query, |row| row.number(0)).await?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }

    /// How many entries have each status, in one pass. [Applied](Status::Applied) and [replaced](Status::Replaced)
    /// entries are left out, and so is a status that no entry has.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn counts(&self) -> Result<Vec<(Status, u64)>, Error> {
        let mut counts = self.counts_where(&self.status().await?, "1 = 1").await?;
        counts.retain(|(status, _)| !matches!(status, Status::Applied | Status::Replaced));
        Ok(counts)
    }

    /// Like [`counts`](Self::counts), for the entries that need attention: those that are uncertain, too old or
    /// stranded, and those that have been [unanswered](Status::Unanswered) for two minutes. Stranded and unanswered ones do
    /// not count while their message waits in the inbox or for a replay, since its next delivery finishes them.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn needing_attention(&self) -> Result<Vec<(Status, u64)>, Error> {
        // Every service asks this each minute, and usually has no unfinished effect.
        let any = format!("SELECT 1 FROM idem_effects WHERE applied = {NOT_APPLIED} LIMIT 1");
        if select(&self.pool, &any, |row| row.number(0)).await?.is_empty() {
            return Ok(Vec::new());
        }

        let ledger = self.sql().await?;
        let status = ledger.status();
        let counts = self.counts_where(&status, &needs_attention(ledger, "1 = 0")).await?;

        // Reading the inbox may take long, so only do it if it can change the result.
        if (counts.iter()).any(|(status, _)| matches!(status, Status::Unanswered | Status::Stranded)) {
            return self.counts_where(&status, &self.needs_attention(ledger).await?).await;
        }
        Ok(counts)
    }

    async fn condition(&self, filter: &Filter, status: &str) -> Result<String, Error> {
        let condition = filter.condition(DB::SYNTAX, status);
        if !filter.needs_attention {
            return Ok(condition);
        }
        Ok(format!(
            "{condition} AND {}",
            self.needs_attention(self.sql().await?).await?
        ))
    }

    async fn needs_attention(&self, ledger: LedgerSql) -> Result<String, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let is_retried = guard.run(|conn| is_retried::<DB>(conn, ledger)).await;
        Ok(needs_attention(ledger, &is_retried.map_err(Error::at_letters)?))
    }

    async fn counts_where(&self, status: &str, condition: &str) -> Result<Vec<(Status, u64)>, Error> {
        let query = format!(
            "SELECT {status}, count(*) FROM idem_effects AS e WHERE applied = {NOT_APPLIED} AND {condition} GROUP BY 1"
        );
        let read = |row: &dyn Row| Ok((Status::named(&row.text(0)?), row.number(1)?.unsigned_abs()));
        select(&self.pool, &query, read).await
    }

    /// The first hundred entries that any consumer has for the message with this key, whatever their status. The key is
    /// written as in [`Entry::message`].
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn of_message(&self, key: &str) -> Result<Vec<Entry>, Error> {
        self.of_messages(&[key.to_owned()], 100).await
    }

    pub(crate) async fn of_messages(&self, keys: &[String], limit: u32) -> Result<Vec<Entry>, Error> {
        let consumers = consumers_in(&self.pool, "idem_effects").await?;
        let consumers = one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.literal(name)));
        let keys = one_of("message_id", keys.iter().map(|key| DB::SYNTAX.literal(key)));
        self.entries(&self.status().await?, &format!("{consumers} AND {keys}"), limit)
            .await
    }

    /// The entry with this key, whatever its status.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn show(&self, key: &EffectKey) -> Result<Option<Entry>, Error> {
        let status = self.status().await?;
        let condition = key.row();
        Ok(self.entries(&status, &condition, 1).await?.pop())
    }

    /// Records that the effect happened, with the result that its `call` would have returned. The first result wins,
    /// and an effect that was undone stays undone, so a webhook may come any number of times.
    ///
    /// If a newer key has replaced this one, the handler never gets the result. The entry becomes
    /// [stranded](Status::Stranded), and the message makes no further call until it is undone.
    ///
    /// # Errors
    ///
    /// [`Error::InvalidValue`] if the result cannot be stored, or a transient [`Error`] if the database fails.
    pub async fn settle<T: Replay>(&self, key: &EffectKey, result: &T) -> Result<Settled, Error> {
        self.change(*key, Answer::Done(result.encode()?)).await
    }

    /// Like [`settle`](Self::settle), but also replaces a stored result, for one that the handler cannot read.
    ///
    /// If a replay was refused because its letter had been corrected, this also declares that the call is right for
    /// that payload. So it is for people, and not for webhooks.
    ///
    /// # Errors
    ///
    /// Those of [`settle`](Self::settle).
    pub async fn replace<T: Replay>(&self, key: &EffectKey, result: &T) -> Result<Settled, Error> {
        self.change(*key, Answer::Replace(result.encode()?)).await
    }

    /// Records that the effect did not happen and never will, so it is called again with a new key. **If a request is
    /// still on its way, it happens twice.** The same goes for one that is sent after you looked, so use this only
    /// once deliveries report the effect as uncertain or too old.
    ///
    /// # Errors
    ///
    /// A transient [`Error`] if the database fails.
    pub async fn settle_not_done(&self, key: &EffectKey) -> Result<Settled, Error> {
        self.change(*key, Answer::NotDone).await
    }

    /// Records that a [stranded](Status::Stranded) effect was undone, for example by a refund. If its message is
    /// delivered or replayed after all, the effect is called again with a new key. Otherwise the pruner removes it after
    /// another retention window. If the message's letter is marked for replay, it loses that mark.
    ///
    /// Make sure first that the message is dead-lettered, or no longer delivered: a body that is already running keeps the
    /// result that it was given.
    ///
    /// # Errors
    ///
    /// A transient [`Error`] if the database fails.
    pub async fn settle_undone(&self, key: &EffectKey) -> Result<Settled, Error> {
        self.change(*key, Answer::Undone(self.status().await?)).await
    }

    /// Returns the SQL expression that computes a row's status.
    pub(crate) async fn status(&self) -> Result<String, Error> {
        Ok(self.sql().await?.status())
    }

    async fn sql(&self) -> Result<LedgerSql, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        autonomous::ledger(&mut guard).await
    }

    async fn entries(&self, status: &str, condition: &str, limit: u32) -> Result<Vec<Entry>, Error> {
        let query = format!(
            "SELECT {}, {status} FROM idem_effects AS e WHERE {condition} ORDER BY first_at, effect_key LIMIT {limit}",
            Entry::COLUMNS
        );
        select(&self.pool, &query, Entry::read).await
    }

    async fn change(&self, key: EffectKey, answer: Answer) -> Result<Settled, Error> {
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        format::check_on(&mut guard, Step::Letters).await?;
        let nesting = autonomous::begin(&mut guard).await?;
        let settled = settle::<DB>(guard.connection(), key, answer).await;
        autonomous::end(&mut guard, nesting, settled.map_err(Error::at_letters)).await
    }
}

impl<DB: Backend> Clone for Ledger<DB> {
    fn clone(&self) -> Self {
        Self::new(&self.pool)
    }
}

impl<DB: Backend> fmt::Debug for Ledger<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Ledger").finish_non_exhaustive()
    }
}

impl<DB: Backend> DeadLetters<DB> {
    /// The effects of these letters' messages that no handler has applied, the oldest first. Look at them before you
    /// [`discard`](Self::discard) the letters: that undoes nothing, so a charge would stay without its order.
    ///
    /// A letter that stands for handlers of other consumers finds their unsettled effects by its own key, or by its
    /// message's id.
    ///
    /// # Errors
    ///
    /// Those of [`Ledger::list`].
    pub async fn effects(&self, filter: &LetterFilter) -> Result<Vec<Entry>, Error> {
        let ledger = Ledger::new(&self.pool);
        let status = ledger.status().await?;
        let letters = filter.condition(DB::SYNTAX);

        // Match the letters that stand for other handlers here. In SQL, that would search each one's headers for each effect.
        let unsettled = format!("applied = {NOT_APPLIED} AND {status} IN {UNSETTLED}");
        let query = format!("SELECT DISTINCT message_id FROM idem_effects AS e WHERE {unsettled}");
        let keys = self.keys_of_others(&letters, select(&self.pool, &query, |row| row.text(0)).await?);
        let of_others = one_of("e.message_id", keys.await?.iter().map(|key| DB::SYNTAX.literal(key)));
        let condition = format!(
            "applied = {NOT_APPLIED} AND {status} <> 'applied' \
             AND ((e.consumer, e.message_id) IN (SELECT {ACTION} FROM idem_dead_letters WHERE {letters}) \
               OR {of_others} AND {status} IN {UNSETTLED})"
        );
        ledger.entries(&status, &condition, u32::MAX).await
    }

    /// Returns those of the `keys` under which a replay of the `letters` may run handlers of other consumers. See
    /// `is_of_others`, which is the same rule in SQL.
    async fn keys_of_others(&self, letters: &str, keys: Vec<String>) -> Result<Vec<String>, Error> {
        const PAGE: usize = 5000;
        let mut keys: HashSet<String> = keys.into_iter().collect();
        let mut found = Vec::new();
        let mut after = 0;
        while !keys.is_empty() {
            let query = format!(
                "SELECT id, CASE WHEN {passed} THEN message_id END, CASE WHEN {passed} THEN business_key END, \
                   CASE WHEN message_id IS NULL THEN headers END \
                 FROM idem_dead_letters WHERE {letters} AND id > {after} AND {} ORDER BY id LIMIT {PAGE}",
                is_for_others(DB::SYNTAX),
                passed = is_passed(DB::SYNTAX),
            );
            let read = |row: &dyn Row| {
                let (headers, _) = decode_headers(&row.optional_bytes(3)?.unwrap_or_default());
                let ids = headers.into_iter().filter(|(name, _)| name == ID_HEADER);
                let mut own: Vec<String> = ids.filter_map(|(_, id)| String::from_utf8(id).ok()).collect();
                own.extend(row.optional_text(1)?.into_iter().chain(row.optional_text(2)?));
                Ok((row.number(0)?, own))
            };
            let page = select(&self.pool, &query, read).await?;
            found.extend(page.iter().flat_map(|(_, own)| own).filter_map(|key| keys.take(key)));
            match page.last() {
                Some((id, _)) if page.len() == PAGE => after = *id,
                _ => break,
            }
        }
        Ok(found)
    }
}

/// Returns the condition that an effect needs attention. `is_retried` is the condition that its message is delivered again.
fn needs_attention(ledger: LedgerSql, is_retried: &str) -> String {
    format!(
        "CASE {} WHEN 'uncertain' THEN 1 = 1 WHEN 'too_old' THEN 1 = 1 WHEN 'stranded' THEN NOT ({is_retried}) \
           WHEN 'unanswered' THEN {} AND NOT ({is_retried}) ELSE 1 = 0 END",
        ledger.status(),
        ledger.is_quiet()
    )
}
