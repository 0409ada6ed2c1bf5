//! Dead-letters a message. The dead letter and a claim for the message are written in one transaction. So if another
//! delivery of the message succeeds at the same time, the claim's primary key lets only one of the two commit.

use std::time::Duration;

use futures_util::future::BoxFuture;

use crate::backend::Backend;
use crate::backend::statement::{Statement, Values};
use crate::backend::syntax::{Syntax, or_null};
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::letter::LetterError;
use crate::features::dead_letters::queries::{check_size, delete_attempts};
use crate::features::dead_letters::{copies, telemetry};
use crate::message::key::{EncodedKey, Identity};
use crate::message::tombstone::{PINNED, Tombstone};
use crate::message::version::ClaimedVersion;
use crate::protocol::autonomous;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::letter::locked::{LockedClaim, claim_row};
use crate::protocol::letter::progress::{Progress, encode_headers};
use crate::protocol::request::MessageRequest;
use crate::protocol::steps::Steps;
use crate::registry::retain::Retain;
use crate::registry::{Handler, handlers};
use crate::util::erased::erased;
use crate::verdict::group;
use crate::verdict::kind::Reason;
use crate::verdict::moment::Moment;
use crate::verdict::new_group::FirstLetter;
use crate::verdict::received::Received;

/// The result of [`DeadLetters::put`](crate::DeadLetters::put). Every variant is safe to acknowledge.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Put {
    /// The message is now the letter with this id.
    Stored(i64),
    /// The message was dead-lettered before.
    AlreadyGivenUp,
    /// The message was processed, or is stale, so it needs no letter.
    Done,
}

/// Why a message is dead-lettered.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Why {
    Failed(Reason),
    Crashed,
    /// An earlier version of the message's key is a dead letter (`gapless`).
    Waits,
    /// Another message with its business key or its version was dead-lettered.
    Follows,
    /// The message already has a dead letter with another payload, and the history table cannot store the new payload.
    Copy,
    /// The program called `DeadLetters::put` or `put_without_key`.
    Put,
    /// The message has not failed, and only waits for a process that can run its handler.
    HandedOver,
}

/// How many dead letters may wait behind the first dead letter of a key. Each adds a marker (a tombstone) to the key's
/// claim row, so the number is limited, and further messages stay with the broker.
const MOST_WAITING: usize = 1000;

/// A message that is about to be dead-lettered.
pub(crate) struct GiveUp<'a> {
    /// The message's consumer and keys. If it has no key at all, only the dead letter is written, and no claim.
    message: &'a MessageRequest<'a>,
    received: &'a Received,
    why: Why,
    error: &'a str,
    pub(crate) started: Moment,
    /// Whether this delivery held the message's claim while its body ran.
    pub(crate) has_held_claim: bool,
    /// The failures and crashes so far.
    pub(crate) attempts: u32,
    /// When the message first failed, in milliseconds on the database's clock.
    pub(crate) first_at: Option<i64>,
}

/// What became of the message and, if it is dead-lettered, its tombstone: the mark on its claim that keeps later
/// redeliveries from running.
type GiveUpOutcome = (Put, Option<Tombstone>);

impl<'a> GiveUp<'a> {
    /// Describes a message whose body has never run.
    pub(crate) fn new(message: &'a MessageRequest<'a>, received: &'a Received, why: Why, error: &'a str) -> Self {
        Self {
            message,
            received,
            why,
            error,
            started: received.0.arrived,
            has_held_claim: false,
            attempts: 0,
            first_at: None,
        }
    }

    /// Locks the message's claims and stores its dead letter in one transaction, unless a claim shows that it needs
    /// none.
    ///
    /// Returns what became of the message. If it is dead-lettered, now or earlier, also returns its tombstone: the mark
    /// on its claim that keeps redeliveries from running.
    pub(crate) fn run<DB: Backend>(
        self,
        guard: &'a mut ConnectionGuard<'_, DB>,
    ) -> BoxFuture<'a, Result<GiveUpOutcome, Error>> {
        erased(async move {
            // Fail if the message is too large to store. One that was read from the database is known to fit.
            if !self.received.0.is_from_database {
                let size = self.received.payload().len() + encode_headers(self.received.headers()).len();
                check_size(size, self.error)?;
            }

            // Store with the headers which other handlers have processed the message, so that a replay skips them.
            let headers = self.progress(guard).await?.encode(self.received.headers());
            let nesting = autonomous::begin(guard).await?;
            let claims = self.claim::<DB>(guard.connection()).await;
            let written = match claims {
                // No new dead letter is needed. If the message has one with another payload, keep this payload too.
                Ok(Err(decided)) => {
                    erased(Steps::on(guard, nesting).roll_back()).await;
                    return self.keep_copy(guard, decided).await;
                }
                // Refuse to dead-letter a delivery that is so old that another one may have processed the message and
                // had its claim pruned since. Check this only now that the claim is locked, because the process could
                // freeze after any earlier check.
                Ok(Ok(claims)) if !claims.is_empty() && self.is_too_late() => {
                    Err(LetterError::TooLate(Cause::too_late()).into())
                }
                Ok(Ok(claims)) => self
                    .write::<DB>(guard.connection(), claims, &headers)
                    .await
                    .map_err(Error::at_letters),
                Err(error) => Err(error),
            };

            // Commit, or roll back after an error. `is_first` says whether this kind of error is new.
            let (id, tombstone, is_first) = autonomous::end(guard, nesting, written).await?;
            self.report(id, tombstone.attempts, is_first);
            Ok((Put::Stored(id), Some(tombstone)))
        })
    }

    /// Handles a message that needs no new dead letter. If it already has a letter with another payload, stores the new
    /// payload in the history or, failing that, as a second letter.
    async fn keep_copy<DB: Backend>(
        mut self,
        guard: &'a mut ConnectionGuard<'_, DB>,
        decided: GiveUpOutcome,
    ) -> Result<GiveUpOutcome, Error> {
        let has_letter = decided.1.is_some_and(|tombstone| !tombstone.is_discarded);
        if !has_letter || self.why == Why::Copy || copies::keep(guard, self.message, self.received.payload()).await? {
            return Ok(decided);
        }
        self.why = Why::Copy;
        self.error = "the message came again with another payload; replay one of its letters, and drop the others";
        self.run(guard).await
    }

    /// Finds the other handlers that already processed this delivery, so that a replay does not run them again.
    async fn progress<DB: Backend>(&self, guard: &mut ConnectionGuard<'_, DB>) -> Result<Progress, Error> {
        let sql = DB::SYNTAX;
        let called = self.received.trail().called.clone();
        let mut progress = Progress::default();

        // `called` lists each handler that was called for this delivery. Skip the one that is being dead-lettered.
        for (consumer, key, fingerprint) in &called {
            let version = None;
            let action = Identity { consumer, key, version };
            if action == self.message.identity() {
                continue;
            }

            // Look for that handler's claim. It does not count if it marks a dead letter (its result starts with `!`),
            // or has another fingerprint. Without a fingerprint to compare, the column is compared with itself.
            let fingerprint = fingerprint.map_or("fingerprint".to_owned(), |bytes| (sql.bytes)(&bytes));
            let select = format!(
                "SELECT 1 FROM processed_messages WHERE {} AND (result IS NULL OR result NOT LIKE '!%') \
                 AND (fingerprint IS NULL OR fingerprint = {fingerprint})",
                claim_row(sql, consumer, key)
            );
            match autonomous::run(guard, &select).await {
                Ok(result) if !result.rows.is_empty() => _ = progress.insert(action),
                // Ignore a missing table: the other handler may keep its claims in a different database from the dead
                // letters.
                Err(Error::Letter(LetterError::NoTables(_))) => {}
                // The other handler was called and has no claim, but may still be running. Record in the dead letter
                // that the delivery went on to another handler. Only the replay of a dead letter with a key reads this
                // flag.
                Ok(_) => progress.went_on = !self.message.name().is_empty(),
                Err(error) => return Err(error),
            }
        }

        // A handler that committed its claim and then failed is not done. Its own dead letter, which has no key, says so.
        if self.message.name().is_empty() {
            progress.add_committed_claims(&self.received.trail().committed_claims);
        }
        Ok(progress)
    }

    /// Inserts or locks the message's claims. Returns the inner `Err` if a claim shows that no letter is needed,
    /// because the message was processed or already dead-lettered.
    async fn claim<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
    ) -> Result<Result<Vec<LockedClaim>, GiveUpOutcome>, Error> {
        let message = self.message;
        let version = self.message.identity().version;
        let mut claims = Vec::new();

        // A message has a claim for each of its keys: its own, and its business key.
        for claim_key in message.places() {
            let claim = LockedClaim::insert::<DB>(conn, message.consumer, claim_key.key, message.fingerprint).await;
            let claim = claim.map_err(Error::at_claim)?;
            if let Some(earlier) = claim.tombstones.iter().find(|earlier| earlier.version == version) {
                // A message with this key and version was already dead-lettered, and left its mark (a tombstone) on the
                // claim. Find out whether it was this same message, which then needs no second dead letter.
                let is_same_message = match (message.id(), version) {
                    // The claim on the message's own id proves that. But `Why::Copy` asks for a second dead letter, for
                    // another payload, unless the first was discarded.
                    (Some(id), _) => id == claim_key.key && (self.why != Why::Copy || earlier.is_discarded),
                    // This version's dead letter was discarded, so treat every message with that version as discarded
                    // too, whatever its payload.
                    (None, Some(_)) if earlier.is_discarded => true,
                    // Without an id, only the payload can tell.
                    (None, _) => self.has_letter::<DB>(conn).await.map_err(Error::at_letters)?,
                };
                if is_same_message {
                    return Ok(Err((Put::AlreadyGivenUp, Some(*earlier))));
                }
                // This message needs a dead letter of its own. Each adds a tombstone to the claim, so limit them.
                if claim.tombstones.len() > MOST_WAITING {
                    return Err(LetterError::ActionGivenUp.into());
                }
                claims.push(claim);
                continue;
            }

            let needs_letter = match version {
                // The dead letter with the same version, which this one was to follow, is gone.
                Some(_) if self.why == Why::Follows => false,
                // The message waits for an earlier version, so that version must still be a dead letter.
                Some(version) if self.why == Why::Waits => {
                    let holds_up = |earlier: &Tombstone| earlier.holds_up(claim.version, version);
                    claim.tombstones.len() <= MOST_WAITING && claim.tombstones.iter().any(holds_up)
                }
                // Otherwise it needs a dead letter unless it is stale or was processed.
                Some(_) => claim.version < version,
                None => claim.is_new,
            };

            if !needs_letter {
                return Ok(Err((Put::Done, None)));
            }
            claims.push(claim);
        }

        // This message was only to be dead-lettered because another message with its business key or version was. That
        // message's claim is gone now, so store no dead letter, and let this message run.
        if self.why == Why::Follows && claims.iter().all(|claim| claim.is_new) {
            return Ok(Err((Put::Done, None)));
        }
        Ok(Ok(claims))
    }

    /// Whether a dead letter with the same business key or version has this payload. Only the payload can identify a
    /// message that has no id.
    async fn has_letter<DB: Backend>(&self, conn: &mut DB::Connection) -> sqlx::Result<bool> {
        let sql = DB::SYNTAX;
        let action = self.message.identity();
        let payload = self.received.payload();
        let consumer = sql.literal(action.consumer);
        let key = sql.literal(action.key);
        let of_action = match action.version {
            Some(version) => format!("message_id = {key} AND version = {version}"),
            None => format!("message_id IS NULL AND business_key = {key}"),
        };

        let select = format!(
            "SELECT payload FROM idem_dead_letters WHERE consumer = {consumer} AND {of_action} AND length(payload) = {}",
            payload.len()
        );
        for row in DB::query(conn, select).await?.rows {
            if row.optional_bytes(0)?.unwrap_or_default() == payload {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Whether this delivery is so old that another delivery could have processed the message, and its claim been
    /// pruned, in the meantime. A dead letter would then let a replay apply the message twice.
    fn is_too_late(&self) -> bool {
        let own = handlers().filter(|handler| handler.consumer == self.message.consumer);
        let windows = own.filter_map(|handler| self.window(handler));
        let window = windows.chain(self.received.0.policy.give_up_within).min();
        self.message.version.is_none() && self.started.elapsed() >= window.unwrap_or(Duration::from_hours(1))
    }

    /// Returns how long after its start this delivery may still dead-letter the message. Any later, another delivery
    /// could have processed the message and had its claim pruned.
    ///
    /// If this delivery's body ran, it held the claim, so any other claim is newer. Otherwise another claim may be
    /// older by up to the broker's redelivery period, and is pruned that much sooner.
    fn window(&self, handler: &Handler) -> Option<Duration> {
        let redelivery = handler.redelivery?;
        Some(match handler.retain {
            Some(Retain::For(retain)) if !self.has_held_claim => redelivery.min(retain.saturating_sub(redelivery)),
            _ => redelivery,
        })
    }

    /// Inserts the letter, marks the claims as dead-lettered with a tombstone, and deletes the count of attempts.
    /// Returns the letter's id, its tombstone, and whether it is the first letter of its error group.
    async fn write<DB: Backend>(
        &self,
        conn: &mut DB::Connection,
        claims: Vec<LockedClaim>,
        headers: &[u8],
    ) -> sqlx::Result<(i64, Tombstone, bool)> {
        let sql = DB::SYNTAX;

        // The last row is the new dead letter. A row before it means that its error group already had one.
        let rows = DB::query(conn, self.insert(sql, headers)).await?.rows;
        let (letter, others) = rows.split_last().ok_or(sqlx::Error::RowNotFound)?;
        let id = letter.number(0)?;
        let tombstone = Tombstone {
            version: self.message.identity().version,
            is_discarded: false,
            attempts: letter.count(1)?,
            first_at: letter.number(2)?,
        };

        // Give each claim a version if it has none, because pruners leave claims with a version alone.
        let unprunable = self.message.version.map_or(PINNED, ClaimedVersion::floor);
        for mut claim in claims {
            claim.tombstones.push(tombstone);
            claim.version = claim.version.or(Some(unprunable));
            claim.save::<DB>(conn).await?;
        }
        DB::query(conn, delete_attempts(sql, self.message.identity())).await?;
        Ok((id, tombstone, others.is_empty()))
    }

    /// Returns two statements. The first selects a row if the error group already has a dead letter. The second inserts
    /// this letter, and returns its row.
    fn insert(&self, sql: &Syntax, headers: &[u8]) -> Statement {
        let message = self.message;
        let consumer = sql.literal(message.consumer);
        let group = group::id(self.error);
        let now = sql.now;
        let key = sql.literal_or_null(message.key.as_ref().map(EncodedKey::as_str));
        let business_key = sql.literal_or_null(message.business_key.as_ref().map(EncodedKey::as_str));
        let mut values = Values::default();
        let text = format!(
            "SELECT 1 FROM idem_dead_letters WHERE consumer = {consumer} AND error_group = '{group}' AND state <> 'archived' LIMIT 1; \
             INSERT INTO idem_dead_letters \
               (consumer, message_id, business_key, version, is_gapless, state, attempts, first_at, last_at, error_group, \
                error, headers, payload) \
             VALUES ({consumer}, {key}, {business_key}, {}, {}, '{}', {}, coalesce({}, {now}), {now}, '{group}', \
               {}, {}, {}) {}",
            or_null(message.identity().version),
            u8::from(message.version.is_some_and(|version| version.gapless_from.is_some())),
            match self.why {
                Why::Waits => "waiting",
                Why::HandedOver => "replay",
                _ => "dead",
            },
            self.attempts,
            or_null(self.first_at),
            values.bytes(group::stored(self.error).as_bytes()),
            values.bytes(headers),
            values.bytes(self.received.payload()),
            (sql.returning)("id, attempts, first_at", "idem_dead_letters", "id = LAST_INSERT_ID()"),
        );
        values.statement(text)
    }

    /// Logs and counts the new dead letter. If it is the first of its error group, also calls the policy's hook.
    fn report(&self, id: i64, attempts: u32, is_first: bool) {
        let consumer = self.message.consumer;
        let group = &group::id(self.error);
        let letter = FirstLetter {
            id,
            consumer,
            group,
            error: self.error,
        };

        let reason = match self.why {
            Why::Failed(reason) => reason.name(),
            Why::Crashed => "crashed",
            Why::Waits | Why::Follows | Why::Copy => "waiting",
            Why::Put => "put",
            // This message has not failed. It only waits for a process that has its handler, so report nothing.
            Why::HandedOver => return,
        };
        self.received.trail().stored_letter = Some(id);

        // A `Service` logs the dead letter itself, and these events then get a lower level.
        let is_detail = self.received.trail().is_logged_by_service;
        let error = &self.received.text_for_log(self.error);
        let logged = FirstLetter { error, ..letter };
        telemetry::given_up(self.message, &logged, reason, attempts, is_detail);
        if is_first {
            telemetry::new_group(self.message, &logged, is_detail);
            if let Some(hook) = &self.received.0.policy.on_new_group {
                hook.call(&letter);
            }
        }
    }
}
