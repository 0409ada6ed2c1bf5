//! The operator's API for dead letters: list, replay, discard and put.

use std::fmt::{self, Display};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::letters::MARK;
use crate::backend::query::Row;
use crate::delivery::builder::Delivery;
use crate::error::Error;
use crate::error::step::Step;
use crate::features::dead_letters::discard::{Discarded, Then, discard};
use crate::features::dead_letters::entry::{self, Contents, Group, Letter};
use crate::features::dead_letters::filter::Filter;
use crate::features::dead_letters::give_up::{GiveUp, Put, Why};
use crate::features::dead_letters::mark;
use crate::features::dead_letters::queries::{change, check_size, ids_with_key, select};
use crate::features::dead_letters::replayer::Replayer;
use crate::features::format;
use crate::message::tombstone::time_of;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::request::MessageRequest;
use crate::verdict::group;
use crate::verdict::received::Received;

/// Lists, replays and discards dead letters: the messages that were given up, and stored with their payloads. Tools for
/// operators should use `operator::Actions`, which also shows the consequences of a change first, and records it.
///
/// ```no_run
/// # extern crate idem_runtime as idem;
/// # #[cfg(feature = "sqlite")]
/// # async fn example(pool: &sqlx::SqlitePool) -> Result<(), idem::Error> {
/// use idem::failures::Filter;
///
/// let letters = idem::DeadLetters::new(pool);
///
/// // See what failed, grouped by consumer and error.
/// for group in letters.groups(&Filter::all()).await? {
///     println!("{} letters of {}: {}", group.letters, group.consumer, group.error);
/// }
///
/// // After fixing the cause, mark one consumer's letters. A service or a `DeadLetters::worker` replays them.
/// let marked = letters.replay(&Filter::all().consumer("billing")).await?;
/// println!("{marked} letters will be replayed");
///
/// // Drop a letter whose message must never take effect.
/// letters.discard(&Filter::all().ids([17])).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Letters and claims
///
/// Dead-lettering writes the dead letter and the message's claim in one transaction, so the primary key decides between
/// that and a late delivery that succeeds. A claim has one of three states:
///
/// | State | A later delivery gets | The pruner |
/// |---|---|---|
/// | done | `Duplicate` | removes the claim after `retain` |
/// | dead-lettered | [`Error::GivenUp`] | leaves the claim alone |
/// | discarded, because its letter was dropped | [`Error::GivenUp`] | removes the claim `retain` after the drop |
///
/// A handler without `attempts` may take the last two for a duplicate, and does not run either. The pruner's archive never
/// gets a dead letter's payload, headers or error. It gets the discarded claim, with a `result` such as
/// `!:discarded:5:1767225600000`: the number of attempts, and the time of the first in milliseconds since 1970.
///
/// A message that comes again with another payload, while its dead letter waits, is kept beside that dead letter in the
/// [history](crate::sql::HISTORY_TABLE). Without that table, or after 20 such copies, it gets a dead letter of its own.
///
/// # Business keys and versions
///
/// Messages with the same business key share their attempts. Once one is dead-lettered, the others do not run, even after
/// its dead letter is dropped. Each of them gets a dead letter of its own, up to 1,000. Replay the one that you want: the
/// action takes effect once, and the other dead letters are then duplicates. Without `attempts`, such a message gets the
/// verdict `DeadLetter`.
///
/// If a message has only a business key, or a version, its payload distinguishes it from a redelivery, and only while its
/// dead letter exists. After a drop, a copy with only a business key becomes a dead letter again, and a version stays
/// dropped whatever its payload.
///
/// With `version`, each version has its own dead letter, and one that has been overtaken is stale when it is replayed. With
/// `gapless`, up to 1,000 later versions of a key become dead letters that wait. They are replayed automatically once the
/// first is replayed, dropped or expired. Dropping skips a version, and only works in order. To drop several, stop the
/// replayer first, because it may apply one as soon as its predecessor is gone.
///
/// # If a process stops
///
/// | It stops | Then |
/// |---|---|
/// | after the rollback, before the failure is counted | The count is one short. If that repeats, it counts as a crash. |
/// | after the count, before it tells the broker | The broker redelivers. |
/// | while it dead-letters the message | There is neither a letter nor a claim. The broker redelivers. |
/// | after dead-lettering, before the acknowledgement | The redelivery gets `GivenUp`, and is acknowledged. |
/// | during a replay | The letter stays marked, and its attempts rise. |
/// | during a replay, after a handler's commit | The letter stays marked, and cannot be dropped until it is marked again. The next replay skips that handler. |
/// | and resumes later to dead-letter the message | It meets the claim. After the redelivery window it refuses with `TooLate`, because that claim may have been pruned. |
///
/// # Errors
///
/// Every operation fails with [`LetterError::NoTables`](crate::error::LetterError::NoTables) before
/// [`migrate`](Self::migrate) has run, and with a transient [`Error`] if the database fails. All but
/// [`put_without_key`](Self::put_without_key) can safely be repeated. Those that change existing dead letters fail with
/// [`Error::Unfit`] if the tables have a newer [format](crate::sql::FORMAT).
pub struct DeadLetters<DB: Backend> {
    pub(crate) pool: Pool<DB>,
}

#[allow(
    clippy::missing_errors_doc,
    reason = "the type lists the errors that all methods share"
)]
impl<DB: Backend> DeadLetters<DB> {
    /// The dead letters in this pool's database.
    #[must_use]
    pub fn new(pool: &Pool<DB>) -> Self {
        Self { pool: pool.clone() }
    }

    /// The worker that replays marked dead letters. It runs in your program, because only your program has the handlers.
    pub fn worker<'h>(pool: &Pool<DB>) -> Replayer<'h, DB> {
        Replayer::new(pool)
    }

    /// How many dead letters the filter selects.
    pub async fn count(&self, filter: &Filter) -> Result<u64, Error> {
        let condition = self.condition(filter).await?;
        let query = format!("SELECT count(*) FROM idem_dead_letters WHERE {condition}");
        let counts = select(&self.pool, &query, |row| row.number(0)).await?;
        Ok(counts.iter().sum::<i64>().unsigned_abs())
    }

    /// At most `limit` dead letters, in the order of their ids. [`Filter::after`] selects the next page.
    pub async fn list(&self, filter: &Filter, limit: u32) -> Result<Vec<Letter>, Error> {
        let columns = Letter::COLUMNS;
        let condition = self.condition(filter).await?;
        let query = format!("SELECT {columns} FROM idem_dead_letters WHERE {condition} ORDER BY id LIMIT {limit}");
        select(&self.pool, &query, Letter::read).await
    }

    /// The dead letters by consumer and error, the largest group first.
    pub async fn groups(&self, filter: &Filter) -> Result<Vec<Group>, Error> {
        self.groups_of(&format!("idem_dead_letters WHERE {}", self.condition(filter).await?))
            .await
    }

    /// Like [`groups`](Self::groups), but only of the newest `limit` dead letters that the filter selects, which is quick
    /// in a large table. [`Filter::up_to`] selects the dead letters before those.
    pub async fn newest_groups(&self, filter: &Filter, limit: u32) -> Result<Vec<Group>, Error> {
        let newest = format!(
            "(SELECT id, consumer, error_group, first_at, last_at FROM idem_dead_letters WHERE {} \
              ORDER BY id DESC LIMIT {limit}) AS newest",
            self.condition(filter).await?
        );
        self.groups_of(&newest).await
    }

    /// Groups dead letters by consumer and error. `letters` is the SQL after `FROM` that selects them.
    async fn groups_of(&self, letters: &str) -> Result<Vec<Group>, Error> {
        let query = format!(
            "SELECT error_group, consumer, error, letters, earliest, latest, sample, highest FROM idem_dead_letters JOIN (\
               SELECT min(id) AS sample, max(id) AS highest, count(*) AS letters, min(first_at) AS earliest, \
                 max(last_at) AS latest FROM {letters} GROUP BY consumer, error_group) AS grouped ON id = sample \
             ORDER BY letters DESC, id"
        );
        let read = |row: &dyn Row| {
            Ok(Group {
                id: row.text(0)?,
                consumer: row.text(1)?,
                error: group::pattern_of(&row.text(0)?, &entry::error(row, 2)?),
                letters: row.number(3)?.unsigned_abs(),
                first_at: time_of(row.number(4)?),
                last_at: time_of(row.number(5)?),
                first_id: row.number(6)?,
                last_id: row.number(7)?,
            })
        };
        select(&self.pool, &query, read).await
    }

    /// One dead letter with its payload and headers, even if it is archived.
    pub async fn show(&self, id: i64) -> Result<Option<Contents>, Error> {
        let query = format!("SELECT {} FROM idem_dead_letters WHERE id = {id}", Contents::columns());
        Ok(select(&self.pool, &query, Contents::read).await?.pop())
    }

    /// Marks dead letters for the [`worker`](Self::worker), and returns how many. Archived dead letters cannot be replayed.
    ///
    /// A replay calls an undone effect again, such as a charge that was refunded. So a dead letter with such an effect is
    /// skipped, unless it is the only one that [`Filter::ids`] names.
    pub async fn replay(&self, filter: &Filter) -> Result<u64, Error> {
        self.mark(filter, None).await
    }

    /// Like [`replay`](Self::replay), at no more than this many dead letters per second (at least one) for each consumer,
    /// however many workers there are.
    pub async fn replay_at(&self, filter: &Filter, per_second: u32) -> Result<u64, Error> {
        self.mark(filter, Some(per_second.max(1))).await
    }

    /// Marks a dead letter for replay with another payload, which must have the same key. The dead letter also keeps its
    /// original payload. Returns `false` if there is no such dead letter, or it is archived.
    ///
    /// It fails with [`LetterError::TooLarge`](crate::error::LetterError::TooLarge) if the payload is too large.
    pub async fn replay_corrected(&self, id: i64, payload: &[u8]) -> Result<bool, Error> {
        check_size(payload.len(), "it corrects a letter")?;
        let mark = format!("UPDATE idem_dead_letters SET {MARK} WHERE id = {id} AND state <> 'archived'");
        format::check(&self.pool, Step::Letters).await?;
        change(&self.pool, id, mark, "corrected", payload).await
    }

    /// Deletes dead letters, so their messages never take effect. Each claim stays as *discarded* for another retention
    /// window, which stops late copies. Under `gapless`, the version is skipped, and its successors are replayed.
    ///
    /// **This does not undo any effect**, such as a charge that was made before the body failed. Check `effects` first, or
    /// select only [settled](Filter::settled) dead letters.
    #[doc(alias = "drop")]
    pub async fn discard(&self, filter: &Filter) -> Result<Discarded, Error> {
        format::check(&self.pool, Step::Letters).await?;
        discard(&self.pool, &self.condition(filter).await?, Then::Delete).await
    }

    /// Like [`discard`](Self::discard), but keeps the dead letters for reference until `letter_retain` ends.
    pub async fn archive(&self, filter: &Filter) -> Result<Discarded, Error> {
        format::check(&self.pool, Step::Letters).await?;
        discard(&self.pool, &self.condition(filter).await?, Then::Archive).await
    }

    /// Dead-letters a message from outside a handler, for example because its payload cannot be decoded. The delivery must
    /// have the consumer, keys and version that the handler would claim. Acknowledge the message after `Ok`.
    ///
    /// After [`Error::ClaimCommitted`], the letter is stored without a key. If the handler was not called with this
    /// `received`, use [`put_without_key`](Self::put_without_key), because the message would seem to be processed.
    ///
    /// It also fails for an invalid key, for a delivery with a `time`, and with
    /// [`TooLarge`](crate::error::LetterError::TooLarge) or [`TooLate`](crate::error::LetterError::TooLate).
    pub async fn put(&self, delivery: Delivery<'_>, received: &Received, reason: impl Display) -> Result<Put, Error> {
        let delivery = delivery.with_letters();
        let reason = format!("{reason:#}");
        let message = delivery.request()?;
        // A claim that the handler committed before it failed would pass for that of a processed message.
        if received.has_committed_claim(message.consumer) {
            return self.put_without_key(message.consumer, received, reason).await;
        }
        self.store(message, received, &reason).await
    }

    /// Like [`put`](Self::put), for a message without a stable id. No claim protects such a dead letter. **It can be stored
    /// twice**, if the broker redelivers the message. Its replay is an ordinary delivery, which recognises an earlier
    /// effect only while that claim is retained. The consumer only says which closure replays it.
    pub async fn put_without_key(
        &self,
        consumer: &str,
        received: &Received,
        reason: impl Display,
    ) -> Result<Put, Error> {
        let message = MessageRequest::new(consumer, None)?;
        let reason = format!("{reason:#}");
        self.store(&message, received, &reason).await
    }

    /// For a service: stores a dead letter without a key, which is marked for replay and has used no attempt.
    #[doc(hidden)]
    pub async fn hand_over(&self, consumer: &str, received: &Received, reason: &str) -> Result<(), Error> {
        let message = MessageRequest::new(consumer, None)?;
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let give_up = GiveUp::new(&message, received, Why::HandedOver, reason);
        give_up.run(&mut guard).await.map(drop)
    }

    async fn store(&self, message: &MessageRequest<'_>, received: &Received, error: &str) -> Result<Put, Error> {
        let mut give_up = GiveUp::new(message, received, Why::Put, error);
        give_up.attempts = received.delivery_count();
        let mut guard = ConnectionGuard::acquire(&self.pool).await?;
        let (put, _) = give_up.run(&mut guard).await?;
        received.has_letter(message);
        Ok(put)
    }

    /// Returns the filter's condition, in a form for which the database finds the letters of a key by an index.
    async fn condition(&self, filter: &Filter) -> Result<String, Error> {
        let condition = filter.condition(DB::SYNTAX);
        let Some(key) = filter.keys.first() else {
            return Ok(condition);
        };
        Ok(match ids_with_key(&self.pool, key).await? {
            Some(ids) => format!("{ids} AND {condition}"),
            None => condition,
        })
    }

    async fn mark(&self, filter: &Filter, rate: Option<u32>) -> Result<u64, Error> {
        format::check(&self.pool, Step::Letters).await?;
        let condition = self.condition(filter).await?;
        if !filter.names_one {
            return mark::unless_undone(&self.pool, &condition, rate).await;
        }
        let marked = autonomous::run_on(&self.pool, &mark::statement(&condition, rate)).await?;
        Ok(marked.changed)
    }
}

impl<DB: Backend> Clone for DeadLetters<DB> {
    fn clone(&self) -> Self {
        Self::new(&self.pool)
    }
}

impl<DB: Backend> fmt::Debug for DeadLetters<DB> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("DeadLetters").finish_non_exhaustive()
    }
}
