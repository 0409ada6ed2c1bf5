//! The operator's API for effects: list them, settle them, and get from dead letters to their effects and back.

use std::fmt;

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::ledger::{NOT_APPLIED, UNSETTLED, is_replaced};
use crate::backend::letters::{ACTION, is_of_others};
use crate::backend::query::Row;
use crate::backend::syntax::one_of;
use crate::dead_letters::filter::Filter as LetterFilter;
use crate::dead_letters::queries::{consumers_in, select};
use crate::dead_letters::table::DeadLetters;
use crate::effects::entry::{Entry, Status};
use crate::effects::filter::Filter;
use crate::effects::key::EffectKey;
use crate::effects::queries::{finish, wake_letter};
use crate::effects::record::{UNDONE, accept_refused};
use crate::error::Error;
use crate::error::step::Step;
use crate::format;
use crate::message::replay::Replay;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;

/// The table that records effects. Use it to find those that need attention, and to say what became of a call: from a
/// provider's webhook, or after someone has looked it up. The command `idem effects` offers the same operations.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// use idem::effects::{Filter, Ledger, Status};
///
/// for entry in Ledger::new(pool).list(&Filter::all().status(Status::Stranded), 100).await? {
///     println!("{} of {} returned {:?}", entry.effect, entry.message, entry.result);
/// }
/// # Ok(())
/// # }
/// ```
///
/// Settling an effect as done or not done marks its message's dead letter for replay, if there is one. Otherwise the next
/// delivery goes on from there. Settling fails with [`Error::Unfit`] if the tables have a newer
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
pub struct Ledger<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

/// The result of settling an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[must_use = "the effect may not have been settled"]
pub enum Settled {
    /// The ledger has recorded the outcome.
    Now,
    /// The effect was already done, and keeps its result; or it was done and undone, and stays undone.
    AlreadyDone,
    /// A worker is calling the provider, so it is too early to say that nothing happened.
    InFlight,
    /// The effect cannot have been undone, because it is not [stranded](Status::Stranded).
    NotStranded,
    /// No effect has this key: it is another deployment's, or was pruned. Also the answer to
    /// [`settle_not_done`](Ledger::settle_not_done) for a key that was replaced.
    NoSuchKey,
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
        self.entries(&status, &filter.condition(DB::SYNTAX, &status), limit)
            .await
    }

    /// How many entries the filter selects.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn count(&self, filter: &Filter) -> Result<u64, Error> {
        let condition = filter.condition(DB::SYNTAX, &self.status().await?);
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
        let status = self.status().await?;
        let query =
            format!("SELECT {status}, count(*) FROM idem_effects AS e WHERE applied = {NOT_APPLIED} GROUP BY 1");
        let read = |row: &dyn Row| Ok((Status::named(&row.text(0)?), row.number(1)?.unsigned_abs()));
        let mut counts = select(&self.pool, &query, read).await?;
        counts.retain(|(status, _)| !matches!(status, Status::Applied | Status::Replaced));
        Ok(counts)
    }

    /// The first hundred entries that any consumer has for the message with this key, whatever their status. The key is
    /// written as in [`Entry::message`].
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn of_message(&self, key: &str) -> Result<Vec<Entry>, Error> {
        let consumers = consumers_in(&self.pool, "idem_effects").await?;
        let consumers = one_of("consumer", consumers.iter().map(|name| DB::SYNTAX.text(name)));
        let condition = format!("{consumers} AND message_id = {}", DB::SYNTAX.text(key));
        self.entries(&self.status().await?, &condition, 100).await
    }

    /// The entry with this key, whatever its status.
    ///
    /// # Errors
    ///
    /// Those of [`list`](Self::list).
    pub async fn show(&self, key: &EffectKey) -> Result<Option<Entry>, Error> {
        let (status, condition) = (self.status().await?, key.row());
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
        let condition = format!("{} AND result IS NULL", key.row());
        let update = finish(DB::SYNTAX, &Ok(result.encode()?), "", &condition);
        self.change(*key, update).await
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
        let accept = format!(", {}", accept_refused());
        self.change(*key, finish(DB::SYNTAX, &Ok(result.encode()?), &accept, &key.row()))
            .await
    }

    /// Records that the effect did not happen and never will, so it is called again with a new key. **If a request is
    /// still on its way, it happens twice.** The same goes for one that is sent after you looked, so use this only
    /// once deliveries report the effect as uncertain or too old.
    ///
    /// # Errors
    ///
    /// A transient [`Error`] if the database fails.
    pub async fn settle_not_done(&self, key: &EffectKey) -> Result<Settled, Error> {
        // Earlier releases keep the error of an undone key for the next one. `error` is assigned first,
        // because MySQL assigns in order.
        let update = format!(
            "UPDATE idem_effects SET error = CASE WHEN state <> 'declined' AND error = '{UNDONE}' THEN NULL ELSE error END, \
               state = 'declined', owner = 0, token = token + 1 \
             WHERE effect_key = '{key}' AND state <> 'done' AND (owner = 0 OR ends_at <= {})",
            DB::SYNTAX.now
        );
        self.change(*key, update).await
    }

    /// Records that a [stranded](Status::Stranded) effect was undone, for example by a refund. If its message is
    /// delivered or replayed after all, the effect is called again with a new key. Otherwise the pruner removes it after
    /// another retention window.
    ///
    /// Make sure first that the message is given up, or no longer delivered: a body that is already running keeps the
    /// result that it was given.
    ///
    /// # Errors
    ///
    /// A transient [`Error`] if the database fails.
    pub async fn settle_undone(&self, key: &EffectKey) -> Result<Settled, Error> {
        format::check(&self.pool, Step::Letters).await?;
        // Read first: on MySQL, a write that looks at claims would wait for those in flight.
        let (status, condition) = (self.status().await?, key.row());
        let query = format!("SELECT seen_at, {status} FROM idem_effects AS e WHERE {condition}");
        let Some(row) = autonomous::run_on(&self.pool, &query).await?.rows.pop() else {
            return Ok(Settled::NoSuchKey);
        };
        if row.text(1).map_err(Error::at_letters)? != Status::Stranded.to_string() {
            return Ok(Settled::NotStranded);
        }
        // A delivery that has read the result since then has set `seen_at`.
        let update = format!(
            "UPDATE idem_effects SET state = 'declined', result = NULL, error = '{UNDONE}', token = token + 1, seen_at = {} \
             WHERE {} AND state = 'done' AND seen_at = {}",
            DB::SYNTAX.now,
            key.row(),
            row.number(0).map_err(Error::at_letters)?,
        );
        let is_changed = autonomous::run_on(&self.pool, &update).await?.changed > 0;
        Ok(if is_changed { Settled::Now } else { Settled::NotStranded })
    }

    /// The expression for a row's status.
    async fn status(&self) -> Result<String, Error> {
        let mut guard = ConnectionGuard::of_pool(&self.pool).await?;
        Ok(autonomous::ledger(&mut guard).await?.status())
    }

    async fn entries(&self, status: &str, condition: &str, limit: u32) -> Result<Vec<Entry>, Error> {
        let query = format!(
            "SELECT {}, {status} FROM idem_effects AS e WHERE {condition} ORDER BY first_at, effect_key LIMIT {limit}",
            Entry::COLUMNS
        );
        select(&self.pool, &query, Entry::read).await
    }

    async fn change(&self, key: EffectKey, update: String) -> Result<Settled, Error> {
        let mut guard = ConnectionGuard::of_pool(&self.pool).await?;
        format::check_on(&mut guard, Step::Letters).await?;
        let nesting = autonomous::begin(&mut guard).await?;
        let settled = settle::<DB>(guard.connection(), key, update).await;
        autonomous::end(&mut guard, nesting, settled.map_err(Error::at_letters)).await
    }
}

async fn settle<DB: Backend>(conn: &mut DB::Connection, key: EffectKey, update: String) -> sqlx::Result<Settled> {
    if DB::query(conn, update).await?.changed > 0 {
        DB::query(conn, wake_letter(key)).await?;
        return Ok(Settled::Now);
    }
    let query = format!("SELECT state, error, effect FROM idem_effects WHERE {}", key.row());
    Ok(match DB::query(conn, query).await?.rows.pop() {
        Some(row) if row.text(0)? == "done" => Settled::AlreadyDone,
        Some(row) if row.text(0)? == "declined" && row.text(1)? == UNDONE => Settled::AlreadyDone,
        Some(row) if !is_replaced(&row.text(2)?) => Settled::InFlight,
        _ => Settled::NoSuchKey,
    })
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
        let (status, letters) = (ledger.status().await?, filter.condition(DB::SYNTAX));
        let condition = format!(
            "applied = {NOT_APPLIED} AND {status} <> 'applied' \
             AND ((e.consumer, e.message_id) IN (SELECT {ACTION} FROM idem_dead_letters WHERE {letters}) \
               OR {status} IN {UNSETTLED} AND EXISTS (SELECT 1 FROM idem_dead_letters WHERE {letters} AND {}))",
            is_of_others(DB::SYNTAX)
        );
        ledger.entries(&status, &condition, u32::MAX).await
    }
}

impl LetterFilter {
    /// Only letters whose message has the effect with this key.
    pub fn effect(mut self, key: &EffectKey) -> Self {
        self.effects.push(key.to_string());
        self
    }
}
