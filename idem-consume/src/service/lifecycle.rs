//! The trait that each of a service's long-running tasks (its *loops*) implements, and the supervisor that starts,
//! restarts and stops them.
//!
//! All waits here are on tokio's clock, which tests can move.
//!
//! A stop has one deadline. The relay and the reporter stop last, because the last deliveries need them. Deliveries can
//! read the deadline, and begin no call that it could cut off.

use std::future::pending;
use std::panic::AssertUnwindSafe;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt as _;
use futures_util::future::BoxFuture;
use idem::internal::erased;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::delivery::entrance::next_pause;
use crate::error::{Error, describe};
use crate::health::wait::later;
use crate::service::health::{Monitor, PartHandle, Probe};
use crate::stop::Deadline;

/// A loop that failed stays unhealthy until it has run again for this long, so that a loop that keeps failing never
/// looks healthy.
const PROBATION: Duration = Duration::from_secs(2);

/// One of the things that a service keeps running.
pub(super) trait Loop: Send + Sync + 'static {
    /// The name under which the service's health lists the loop.
    fn name(&self) -> String;

    /// Returns the probe through which the monitor reads the loop's health. The probe has to work while the loop hangs.
    fn probe(&self) -> Probe;

    fn stage(&self) -> Stage {
        Stage::Intake
    }

    /// Runs until a stop is requested, and then ends its work by the stop's deadline. After an error or a panic, this is
    /// called again.
    fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>>;
}

/// When a loop is stopped. A stage is stopped once all loops of the one before have ended.
#[derive(Clone, Copy)]
pub(super) enum Stage {
    /// The loop is stopped first, because it may still publish events, or needs no orderly end.
    Intake,
    /// The loop is stopped last, because the `Intake` loops need it until they have ended. The relay, for example,
    /// sends their events.
    Outflow,
}

/// Why a loop ended before it was asked to stop.
pub(super) enum LoopError {
    /// Starting the loop again may help.
    Failed(String),
    /// The settings cannot work, so the service ends.
    Refused(Error),
}

impl From<Error> for LoopError {
    fn from(error: Error) -> Self {
        match error {
            Error::Settings(_) => Self::Refused(error),
            error => Self::Failed(describe(&error)),
        }
    }
}

/// Why a service stops.
#[derive(Clone, Copy)]
pub(super) enum StopCause {
    /// SIGTERM, as a platform sends it.
    #[cfg_attr(not(unix), allow(dead_code, reason = "only Unix has that signal"))]
    Terminated,
    /// Ctrl-C.
    Interrupted,
    /// The program's own future has completed.
    Requested,
    /// The service cannot go on.
    Failed,
}

/// Tells the loops of one stage to stop, and by when.
#[derive(Clone, Default)]
pub(super) struct Stop {
    pub(super) token: CancellationToken,
    pub(super) deadline: Arc<Deadline>,
}

impl Stop {
    /// Waits for the request, and returns its deadline.
    pub(super) async fn requested(&self) -> Option<Instant> {
        self.token.cancelled().await;
        self.deadline.get()
    }
}

/// The tasks of a running service. Dropping them ends them.
#[derive(Default)]
pub(super) struct Loops {
    intake: Tasks,
    outflow: Tasks,
}

#[derive(Default)]
struct Tasks {
    running: JoinSet<Result<(), Error>>,
    stop: Stop,
}

impl Tasks {
    async fn stop(&mut self, deadline: Instant) {
        self.stop.deadline.set(Some(deadline));
        self.stop.token.cancel();
        while self.running.join_next().await.is_some() {}
    }
}

impl Loops {
    pub(super) fn start(&mut self, work: impl Loop, monitor: &Monitor) {
        let tasks = match work.stage() {
            Stage::Intake => &mut self.intake,
            Stage::Outflow => &mut self.outflow,
        };
        let part = monitor.add_part(work.name(), work.probe());
        let stop = tasks.stop.clone();
        tasks
            .running
            .spawn(erased(async move { supervise(&work, &part, &stop).await }));
    }

    /// Spawns work that does not appear in the health, and is simply dropped when the service stops.
    pub(super) fn start_unwatched(&mut self, work: impl Future<Output = ()> + Send + 'static) {
        let until_stopped = self.intake.stop.token.clone().run_until_cancelled_owned(work);
        self.intake.running.spawn(erased(until_stopped.map(|_| Ok(()))));
    }

    /// Returns a function that makes [`refusal`](Self::refusal) complete with its error.
    pub(super) fn refuser(&mut self) -> impl Fn(Error) + Send + Sync + use<> {
        let (error_tx, mut error_rx) = tokio::sync::mpsc::channel(1);
        let token = self.intake.stop.token.clone();
        self.intake.running.spawn(erased(async move {
            let error = token.run_until_cancelled(error_rx.recv()).await.flatten();
            error.map_or(Ok(()), Err)
        }));
        move |error| drop(error_tx.try_send(error))
    }

    /// Completes if the service turns out to be one that its start would have refused, as when a broker that was unavailable
    /// then has settings that cannot work.
    pub(super) async fn refusal(&mut self) -> Error {
        while let Some(ended) = self.intake.running.join_next().await {
            if let Ok(Err(error)) = ended {
                return error;
            }
        }
        pending().await
    }

    /// Stops all loops, and aborts those that are still running at the end of the grace period. Returns `false` if any
    /// had to be aborted.
    pub(super) async fn stop(mut self, grace: Duration) -> bool {
        let now = Instant::now();
        let deadline = later(now, grace);
        let stopped = async {
            self.intake.stop(later(now, time_for_work(grace))).await;
            self.outflow.stop(deadline).await;
        };
        timeout_at(deadline, stopped).await.is_ok()
    }
}

/// How much of the grace period running handlers get. The rest is for returning unfinished messages to the broker.
pub(super) fn time_for_work(grace: Duration) -> Duration {
    grace.saturating_sub((grace / 20).min(Duration::from_secs(1)))
}

/// Runs a loop until it returns `Ok`. After a failure or a panic, reports that and runs the loop again. Returns an
/// error only if the loop's settings cannot work, which ends the service.
async fn supervise(work: &impl Loop, part: &PartHandle, stop: &Stop) -> Result<(), Error> {
    let mut pauses = 0;
    loop {
        let mut running = pin!(AssertUnwindSafe(work.run(stop)).catch_unwind());
        let ended = if let Ok(ended) = timeout(PROBATION, &mut running).await {
            ended
        } else {
            // The loop has run for `PROBATION` without failing. Clear its earlier failure from the health, and reset
            // the backoff.
            part.runs();
            pauses = 0;
            running.await
        };
        match ended {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(LoopError::Refused(error))) => return Err(error),
            Ok(Err(LoopError::Failed(reason))) => part.failed(&reason),
            Err(_) => part.failed("the loop has panicked"),
        }
        let backoff = sleep(next_pause(&mut pauses));
        if stop.token.run_until_cancelled(backoff).await.is_none() {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use parking_lot::Mutex;

    use super::*;
    use crate::consumer::control::Control;
    use crate::health::status::Status;

    /// Each loop's name, when it was told to stop, and its deadline, in seconds since the start.
    type Stops = Arc<Mutex<Vec<(&'static str, u64, u64)>>>;

    /// A loop that needs this many seconds to stop.
    struct Slow(&'static str, Stage, u64, Stops);

    impl Loop for Slow {
        fn name(&self) -> String {
            self.0.to_owned()
        }

        fn probe(&self) -> Probe {
            Probe::Consumer(Control(Arc::new(Status::new(self.name()))))
        }

        fn stage(&self) -> Stage {
            self.1
        }

        fn run<'a>(&'a self, stop: &'a Stop) -> BoxFuture<'a, Result<(), LoopError>> {
            Box::pin(async move {
                let start = Instant::now();
                let deadline = stop.requested().await.unwrap_or(start);
                let stop = (self.0, start.elapsed().as_secs(), (deadline - start).as_secs());
                self.3.lock().push(stop);
                sleep(Duration::from_secs(self.2)).await;
                Ok(())
            })
        }
    }

    /// Stops a relay and a consumer whose handler needs this many seconds. Returns whether the loops ended by
    /// themselves, after how many seconds, and the stops that they saw.
    async fn stop_within_two_minutes(handler: u64) -> (bool, u64, Vec<(&'static str, u64, u64)>) {
        let stops = Stops::default();
        let mut loops = Loops::default();
        let monitor = Monitor::new("test");
        loops.start(Slow("relay", Stage::Outflow, 1, Arc::clone(&stops)), &monitor);
        loops.start(Slow("consumer", Stage::Intake, handler, Arc::clone(&stops)), &monitor);
        let start = Instant::now();
        let is_orderly = loops.stop(Duration::from_mins(2)).await;
        let stops = stops.lock().clone();
        (is_orderly, start.elapsed().as_secs(), stops)
    }

    #[tokio::test(start_paused = true)]
    async fn at_shutdown_the_relay_stops_after_the_consumer_within_one_grace_period() {
        let stops = vec![("consumer", 0, 119), ("relay", 110, 120)];
        assert_eq!(stop_within_two_minutes(110).await, (true, 111, stops));
    }

    #[tokio::test(start_paused = true)]
    async fn p16_a_loop_that_ignores_its_deadline_is_aborted_when_the_grace_period_ends() {
        assert_eq!(
            stop_within_two_minutes(3600).await,
            (false, 120, vec![("consumer", 0, 119)])
        );
    }
}
