//! Replays one dead letter, and records how the replay ended.

use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::backend::Backend;
use crate::backend::query::{QueryResult, Row};
use crate::delivery::fallback::caught;
use crate::error::Error;
use crate::error::mark::{Marked, panic_message};
use crate::features::background::supervisor::GROWTH;
use crate::features::dead_letters::entry::{Contents, State};
use crate::features::dead_letters::queries::{change, read_all};
use crate::features::dead_letters::replayer::{ReplayHandler, Replayer, Replaying};
use crate::protocol::autonomous;
use crate::protocol::letter::progress::Progress;
use crate::registry::handlers;
use crate::registry::retain::Retain;
use crate::util::sqlx_internals::{sleep, timeout};
use crate::verdict::circuit::Symptom;
use crate::verdict::group;
use crate::verdict::kind::Reason;
use crate::verdict::received::Received;
use idem_duration::write;

/// After this many crashed replays in a row, a dead letter is no longer replayed automatically, so that it cannot keep
/// killing the process.
const MOST_CRASHES: u32 = 3;

/// A dead letter's first replay is cancelled after this many times the replayer's `timeout`.
const TIMEOUTS_OF_A_REPLAY: u32 = 10;

const HANDLER_NOT_DONE: &str =
    "the closure returned Ok, but did not pass letter.source() to the letter's handler, or ignored its error";

const CORRECTED_DUPLICATE: &str = "the corrected payload is a duplicate of a message that was already processed, so \
    nothing was applied; compare it with the letter's original payload, and correct it again or drop the letter";

/// A dead letter, and its message's ordering key.
pub(super) type Peeked<DB> = (Replaying<DB>, Option<Vec<u8>>);

/// How a replay ended, and why.
pub(super) enum End {
    Done,
    Failed(String),
    /// The dead letter has to wait for an earlier version of its key, and gets this state. That version may be in a
    /// letter with a higher id.
    Early(State, String),
    /// The dead letter has to wait for an effect, or for an earlier letter with the same ordering key.
    Postponed(String),
    /// The replay conflicted with another transaction, such as a concurrent delivery of the message.
    Blocked(String),
    Outage(String),
    /// The replay timed out and was cancelled. It counts as a crash.
    Hung(String),
    /// The database went away during the replay. It counts as a crash, since the message may have caused that.
    Interrupted(String),
}

impl<DB: Backend> Replayer<'_, DB> {
    pub(super) async fn query(&self, statement: &str) -> Result<QueryResult, Error> {
        self.bounded(autonomous::run_on(&self.pool, statement)).await
    }

    /// Replays one dead letter, and deletes or updates it. Returns the letter's consumer and how the replay ended, or
    /// `None` if another worker took over the letter or the lease, whose condition is `fence`. `is_behind` says that an
    /// earlier letter with the same ordering key is still marked for replay.
    pub(super) async fn replay(
        &self,
        id: i64,
        handler: &ReplayHandler<'_, DB>,
        fence: &str,
        is_behind: bool,
    ) -> Result<Option<(String, End)>, Error> {
        // Read the dead letter, and count a crash in advance, since a real one could not be recorded afterwards. This
        // also raises its `revision`, by which later statements notice if another worker has taken over.
        let began = Instant::now();
        let Some(started) = self.start(id, fence).await? else {
            return Ok(None);
        };

        let ReplayStart {
            contents,
            revision,
            crashes,
            rate,
        } = started;
        let original = contents.original.as_ref();
        let is_corrected = original.is_some_and(|original| original != contents.received.payload());
        let our_row = format!("id = {id} AND revision = {revision}");
        let mut has_committed_claims = contents.has_committed_claims;
        let (replaying, _) = self.replaying(contents, revision, handler);
        let letter = &replaying.letter;
        let has_key = letter.key.is_some() || letter.business_key.is_some();
        let consumer = letter.consumer.clone();
        let has_version = letter.version.is_some();
        let received = replaying.received.clone();

        let mut end = if is_behind {
            End::Postponed("an earlier letter of its key has to be replayed first".to_owned())
        } else if crashes > MOST_CRASHES {
            let error = format!("the process crashed or stopped during {MOST_CRASHES} replays in a row");
            End::Failed(error)
        } else {
            // Let the health report show this wait. Allow more time after each crash, because a timeout counts as one.
            let reason = format!("the replay of letter {id} of `{consumer}` has not ended");
            let _wait = self.supervisor.wait(reason, Duration::ZERO);
            let limit = self.supervisor.timeout() * TIMEOUTS_OF_A_REPLAY * GROWTH.pow(crashes.saturating_sub(1));
            let ended = timeout(limit, Self::deliver(replaying, handler)).await;
            ended.unwrap_or_else(|_| End::Hung(format!("its replay has not ended within {}", write(limit))))
        };

        // Give up at the last interruption instead of the next start, so that the dead letter gets the real error.
        if let End::Interrupted(error) = &end
            && crashes == MOST_CRASHES
        {
            end = End::Failed(error.clone());
        }

        if received.committed_claim().is_some() {
            self.record_committed_claims(id, &our_row, &received).await?;
            has_committed_claims = true;
        }

        // Count the replay as failed unless the handler that dead-lettered the message committed during it. The user's
        // closure can return `Ok` without calling that handler, and the dead letter would then be deleted unprocessed.
        if let End::Done = end
            && (has_key || has_committed_claims)
        {
            let progress = self.progress(id).await?;
            let was_skipped = has_key && progress.passed_in != Some(revision);
            if was_skipped || progress.has_committed_claims() {
                end = End::Failed(HANDLER_NOT_DONE.to_owned());
            }
        }

        // Count the replay as failed, and so keep the dead letter, if it has no key, an operator corrected its payload,
        // and the handlers only reported a duplicate. The correction may have given it the id of another message that
        // was already processed.
        //
        // This only applies if no earlier replay crashed (`crashes` counts this replay too). After a crash, the
        // duplicate more likely comes from the crashed replay, and is accepted.
        if matches!(end, End::Done) && !has_key && is_corrected && crashes == 1 && received.was_only_duplicate() {
            end = End::Failed(CORRECTED_DUPLICATE.to_owned());
        }

        // A dead letter in the state `Waiting` is woken by the replay of its key's previous version. That would never
        // happen for a dead letter that has no version, or whose own handler is done. So leave such a dead letter
        // marked for replay instead.
        if let End::Early(state @ State::Waiting, _) = &mut end
            && (!has_version || self.progress(id).await?.passed_in.is_some())
        {
            *state = State::Replay;
        }

        // Store the outcome. Each statement changes nothing if another worker has taken over.
        let is_ours = match &end {
            End::Done => {
                let delete = format!("DELETE FROM idem_dead_letters WHERE {our_row}");
                self.query(&delete).await?.changed > 0
            }
            End::Failed(error) => self.unmark(id, &our_row, error).await?,
            End::Early(state, _) => self.postpone(&our_row, *state).await?,
            End::Postponed(_) | End::Blocked(_) | End::Outage(_) => self.postpone(&our_row, State::Replay).await?,
            // Write nothing, so that the crash that was counted in advance stays.
            End::Hung(_) | End::Interrupted(_) => true,
        };

        // From here on, the error is only logged.
        if let End::Failed(error) = &mut end {
            *error = received.text_for_log(error);
        }

        // Sleep for as long as the limit on replays per second requires.
        self.keep_rate(handler, rate, began).await;
        if is_ours { Ok(Some((consumer, end))) } else { Ok(None) }
    }

    /// Reads a dead letter and its ordering key, so that a service can decide about it. Nothing is written, because
    /// another version of the program may be replaying it. Returns `None` outside a service, or if the letter is gone.
    pub(super) async fn peek(&self, id: i64, handler: &ReplayHandler<'_, DB>) -> Result<Option<Peeked<DB>>, Error> {
        if self.holds.is_none() {
            return Ok(None);
        }
        let select = format!("SELECT {} FROM idem_dead_letters WHERE id = {id}", Contents::columns());
        let contents = read_all(&self.query(&select).await?, Contents::read)?.pop();
        Ok(contents.map(|contents| self.replaying(contents, 0, handler)))
    }

    /// Asks the service whether this process must not replay the dead letter now. If so, returns the dead letter's
    /// consumer and the reason.
    pub(super) fn held(&self, peeked: Option<&Peeked<DB>>) -> Option<(String, End)> {
        let (replaying, _) = peeked?;
        let why = self.holds.as_ref()?.holds(replaying)?;
        Some((replaying.letter.consumer.clone(), End::Postponed(why)))
    }

    /// Limits replays to `per_second`, by sleeping until this one, which `began` then, has used up its share of the time.
    /// A rate of 0 means no limit.
    async fn keep_rate(&self, handler: &ReplayHandler<'_, DB>, per_second: u32, began: Instant) {
        let Some(period) = Duration::from_secs(1).checked_div(per_second) else {
            return;
        };
        let until = {
            let mut used_until = handler.rate_used_until.lock();
            *used_until = began.max(*used_until) + period;
            *used_until
        };
        let pause = sleep(until.saturating_duration_since(Instant::now()));
        self.pool.close_event().do_until(pause).await.ok();
    }

    /// Reads the dead letter, and commits an increment of its crash count before the replay runs, since a real crash
    /// could not be recorded afterwards. Returns `None` if it is no longer marked for replay, or the replayer has lost
    /// its lease.
    async fn start(&self, id: i64, fence: &str) -> Result<Option<ReplayStart>, Error> {
        let columns = format!("{}, revision, crashes, rate", Contents::columns());
        let update = format!(
            "UPDATE idem_dead_letters SET attempts = attempts + CASE WHEN crashes < {MOST_CRASHES} THEN 1 ELSE 0 END, \
               crashes = crashes + 1, revision = revision + 1 WHERE id = {id} AND state = 'replay' AND {fence} {}",
            (DB::SYNTAX.returning)(&columns, "idem_dead_letters", &format!("id = {id}")),
        );
        Ok(read_all(&self.query(&update).await?, ReplayStart::read)?.pop())
    }

    /// Builds the value that the user's replay closure receives for a dead letter. Also returns the message's ordering
    /// key, if it has one.
    fn replaying(&self, contents: Contents, revision: i64, handler: &ReplayHandler<'_, DB>) -> Peeked<DB> {
        let Contents {
            letter,
            received,
            original,
            ..
        } = contents;
        let received = received.attempt(letter.attempts);
        let received = received.with(|inner| {
            inner.letter = Some((letter.id, revision));
            inner.claims_last = claims_last;
            inner.original = original.map(Arc::new);
        });
        let pool = self.pool.clone();
        let mut replaying = Replaying { letter, received, pool };
        let (policy, lane) = (handler.settings)(&replaying);
        replaying.received = replaying.received.policy(policy.as_ref().unwrap_or(&self.policy));
        (replaying, lane)
    }

    /// Runs the user's closure, and classifies its result or its panic.
    async fn deliver(replaying: Replaying<DB>, handler: &ReplayHandler<'_, DB>) -> End {
        // `caught` returns a panic as `Err`. The closure's own result is `None` after a success.
        match caught(false, || (handler.deliver)(replaying)).await {
            Ok(None) => End::Done,
            Ok(Some((failure, is_conflict))) => match failure.reason {
                // An earlier version of the key is missing. If that is a dead letter, wait until it is replayed.
                // Otherwise stay marked for replay.
                Reason::Early if failure.is_behind_letter => End::Early(State::Waiting, failure.text),
                Reason::Early => End::Early(State::Replay, failure.text),
                // A wait with a known length, such as one for an effect, is normal. Any other wait for a transaction,
                // or a conflict with one, is reported as blocked.
                Reason::InFlight if failure.after.is_some() => End::Postponed(failure.text),
                Reason::InFlight => End::Blocked(failure.text),
                Reason::Failed if is_conflict => End::Blocked(failure.text),
                Reason::Failed if failure.symptom == Symptom::Unreachable => End::Outage(failure.text),
                Reason::Failed if failure.is_disconnected || failure.is_read_only => End::Interrupted(failure.text),
                Reason::Outage => End::Outage(failure.text),
                _ => End::Failed(failure.text),
            },
            Err(panic) => End::Failed(Marked::panicked_with(panic_message(&*panic)).to_string()),
        }
    }

    /// Reads how far the dead letter's replays have got.
    async fn progress(&self, id: i64) -> Result<Progress, Error> {
        let select = format!("SELECT headers FROM idem_dead_letters WHERE id = {id}");
        let mut stored = read_all(&self.query(&select).await?, |row| row.optional_bytes(0))?;
        let stored = stored.pop().flatten().unwrap_or_default();
        Ok(Progress::decode(&stored).1)
    }

    /// Corrects the dead letter's progress after a handler has committed its claim during the replay, and then failed. That
    /// commit included the record that the handler is done.
    async fn record_committed_claims(&self, id: i64, ours: &str, received: &Received) -> Result<(), Error> {
        let mut progress = self.progress(id).await?;
        progress.add_committed_claims(&received.trail().committed_claims);
        let headers = progress.encode(received.headers());
        let update = format!("UPDATE idem_dead_letters SET last_at = {} WHERE {ours}", DB::SYNTAX.now);
        self.bounded(change(&self.pool, id, update, "headers", &headers))
            .await
            .map(drop)
    }

    /// Gives the dead letter this state, and takes back the attempt and the crash that `start` counted. Returns `false`
    /// if another worker changed the letter.
    async fn postpone(&self, ours: &str, state: State) -> Result<bool, Error> {
        let update = format!(
            "UPDATE idem_dead_letters SET state = '{state}', attempts = attempts - 1, crashes = 0 WHERE {ours}"
        );
        Ok(self.query(&update).await?.changed > 0)
    }

    /// Sets the dead letter's state back to `dead` after a failed replay, and stores the new error. Returns `false` if
    /// another worker changed the row.
    async fn unmark(&self, id: i64, ours: &str, error: &str) -> Result<bool, Error> {
        let update = format!(
            "UPDATE idem_dead_letters SET state = 'dead', revision = revision + 1, last_at = {}, error_group = '{}' WHERE {ours}",
            DB::SYNTAX.now,
            group::id(error),
        );
        let error = group::stored(error);
        self.bounded(change(&self.pool, id, update, "error", error.as_bytes()))
            .await
    }
}

/// Returns how long after a message's first failure this consumer's claim is certain to exist: the shortest `retain`
/// less `redelivery` among its handlers. The claim may be older than that failure by as long as the broker may
/// redeliver.
fn claims_last(consumer: &str) -> Option<Duration> {
    let own = handlers().filter(|handler| handler.consumer == consumer);
    let windows = own.filter_map(|handler| {
        Some(match handler.retain? {
            Retain::For(retain) => retain.saturating_sub(handler.redelivery.unwrap_or_default()),
            Retain::Forever => Duration::MAX,
        })
    });
    windows.min()
}

/// A dead letter as it is read at the start of its replay.
struct ReplayStart {
    contents: Contents,
    revision: i64,
    /// The crashes in a row, counting this replay as one.
    crashes: u32,
    /// Replays per second, or 0 for no limit.
    rate: u32,
}

impl ReplayStart {
    fn read(row: &dyn Row) -> sqlx::Result<Self> {
        Ok(Self {
            contents: Contents::read(row)?,
            revision: row.number(Contents::WIDTH)?,
            crashes: row.count(Contents::WIDTH + 1)?,
            rate: row.count(Contents::WIDTH + 2)?,
        })
    }
}
