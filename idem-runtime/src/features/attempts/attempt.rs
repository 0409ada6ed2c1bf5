//! The steps that `attempts` adds to a delivery: recording beforehand that it starts, so that a crash is noticed, and
//! counting its failure afterwards.

use std::sync::Arc;
use std::time::{Duration, Instant};

use sqlx::Pool;

use crate::backend::Backend;
use crate::backend::tables::ATTEMPTS;
use crate::error::Error;
use crate::error::cause::Cause;
use crate::error::committed::CommittedClaim;
use crate::error::letter::LetterError;
use crate::error::step::Step;
use crate::features::attempts::alone::{self, Permit, Solitude};
use crate::features::attempts::batch::BatchAttempt;
use crate::features::attempts::journal::JournalEntry;
use crate::features::attempts::queries::{Count, Counts};
use crate::features::attempts::run::{self, Run};
use crate::features::attempts::starts::{self, Start};
use crate::features::attempts::{last_error, telemetry};
use crate::features::dead_letters::give_up::{GiveUp, Why};
use crate::features::dead_letters::queries::delete_attempts;
use crate::protocol::connection::ConnectionGuard;
use crate::protocol::driver::SourceAnswer;
use crate::protocol::request::{MessageRequest, Request};
use crate::protocol::source::Connecting;
use crate::protocol::steps::failure::is_committed;
use crate::protocol::{autonomous, failpoints};
use crate::util::erased::erased;
use crate::util::sqlx_internals::{Sqlx, timeout};
use crate::verdict::blame::Failure;
use crate::verdict::circuit::{Charge, Symptom};
use crate::verdict::judge::Standing;
use crate::verdict::kind::{Reason, Verdict};
use crate::verdict::moment::Moment;
use crate::verdict::received::Received;
use crate::verdict::received::results::hash;
use crate::verdict::timeout::{Abort, Cancellation};

/// One delivery of a message whose attempts are counted.
#[allow(clippy::struct_excessive_bools, reason = "they are independent")]
pub(crate) struct Attempt<DB: Backend> {
    pub(crate) received: Received,
    pub(crate) pool: Pool<DB>,
    limit: u32,
    started: Moment,
    permit: Option<Permit>,
    /// The data for recording in `idem_attempts` that this delivery starts. Only a redelivery has it.
    start: Option<Arc<Start<DB>>>,
    /// Whether `record_start` already ran. It must run only once, although effects and retries each connect anew.
    pub(crate) has_started: bool,
    /// Set while the database has this delivery recorded as started, and not yet as ended.
    run: Option<Run<DB>>,
    /// Set if the message's row in `idem_attempts` counts no failures, and only records that this delivery started. The
    /// row can then be deleted in one statement with the rows of other deliveries.
    entry: Option<JournalEntry<DB>>,
    pub(crate) batch: BatchAttempt<DB>,
    is_alone: bool,
    /// Set if the handler's previous call timed out or panicked. The present call then only counts that failure, and
    /// does not run the body.
    abort: Option<Abort>,
    pub(crate) has_run_body: bool,
    pub(crate) has_failed_effect: bool,
}

impl<DB: Backend> Attempt<DB> {
    pub(crate) fn new(received: &Received, pool: &Pool<DB>, limit: u32) -> Self {
        Self {
            received: received.clone(),
            pool: pool.clone(),
            limit,
            started: Moment::now(),
            permit: None,
            start: None,
            has_started: false,
            run: None,
            entry: None,
            batch: BatchAttempt::new(),
            is_alone: false,
            abort: None,
            has_run_body: false,
            has_failed_effect: false,
        }
    }

    /// Wraps the future that acquires the connection, so that it also records in the database that the attempt starts.
    /// Returns `taken` unchanged if no attempts are counted.
    pub(crate) fn counted<'a, 'c: 'a>(
        attempt: Option<&'a mut Self>,
        taken: SourceAnswer<'c, 'c, DB>,
        request: Request<'a>,
    ) -> SourceAnswer<'a, 'c, DB> {
        match (attempt, taken, request) {
            (Some(attempt), SourceAnswer::Connecting(connecting), Request::Message(message)) => {
                SourceAnswer::Connecting(Box::pin(attempt.start(connecting, message)))
            }
            (Some(attempt), SourceAnswer::Connecting(connecting), Request::Batch(batch)) => {
                let starting = attempt.batch.start(connecting, &attempt.received, &attempt.pool, batch);
                SourceAnswer::Connecting(Box::pin(starting))
            }
            (_, taken, _) => taken,
        }
    }

    /// Takes a permit to run, which waits while a message that may have crashed a process is running alone. Fails
    /// instead if this call only has to count the failure of the previous call. Does nothing if the delivery already
    /// has a permit.
    pub(crate) async fn admit(&mut self, message: &MessageRequest<'_>) -> Result<(), Error> {
        if self.permit.is_some() {
            return Ok(());
        }
        failpoints::uses(ATTEMPTS.name, Request::Message(message));
        if let Some(cancelled) = self.received.unfinished().called(hash(message.identity())) {
            if let Cancellation::After(abort) = cancelled {
                self.abort = Some(abort);
            }
            return Err(Error::Suspended(Cause::suspended()));
        }
        self.permit = Some(alone::in_company().await?);
        Ok(())
    }

    /// Releases this delivery's permit while it awaits `wait`, and then takes a permit again. Otherwise there could be
    /// a deadlock with a message that waits for all permits in order to run alone.
    pub(crate) async fn stand_by(&mut self, wait: impl Future<Output = ()>) -> Result<(), Error> {
        self.permit = None;
        wait.await;
        self.permit = Some(alone::in_company().await?);
        Ok(())
    }

    /// Takes the delivery's connection and, for a redelivery, records that it starts.
    async fn start<'c>(
        &mut self,
        connecting: Connecting<'c, DB>,
        message: &MessageRequest<'_>,
    ) -> Result<ConnectionGuard<'c, DB>, Error> {
        self.admit(message).await?;
        let mut guard = connecting.await?;
        if self.redelivery(message).is_some() {
            guard = erased(self.record_start(guard, message, &mut || {})).await?;
        }
        self.begin_work(message);
        Ok(guard)
    }

    /// Returns the data for recording that this delivery starts, which lets a later delivery detect a crash. Returns
    /// `None` for a first delivery and for the replay of a dead letter, whose starts are not recorded here.
    pub(crate) fn redelivery(&mut self, message: &MessageRequest<'_>) -> Option<Arc<Start<DB>>> {
        if self.start.is_none() && self.received.is_redelivered() && !self.received.is_replay() {
            self.start = Some(Start::new(message.identity(), &self.pool));
        }
        self.start.clone()
    }

    /// Marks the start of the work. From here on, a timeout of the consumer counts as an attempt.
    pub(crate) fn begin_work(&mut self, message: &MessageRequest<'_>) {
        self.started = Moment::now();
        self.received.unfinished().started(hash(message.identity()));
    }

    /// Records in `idem_attempts` that a redelivery starts, unless that was already done for all deliveries of a shared
    /// transaction.
    ///
    /// If an earlier delivery started and never ended, the message may have crashed a process, so it waits until it can
    /// run alone. Before that wait, `step_aside` is called to release whatever the other deliveries need to finish.
    ///
    /// Returns the connection on which to run the delivery. Fails with [`Error::GivenUp`] if the message has crashed
    /// too often, and is now a dead letter.
    pub(crate) async fn record_start<'c>(
        &mut self,
        mut guard: ConnectionGuard<'c, DB>,
        message: &MessageRequest<'_>,
        step_aside: &mut (dyn FnMut() + Send),
    ) -> Result<ConnectionGuard<'c, DB>, Error> {
        // A first delivery records nothing. A redelivery records its start only once, even if it connects again.
        let Some(start) = self.start.clone() else {
            return Ok(guard);
        };
        if self.has_started {
            return Ok(guard);
        }
        self.has_started = true;

        // First try to record this start in one statement with those of other redeliveries, which saves round trips.
        // That only works for a message that has no row in `idem_attempts` yet.
        let counts = &start.counts;
        let run_id = start.run_id;
        let entry = JournalEntry::new(&guard);
        self.started = Moment::now();
        if !start.is_recorded() {
            entry.record(&mut guard, &start).await?;
        }

        // If that worked, keep `run`, which makes sure that the delivery's end is recorded too.
        if let Some(run) = start.take_run() {
            self.run = Some(run);
            self.entry = Some(entry);
            return Ok(guard);
        }

        // Before the query, note which runs (started deliveries) of this process have no recorded end. A background
        // task may record the end of a cancelled run just after the query has read the row, and remove the run from
        // that set. Without the copy, the run would then be mistaken for a crash.
        let ours_before = run::ours();
        let Some(count) = Count::from_result(&autonomous::run(&mut guard, &counts.start(run_id)).await?)? else {
            // The message already has a claim, so there is nothing to record.
            return Ok(guard);
        };

        // The row's `run` is the id of the delivery that started and has not ended. Check whether that is another one.
        match count.run.filter(|earlier| *earlier != run_id) {
            // No other delivery is unfinished. A row that counts no failures can later be deleted together with others.
            None if count.failures == 0 => self.entry = Some(entry),
            None => drop(entry),
            // The earlier delivery is still running in this process, or was cancelled here. It did not crash, so the
            // message need not run alone.
            Some(earlier) if ours_before.contains(&earlier) || run::is_ours(earlier) => return Ok(guard),
            // The earlier delivery may have crashed. Dead-letter the message if it has used up its attempts that way,
            // and otherwise run it alone, so that another crash can only be its own.
            Some(_) if count.crashes >= self.limit => {
                let error = "the process crashed or panicked each time this message ran alone";
                let given_up = self.give_up(&mut guard, message, Why::Crashed, error, count).await?;
                return given_up.map_or(Ok(guard), Err);
            }
            Some(_) => {
                drop(entry);
                step_aside();
                guard = self.wait_until_alone(guard, message.consumer, count.crashes).await?;
            }
        }

        self.run = Some(start.new_run());
        if self.is_alone {
            autonomous::run(&mut guard, &counts.start_alone(run_id)).await?;
            telemetry::runs_alone(message, count.crashes);
        }
        Ok(guard)
    }

    /// Waits until no other delivery runs. A pooled connection is given back meanwhile, because the others may need it.
    ///
    /// Returns the connection on which to go on. `crashes` is how often the message has already crashed while it ran
    /// alone.
    async fn wait_until_alone<'c>(
        &mut self,
        guard: ConnectionGuard<'c, DB>,
        consumer: &str,
        crashes: u32,
    ) -> Result<ConnectionGuard<'c, DB>, Error> {
        // Save the connection's settings before giving it up. A connection that the caller lent has to be kept.
        let persistent = guard.persistent;
        let route = guard.route.clone();
        let lender = guard.lender.clone();
        let kept = if guard.owns_connection() {
            drop(guard);
            None
        } else {
            Some(guard)
        };

        // Release the ordinary permit first, because running alone waits for all permits.
        self.permit = None;
        let solitude = if !self.received.trail().is_logged_by_service {
            Solitude::Complete
        } else if crashes + 1 < self.limit {
            Solitude::Brief
        } else {
            Solitude::BesideLongCalls
        };
        self.permit = Some(alone::alone(consumer, crashes, solitude).await?);
        self.is_alone = true;

        // Get a connection from the same source as before (`lender` is set for `Workers`), and restore the settings.
        let mut guard = match (kept, lender) {
            (Some(guard), _) => guard,
            (None, Some((lender, pipelines))) => lender.lend(pipelines).await?,
            (None, None) => ConnectionGuard::acquire(&self.pool).await?,
        };
        guard.persistent = persistent;
        guard.received = Some(self.received.clone());
        guard.route = route;
        Ok(guard)
    }

    /// Whether the database has this delivery recorded as started, and not yet as ended.
    pub(crate) fn is_recorded(&self) -> bool {
        self.run.is_some()
    }

    /// Deletes the message's row in `idem_attempts`, which is no longer needed once the message has a claim. If that
    /// fails, the pruner deletes the row later.
    pub(crate) async fn settled(&mut self, guard: Option<ConnectionGuard<'_, DB>>, message: &MessageRequest<'_>) {
        if let Some(run) = self.run.take() {
            run.recorded();
            let Some(mut guard) = guard.filter(ConnectionGuard::is_usable) else {
                return;
            };
            if let Some((entry, start)) = self.entry.take().zip(self.start.take()) {
                return entry.finish(&mut guard, start).await;
            }
            let delete = delete_attempts(DB::SYNTAX, message.identity());
            autonomous::run(&mut guard, &delete).await.ok();
        }
    }

    /// Records that a delivery failed, and returns the verdict: what to tell the broker. Also returns an error to use
    /// instead of the delivery's own, if the message was dead-lettered or should have been.
    pub(crate) async fn failed(
        &mut self,
        guard: Option<ConnectionGuard<'_, DB>>,
        message: &MessageRequest<'_>,
        mut failure: Failure,
    ) -> (Verdict, Option<Error>) {
        // If this call was only made to count the timeout or the panic of the previous call, that is the failure.
        if let Some(abort) = &self.abort {
            failure = Failure::from_error(&abort.error(), &self.received.0.policy);
        }
        let committed = self.find_dropped_claim(message).await;
        if let Some(error) = &committed {
            failure = Failure::from_error(error, &self.received.0.policy);
        }
        self.received.trail().failure = Some(failure.text.clone());

        if self.received.has_committed_claim(message.consumer) {
            // If the dead letter cannot be stored, leave that to the caller. A redelivery would be a duplicate.
            let verdict = match self.give_up_committed(guard, message, &failure.text).await {
                Ok(()) => Verdict::Acknowledge {
                    reason: Reason::GivenUp,
                },
                Err(_) => Verdict::DeadLetter {
                    reason: Reason::Permanent,
                },
            };
            return (verdict, committed);
        }

        // A failure before the body is not counted, and an HTTP request is never redelivered.
        if self.has_run_body && self.received.trail().http.is_none() {
            failure.retry_if_unmarked(&self.received);
        }

        // Treat a failure that the testing kit injected as `InFlight`, which costs no attempt. It must neither
        // dead-letter the message nor open the circuit breaker.
        if failpoints::is_harmed() {
            failure.reason = Reason::InFlight;
        }

        let error = match self.record_failure(guard, message, &mut failure).await {
            Ok(verdict) => {
                self.received.trail().has_recorded_abort = self.abort.is_some();
                return (verdict, None);
            }
            Err(error) => error,
        };
        if let Error::GivenUp { .. } = error {
            // The message is stored as a dead letter, so the broker may forget it.
            let reason = Reason::GivenUp;
            return (Verdict::Acknowledge { reason }, Some(error));
        }

        // Recording the failure failed too, so base the verdict on that second error.
        telemetry::not_recorded(message, &error);
        let mut unrecorded = Failure::from_error(&error, &self.received.0.policy);
        unrecorded.reason = match (&error, unrecorded.reason) {
            // No retry makes the message small enough for a dead letter.
            (Error::Letter(LetterError::TooLarge { .. }), _) => Reason::Permanent,
            // This delivery is too old to store a dead letter safely, but a later one can.
            (Error::Letter(LetterError::TooLate(_)), _) => Reason::Failed,
            // Any other error is not the message's fault.
            (_, Reason::InFlight) => Reason::InFlight,
            _ => Reason::Outage,
        };

        // `charge` says what the failure costs in attempts, and `judge` turns that into the verdict.
        let charge = self.charge(message, &mut unrecorded);
        let verdict = self.judge(message, &unrecorded, charge, Count::default());

        // Return the second error if it explains why the message did not become a dead letter.
        let is_more_useful = matches!(error, Error::Letter(_)) || failure.reason == Reason::Permanent;
        let replacement = if is_more_useful { Some(error) } else { None };
        (verdict, replacement)
    }

    /// Returns [`Error::ClaimCommitted`] if the call that has timed out or panicked had committed its claim.
    async fn find_dropped_claim(&self, message: &MessageRequest<'_>) -> Option<Error> {
        self.abort.as_ref()?;
        let dropped = self.received.trail().dropped_claim.take()?;
        if !erased(is_committed(&self.pool, &dropped, message.consumer, message.name())).await {
            return None;
        }
        let claim = CommittedClaim {
            consumer: message.consumer.to_owned(),
            key: Some(message.name().to_owned()),
        };
        self.received.note_committed_claim(claim.clone());
        Some(claim.error())
    }

    /// Adds the failure to the message's count and returns the verdict. Returns `Err(GivenUp)` if it stored a dead
    /// letter.
    async fn record_failure(
        &mut self,
        guard: Option<ConnectionGuard<'_, DB>>,
        message: &MessageRequest<'_>,
        failure: &mut Failure,
    ) -> Result<Verdict, Error> {
        let guard = guard.filter(ConnectionGuard::is_usable);
        let counts = Counts::new(DB::SYNTAX, message.identity());

        // If the delivery failed before any of the user's code could, store no count. Only take back the record that it
        // started, so that it does not look like a crash.
        if !self.has_run_body && !self.has_failed_effect && self.abort.is_none() {
            if let Some(mut guard) = guard {
                self.give_back(&mut guard, message, failure).await?;
            }
            let charge = self.charge(message, failure);
            return Ok(self.judge(message, failure, charge, Count::default()));
        }

        // A snooze costs no attempt. Unless the message has failures to remember, leave no row, so that the start of its next
        // run can share a statement with others.
        if failure.reason == Reason::Snoozed && (self.run.is_none() || self.entry.is_some()) {
            self.forget_start(guard).await;
            return Ok(self.judge(message, failure, Charge::default(), Count::default()));
        }

        // Add the failure's cost in attempts (its `charge`) to the message's row, and record that the delivery ended.
        // That needs a new connection if the delivery's own is broken.
        let mut guard = match guard {
            Some(guard) => guard,
            None => self.second_connection().await?,
        };
        let charge = self.charge(message, failure);
        let count = Count::from_result(&autonomous::run(&mut guard, &counts.end(charge.attempts)).await?)?;
        if let Some(run) = self.run.take() {
            run.recorded();
        }

        // No count is returned if another delivery processed or dead-lettered the message meanwhile. In that case, ask
        // for an immediate redelivery, which finds the other delivery's claim.
        let overtaken = Verdict::Redeliver {
            after: Duration::ZERO,
            reason: Reason::InFlight,
        };
        let Some(count) = count else {
            return Ok(overtaken);
        };

        telemetry::charged(message, charge.attempts, count.failures, self.limit);
        if self.may_have_lost_race(failure, count) {
            failure.reason = Reason::Failed;
        }
        match self.judge(message, failure, charge, count) {
            // `give_up` returns the error `GivenUp`, or `None` if another delivery has settled the message meanwhile.
            Verdict::DeadLetter { reason } => {
                let why = Why::Failed(reason);
                let error = self.received.text_of_letter(&failure.text, reason);
                let given_up = self.give_up(&mut guard, message, why, &error, count).await?;
                given_up.map_or(Ok(overtaken), Err)
            }
            // Store the error for operators, except under the testing kit, which would not clean that row up.
            verdict @ Verdict::Redeliver { after, reason }
                if reason != Reason::Snoozed && !failpoints::is_watched() =>
            {
                let storing_error =
                    last_error::write(&mut guard, message.identity(), &self.received, &failure.text, after);
                erased(storing_error).await.ok();
                Ok(verdict)
            }
            verdict => Ok(verdict),
        }
    }

    /// Deletes the row that only records this delivery's start, if there is one. If that fails, dropping the run records its end
    /// later, so that it does not look like a crash.
    async fn forget_start(&mut self, guard: Option<ConnectionGuard<'_, DB>>) {
        self.entry = None;
        if let (Some(run), Some(start), Some(mut guard)) = (self.run.take(), self.start.take(), guard)
            && starts::delete(&mut guard, &[start]).await
        {
            run.recorded();
        }
    }

    /// Whether a unique violation deserves one more attempt. If two messages both find no row and insert it, the loser
    /// finds it the next time.
    fn may_have_lost_race(&self, failure: &Failure, count: Count) -> bool {
        let is_violation = failure.reason == Reason::Permanent && failure.symptom == Symptom::UniqueViolation;
        let is_from_broker = !self.received.is_replay() && self.received.trail().http.is_none();
        is_violation && is_from_broker && count.failures == 1 && self.limit > 1
    }

    /// Undoes the mark in `idem_attempts` which says that this delivery has started, because its body did not run. If
    /// the message has to wait for an earlier version that was dead-lettered, it is dead-lettered too, to be replayed
    /// after that version.
    async fn give_back(
        &mut self,
        guard: &mut ConnectionGuard<'_, DB>,
        message: &MessageRequest<'_>,
        failure: &Failure,
    ) -> Result<(), Error> {
        if let Some(run) = self.run.take() {
            let counts = Counts::new(DB::SYNTAX, message.identity());

            // A delivery that runs alone was counted as a crash in advance, so take that back too.
            let statement = if self.is_alone {
                counts.give_back_crash()
            } else {
                counts.give_back(run.run_id)
            };
            autonomous::run(guard, &statement).await?;
            run.recorded();
        }

        if !failure.is_behind_letter {
            return Ok(());
        }
        let error = "waits for the dead letter of an earlier version";
        let given_up = self.give_up(guard, message, Why::Waits, error, Count::default());

        // This yields the error `GivenUp` if a dead letter was stored.
        given_up.await?.map_or(Ok(()), Err)
    }

    /// Replaces a broken connection, and fails if the database is down. To find that out, it first connects once
    /// outside the pool, because the pool would keep trying until the outage is over. If that works, the body broke its
    /// own connection.
    async fn second_connection<'c>(&self) -> Result<ConnectionGuard<'c, DB>, Error> {
        const AT_ONCE: Duration = Duration::from_secs(3);
        let options = self.pool.connect_options();
        let probe = timeout(AT_ONCE, async {
            let mut conn = Sqlx::<DB>::connect_with(&options).await?;
            // Run a query too, because a pooler accepts logins while its database is down.
            DB::run(&mut conn, "SELECT 1").await?;
            Sqlx::<DB>::close(conn).await
        });
        let probed = probe.await.unwrap_or(Err(sqlx::Error::PoolTimedOut));
        probed.map_err(Error::database(Step::Acquire))?;
        ConnectionGuard::acquire(&self.pool).await
    }

    /// Stores the message as a dead letter and returns [`Error::GivenUp`]. Returns `None` if the message needs no dead
    /// letter, for example because another delivery processed it.
    async fn give_up(
        &self,
        guard: &mut ConnectionGuard<'_, DB>,
        message: &MessageRequest<'_>,
        why: Why,
        error: &str,
        count: Count,
    ) -> Result<Option<Error>, Error> {
        let mut give_up = GiveUp::new(message, &self.received, why, error);
        give_up.started = self.started;
        give_up.has_held_claim = self.has_run_body;
        give_up.attempts = count.failures.saturating_add(count.crashes);
        give_up.first_at = count.first_at;
        let (_, tombstone) = give_up.run(guard).await?;
        Ok(tombstone.map(Error::given_up))
    }

    /// Stores the dead letter of a message whose body has committed its claim. The letter has no key, so that the claim
    /// stays as it is, and nothing repeats the committed part until an operator forgets the message.
    async fn give_up_committed(
        &mut self,
        guard: Option<ConnectionGuard<'_, DB>>,
        message: &MessageRequest<'_>,
        error: &str,
    ) -> Result<(), Error> {
        let mut guard = match guard.filter(ConnectionGuard::is_usable) {
            Some(guard) => guard,
            None => self.second_connection().await?,
        };
        let without_key = MessageRequest::new(message.consumer, None)?;
        let mut give_up = GiveUp::new(&without_key, &self.received, Why::Failed(Reason::Permanent), error);
        give_up.attempts = self.received.delivery_count();
        let stored = give_up.run(&mut guard).await;
        self.settled(Some(guard), message).await;
        stored.map(drop)
    }

    fn charge(&self, message: &MessageRequest<'_>, failure: &mut Failure) -> Charge {
        let policy = &self.received.0.policy;
        policy.charge(message.consumer, hash(message.identity()), failure, Instant::now())
    }

    fn judge(&self, message: &MessageRequest<'_>, failure: &Failure, charge: Charge, count: Count) -> Verdict {
        let failures = count.failures;
        let limit = self.limit;
        let age = match failures {
            0 => Duration::ZERO,
            _ => count.age.max(self.received.0.age),
        };
        let standing = Standing { failures, limit, age };
        self.received
            .policy_of(message.consumer)
            .judge(failure, charge, standing)
    }
}
