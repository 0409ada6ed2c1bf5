//! The steps of a proof, in order.

use std::fmt::Debug;
use std::time::{Duration, Instant};

use sqlx::Connection as _;

use crate::backend::Backend;
use crate::operating::testing::advice;
use crate::operating::testing::bench::{Bench, DeliveryResult, Failure};
use crate::operating::testing::report::{Evidence, difference};
use crate::operating::testing::watch::Observations;
use crate::protocol::failpoints::{Point, Stage};

/// How many times the first delivery is retried after a transient error.
const FIRST_DELIVERY_RETRIES: u32 = 5;

/// The time limit for retries and cleanup after a failure. It is short, because a handler that waits for its own lock
/// would otherwise use up the full limit each time.
const FAILURE_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs the steps of a proof, and collects their findings. Its methods return `None` when the proof has to stop.
pub(crate) struct Steps<'p, DB: Backend, V> {
    pub(crate) bench: Bench<'p, DB, V>,
    pub(crate) report: Evidence,
}

/// The result of one undisturbed delivery, which every later step is compared with.
pub(crate) struct Baseline<V> {
    state: V,
    pub(crate) seen: Observations,
}

impl<DB: Backend, V: PartialEq + Debug> Steps<'_, DB, V> {
    /// Runs all steps of the proof, and returns its findings. `at_once` is the number of concurrent deliveries to test,
    /// and `refuses` says whether to also make the database refuse each write.
    pub(crate) async fn run(mut self, at_once: usize, refuses: bool) -> Evidence {
        // On SQLite, hold an extra connection for the whole proof. sqlx closes a connection when its `acquire()` is
        // cancelled, which could lose an in-memory database. If connecting fails, the first step fails too and says
        // why.
        let _kept = if DB::SYNTAX.is_embedded {
            DB::Connection::connect_with(&self.bench.pool.connect_options())
                .await
                .ok()
        } else {
            None
        };
        self.all(at_once, refuses).await;
        // Remove the claims, so that the test can run again. After a finding, allow less time for that and ignore a
        // failure, because the faulty handler may still hold locks.
        if !self.report.is_ok() {
            self.bench.limit = self.bench.limit.min(FAILURE_TIMEOUT);
        }
        self.bench.remove_claims().await.ok();
        self.report
    }

    /// Runs all steps in order. Returns `None` if a finding made the remaining steps pointless.
    async fn all(&mut self, at_once: usize, refuses: bool) -> Option<()> {
        let baseline = self.establish_baseline().await?;
        self.one_after_the_other(&baseline).await?;
        self.at_once(&baseline, at_once).await?;
        self.injected(&baseline).await?;
        self.cancelled(&baseline).await?;
        // Inject failing writes only if no earlier step found a problem. For a handler that writes outside its
        // transaction, these steps would prove nothing, and its outside writes would have to wait.
        if refuses && self.report.is_ok() {
            self.refused(&baseline).await?;
        }
        Some(())
    }

    /// Establishes the baseline that the later steps are compared with. It delivers twice, each time from a fresh
    /// start, because the first delivery may meet the claims of an earlier, interrupted proof.
    ///
    /// Returns the state after one delivery, and what that delivery did. Returns `None`, after recording a finding, if
    /// the handler does not even work without faults.
    async fn establish_baseline(&mut self) -> Option<Baseline<V>> {
        let connections_in_use = self.bench.least_taken().await;
        self.step("delivered once").await?;
        let before = self.state().await?;
        let started = Instant::now();
        let mut first = self.bench.deliver().await;
        // An earlier, interrupted test run may have left rows for this message in the tables of effects or attempts.
        // Now that the first delivery has revealed the message's keys, remove those rows and deliver again.
        if !first.seen.side_tables.is_empty() && !matches!(first.result, Err(Failure::TimedOut(_))) {
            self.start_afresh().await?;
            first = self.bench.deliver().await;
        }
        for _ in 0..FIRST_DELIVERY_RETRIES {
            // Retry after a transient error, which means that another session was in the way.
            if !first.result.as_ref().is_err_and(Failure::is_transient) || started.elapsed() > FAILURE_TIMEOUT {
                break;
            }
            self.start_afresh().await?;
            first = self.bench.deliver().await;
        }
        self.succeeds(&first)?;
        let after = self.state().await?;

        // Each step begins by resetting the state, which has to give the same state each time.
        self.step("delivered once more, from a fresh start").await?;
        let again = self.state().await?;
        if again != before {
            return self.stop(difference(&before, &again), advice::FRESH);
        }

        // The same message has to succeed again, under the same keys.
        let second = self.bench.deliver().await;
        self.succeeds(&second)?;
        if second.seen.claims != first.seen.claims {
            let keys = |seen: &Observations| {
                let keys = seen.claims.iter().map(|(_, key)| format!("{key:?}"));
                keys.collect::<Vec<_>>().join(", ")
            };
            let what = format!("the key was {}, and is now {}", keys(&first.seen), keys(&second.seen));
            return self.stop(what, advice::KEY);
        }
        if !second.seen.points.contains(&Point::Claimed) {
            return self.stop("no message was claimed", advice::NO_CLAIM);
        }

        // If both deliveries ran the handler, they must have had the same effect, and there must be one.
        let state = self.state().await?;
        if first.seen.points.contains(&Point::Claimed) && state != after {
            return self.stop(difference(&after, &state), advice::MEMORY);
        }
        if state == before {
            let what = format!("it returned Ok but had no effect: {state:?}");
            return self.stop(what, advice::NO_EFFECT);
        }
        if !self.bench.all_come_back(connections_in_use).await {
            return self.stop("a connection does not come back to the pool", advice::LEAK);
        }
        Some(Baseline {
            state,
            seen: second.seen,
        })
    }

    /// Stops the proof with a finding unless the delivery returned `Ok` and ended its transaction.
    fn succeeds(&mut self, delivery: &DeliveryResult) -> Option<()> {
        match &delivery.result {
            Err(Failure::TimedOut(limit)) => self.stop_after_timeout(*limit),
            Err(failure) if failure.is_aborted() => self.stop(format!("it fails: {failure}"), advice::DROPPED),
            Err(failure) => self.stop(format!("it fails: {failure}"), advice::FAILS),
            Ok(()) if delivery.seen.open > 0 => self.stop(
                "it returned Ok, but neither committed nor rolled back what it claimed",
                advice::OPEN,
            ),
            Ok(()) => Some(()),
        }
    }

    async fn one_after_the_other(&mut self, baseline: &Baseline<V>) -> Option<()> {
        self.step("delivered three times, one after the other").await?;
        for _ in 0..3 {
            self.redelivered().await?;
        }
        self.compare(baseline, advice::OUTSIDE).await
    }

    async fn at_once(&mut self, baseline: &Baseline<V>, number: usize) -> Option<()> {
        self.step(format!("delivered {number} times at once")).await?;
        for result in self.bench.deliver_at_once(number).await {
            match result {
                Err(Failure::TimedOut(limit)) => return self.stop_after_timeout(limit),
                Err(failure) if !failure.is_transient() => {
                    self.report.found(format!("one fails: {failure}"), advice::REDELIVERY);
                }
                Ok(()) | Err(_) => {}
            }
        }
        self.redelivered().await?;
        self.compare(baseline, advice::OUTSIDE).await
    }

    /// Redelivers the message unless it was acknowledged, as a broker does, and compares the state.
    ///
    /// A difference from the baseline is recorded as a finding. Returns `None` if the proof has to stop.
    pub(crate) async fn settled(&mut self, baseline: &Baseline<V>, delivery: DeliveryResult) -> Option<()> {
        match delivery.result {
            Err(Failure::TimedOut(limit)) => return self.stop_after_timeout(limit),
            // The message was acknowledged, so its effect has to be there already.
            Ok(()) if !delivery.is_cancelled => return self.compare(baseline, advice::LOST).await,
            _ => {}
        }

        // `stage` is how far the failed delivery's external call got, if it made one.
        let stage = delivery.seen.last_stage();
        let again = self.redelivered().await?;

        // The provider had answered the call, so the effect's `find` should have found it.
        if stage == Some(Stage::Answered) && again.points.contains(&Point::Effect(Stage::NotFound)) {
            self.report.found("`find` does not find the call", advice::FIND);
        }
        if again.is_killed {
            // The outcome of the external call is unknown, and idem rightly does not repeat it. There is no final state
            // to compare until a person settles the call, so skip the comparison.
            self.report.leaves_uncertain();
            return Some(());
        }

        // Choose the advice for a difference: an interrupted call was probably made twice, and otherwise the handler
        // probably acts outside its transaction.
        match stage {
            Some(Stage::Started | Stage::Answered) => self.compare(baseline, advice::CALLED_AGAIN).await,
            _ => self.compare(baseline, advice::OUTSIDE).await,
        }
    }

    /// Redelivers the message until it is acknowledged, and records a finding if that fails. Returns what the last
    /// delivery did.
    async fn redelivered(&mut self) -> Option<Observations> {
        let DeliveryResult { result, seen, .. } = self.bench.redeliver().await;
        match result {
            Ok(()) => Some(seen),
            Err(Failure::TimedOut(limit)) => self.stop_after_timeout(limit),
            Err(failure) => {
                self.report
                    .found(format!("its redelivery fails: {failure}"), advice::REDELIVERY);
                Some(seen)
            }
        }
    }

    /// Reads the state, and records a finding with this advice if it differs from the baseline.
    pub(crate) async fn compare(&mut self, baseline: &Baseline<V>, advice: &'static str) -> Option<()> {
        let state = self.state().await?;
        if state != baseline.state {
            self.report.found(difference(&baseline.state, &state), advice);
        }
        Some(())
    }

    /// Adds a step to the report, and resets the claims and the user's state for it.
    pub(crate) async fn step(&mut self, name: impl Into<String>) -> Option<()> {
        self.report.steps.push(name.into());
        self.start_afresh().await
    }

    pub(crate) async fn start_afresh(&mut self) -> Option<()> {
        if let Err(failure) = self.bench.remove_claims().await {
            let what = format!("the claims cannot be removed: {failure}");
            return self.stop(what, advice::CLAIMS);
        }
        match self.bench.start_afresh().await {
            Ok(()) => Some(()),
            Err(failure) => self.stop(format!("`fresh` fails: {failure}"), advice::FRESH),
        }
    }

    async fn state(&mut self) -> Option<V> {
        match self.bench.state().await {
            Ok(state) => Some(state),
            Err(failure) => self.stop(format!("`state` fails: {failure}"), advice::STATE),
        }
    }

    fn stop_after_timeout<T>(&mut self, limit: Duration) -> Option<T> {
        self.stop(Failure::TimedOut(limit).to_string(), advice::ENDLESS)
    }

    /// Records a finding, and returns `None` so that the caller ends the proof.
    pub(crate) fn stop<T>(&mut self, what: impl Into<String>, advice: &'static str) -> Option<T> {
        self.report.found(what, advice);
        None
    }
}
