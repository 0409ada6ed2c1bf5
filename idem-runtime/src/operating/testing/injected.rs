//! The steps of a proof in which a delivery fails, is killed, is cancelled, or has a write refused.

use std::fmt::Debug;

use crate::backend::Backend;
use crate::operating::testing::advice;
use crate::operating::testing::bench::Failure;
use crate::operating::testing::steps::{Baseline, Steps};
use crate::operating::testing::watch::Injection;
use crate::protocol::failpoints::{Point, Stage};

/// The proof cancels the delivery at every await point up to this number. Beyond it, the proof skips more and more
/// points.
const EACH_WAIT: usize = 200;

/// How many times to repeat a delivery that finished before it could be cancelled.
const CANCEL_RETRIES: u32 = 8;

/// The most writes of one delivery that the proof has the database refuse, one at a time.
const MOST_WRITES: u32 = 100;

impl<DB: Backend, V: PartialEq + Debug> Steps<'_, DB, V> {
    /// Runs a step for each failure that can be injected at each failpoint of the baseline delivery. Returns `None` if
    /// the proof has to stop.
    pub(crate) async fn injected(&mut self, baseline: &Baseline<V>) -> Option<()> {
        for (at, point) in baseline.seen.points.iter().enumerate() {
            // A delivery may pass several failpoints of one kind. From the second on, the step's name includes a
            // number.
            let is_alike = |other: &&Point| match (*other, point) {
                (Point::BeforeCommit { .. }, Point::BeforeCommit { .. }) => true,
                (other, _) => other == point,
            };
            let number = 1 + baseline.seen.points[..at].iter().filter(is_alike).count();
            let suffix = if number == 1 {
                String::new()
            } else {
                format!(" {number}")
            };
            let injections: &[(Injection, &str)] = match point {
                Point::Effect(Stage::Started) => &[(Injection::Die, "worker killed before call")],
                Point::Effect(Stage::Answered) => &[(Injection::Die, "worker killed after call")],
                Point::Effect(Stage::Stored) => &[(Injection::Die, "worker killed after storing result")],
                Point::Effect(Stage::NotFound | Stage::Uncertain) => &[],
                Point::Claimed => &[(Injection::Kill, "connection killed after claim")],
                Point::BeforeCommit { .. } => &[
                    (Injection::Fail, "failed before commit"),
                    (Injection::Panic, "panicked before commit"),
                    (Injection::Kill, "connection killed before commit"),
                ],
                Point::Committed => &[(Injection::Fail, "failed after commit")],
            };
            for (injection, name) in injections {
                // SQLite has no connection to a server that could be killed.
                if *injection == Injection::Kill && DB::SYNTAX.is_embedded {
                    continue;
                }
                self.step(format!("{name}{suffix} and redelivered")).await?;
                let delivery = self.bench.deliver_with(Some((at, *injection)), None).await;
                match &delivery.result {
                    // The handler panicked by itself. Report that separately, because a panic has no error that could
                    // be transient.
                    Err(failure @ Failure::Panicked(_)) if *injection != Injection::Panic => {
                        self.report.found(failure.to_string(), advice::PANICS);
                    }
                    // An injected failure is temporary, so an error that calls it permanent would lose the message.
                    Err(failure) if *injection != Injection::Panic && !failure.is_transient() => {
                        let judged = format!("the error is not transient: {failure}");
                        self.report.found(judged, advice::JUDGED);
                    }
                    Ok(()) | Err(_) => {}
                }

                // Redeliver the message unless it was acknowledged, and compare the final state with the baseline.
                self.settled(baseline, delivery).await?;
            }
        }
        Some(())
    }

    /// Runs a step for each await point, in which the delivery's future is dropped there and the message is
    /// redelivered. Returns `None` if the proof has to stop.
    pub(crate) async fn cancelled(&mut self, baseline: &Baseline<V>) -> Option<()> {
        // Deliver a few times to find the highest number of await points. It varies, because a result that is ready at
        // once causes no wait.
        for _ in 0..CANCEL_RETRIES {
            self.start_afresh().await?;
            self.bench.deliver().await;
        }
        let mut wait = 1;
        while wait <= self.bench.most_waits {
            self.step(format!("cancelled at await {wait} and redelivered")).await?;
            let mut delivery = self.bench.deliver_with(None, Some(wait)).await;
            // The delivery may finish without reaching this await point, if its results were ready at once. Try again
            // in that case.
            for _ in 0..CANCEL_RETRIES {
                if delivery.is_cancelled || delivery.result.is_err() {
                    break;
                }
                self.start_afresh().await?;
                delivery = self.bench.deliver_with(None, Some(wait)).await;
            }

            // Redeliver the message unless it was acknowledged, and compare the final state with the baseline.
            let is_cancelled = delivery.is_cancelled;
            let findings_before = self.report.findings.len();
            self.settled(baseline, delivery).await?;
            // If no delivery could be cancelled here and nothing was found, the step proved nothing, so do not list it.
            if !is_cancelled && self.report.findings.len() == findings_before {
                self.report.steps.pop();
            }

            // Try each of the first `EACH_WAIT` await points, and then skip more and more.
            wait += 1 + wait / EACH_WAIT;
        }
        Some(())
    }

    /// Has the database refuse each write of the handler's body, one at a time, to find errors that the handler
    /// ignores. The triggers for that are removed afterwards.
    pub(crate) async fn refused(&mut self, baseline: &Baseline<V>) -> Option<()> {
        self.report.steps.push("each write refused by the database".to_owned());
        let conn = match self.bench.prepare().await {
            Ok(conn) => conn,
            Err(failure) => return self.stop(failure.to_string(), advice::CANNOT_REFUSE),
        };
        self.report.steps.pop();
        let done = self.each_refused(baseline).await;
        match self.bench.clean_up(conn).await {
            Ok(()) => done,
            Err(failure) => {
                let what = format!("the proof left triggers behind: {failure}");
                self.stop(what, advice::TRIGGERS)
            }
        }
    }

    /// Runs a step for each write of each handler's body, in which the database refuses that write. This finds handlers
    /// that ignore the error. Returns `None` if the proof has to stop.
    async fn each_refused(&mut self, baseline: &Baseline<V>) -> Option<()> {
        // A body starts right after its claim, so inject the refusal at those failpoints.
        let points = baseline.seen.points.iter().enumerate();
        let claims = points.filter(|(_, point)| **point == Point::Claimed);
        for (at, _) in claims {
            for number in 1..=MOST_WRITES {
                self.step(format!("write {number} refused by the database")).await?;
                let injection = Some((at, Injection::RefuseWrite(number)));
                let delivery = self.bench.deliver_with(injection, None).await;
                if let Some(why) = delivery.seen.cannot_refuse {
                    return self.stop(why, advice::CANNOT_REFUSE);
                }
                let is_made = delivery.seen.writes.is_none_or(|writes| writes >= number);
                // The body has no write with this number, so all its writes were tested. Do not list this step.
                if !is_made || !delivery.seen.is_injected {
                    self.report.steps.pop();
                    break;
                }
                match &delivery.result {
                    // The body ignored the error, and went on in an aborted transaction.
                    Err(failure) if failure.is_aborted() => {
                        self.report.found(failure.to_string(), advice::DROPPED);
                    }
                    // The body passed the error on. Redeliver the message, and compare the final state with the
                    // baseline.
                    Err(_) => self.settled(baseline, delivery).await?,
                    // The delivery succeeded without the write. That is a finding unless the state is still the same.
                    Ok(()) => self.compare(baseline, advice::DROPPED).await?,
                }
            }
        }
        Some(())
    }
}
